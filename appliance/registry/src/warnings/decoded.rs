//! Keeps the objects that the warnings have decoded. Otherwise each of many writes would decode the objects of all earlier ones.

use std::collections::BTreeMap;
use std::sync::{Arc, Mutex, PoisonError};

use appliance_resources::Kind;
use appliance_storage::{Key, Reader, Revision};
use serde::de::DeserializeOwned;

use crate::bans::records::has_owner;
use crate::changed_keys::changed_keys;

/// The stored objects of some kinds, each with the fields of `T`. Clones share them.
pub(crate) struct Decoded<T>(Arc<Mutex<BTreeMap<Kind, OfKind<T>>>>);

struct OfKind<T> {
    /// All changes up to this revision are included.
    revision: Revision,
    objects: BTreeMap<Key, Object<T>>,
}

enum Object<T> {
    Unread,
    Unreadable,
    Read(Arc<T>),
}

impl<T: DeserializeOwned> Decoded<T> {
    /// The readable objects of a kind in the order of their keys, without bans. `None` if there are more than `max`, or after an
    /// error of the store.
    pub(super) fn all(&self, reader: &Reader, kind: Kind, max: usize) -> Option<Vec<(Key, Arc<T>)>> {
        // An update that has panicked has not changed the revision, so it is repeated.
        let mut kinds = self.0.lock().unwrap_or_else(PoisonError::into_inner);
        let known = kinds
            .entry(kind)
            .or_insert_with(|| OfKind { revision: Revision::ZERO, objects: BTreeMap::new() });
        known.update(reader, kind);
        if known.objects.len() > max {
            return None;
        }
        let mut all = Vec::with_capacity(known.objects.len());
        for (key, object) in &mut known.objects {
            if matches!(object, Object::Unread) {
                let decoded = reader.get(key).ok()?.and_then(|record| decode(&record.value));
                *object = decoded.map_or(Object::Unreadable, |decoded| Object::Read(Arc::new(decoded)));
            }
            if let Object::Read(decoded) = object {
                all.push((key.clone(), Arc::clone(decoded)));
            }
        }
        Some(all)
    }
}

impl<T> OfKind<T> {
    fn update(&mut self, reader: &Reader, kind: Kind) {
        let (revision, keys) = changed_keys(reader, &[kind], self.revision, self.objects.keys());
        for key in keys {
            if !has_owner(&key) && reader.contains(&key) {
                self.objects.insert(reader.shared_key(key), Object::Unread);
            } else {
                self.objects.remove(&key);
            }
        }
        self.revision = revision;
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

// The derived implementations would require the same traits of `T`.
impl<T> Default for Decoded<T> {
    fn default() -> Decoded<T> {
        Decoded(Arc::default())
    }
}

impl<T> Clone for Decoded<T> {
    fn clone(&self) -> Decoded<T> {
        Decoded(Arc::clone(&self.0))
    }
}
