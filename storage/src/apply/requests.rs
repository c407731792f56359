//! The outcomes of recent requests. A retry gets the outcome of the first attempt, and is not applied again.
//!
//! The outcomes are part of the replicated state: every member drops the same outcome at the same log entry. The id of the request is kept
//! much longer (see [`crate::apply::expired_requests`]).
//!
//! Outcomes are stored in *packs*, which are blobs with several of them. The values of puts are left out, because the retry contains them.
//! The newest pack is *open*: small batches extend it until it has a few kilobytes, and then it is *closed*. Each of these batches writes
//! the row of the pack again, but the write buffer passes only the last version to sled.

use std::collections::{BTreeMap, VecDeque};

use bincode::{Decode, Encode};

use crate::{
    apply::{
        command::{Command, Op},
        expired_requests::ExpiredRequests,
        outcome::{Outcome, Reply},
    },
    author::RequestId,
    codec::{self, Kind},
    database::{
        chunk,
        db::Db,
        layout::{REQUESTS_KEY, Row, Tree},
    },
    error::Fatal,
};

/// Maximum number of outcomes: seconds at full speed, and usually hours. Nearly every retry comes earlier. A later
/// one is only answered with `AlreadyAnswered`.
pub(crate) const REQUESTS_MAX: usize = 8_192;
/// Maximum size of all outcomes.
pub(crate) const REQUESTS_BYTES_MAX: usize = 8 * 1024 * 1024;
/// A pack gets no more outcomes at this size, so that reading one outcome does not read megabytes.
const PACK_BYTES: usize = 64 * 1024;
/// A later batch does not extend a pack of this size, because it would write the whole pack again. The pack should also fit
/// into one row.
const OPEN_PACK_BYTES: usize = 4 * 1024;

/// A request and its outcome.
#[derive(Clone, Debug, PartialEq, Eq, Encode, Decode)]
pub(crate) struct StoredOutcome {
    /// The log entry of the request.
    index: u64,
    request: RequestId,
    /// The checksum of the operations. It detects that two different requests use the same id.
    fingerprint: u32,
    outcome: Outcome,
}

/// The recent requests, and their outcomes.
#[derive(Clone, Debug, Default)]
pub(crate) struct Requests {
    /// The log entry of each request that has a stored outcome.
    by_id: BTreeMap<RequestId, u64>,
    /// The same requests, oldest first: the log entry, the id, and the size of the outcome.
    queue: VecDeque<(u64, RequestId, usize)>,
    /// The size of all outcomes.
    bytes: usize,
    /// The packs by their first log entry. Each has at least one request of the queue.
    packs: BTreeMap<u64, Pack>,
    /// The requests whose outcome was dropped.
    expired: ExpiredRequests,
    /// The outcomes of the open pack, and all of the current batch. A pack can be read only after its batch was committed,
    /// but a batch may contain a retry of its own requests, for example when a member catches up.
    recent: Vec<StoredOutcome>,
    /// The number of outcomes in `recent` whose pack is closed.
    closed: usize,
    /// The number of outcomes in `recent` that are in a pack, closed or open.
    packed: usize,
    /// The size of the outcomes in `recent` that are in no closed pack.
    open_bytes: usize,
}

/// A stored pack of outcomes.
#[derive(Clone, Copy, Debug)]
struct Pack {
    /// The log entry of its last outcome.
    last: u64,
    requests: usize,
    /// The length of the encoded pack.
    bytes: usize,
}

impl Requests {
    /// The outcome of the first attempt, if the command was applied before.
    pub(crate) fn stored_outcome(&mut self, db: &Db, command: &Command) -> Result<Option<Outcome>, Fatal> {
        let Some(request) = request_id(command) else { return Ok(None) };
        let Some(&index) = self.by_id.get(&request) else {
            return Ok(self.expired.contains(request).then_some(Outcome::AlreadyAnswered));
        };
        let stored = match self.recent.iter().find(|recent| recent.index == index) {
            Some(recent) => recent.clone(),
            None => self.read(db, index)?,
        };
        Ok(Some(stored.for_retry(command)))
    }

