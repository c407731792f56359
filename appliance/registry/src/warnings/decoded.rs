//! Caches the stored objects that the warnings have decoded. Otherwise each of many writes would decode the objects of all earlier ones.
//!
//! Each use first notes which keys have changed, and decodes these objects only if their kind does not exceed the caller's limit. Network
//! sets also have an index by label, because a file can have thousands of policies that each select a set of their own.

use std::collections::{BTreeMap, BTreeSet};
use std::hash::{BuildHasher, RandomState};
use std::sync::{Arc, Mutex, PoisonError};

use appliance_resources::Kind;
use appliance_storage::{Key, Reader};
use serde::de::DeserializeOwned;

use super::labelled::Metadata;
use crate::bans::records::has_owner;
use crate::changed_keys::{Position, changed_keys};

/// The kinds that have an index by label.
pub(super) const SETS: [Kind; 2] = [Kind::GlobalNetworkSet, Kind::NetworkSet];

/// The stored objects of some kinds, without bans. `T` has the fields that the warnings need. Clones share the cache.
#[derive(Clone, Default)]
pub(crate) struct ObjectCache<T>(Arc<Mutex<BTreeMap<Kind, OfKind<T>>>>);

#[derive(Default)]
struct OfKind<T> {
    /// All changes up to this position are included.
    position: Position,
    /// `None` for an object that is unread or unreadable.
    objects: BTreeMap<Key, Option<Arc<T>>>,
    /// The keys of the objects that have changed, and are not decoded yet.
    unread: BTreeSet<Key>,
    /// The keys by the hash of a label and its value, which needs less memory than the two texts.
    by_label: BTreeSet<(u64, Key)>,
    hasher: RandomState,
}

impl<T: AsRef<Metadata> + Default + DeserializeOwned> ObjectCache<T> {
    /// The readable objects of a kind in the order of their keys. `None` if there are more than `max`, or after an error of the store.
    pub(super) fn all(&self, reader: &Reader, kind: Kind, max: usize) -> Option<Vec<(Key, Arc<T>)>> {
        self.with_current(reader, kind, max, |known| {
            known.objects.iter().filter_map(|(key, object)| Some((key.clone(), object.clone()?))).collect()
        })
    }

    /// Whether a set with this label and value passes a test. The test can get other sets too, so it must check the label itself.
    pub(super) fn any_with_label(
        &self,
        reader: &Reader,
        kind: Kind,
        max: usize,
        label: (&str, &str),
        test: impl Fn(&Key, &Arc<T>) -> bool,
    ) -> bool {
        let search = |known: &OfKind<T>| {
            let hash = known.hasher.hash_one(label);
            let mut entries =
                known.by_label.range((hash, Key::from(""))..).take_while(|(other, _)| *other == hash);

            entries.any(|(_, key)| {
                known.objects.get(key).and_then(Option::as_ref).is_some_and(|set| test(key, set))
            })
        };

        self.with_current(reader, kind, max, search).unwrap_or(false)
    }

    /// Brings the objects of a kind up to date, and calls `read` with them. `None` if there are more than `max`, or after an error of the
    /// store.
    fn with_current<R>(
        &self,
        reader: &Reader,
        kind: Kind,
        max: usize,
        read: impl FnOnce(&OfKind<T>) -> R,
    ) -> Option<R> {
        // An update that has panicked has not changed the position, so it is repeated.
        let mut kinds = self.0.lock().unwrap_or_else(PoisonError::into_inner);
        let known = kinds.entry(kind).or_default();

        known.note_changes(reader, kind);
        if known.objects.len() > max {
            return None;
        }

        known.read_unread(reader, kind)?;
        Some(read(known))
    }
}

impl<T: AsRef<Metadata> + DeserializeOwned> OfKind<T> {
    /// Drops the objects that have changed in the store, and marks those that still exist as unread.
    fn note_changes(&mut self, reader: &Reader, kind: Kind) {
        let (position, keys) = changed_keys(reader, &[kind], self.position, self.objects.keys());

        for key in keys {
            self.unread.remove(&key);
            if let Some(earlier) = self.objects.remove(&key).flatten() {
                for entry in self.index_entries(&key, &earlier) {
                    self.by_label.remove(&entry);
                }
            }

            if !has_owner(&key) && reader.contains(&key) {
                let key = reader.shared_key(key);
                self.unread.insert(key.clone());
                self.objects.insert(key, None);
            }
        }
        self.position = position;
    }

    /// Decodes the unread objects. `None` after an error of the store.
    fn read_unread(&mut self, reader: &Reader, kind: Kind) -> Option<()> {
        while let Some(key) = self.unread.first().cloned() {
            let object = reader.get(&key).ok()?.and_then(|record| decode::<T>(&record.value));
            if let Some(set) = &object
                && SETS.contains(&kind)
            {
                self.by_label.extend(self.index_entries(&key, set));
            }

            self.unread.remove(&key);
            self.objects.insert(key, object.map(Arc::new));
        }
        Some(())
    }

    fn index_entries(&self, key: &Key, object: &T) -> Vec<(u64, Key)> {
        let labels = object.as_ref().labels.iter();

        labels
            .map(|(label, value)| (self.hasher.hash_one((label.as_str(), value.as_str())), key.clone()))
            .collect()
    }
}

#[cfg(test)]
thread_local! {
    /// The objects that this thread has decoded for warnings.
    pub(super) static DECODED: std::cell::Cell<usize> = const { std::cell::Cell::new(0) };
}

/// Decodes an object for a warning.
pub(super) fn decode<T: DeserializeOwned>(value: &[u8]) -> Option<T> {
    #[cfg(test)]
    DECODED.set(DECODED.get() + 1);
    serde_json::from_slice(value).ok()
}
