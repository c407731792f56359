//! The `State` of the store: the last applied log entry, the newest revision, and the hashes that prove that no row is missing.
//!
//! Every batch writes the state into one row. A start compares all rows with it: the history hash covers the retained
//! revisions, and the fingerprint covers the current records, whose revisions may be compacted.

use bincode::{Decode, Encode};
use sha2::{Digest, Sha256};

use crate::codec::{self, Kind};
use crate::database::chunk;
use crate::database::layout::{Row, STATE_KEY, Tree};
use crate::history_hash::{HistoryHash, RevisionHash};
use crate::key::Key;
use crate::mvcc::entry::Location;
use crate::record::Record;
use crate::revision::Revision;

/// The state after a log entry.
#[derive(Clone, Debug, PartialEq, Eq, Encode, Decode)]
pub(crate) struct State {
    /// The last applied log entry; 0 if there is none.
    pub(crate) applied: u64,
    /// The newest revision.
    pub(crate) revision: Revision,
    /// The first revision whose events are retained; 0 if nothing was compacted.
    pub(crate) compacted: Revision,
    /// The history hash before the first retained revision.
    pub(crate) compacted_hash: HistoryHash,
    /// The history hash at the newest revision.
    pub(crate) history_hash: HistoryHash,
    /// The fingerprint of the current records.
    pub(crate) records: Fingerprint,
}

impl State {
    /// The state of an empty store.
    pub(crate) fn empty() -> State {
        State {
            applied: 0,
            revision: Revision::FIRST,
            compacted: Revision::ZERO,
            compacted_hash: HistoryHash::ZERO,
            history_hash: HistoryHash::ZERO,
            records: Fingerprint::default(),
        }
    }

    /// The newest revision with its hash.
    pub(crate) fn revision_hash(&self) -> RevisionHash {
        RevisionHash { revision: self.revision, hash: self.history_hash }
    }

    /// The first revision whose entries must all exist. The revision of an empty store has none.
    pub(crate) fn first_retained(&self) -> Revision {
        self.compacted.max(Revision::FIRST.next())
    }

    /// The rows that store the state.
    pub(crate) fn rows(&self) -> impl Iterator<Item = Row> {
        chunk::put_rows(Tree::Sm, STATE_KEY, &codec::encode(Kind::State, self))
    }
}

/// A checksum over the set of current records: their number, and the XOR of their hashes. So it can be updated for one added or removed
/// record, in any order. A missing record, a duplicate or a record of another version changes the fingerprint.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Encode, Decode)]
pub(crate) struct Fingerprint {
    count: u64,
    xor: [u8; 16],
}

/// The hash of one record, without its value.
#[derive(Clone, Copy, Debug)]
pub(crate) struct RecordHash([u8; 16]);

impl RecordHash {
    pub(crate) fn of(key: &Key, counters: &Counters) -> RecordHash {
        let mut hasher = Sha256::new();
        hasher.update(counters.at.prefix());
        hasher.update(counters.create_revision.0.to_be_bytes());
        hasher.update(counters.version.to_be_bytes());
        hasher.update(key.as_bytes());
        let mut hash = [0; 16];
        hash.iter_mut().zip(hasher.finalize()).for_each(|(ours, byte)| *ours = byte);
        RecordHash(hash)
    }
}

impl Fingerprint {
    /// Adds a record.
    pub(crate) fn add(&mut self, key: &Key, counters: &Counters) {
        self.add_hash(RecordHash::of(key, counters));
    }

    /// Removes a record.
    pub(crate) fn remove(&mut self, key: &Key, counters: &Counters) {
        self.count = self.count.wrapping_sub(1);
        self.mix(RecordHash::of(key, counters));
    }

    /// Adds a record by its hash.
    pub(crate) fn add_hash(&mut self, hash: RecordHash) {
        self.count = self.count.wrapping_add(1);
        self.mix(hash);
    }

    /// The number of records.
    pub(crate) fn count(&self) -> u64 {
        self.count
    }

    fn mix(&mut self, RecordHash(hash): RecordHash) {
        self.xor.iter_mut().zip(hash).for_each(|(xor, byte)| *xor ^= byte);
    }
}

/// The counters of a record, and the location of its value.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct Counters {
    pub(crate) create_revision: Revision,
    /// The entry that wrote the record; its revision is the record's `mod_revision`.
    pub(crate) at: Location,
    pub(crate) version: u64,
}

impl Counters {
    pub(crate) fn of(record: &Record, at: Location) -> Counters {
        Counters { create_revision: record.create_revision, at, version: record.version }
    }
}
