//! The types for *local rules*: temporary rules and address blocks that apply only to this host, and are not in the cluster's store.
//! `reconciler::local_rules` enforces them, and a timer in the kernel ends each (`rule_renderer::timers`).

use std::collections::BTreeMap;

use appliance_resources::{AnyResource, ResourceKey};
use tokio::time::Instant;

/// The objects by their keys.
pub type LocalObjects = BTreeMap<ResourceKey, LocalObject>;

/// A policy, a block, or the tier of the policies.
#[derive(Clone, Debug, PartialEq)]
pub struct LocalObject {
    /// The resource. It carries no expiry time, because `ends` has that.
    pub object: AnyResource,
    /// When the kernel stops applying it.
    pub ends: Instant,
    /// The number of its timer in the kernel. The number never changes, so extending the time changes no rule.
    pub timer: u16,
    /// The text for the report. `None` for the tier.
    pub description: Option<String>,
}
