//! The object that has decided about a packet, and its last change. Calculated and live traces show both.

use serde::{Deserialize, Serialize};

use crate::host::drop_problem::NamedConnections;
use crate::{PolicyType, ResourceKey};

/// A change in the store.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Change {
    /// Its revision.
    pub revision: u64,
    /// The user who made it. Empty if the change is too old to be found; then its revision can be earlier.
    #[serde(default)]
    pub author: String,
    /// When, as in RFC 3339.
    #[serde(default)]
    pub time: String,
    /// The reason that the author gave, or an empty text.
    #[serde(default)]
    pub reason: String,
}

/// An object by its kind and name. A host with a newer version can name a kind that this one does not know.
#[derive(Clone, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
#[serde(default)]
pub struct Reference {
    /// The kind.
    pub kind: String,
    /// The namespace.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub namespace: Option<String>,
    /// The name.
    pub name: String,
}

impl From<&ResourceKey> for Reference {
    fn from(key: &ResourceKey) -> Reference {
        Reference {
            kind: key.kind.name().to_owned(),
            namespace: key.namespace.clone(),
            name: key.name.clone(),
        }
    }
}

impl NamedConnections {
    /// The policy that has the rule.
    pub fn policy(&self) -> Reference {
        Reference { kind: self.kind.clone(), namespace: self.namespace.clone(), name: self.name.clone() }
    }
}

/// The object that has decided, and its rule.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Origin {
    /// The object.
    pub key: ResourceKey,
    /// The list of rules, and the position in it.
    pub rule: Option<(PolicyType, usize)>,
}
