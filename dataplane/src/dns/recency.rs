//! A sorted map that also remembers the order of its writes. The DNS tables use it to evict their oldest entry when they are full.

use std::collections::BTreeMap;

pub(super) struct Recency<K, V> {
    /// Each value with the number of its last write.
    entries: BTreeMap<K, (u64, V)>,
    /// The keys by the number of their last write.
    by_write: BTreeMap<u64, K>,
}

impl<K, V> Default for Recency<K, V> {
    fn default() -> Recency<K, V> {
        Recency { entries: BTreeMap::new(), by_write: BTreeMap::new() }
    }
}

impl<K: Clone + Ord, V> Recency<K, V> {
    pub(super) fn len(&self) -> usize {
        self.entries.len()
    }

    pub(super) fn get(&self, key: &K) -> Option<&V> {
        self.entries.get(key).map(|(_, value)| value)
    }

    /// The entries from this key on, in the order of their keys.
    pub(super) fn from(&self, key: K) -> impl Iterator<Item = (&K, &V)> {
        self.entries.range(key..).map(|(key, (_, value))| (key, value))
    }

    /// All entries, the oldest first.
    pub(super) fn iter(&self) -> impl Iterator<Item = (&K, &V)> {
        self.by_write.values().filter_map(|key| Some((key, self.get(key)?)))
    }

    pub(super) fn insert(&mut self, key: K, value: V) {
        self.remove(&key);
        let write = self.by_write.last_key_value().map_or(0, |(last, _)| last + 1);
        self.by_write.insert(write, key.clone());
        self.entries.insert(key, (write, value));
    }

    pub(super) fn remove(&mut self, key: &K) -> Option<V> {
        let (write, value) = self.entries.remove(key)?;
        self.by_write.remove(&write);
        Some(value)
    }

    pub(super) fn remove_oldest(&mut self) -> Option<K> {
        let (_, key) = self.by_write.pop_first()?;
        self.entries.remove(&key);
        Some(key)
    }
}
