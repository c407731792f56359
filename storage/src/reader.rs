//! The read side of a store. Readers are cheap to clone and can be used on any thread.
//!
//! A reader sees the state between two batches of commands. It holds the lock only while it reads the index, which is in memory. Values
//! that are not in memory are read from sled afterwards. Meanwhile a *pin* keeps compaction from deleting their rows.

use std::collections::BTreeMap;
use std::ops::Range;
use std::sync::Arc;

use crate::author::Author;
use crate::compaction::pins::Pin;
use crate::compaction::retention;
use crate::database::db::Db;
use crate::error::Fatal;
use crate::event::{Change, Event, Outline, PastChange};
use crate::history_hash::{HistoryHash, RevisionHash};
use crate::key::Key;
use crate::mvcc::history::{find_version, read_change, read_current, read_outline};
use crate::mvcc::index::IndexEntry;
use crate::record::Record;
use crate::revision::Revision;
use crate::shared::Shared;
use crate::snapshot_file::write::Snapshot;
use crate::watch::watcher::{Compacted, WatchClosed, Watcher};
use crate::watch_cache::EventsAfter;

/// The read side of a store.
#[derive(Clone, Debug)]
pub struct Reader {
    pub(crate) shared: Arc<Shared>,
}

/// Records of one state that were found in the index, but whose values are not read yet. They are sorted by their place on the disk, so
/// reading them in turn loads each page once.
pub struct Located {
    entries: Vec<(Key, IndexEntry)>,
    db: Arc<Db>,
    _pin: Pin,
}

impl Located {
    /// The number of records.
    pub fn count(&self) -> usize {
        self.entries.len()
    }

    /// Reads some of the records. Their keys share the memory of the index.
    pub fn read(&self, part: Range<usize>) -> impl Iterator<Item = Result<Record, Fatal>> {
        self.entries[part].iter().map(|(key, entry)| read_current(&self.db, key, entry))
    }
}

/// The store was closed, or it has failed.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
#[error("the store has stopped")]
pub struct Stopped;

impl Reader {
    /// Reads a record.
    pub fn get(&self, key: &Key) -> Result<Option<Record>, Fatal> {
        self.read_record(key, |_, _| {})
    }

    /// Reads a small record that many requests need, such as a credential. Its value stays in memory as if it had just been
    /// written. With [`get`](Self::get), each request would read it from disk once other values have pushed it out of memory.
    pub fn get_and_keep(&self, key: &Key) -> Result<Option<Record>, Fatal> {
        self.read_record(key, |db, record| self.shared.keep_value(db, record))
    }

    fn read_record(
        &self,
        key: &Key,
        after_disk_read: impl FnOnce(&Arc<Db>, &Record),
    ) -> Result<Option<Record>, Fatal> {
        let (entry, db, _pin) = {
            let core = self.shared.read();
            core.db.failure()?;
            let Some(entry) = core.index.get(key) else { return Ok(None) };
            (entry.clone(), core.db.clone(), core.pin())
        };

        let record = read_current(&db, key, &entry)?;
        if entry.value.is_none() {
            after_disk_read(&db, &record);
        }
        Ok(Some(record))
    }

    /// Lists all records under a prefix in key order, with the revision of the list.
    pub fn list(&self, prefix: &Key) -> Result<(Revision, Vec<Record>), Fatal> {
        self.list_several(std::slice::from_ref(prefix))
    }

    /// Lists the records under several prefixes, all at the same revision.
    pub fn list_several(&self, prefixes: &[Key]) -> Result<(Revision, Vec<Record>), Fatal> {
        let all_keys = |_: &Key| true;
        let no_earlier_record = |_: &Key| None;
        self.list_again(prefixes, all_keys, no_earlier_record)
    }

