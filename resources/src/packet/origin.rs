//! The types with which a trace explains a verdict: the object and the rule that have decided about a packet (`Origin`), and the last
//! change of that object (`Change`). Calculated traces and traces of real packets both use them.

use serde::{Deserialize, Serialize};

use crate::host::drop_problem::NamedConnections;
use crate::{PolicyType, ResourceKey};

/// A change in the store.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Change {
    /// Its revision.
    pub revision: u64,
    /// The user who made it. Empty if the history no longer has the change, which can then be older than `revision`.
    #[serde(default)]
    pub author: String,
    /// When, as in RFC 3339.
    #[serde(default)]
    pub time: String,
    /// The reason that the author gave, or an empty text.
    #[serde(default)]
    pub reason: String,
}

/// An object by its kind and name. The kind is a string, because a host with a newer version can name a kind that this one does not know.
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
    /// The deciding rule, if there is one: whether it is an ingress or an egress rule, and its index in that list.
    pub rule: Option<(PolicyType, usize)>,
}
