//! The history guard's view of the store: which changes its history has, and how it protects this host.
//!
//! The guard identifies a [`Change`] by its revision and its time. It records the last changes that the host has enforced, and later checks
//! that the store still has them. The `Class` of a change, such as policy or ban, decides how long the history keeps it.

use std::sync::Arc;

use appliance_cluster::records;
use appliance_registry::history::{Class, History};
use appliance_resources::{HostEndpoint, Kind, ResourceKey, protection};
use appliance_storage::{Event, Fatal, Key, KeyChange, Reader, Record, Revision};

use super::applied_changes::{Change, ClusterHistory};

/// Upper limit for the revisions that `changes_of_list` searches for the last change of policy.
const SEARCHED_REVISIONS_MAX: usize = 1_000;

#[derive(Clone)]
pub(super) struct StoredHistory {
    pub(super) reader: Reader,
    pub(super) history: History,
}

impl StoredHistory {
    /// The changes to record when the syncer has listed the whole policy at `revision`, oldest first. They are those after the revision
    /// `recorded`, back to the last change of policy, and the last change of each of this host's `endpoints`.
    pub(super) fn changes_of_list<'a>(
        &self,
        revision: Revision,
        recorded: u64,
        endpoints: impl Iterator<Item = &'a String>,
    ) -> Result<Vec<(Class, Change)>, Fatal> {
        let mut changes = Vec::new();
        for revision in (recorded + 1..=revision.0).rev().take(SEARCHED_REVISIONS_MAX) {
            let Some(outline) = self.reader.outline(Revision(revision))? else { break };
            let Some(class) = Class::of(&outline.changes) else { continue };
            changes.push((class, Change { revision, time: outline.author.time }));
            if class == Class::Policy {
                break;
            }
        }
        changes.reverse();

        // The history always has the author of a current record. So the endpoints give a change even if the search has found none.
        for name in endpoints {
            let Some(record) = self.endpoint(name)? else { continue };
            if let Some(time) = self.time_of(record.mod_revision)? {
                changes.insert(0, (Class::LargePolicy, Change { revision: record.mod_revision.0, time }));
            }
        }
        Ok(changes)
    }

    /// The changes to record for these events, oldest first. Only the last revision of each class is read, because a stream of writes has
    /// thousands in one batch.
    pub(super) fn changes_of_events(&self, events: &[Arc<Event>]) -> Result<Vec<(Class, Change)>, Fatal> {
        let mut changes: Vec<(Class, Change)> = Vec::new();
        for events in events.chunk_by(|one, next| one.revision == next.revision).rev() {
            let keys: Vec<KeyChange> = events.iter().map(|event| KeyChange::from(&**event)).collect();
            let is_new = |class: &Class| changes.iter().all(|(known, _)| known != class);
            let Some(class) = Class::of(&keys).filter(is_new) else { continue };
            if let Some(time) = self.time_of(events[0].revision)? {
                changes.insert(0, (class, Change { revision: events[0].revision.0, time }));
            }
        }
        Ok(changes)
    }

    pub(super) fn endpoint(&self, name: &str) -> Result<Option<Record>, Fatal> {
        self.reader.get(&endpoint_key(name))
    }

    /// Whether the store has the protection of `protect` for this host.
    pub(super) fn protects(&self, node: &str) -> Result<bool, Fatal> {
        let endpoint = self.read::<HostEndpoint>(&Key::from(protection::endpoint_key(node).path()))?;

        Ok(endpoint.is_some_and(|endpoint| !endpoint.is_observed()))
    }

    /// The last revision of `cluster`, if this store was recovered from it.
    pub(super) fn recovered_at(&self, cluster: &str) -> Result<Option<u64>, Fatal> {
        self.read(&records::origin_key(cluster))
    }

    /// Decodes the record with this key. An unreadable record counts as missing.
    pub(super) fn read<T: serde::de::DeserializeOwned>(&self, key: &Key) -> Result<Option<T>, Fatal> {
        Ok(self.reader.get(key)?.and_then(|record| records::decode(&record.value).ok()))
    }
}

impl ClusterHistory for StoredHistory {
    fn newest(&self) -> Revision {
        self.reader.revision()
    }

    fn oldest(&self) -> Result<Revision, Fatal> {
        self.history.oldest()
    }

    fn time_of(&self, revision: Revision) -> Result<Option<u64>, Fatal> {
        Ok(self.history.author(revision)?.map(|author| author.time))
    }

    fn has_endpoint(&self, name: &str) -> bool {
        self.reader.contains(&endpoint_key(name))
    }
}

pub(super) fn endpoint_key(name: &str) -> Key {
    Key::from(ResourceKey::global(Kind::HostEndpoint, name).path())
}