    /// Lists the wanted keys under several prefixes. `earlier` returns the record of a key from the caller's last list, which saves a read
    /// from disk if it is still current. `is_wanted` runs under the lock of the index, so it must not use the store.
    pub fn list_again<'a>(
        &self,
        prefixes: &[Key],
        is_wanted: impl Fn(&Key) -> bool,
        earlier: impl Fn(&Key) -> Option<&'a Record>,
    ) -> Result<(Revision, Vec<Record>), Fatal> {
        let (revision, entries, db, _pin) = {
            let core = self.shared.read();
            core.db.failure()?;
            let entries = prefixes.iter().flat_map(|prefix| core.index.range(prefix));
            let wanted = entries.filter(|(key, _)| is_wanted(key));
            let entries: Vec<(Key, IndexEntry)> =
                wanted.map(|(key, entry)| (key.clone(), entry.clone())).collect();
            (core.state.revision, entries, core.db.clone(), core.pin())
        };

        let read = |(key, entry): &(Key, IndexEntry)| {
            let is_only_on_disk = entry.value.is_none();
            if is_only_on_disk
                && let Some(record) = earlier(key)
                && record.mod_revision == entry.counters.at.revision
            {
                return Ok(record.clone());
            }
            read_current(&db, key, entry)
        };
        Ok((revision, entries.iter().map(read).collect::<Result<_, _>>()?))
    }

    /// Whether there is a record under a prefix. It reads only the index.
    pub fn has_any(&self, prefix: &Key) -> bool {
        self.shared.read().index.range(prefix).next().is_some()
    }

    /// Lists the keys under a prefix. It reads only the index.
    pub fn keys(&self, prefix: &Key) -> Vec<Key> {
        self.shared.read().index.range(prefix).map(|(key, _)| key.clone()).collect()
    }

    /// Lists the keys under a prefix that were written after a revision. It reads only the index.
    pub fn keys_after(&self, prefix: &Key, after: Revision) -> Vec<Key> {
        let core = self.shared.read();
        core.index
            .range(prefix)
            .filter(|(_, entry)| entry.counters.at.revision > after)
            .map(|(key, _)| key.clone())
            .collect()
    }

    /// The key of the record under a prefix that was created first. It reads only the index.
    pub fn oldest_key(&self, prefix: &Key) -> Option<Key> {
        let core = self.shared.read();
        let oldest = core.index.range(prefix).min_by_key(|(_, entry)| entry.counters.create_revision);
        oldest.map(|(key, _)| key.clone())
    }

    /// Finds the records with these keys, for a caller that reads very many. Keys without a record are left out.
    pub fn locate<'a>(&self, keys: impl Iterator<Item = &'a Key>) -> Result<Located, Fatal> {
        let core = self.shared.read();
        core.db.failure()?;
        let entries = keys.filter_map(|key| core.index.key_and_entry(key));
        let entries = entries.map(|(key, entry)| (key.clone(), entry.clone())).collect();
        let mut located = Located { entries, db: core.db.clone(), _pin: core.pin() };
        drop(core);

        located.entries.sort_unstable_by_key(|(_, entry)| entry.counters.at);
        Ok(located)
    }

    /// Whether a record exists. It reads only the index.
    pub fn contains(&self, key: &Key) -> bool {
        self.shared.read().index.get(key).is_some()
    }

    /// Returns an equal key that shares its memory with the index, if a record has it. This saves memory in callers that keep many keys.
    pub fn shared_key(&self, key: Key) -> Key {
        self.shared.read().index.key_and_entry(&key).map(|(own, _)| own.clone()).unwrap_or(key)
    }

    /// The newest revision, and the events since the revision `after`. `None` if the watch cache does not have all of them.
    pub fn recent_events(&self, mut after: Revision) -> Option<(Revision, Vec<Arc<Event>>)> {
        let newest = self.revision();
        let mut events = Vec::new();
        while after < newest {
            let EventsAfter::Cached(changes) = self.shared.watch_cache.after(after) else { return None };
            after = changes.last()?.revision;
            events.extend(changes.iter().flat_map(|change| &change.events).cloned());
        }
        Some((after, events))
    }

    /// How often a snapshot has replaced the state. The new state can have another history with the same revisions, so a caller
    /// that follows the changes must start again when this number changes.
    pub fn restores(&self) -> u64 {
        self.shared.read().restores
    }

    /// Whether the watch cache has all changes after a revision, and they have at most this size.
    pub fn has_few_changes(&self, after: Revision, bytes_max: usize) -> bool {
        self.shared.watch_cache.has_few_changes(after, bytes_max)
    }

    /// Counts the keys under a prefix, but not beyond `max`. It reads only the index.
    pub fn count(&self, prefix: &Key, max: usize) -> usize {
        self.shared.read().index.range(prefix).take(max).count()
    }

    /// Lists the keys under a prefix with the sizes of their values. It reads only the index.
    pub fn sizes(&self, prefix: &Key) -> Vec<(Key, usize)> {
        let core = self.shared.read();
        core.index
            .range(prefix)
            .map(|(key, entry)| (key.clone(), entry.footprint.value_bytes as usize))
            .collect()
    }

    /// The size of all keys and values under a prefix. It reads only the index.
    pub fn bytes(&self, prefix: &Key) -> u64 {
        self.shared.read().index.range(prefix).map(|(key, entry)| entry.bytes(key)).sum()
    }

    /// The size of all keys and values in the store, with its history. It needs no search of the index.
    pub fn total_bytes(&self) -> u64 {
        let core = self.shared.read();
        core.index.bytes + core.sizes.since(Revision::ZERO)
    }

    /// Lists all records under a prefix as they were at an earlier revision. It reads the history since then, so it takes
    /// longer for an old revision.
    pub async fn list_at(&self, prefix: &Key, revision: Revision) -> Result<Vec<Record>, WatchClosed> {
        let changes = self.watch(prefix, revision).map_err(|Compacted { after, compacted }| {
            WatchClosed::Compacted { delivered: after, compacted }
        })?;
        let (now, records) = self.list(prefix)?;
        let mut state: BTreeMap<Key, Record> =
            records.into_iter().map(|record| (record.key.clone(), record)).collect();
        for (key, before) in changes.records_before(now).await? {
            match before {
                Some(record) => state.insert(key, record),
                None => state.remove(&key),
            };
        }
        Ok(state.into_values().collect())
    }

    /// Takes a snapshot of the current state. The caller may write it out later, on any thread. This delays the next
    /// batch by a few milliseconds, while the recent requests are copied.
    pub fn snapshot(&self) -> Result<Snapshot, Fatal> {
        self.shared.snapshot()
    }

    /// The number of records.
    pub fn records(&self) -> u64 {
        self.shared.read().state.records.count()
    }

    /// The current revision.
    pub fn revision(&self) -> Revision {
        self.shared.read().state.revision
    }

    /// The first revision whose events are retained; 0 if nothing was compacted. A watch can start one revision
    /// earlier.
    pub fn compacted(&self) -> Revision {
        self.shared.read().state.compacted
    }

    /// The last applied log entry.
    pub fn applied_index(&self) -> u64 {
        self.shared.read().state.applied
    }

    /// Waits until a log entry is applied. Later reads see its result.
    pub async fn wait_applied(&self, index: u64) -> Result<(), Stopped> {
        let mut progress = self.shared.watch_cache.subscribe();
        let progress = progress.wait_for(|progress| progress.applied >= index || progress.stopped).await;
        match progress {
            Ok(progress) if progress.applied >= index => Ok(()),
            _ => Err(Stopped),
        }
    }

    /// Watches all events under `prefix` after a revision: first the events that exist already, then new ones.
    pub fn watch(&self, prefix: &Key, after: Revision) -> Result<Watcher, Compacted> {
        let compacted = self.compacted();
        if after.next() < compacted {
            return Err(Compacted { after, compacted });
        }
        Ok(Watcher::new(self.shared.clone(), prefix.clone(), after))
    }

    /// Watches all events under `prefix` after the current revision.
    pub fn watch_from_now(&self, prefix: Key) -> Watcher {
        Watcher::new(self.shared.clone(), prefix, self.revision())
    }

    /// The current revision and the hash over the history.
    pub fn history_hash(&self) -> RevisionHash {
        self.shared.read().state.revision_hash()
    }

    /// The hash over the history up to a revision. `None` if the revision was purged.
    pub fn history_hash_at(&self, revision: Revision) -> Result<Option<RevisionHash>, Fatal> {
        if revision == Revision::FIRST {
            return Ok(Some(RevisionHash { revision, hash: HistoryHash::ZERO }));
        }
        {
            // The hashes at both ends of the retained history are in memory.
            let state = &self.shared.read().state;
            if revision == state.revision {
                return Ok(Some(state.revision_hash()));
            }
            if revision == state.first_retained().previous() {
                return Ok(Some(RevisionHash { revision, hash: state.compacted_hash }));
            }
        }
        Ok(self
            .shared
            .first_entry(revision)?
            .map(|first| RevisionHash { revision, hash: first.history_hash }))
    }

    /// A change of the retained history. `None` if the revision does not exist or was compacted.
    pub fn past_change(&self, revision: Revision) -> Result<Option<PastChange>, Fatal> {
        let Some((db, _pin)) = self.pin_retained(revision) else { return Ok(None) };
        let (author, Change { events, .. }) = read_change(&db, revision, &Key::all())?;
        Ok(Some(PastChange { revision, author, events }))
    }

    /// A [`past_change`](Self::past_change) without its records, which is much faster to read.
    pub fn outline(&self, revision: Revision) -> Result<Option<Outline>, Fatal> {
        self.pin_retained(revision).map(|(db, _pin)| read_outline(&db, revision)).transpose()
    }

    /// The record that a revision wrote under a key. It can be read at least while it is current, or while the revision that
    /// replaced it is retained.
    pub fn version(&self, key: &Key, revision: Revision) -> Result<Option<Record>, Fatal> {
        let current = self.shared.read().index.get(key).map(|entry| entry.counters.at.revision);
        if current == Some(revision)
            && let Some(record) = self.get(key)?.filter(|record| record.mod_revision == revision)
        {
            return Ok(Some(record));
        }
        let (db, _pin) = {
            // A purge that has chosen its entries already would not see the pin.
            let _writing = self.shared.writing();
            let core = self.shared.read();
            (core.db.clone(), core.pins.pin_snapshot(revision))
        };
        find_version(&db, key, revision)
    }

    /// The size of the retained history from a revision on. The values of current records do not count.
    pub fn history_bytes(&self, since: Revision) -> u64 {
        self.shared.read().sizes.since(since)
    }

    /// The oldest retained revision from which on the history has at most this size, or else the newest revision.
    pub fn first_revision_within(&self, bytes_max: u64) -> Revision {
        self.shared.read().sizes.first_within(bytes_max)
    }

    /// The author of a revision. `None` if the revision was purged. The revisions of current records are never purged.
    pub fn author(&self, revision: Revision) -> Result<Option<Author>, Fatal> {
        Ok(self.shared.first_entry(revision)?.map(|first| first.head.author))
    }

    /// The revision to which the history should be compacted by its [`crate::HistoryBounds`]. The leader proposes it as
    /// [`Command::Compact`](crate::Command::Compact). `None` if a compaction would remove too little.
    pub fn compaction_due(&self, now_ms: u64) -> Result<Option<Revision>, Fatal> {
        let (first, newest) = {
            let core = self.shared.read();
            (core.state.first_retained(), core.state.revision)
        };
        retention::compact_to(&self.shared.history, first, newest, now_ms, |revision| {
            // A revision that is missing was compacted in the meantime. Then its time does not matter.
            Ok(self.shared.first_entry(revision)?.map_or(0, |first| first.head.author.time))
        })
    }

    /// The database with a pin, if it has all entries of this revision.
    fn pin_retained(&self, revision: Revision) -> Option<(Arc<Db>, Pin)> {
        let core = self.shared.read();
        let retained = core.state.first_retained()..=core.state.revision;
        retained.contains(&revision).then(|| (core.db.clone(), core.pin()))
    }
}
