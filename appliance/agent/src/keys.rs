//! Which records of the store concern the dataplane.

use appliance_cluster::records::reported_addresses;
use appliance_registry::stored::is_enforced;
use appliance_resources::{Kind, ResourceKey};
use appliance_storage::Key;

/// Whether the dataplane needs the record with this key: an object, or the addresses that a host reports.
pub fn is_policy(key: &Key) -> bool {
    is_enforced(key) || reported_addresses::node_of(key).is_some()
}

/// Whether the dataplane gets the revision that changes this key. `ctl --wait` needs the revision of each object that a client writes.
pub(crate) fn is_needed(key: &Key) -> bool {
    let kind = || key.as_str().and_then(ResourceKey::parse).map(|key| key.kind);
    is_policy(key) || kind().is_some_and(Kind::is_stored)
}
