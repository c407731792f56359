//! The table of current records that is built while a history is verified. The verification replays all entries, and looks up the record
//! that each one replaces. There are two implementations.
//!
//! A start needs the whole [`Index`] afterwards. The check of an export runs beside the index of the open store and needs no
//! keys afterwards, so it uses [`Digests`], which take about a third of the memory.

use std::collections::BTreeMap;

use sha2::{Digest, Sha256};

use crate::key::Key;
use crate::mvcc::chains::Footprint;
use crate::mvcc::index::Index;
use crate::mvcc::state::Counters;

/// The counters and the size of each current record, by key.
pub(crate) trait CurrentRecords {
    fn find(&self, key: &Key) -> Option<(Counters, Footprint)>;

    /// Adds or replaces a record.
    fn set(&mut self, key: Key, counters: Counters, footprint: Footprint);

    fn delete(&mut self, key: &Key);
}

impl CurrentRecords for Index {
    fn find(&self, key: &Key) -> Option<(Counters, Footprint)> {
        self.get(key).map(|entry| (entry.counters, entry.footprint))
    }

    fn set(&mut self, key: Key, counters: Counters, footprint: Footprint) {
        self.put_without_value(key, counters, footprint);
    }

    fn delete(&mut self, key: &Key) {
        self.remove(key);
    }
}

/// The records by a hash of their keys. The hash has 128 bits, because a collision would make a correct file look damaged.
#[derive(Default)]
pub(crate) struct Digests(BTreeMap<[u8; 16], (Counters, Footprint)>);

impl CurrentRecords for Digests {
    fn find(&self, key: &Key) -> Option<(Counters, Footprint)> {
        self.0.get(&digest(key)).copied()
    }

    fn set(&mut self, key: Key, counters: Counters, footprint: Footprint) {
        self.0.insert(digest(&key), (counters, footprint));
    }

    fn delete(&mut self, key: &Key) {
        self.0.remove(&digest(key));
    }
}

fn digest(key: &Key) -> [u8; 16] {
    let hash = Sha256::digest(key.as_bytes());

    std::array::from_fn(|position| hash[position])
}
