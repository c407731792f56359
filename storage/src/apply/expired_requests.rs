//! Remembers the ids of requests whose outcome is no longer stored, so that even a late retry is not applied twice.
//!
//! An outcome takes kilobytes, but an id only eight bytes, so 30 times more ids are stored than outcomes. The client of such a retry
//! receives the answer that the outcome is unknown, and has to read the records.
//!
//! The ids are part of the replicated state: every member adds and removes the same ids at the same log entry. An id is added when its
//! outcome is dropped (see [`crate::apply::requests`]). Outcomes are stored in *packs*, which are blobs with several of them. When a pack
//! of outcomes is deleted, its ids are written as a pack of their own, which never changes.

use std::collections::{BTreeSet, VecDeque};

use bincode::{Decode, Encode};

use crate::{
    author::RequestId,
    codec::{self, Kind},
    database::{
        chunk,
        layout::{REQUESTS_KEY, Row, Tree},
    },
};

/// Maximum number of ids: one minute of 4,300 writes per second, and usually weeks. A client repeats a request only within
/// about a minute. The ids take 5 MB in memory and 2 MB on disk.
pub(crate) const EXPIRED_REQUESTS_MAX: usize = 256 * 1024;

/// Takes the place of the log index in the keys of packs of outcomes. No log entry has this index, so the rows of ids come
/// first in key order, as they are older.
const NO_LOG_INDEX: u64 = 0;

/// A row of ids, oldest first.
#[derive(Debug, Encode, Decode)]
pub(crate) struct ExpiredPack {
    /// The log entry of the first request. It orders the rows.
    pub(crate) first: u64,
    ids: Vec<u64>,
}

/// The ids of expired requests.
#[derive(Clone, Debug, Default)]
pub(crate) struct ExpiredRequests {
    /// All ids, oldest first.
    queue: VecDeque<u64>,
    /// The same ids, for lookups. It is built at the first lookup, so that a start does not have to sort them.
    lookup: Option<BTreeSet<u64>>,
    /// The rows that hold the ids, oldest first.
    packs: VecDeque<Pack>,
    /// The number of ids of the first pack that are no longer in the queue.
    removed_from_first: usize,
    /// The number of the newest ids that have no row yet. Their pack of outcomes still exists.
    unsaved: usize,
}

/// A stored pack of ids.
#[derive(Clone, Copy, Debug)]
struct Pack {
    first: u64,
    ids: usize,
    /// The length of the encoded pack.
    bytes: usize,
}

impl ExpiredRequests {
    /// Whether the request was answered before.
    pub(crate) fn contains(&mut self, request: RequestId) -> bool {
        let lookup = self.lookup.get_or_insert_with(|| self.queue.iter().copied().collect());
        lookup.contains(&short_id(request))
    }

    /// Adds a request whose outcome is dropped. Returns the rows that delete packs without remaining ids.
    pub(crate) fn add(&mut self, request: RequestId) -> Vec<Row> {
        self.unsaved += 1;
        self.push(short_id(request))
    }

    /// Returns the rows that store the oldest `count` unsaved ids as a pack. The caller is deleting their pack of outcomes, which begins at
    /// log entry `first`.
    pub(crate) fn save(&mut self, first: u64, count: usize) -> Vec<Row> {
        let count = count.min(self.unsaved);
        if count == 0 {
            return Vec::new();
        }
        let from = self.queue.len() - self.unsaved;
        let ids = self.queue.range(from..from + count).copied().collect();
        self.unsaved -= count;
        let blob = codec::encode(Kind::ExpiredRequests, &ExpiredPack { first, ids });
        self.packs.push_back(Pack { first, ids: count, bytes: blob.len() });
        chunk::put_rows(Tree::Sm, &prefix(first), &blob).collect()
    }

    /// Adds a pack at a start. Packs must be added in order.
    pub(crate) fn load(&mut self, pack: ExpiredPack, bytes: usize) -> Result<(), String> {
        if pack.ids.is_empty() || self.packs.back().is_some_and(|last| last.first >= pack.first) {
            return Err("a pack of request ids is empty or out of order".into());
        }
        self.packs.push_back(Pack { first: pack.first, ids: pack.ids.len(), bytes });
        for id in pack.ids {
            // The result is ignored, because the batch that removed the last id of a pack has already deleted its rows.
            self.push(id);
        }
        Ok(())
    }

    /// Adds an id, and drops the oldest beyond the limit. Returns the rows that delete the packs without remaining ids.
    fn push(&mut self, id: u64) -> Vec<Row> {
        let mut rows = Vec::new();
        // Remove before adding, or the queue would double its capacity.
        while self.queue.len() >= EXPIRED_REQUESTS_MAX {
            let Some(oldest) = self.queue.pop_front() else { break };
            // Only a manipulated snapshot can have so many unsaved ids.
            self.unsaved = self.unsaved.min(self.queue.len() + 1);
            if let Some(lookup) = &mut self.lookup {
                lookup.remove(&oldest);
            }
            self.removed_from_first += 1;
            while let Some(pack) = self.packs.front().filter(|pack| pack.ids <= self.removed_from_first) {
                rows.extend(chunk::delete_rows(Tree::Sm, &prefix(pack.first), pack.bytes));
                self.removed_from_first -= pack.ids;
                self.packs.pop_front();
            }
        }

        self.queue.push_back(id);
        if let Some(lookup) = &mut self.lookup {
            lookup.insert(id);
        }
        rows
    }
}

/// Half of the bits of a request id. A collision happens once in 2^46 writes. Then a client receives the answer that the
/// outcome of its request is unknown.
fn short_id(RequestId(id): RequestId) -> u64 {
    let id = u128::from_be_bytes(id);
    (id >> 64) as u64 ^ id as u64
}

fn prefix(first: u64) -> Vec<u8> {
    [REQUESTS_KEY, &NO_LOG_INDEX.to_be_bytes(), &first.to_be_bytes()].concat()
}
