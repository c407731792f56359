//! The in-memory index of the store: every current key with its revisions and its version, and a cache of recently used values.
//!
//! Like etcd, the store rebuilds its index from the history at every start, so a put writes only the row of the history. A value that is
//! not in the cache is read from sled.

use std::{
    collections::{BTreeMap, VecDeque},
    ops::Bound,
    sync::Arc,
};

use crate::{
    key::Key,
    mvcc::{chains::Footprint, entry::Location, state::Counters},
    record::Record,
};

/// A current record. Its value may not be in memory.
#[derive(Clone, Debug)]
pub(crate) struct IndexEntry {
    pub(crate) counters: Counters,
    pub(crate) footprint: Footprint,
    pub(crate) value: Option<Arc<[u8]>>,
}

impl IndexEntry {
    /// The size of its key and its value.
    pub(crate) fn bytes(&self, key: &Key) -> u64 {
        key.as_bytes().len() as u64 + u64::from(self.footprint.value_bytes)
    }

    /// The record, if its value is in memory.
    pub(crate) fn record(&self, key: &Key) -> Option<Record> {
        let Counters { create_revision, at, version } = self.counters;
        let value = self.value.clone()?;
        Some(Record { key: key.clone(), value, create_revision, mod_revision: at.revision, version })
    }
}

/// The current keys in order.
#[derive(Debug)]
pub(crate) struct Index {
    entries: BTreeMap<Key, IndexEntry>,
    /// The size of all keys and values.
    pub(crate) bytes: u64,
    /// The keys whose value is in memory, oldest first. It may also name keys that were written again or deleted since.
    cached: VecDeque<(Key, Location)>,
    /// The size of all values in memory.
    cached_bytes: usize,
    cache_bytes_max: usize,
}

impl Index {
    pub(crate) fn new(cache_bytes_max: usize) -> Index {
        Index {
            entries: BTreeMap::new(),
            bytes: 0,
            cached: VecDeque::new(),
            cached_bytes: 0,
            cache_bytes_max,
        }
    }

    pub(crate) fn get(&self, key: &Key) -> Option<&IndexEntry> {
        self.entries.get(key)
    }

    pub(crate) fn key_and_entry(&self, key: &Key) -> Option<(&Key, &IndexEntry)> {
        self.entries.get_key_value(key)
    }

    /// The entries under a prefix, in key order.
    pub(crate) fn range<'a>(&'a self, prefix: &'a Key) -> impl Iterator<Item = (&'a Key, &'a IndexEntry)> {
        let from = (Bound::Included(prefix), Bound::Unbounded);
        self.entries.range::<Key, _>(from).take_while(|(key, _)| key.starts_with(prefix))
    }

    /// Adds or replaces a record, and keeps its value in memory.
    pub(crate) fn put(&mut self, record: &Record, at: Location, footprint: Footprint) {
        let counters = Counters::of(record, at);
        let entry = IndexEntry { counters, footprint, value: Some(record.value.clone()) };
        self.cached_bytes += record.value.len();
        self.cached.push_back((record.key.clone(), at));
        self.insert(&record.key, entry);
        self.evict();
    }

    /// Puts the value of a record back into memory, unless the key has changed since the record was read.
    pub(crate) fn keep_value(&mut self, record: &Record) {
        let Some(entry) = self.entries.get(&record.key) else { return };
        if entry.value.is_none() && entry.counters.at.revision == record.mod_revision {
            self.put(record, entry.counters.at, entry.footprint);
        }
    }

    /// Adds or replaces a record without its value.
    pub(crate) fn put_without_value(&mut self, key: Key, counters: Counters, footprint: Footprint) {
        self.insert(&key, IndexEntry { counters, footprint, value: None });
    }

    /// Removes a record.
    pub(crate) fn remove(&mut self, key: &Key) {
        let removed = self.entries.remove(key);
        self.subtract(key, removed);
    }

    fn insert(&mut self, key: &Key, entry: IndexEntry) {
        self.bytes += entry.bytes(key);
        let replaced = self.entries.insert(key.clone(), entry);
        self.subtract(key, replaced);
    }

    fn subtract(&mut self, key: &Key, removed: Option<IndexEntry>) {
        let Some(removed) = removed else { return };
        self.bytes -= removed.bytes(key);
        self.cached_bytes -= removed.value.map_or(0, |value| value.len());
    }

    /// Drops the oldest values from memory until the cache is within its limit.
    fn evict(&mut self) {
        while self.cached_bytes > self.cache_bytes_max {
            let Some((key, at)) = self.cached.pop_front() else { break };
            if let Some(entry) = self.entries.get_mut(&key).filter(|entry| entry.counters.at == at) {
                self.cached_bytes -= entry.value.take().map_or(0, |value| value.len());
            }
        }
        // Overwritten keys leave names in the queue. They are removed only when they fill half of it, because each time the
        // whole queue is searched.
        if self.cached.len() > 2 * self.entries.len() + 64 {
            let entries = &self.entries;
            self.cached.retain(|(key, at)| entries.get(key).is_some_and(|entry| entry.counters.at == *at));
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::revision::Revision;

    fn put(index: &mut Index, key: &str, revision: u64, bytes: usize) {
        let (key, value) = (Key::from(key), vec![0; bytes].into());
        let mod_revision = Revision(revision);
        let record = Record { key, value, create_revision: mod_revision, mod_revision, version: 1 };
        index.put(&record, Location { revision: mod_revision, sub: 0 }, Footprint::whole(bytes));
    }

    #[test]
    fn oldest_values_are_evicted_and_their_keys_stay() {
        let mut index = Index::new(100);
        for (revision, key) in ["a", "b", "c"].into_iter().enumerate() {
            put(&mut index, key, revision as u64, 40);
        }

        let cached: Vec<bool> = index.range(&Key::all()).map(|(_, entry)| entry.value.is_some()).collect();

        assert_eq!(cached, [false, true, true]);
    }

    #[test]
    fn value_of_a_replaced_record_is_not_kept() {
        let mut index = Index::new(100);
        put(&mut index, "a", 2, 40);
        let key = Key::from("a");
        let old = index.get(&key).and_then(|entry| entry.record(&key)).unwrap();
        put(&mut index, "a", 3, 101);

        index.keep_value(&old);

        assert_eq!(index.get(&key).map(|entry| entry.value.clone()), Some(None));
    }

    #[test]
    fn overwriting_a_key_keeps_one_value_and_a_short_queue() {
        let mut index = Index::new(100);
        (2..10_000).for_each(|revision| put(&mut index, "a", revision, 40));

        assert_eq!(index.cached_bytes, 40);
        assert!(index.cached.len() <= 66, "{} names", index.cached.len());
        assert_eq!(index.get(&Key::from("a")).map(|entry| entry.counters.at.revision), Some(Revision(9_999)));
        index.remove(&Key::from("a"));
        assert_eq!(index.cached_bytes, 0);
    }

    #[test]
    fn range_has_only_keys_with_the_prefix() {
        let mut index = Index::new(100);
        for key in ["a", "a/1", "a/2", "a0", "b"] {
            put(&mut index, key, 2, 1);
        }
        let keys = |prefix: &str| {
            let prefix = Key::from(prefix);
            index.range(&prefix).map(|(key, _)| key.to_string()).collect::<Vec<_>>().join(" ")
        };

        assert_eq!(keys("a/"), "a/1 a/2");
        assert_eq!(keys("a"), "a a/1 a/2 a0");
        assert_eq!(keys(""), "a a/1 a/2 a0 b");
    }
}
