//! The rules and blocks that only this host enforces, each for a time.

use std::collections::BTreeMap;

use appliance_resources::{AnyResource, ResourceKey};
use tokio::time::Instant;

/// The objects by their keys.
pub type LocalObjects = BTreeMap<ResourceKey, LocalObject>;

/// A policy, a block, or the tier of the policies.
#[derive(Clone, Debug, PartialEq)]
pub struct LocalObject {
    /// The object, which has no end of its own.
    pub object: AnyResource,
    /// When the kernel stops applying it.
    pub ends: Instant,
    /// The number of its timer in the kernel. It never changes, so a longer time needs no change of a rule.
    pub timer: u16,
    /// The text for the report. `None` for the tier.
    pub description: Option<String>,
}