    /// Adds the outcome of a command. Returns the rows to write; most of them follow at the end of the batch.
    pub(crate) fn insert(&mut self, index: u64, command: &Command, outcome: &Outcome) -> Vec<Row> {
        let Some(request) = request_id(command) else { return Vec::new() };
        let outcome = without_put_values(outcome);
        let stored = StoredOutcome { index, request, fingerprint: fingerprint(command), outcome };
        let bytes = codec::encode(Kind::Requests, &stored).len();
        self.push(index, request, bytes);
        self.recent.push(stored);
        self.open_bytes += bytes;

        let mut rows = self.evict();
        if self.open_bytes >= PACK_BYTES {
            rows.extend(self.write_open_pack());
            self.close_pack();
        }
        rows
    }

    /// Ends a batch and returns its last rows. The batch must be committed before the next one starts.
    pub(crate) fn finish_batch(&mut self) -> Vec<Row> {
        let rows = self.write_open_pack();
        if self.open_bytes >= OPEN_PACK_BYTES {
            self.close_pack();
        }

        // After the commit, the closed packs can be read from the database, so only the open one stays in memory.
        self.recent.drain(..self.closed);
        (self.closed, self.packed) = (0, self.recent.len());
        rows
    }

    /// The rows of the open pack, if it has new outcomes.
    fn write_open_pack(&mut self) -> Vec<Row> {
        if self.packed == self.recent.len() {
            return Vec::new();
        }
        let open = &self.recent[self.closed..];
        let (Some(first), Some(last)) = (open.first(), open.last()) else { return Vec::new() };
        let (first, last) = (first.index, last.index);
        let blob = codec::encode(Kind::Requests, &open);
        self.packs.insert(first, Pack { last, requests: open.len(), bytes: blob.len() });
        self.packed = self.recent.len();
        chunk::put_rows(Tree::Sm, &prefix(first), &blob).collect()
    }

    /// The next outcome starts a new pack.
    fn close_pack(&mut self) {
        self.closed = self.recent.len();
        self.open_bytes = 0;
    }

    /// Adds a pack at a start. Packs must be added in order.
    pub(crate) fn load(&mut self, blob: &[u8]) -> Result<(), String> {
        if codec::is_kind(Kind::ExpiredRequests, blob) {
            return self.expired.load(codec::decode(Kind::ExpiredRequests, blob)?, blob.len());
        }
        let pack: Vec<StoredOutcome> = codec::decode(Kind::Requests, blob)?;
        let (Some(first), Some(last)) = (pack.first(), pack.last()) else { return Err("empty pack".into()) };
        self.packs.insert(first.index, Pack { last: last.index, requests: pack.len(), bytes: blob.len() });
        for stored in &pack {
            let bytes = codec::encode(Kind::Requests, stored).len();
            self.push(stored.index, stored.request, bytes);
            // The result is ignored, because the batch that dropped the last outcome of a pack has already deleted its rows.
            self.evict();
        }
        Ok(())
    }

    fn push(&mut self, index: u64, request: RequestId, bytes: usize) {
        self.by_id.insert(request, index);
        self.queue.push_back((index, request, bytes));
        self.bytes += bytes;
    }

    /// Drops the oldest outcomes until the limits are met. Returns the rows that delete packs without remaining requests.
    fn evict(&mut self) -> Vec<Row> {
        let mut rows = Vec::new();
        while self.queue.len() > REQUESTS_MAX || self.bytes > REQUESTS_BYTES_MAX {
            let Some((index, request, bytes)) = self.queue.pop_front() else { break };
            // The id may have been used again after it had expired. Then the newer outcome stays.
            if self.by_id.get(&request) == Some(&index) {
                self.by_id.remove(&request);
            }
            self.bytes -= bytes;
            rows.extend(self.expired.add(request));
        }

        let oldest = self.queue.front().map_or(u64::MAX, |(index, ..)| *index);
        while let Some(pack) = self.packs.first_entry().filter(|pack| pack.get().last < oldest) {
            let (first, pack) = pack.remove_entry();
            rows.extend(chunk::delete_rows(Tree::Sm, &prefix(first), pack.bytes));
            rows.extend(self.expired.save(first, pack.requests));
        }
        rows
    }

