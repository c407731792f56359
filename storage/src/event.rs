//! The types that describe changes of the store. An [`Event`] is how one revision changed one record. The other types are the events of a
//! whole revision, with or without their values.
//!
//! The watch cache and all watchers share one copy of each event.

use std::sync::Arc;

use crate::author::Author;
use crate::history_hash::HistoryHash;
use crate::key::Key;
use crate::record::Record;
use crate::revision::Revision;

/// The change of one key in one revision.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Event {
    /// The revision.
    pub revision: Revision,
    /// The key.
    pub key: Key,
    /// The record before the revision; `None` if the revision created it.
    pub before: Option<Record>,
    /// The record after the revision; `None` if the revision deleted it.
    pub after: Option<Record>,
}

/// A revision of the retained history.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct PastChange {
    /// The revision.
    pub revision: Revision,
    /// The author of the revision.
    pub author: Author,
    /// All events of the revision, in the order of its operations.
    pub events: Vec<Arc<Event>>,
}

/// A revision of the retained history without its values.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Outline {
    /// The author of the revision.
    pub author: Author,
    /// All changes of the revision, in the order of its operations.
    pub changes: Vec<KeyChange>,
}

/// An [`Event`] without its records.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct KeyChange {
    /// The key.
    pub key: Key,
    /// Whether the key had a record before.
    pub existed: bool,
    /// The size of the new value; `None` if the revision deleted the record.
    pub value_bytes: Option<usize>,
}

impl From<&Event> for KeyChange {
    fn from(Event { key, before, after, .. }: &Event) -> KeyChange {
        let value_bytes = after.as_ref().map(|record| record.value.len());
        KeyChange { key: key.clone(), existed: before.is_some(), value_bytes }
    }
}

/// All events of a revision, in the order of its operations. A watcher always receives complete revisions.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct Change {
    pub(crate) revision: Revision,
    pub(crate) history_hash: HistoryHash,
    pub(crate) events: Vec<Arc<Event>>,
}

impl Change {
    /// The approximate size in memory.
    pub(crate) fn bytes(&self) -> usize {
        let size = |record: &Option<Record>| record.as_ref().map_or(0, |record| record.value.len());
        self.events
            .iter()
            .map(|event| event.key.as_bytes().len() + size(&event.before) + size(&event.after))
            .sum()
    }
}
