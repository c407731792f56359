//! The object that has decided about a packet, and its last change. Calculated and live traces show both.

use serde::{Deserialize, Serialize};

use crate::{PolicyType, ResourceKey};

/// A change in the store.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Change {
    /// Its revision.
    pub revision: u64,
    /// The user who made it. Empty if the change is too old to be found; then its revision can be earlier.
    pub author: String,
    /// When, as in RFC 3339.
    pub time: String,
    /// The reason that the author gave, or an empty text.
    pub reason: String,
}

/// The object that has decided, and its rule.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Origin {
    /// The object.
    pub key: ResourceKey,
    /// The list of rules, and the position in it.
    pub rule: Option<(PolicyType, usize)>,
}