    fn read(&self, db: &Db, index: u64) -> Result<StoredOutcome, Fatal> {
        let damaged = |text: String| db.fail(Fatal::Damaged(format!("outcome of log entry {index}: {text}")));
        let first = self.packs.range(..=index).next_back().map(|(first, _)| *first);
        let first = first.ok_or_else(|| damaged("it is in no pack".into()))?;
        let blob = db.get_blob(Tree::Sm, &prefix(first))?;
        let blob = blob.ok_or_else(|| damaged("its pack is missing".into()))?;
        let pack: Vec<StoredOutcome> = codec::decode(Kind::Requests, &blob).map_err(damaged)?;
        let found = pack.into_iter().find(|stored| stored.index == index);
        found.ok_or_else(|| damaged("it is missing in its pack".into()))
    }
}

impl StoredOutcome {
    /// The outcome for a retry of the command.
    fn for_retry(mut self, command: &Command) -> Outcome {
        if is_query(command) {
            return self.outcome;
        }
        if self.fingerprint != fingerprint(command) {
            return Outcome::Refused {
                reason: format!("request id {:?} was already used for a different request", self.request),
            };
        }
        let (then, otherwise): (&[Op], &[Op]) = match command {
            Command::Txn { then, otherwise, .. } => (then, otherwise),
            Command::Bulk { ops, .. } => (ops, &[]),
            // The proposer of a write reads missing values from the store.
            Command::Write { .. } | Command::Activate { .. } | Command::Compact { .. } => (&[], &[]),
        };
        match &mut self.outcome {
            Outcome::Succeeded { replies, .. } => restore_put_values(replies, then),
            Outcome::Failed { replies, .. } => restore_put_values(replies, otherwise),
            Outcome::Refused { .. } | Outcome::AlreadyAnswered => {}
        }
        self.outcome
    }
}

/// Whether the command is an empty transaction, which asks for the outcome of the request with its id. That outcome has no values of puts.
/// If the request was never applied, it never will be, because the id counts as used from now on.
fn is_query(command: &Command) -> bool {
    match command {
        Command::Txn { compare, then, otherwise, .. } => {
            compare.is_empty() && then.is_empty() && otherwise.is_empty()
        }
        Command::Bulk { .. } | Command::Write { .. } | Command::Activate { .. } | Command::Compact { .. } => {
            false
        }
    }
}

fn request_id(command: &Command) -> Option<RequestId> {
    match command {
        Command::Txn { author, .. }
        | Command::Bulk { author, .. }
        | Command::Write { author, .. }
        | Command::Activate { author, .. } => author.request,
        Command::Compact { .. } => None,
    }
}

/// The checksum of the operations. It leaves out the author, because a retry may come from another address at another time.
fn fingerprint(command: &Command) -> u32 {
    match command {
        Command::Txn { compare, then, otherwise, .. } => {
            crc32fast::hash(&codec::encode(Kind::Command, &(compare, then, otherwise)))
        }
        Command::Bulk { compare, ops, .. } => crc32fast::hash(&codec::encode(Kind::Command, &(compare, ops))),
        Command::Write { compare, then, otherwise, .. } => {
            crc32fast::hash(&codec::encode(Kind::Command, &(compare, then, otherwise)))
        }
        Command::Activate { parts, .. } => crc32fast::hash(&codec::encode(Kind::Command, parts)),
        Command::Compact { .. } => 0,
    }
}

fn without_put_values(outcome: &Outcome) -> Outcome {
    let mut outcome = outcome.clone();
    if let Outcome::Succeeded { replies, .. } | Outcome::Failed { replies, .. } = &mut outcome {
        for reply in replies {
            if let Reply::Put { record, .. } = reply {
                record.value = [].into();
            }
        }
    }
    outcome
}

fn restore_put_values(replies: &mut [Reply], ops: &[Op]) {
    for (reply, op) in replies.iter_mut().zip(ops) {
        if let (Reply::Put { record, .. }, Op::Put { value, .. }) = (reply, op) {
            record.value = value.as_slice().into();
        }
    }
}

