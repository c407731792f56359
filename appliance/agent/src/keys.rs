//! Classifies the keys and events of the store by what they mean to the dataplane. The syncer uses this to skip unrelated changes.

use std::sync::Arc;

use appliance_cluster::records::reported_addresses;
use appliance_registry::stored::is_enforced;
use appliance_resources::meta::ban_key;
use appliance_resources::{Kind, ResourceKey};
use appliance_storage::{Event, Key};

/// Whether the dataplane needs the record with this key: an object, or the addresses that a host reports.
pub fn is_policy(key: &Key) -> bool {
    is_enforced(key) || reported_addresses::node_of(key).is_some()
}

/// Whether the dataplane must learn of a revision that changes this key. Besides policy, that is each object that a client writes, because
/// `ctl --wait` waits until the host reports that revision.
pub(crate) fn is_needed(key: &Key) -> bool {
    let kind = || key.as_str().and_then(ResourceKey::parse).map(|key| key.kind);
    is_policy(key) || kind().is_some_and(Kind::is_stored)
}

/// The index at which the tail of `events` begins whose revisions only add, change and delete timed bans. It is the length of `events` if
/// the last revision changes anything else.
pub(crate) fn start_of_timed_bans(events: &[Arc<Event>]) -> usize {
    let has_only_timed_bans = |revision: &&[Arc<Event>]| {
        let mut records = revision.iter().flat_map(|event| event.before.iter().chain(&event.after));
        records.all(|record| ban_key::is_timed_ban(record.key.as_bytes(), &record.value))
    };
    let revisions = events.chunk_by(|one, next| one.revision == next.revision);

    events.len() - revisions.rev().take_while(has_only_timed_bans).map(<[_]>::len).sum::<usize>()
}