/// The key prefix of the rows of the pack that begins with this log entry.
fn prefix(first: u64) -> Vec<u8> {
    [REQUESTS_KEY, &first.to_be_bytes()].concat()
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::{
        apply::expired_requests::EXPIRED_REQUESTS_MAX, author::Author, database::chunk::BlobReader,
        revision::Revision,
    };

    fn command(id: u128) -> Command {
        let author = Author { request: Some(RequestId(id.to_be_bytes())), ..Author::default() };
        Command::Txn { author, compare: vec![], then: vec![], otherwise: vec![] }
    }

    fn insert(requests: &mut Requests, index: u64) -> Vec<Row> {
        let outcome = Outcome::Succeeded { revision: Revision(index), replies: vec![] };
        requests.insert(index, &command(index.into()), &outcome)
    }

    /// The keys of the rows that a batch of one request writes.
    fn batch(requests: &mut Requests, index: u64) -> Vec<Vec<u8>> {
        let mut rows = insert(requests, index);
        rows.extend(requests.finish_batch());
        rows.into_iter().map(|row| row.key).collect()
    }

    /// Adds requests 1 to `last` in batches of `size`. Returns the requests and the rows in the database.
    fn fill(last: u64, size: u64) -> (Requests, BTreeMap<Vec<u8>, Vec<u8>>) {
        let (mut requests, mut stored) = (Requests::default(), BTreeMap::new());
        for index in 1..=last {
            let mut rows = insert(&mut requests, index);
            if index % size == 0 || index == last {
                rows.extend(requests.finish_batch());
            }
            for row in rows {
                match row.value {
                    Some(value) => stored.insert(row.key, value),
                    None => stored.remove(&row.key),
                };
            }
        }
        (requests, stored)
    }

    /// The requests that a start loads from these rows.
    fn load(stored: &BTreeMap<Vec<u8>, Vec<u8>>) -> Requests {
        let (mut requests, mut blobs) = (Requests::default(), BlobReader::default());
        for (key, value) in stored {
            if let Some((_, blob)) = blobs.push(key, value).unwrap() {
                requests.load(&blob).unwrap();
            }
        }
        requests
    }

    fn is_expired(requests: &mut Requests, id: u64) -> bool {
        requests.expired.contains(RequestId(u128::from(id).to_be_bytes()))
    }

    #[test]
    fn batch_sizes_and_restarts_do_not_change_the_stored_requests() {
        let last = (REQUESTS_MAX + EXPIRED_REQUESTS_MAX + 5_000) as u64;
        for size in [700, last] {
            let (mut running, stored) = fill(last, size);
            let mut restarted = load(&stored);
            for requests in [&mut running, &mut restarted] {
                assert_eq!(requests.by_id.len(), REQUESTS_MAX);
                assert!(!is_expired(requests, 5_000) && is_expired(requests, 5_001), "batches of {size}");
                let newest = 5_000 + EXPIRED_REQUESTS_MAX as u64;
                assert!(is_expired(requests, newest), "batches of {size}");
                assert!(!is_expired(requests, newest + 1), "its outcome is still stored");
            }
            assert_eq!(restarted.queue, running.queue, "batches of {size}");
            let bytes: usize = stored.iter().map(|(key, value)| key.len() + value.len()).sum();
            assert!(bytes < 3 * 1024 * 1024, "{bytes} bytes in {} rows", stored.len());
        }
    }

    #[test]
    fn store_of_a_version_without_expired_requests_can_be_loaded() {
        let (_, mut stored) = fill(9_000, 100);
        let expired = [REQUESTS_KEY, &[0; 8]].concat();
        stored.retain(|key, _| !key.starts_with(&expired));
        let mut requests = load(&stored);
        assert_eq!(requests.by_id.len(), REQUESTS_MAX);
        assert!(!is_expired(&mut requests, 1), "the old version did not store the id");
        insert(&mut requests, 9_001);
        assert!(is_expired(&mut requests, 9_001 - REQUESTS_MAX as u64), "the new version stores it");
    }

    #[test]
    fn small_batches_share_a_row_until_it_is_full() {
        let mut requests = Requests::default();
        let first = batch(&mut requests, 1);
        assert_eq!(first, [chunk::part_key(&prefix(1), 0)]);
        let next = (2..).find(|index| batch(&mut requests, *index) != first).expect("a second pack");
        let share = next - 1;
        assert!((20..=2 * OPEN_PACK_BYTES as u64 / 16).contains(&share), "{share} requests in a row");
        assert_eq!(batch(&mut requests, next + 1), [chunk::part_key(&prefix(next), 0)]);
        assert!(requests.finish_batch().is_empty(), "a batch without requests writes no row");
        assert!(requests.recent.len() <= 2, "outcomes of closed packs are read from their rows");
    }
}
