//! Changes of policy that are older than the history of the store, as ordinary records.
//!
//! Each change is compressed, and divided into records with the keys `changes/REVISION/PART`. The record `range` names the revisions
//! for which the archive is complete. It is written after their changes, and before older ones are deleted.

use std::io::{self, Read};
use std::ops::Range;
use std::sync::Arc;

use appliance_storage::{Author, Compare, Event, Fatal, Key, Op, PastChange, Reader, Record, Revision};
use bincode::config::{Configuration, Limit, LittleEndian, Varint};
use flate2::bufread::ZlibDecoder;
use serde::{Deserialize, Serialize};

use crate::members::record_store::{self, RecordStore, RecordStoreError, TxnResult};
use crate::members::records::{self, ARCHIVE};

/// Maximum size of a record. A transaction ends when its records reach this size.
const PART_BYTES_MAX: usize = 256 * 1024;

/// Maximum number of records in a transaction.
const BATCH_RECORDS_MAX: usize = 500;

/// Maximum size of a decoded change. It protects the memory from a damaged record.
const CHANGE_BYTES_MAX: usize = 256 * 1024 * 1024;

/// The first byte of a change that is compressed with LZ4. Earlier versions used zlib, which needs much longer for small changes.
const LZ4: u8 = 4;

const ENCODING: Configuration<LittleEndian, Varint, Limit<CHANGE_BYTES_MAX>> =
    bincode::config::standard().with_limit();

/// The stored form of a change: its author, and each key with its record before and after.
type StoredChange = (Author, Vec<(Key, Option<Record>, Option<Record>)>);

/// The archive has all changes of policy from `start` to the revision before `end`.
#[derive(Default, Serialize, Deserialize)]
struct RangeRecord {
    start: u64,
    end: u64,
}

/// The revisions that are only in the archive. They end where the history of the store begins.
///
/// A leader of an older version compacts without the archive. Then changes are missing between the two, and the range is empty.
pub(super) fn range(reader: &Reader) -> Result<Range<Revision>, Fatal> {
    let compacted = reader.compacted();
    let (RangeRecord { start, end }, _) = read_range(reader)?;
    let start = if end < compacted.0 { compacted } else { compacted.min(Revision(start)) };
    Ok(start..compacted)
}

/// The revisions in a range that have changed policy, in ascending order.
pub(super) fn revisions(reader: &Reader, range: &Range<Revision>) -> Vec<Revision> {
    let mut revisions: Vec<Revision> =
        parts(reader).map(|(revision, _)| revision).filter(|found| range.contains(found)).collect();
    revisions.dedup();
    revisions
}

/// Reads a change. `None` if it is missing or incomplete.
pub(super) fn read(reader: &Reader, revision: Revision) -> Result<Option<PastChange>, Fatal> {
    let (_, parts) = reader.list(&Key::from(change_prefix(revision)))?;
    let compressed = parts.into_iter().map(|part| part.value).collect::<Vec<_>>().concat();
    let event = |(key, before, after)| Arc::new(Event { revision, key, before, after });
    Ok(decode(&compressed).map(|(author, events)| PastChange {
        revision,
        author,
        events: events.into_iter().map(event).collect(),
    }))
}

/// Changes the archive in several transactions. They fail if another leader has changed the range meanwhile.
pub(super) struct Writer<'a> {
    store: &'a RecordStore,
    author: Author,
    range: RangeRecord,
    range_revision: Revision,
    batch: Vec<Op>,
    batch_bytes: usize,
}

impl Writer<'_> {
    pub(super) fn new(store: &RecordStore, author: Author) -> Result<Writer<'_>, Fatal> {
        let (range, range_revision) = read_range(store.reader())?;
        Ok(Writer { store, author, range, range_revision, batch: Vec::new(), batch_bytes: 0 })
    }

    /// Adds a change. Readers use it only after [`Writer::finish`].
    pub(super) async fn add(&mut self, change: PastChange) -> Result<(), RecordStoreError> {
        let prefix = change_prefix(change.revision);
        let encoded = tokio::task::spawn_blocking(move || encode(change))
            .await
            .unwrap_or_else(|error| Err(error.into()));
        let encoded = encoded.map_err(|error| RecordStoreError::Refused(error.to_string()))?;
        for (number, part) in encoded.chunks(PART_BYTES_MAX).enumerate() {
            self.push(
                Op::Put { key: format!("{prefix}{number:04}").into(), value: part.to_vec() },
                part.len(),
            )
            .await?;
        }
        Ok(())
    }

    /// Records that the archive is complete for these revisions, and deletes older changes.
    pub(super) async fn finish(mut self, complete: Range<Revision>) -> Result<(), RecordStoreError> {
        // An earlier leader may have come further, and its compaction may still be committed.
        let (start, end) = (complete.start.0.max(self.range.start), complete.end.0.max(self.range.end));
        self.flush().await?;
        self.range_revision =
            self.txn(vec![record_store::put(range_key(), &RangeRecord { start, end })?]).await?;
        let reader = self.store.reader();
        for (_, key) in parts(reader).filter(|(revision, _)| revision.0 < start) {
            // The reply has the deleted value, and its size is limited.
            let bytes = reader.get(&key)?.map_or(0, |record| record.value.len());
            self.push(Op::Delete { key }, bytes).await?;
        }
        self.flush().await
    }

    async fn push(&mut self, op: Op, bytes: usize) -> Result<(), RecordStoreError> {
        self.batch.push(op);
        self.batch_bytes += bytes;
        if self.batch.len() == BATCH_RECORDS_MAX || self.batch_bytes >= PART_BYTES_MAX {
            self.flush().await?;
        }
        Ok(())
    }

    async fn flush(&mut self) -> Result<(), RecordStoreError> {
        let batch = std::mem::take(&mut self.batch);
        self.batch_bytes = 0;
        if batch.is_empty() { Ok(()) } else { self.txn(batch).await.map(drop) }
    }

    async fn txn(&self, ops: Vec<Op>) -> Result<Revision, RecordStoreError> {
        let unchanged = Compare::ModRevision { key: range_key(), equals: self.range_revision };
        match self.store.txn(self.author.clone(), vec![unchanged], ops).await? {
            TxnResult::Committed(revision) => Ok(revision),
            TxnResult::Conflict => {
                Err(RecordStoreError::Refused("another leader has changed the archive".to_owned()))
            }
        }
    }
}

fn encode(change: PastChange) -> io::Result<Vec<u8>> {
    let events =
        change.events.iter().map(|event| (event.key.clone(), event.before.clone(), event.after.clone()));
    let stored: StoredChange = (change.author, events.collect());
    let encoded = bincode::encode_to_vec(stored, ENCODING).map_err(io::Error::other)?;
    Ok([&[LZ4][..], &lz4_flex::compress_prepend_size(&encoded)].concat())
}

fn decode(compressed: &[u8]) -> Option<StoredChange> {
    let mut encoded = Vec::new();
    if let [LZ4, block @ ..] = compressed {
        let (size, block) = lz4_flex::block::uncompressed_size(block).ok()?;
        encoded = lz4_flex::decompress(block, size.min(CHANGE_BYTES_MAX)).ok()?;
    } else {
        ZlibDecoder::new(compressed).take(CHANGE_BYTES_MAX as u64).read_to_end(&mut encoded).ok()?;
    }
    bincode::decode_from_slice(&encoded, ENCODING).ok().map(|(change, _)| change)
}

/// The record of the range, and its revision. A record that cannot be read is an empty range.
fn read_range(reader: &Reader) -> Result<(RangeRecord, Revision), Fatal> {
    let record = reader.get(&range_key())?;
    Ok(record
        .map(|record| (records::decode(&record.value).unwrap_or_default(), record.mod_revision))
        .unwrap_or_default())
}

/// The keys of all parts, with the revisions of their changes.
fn parts(reader: &Reader) -> impl Iterator<Item = (Revision, Key)> {
    let keys = reader.keys(&Key::from(format!("{ARCHIVE}changes/"))).into_iter();
    keys.filter_map(|key| Some((Revision(key.as_str()?.rsplit('/').nth(1)?.parse().ok()?), key)))
}

fn change_prefix(revision: Revision) -> String {
    format!("{ARCHIVE}changes/{:020}/", revision.0)
}

fn range_key() -> Key {
    Key::from(format!("{ARCHIVE}range"))
}

#[test]
fn change_of_an_earlier_version_can_be_read() {
    let change: StoredChange =
        (Author { name: "ana".into(), ..Author::default() }, vec![("a".into(), None, None)]);
    let (encoded, mut zlib) = (bincode::encode_to_vec(&change, ENCODING).unwrap(), Vec::new());
    flate2::read::ZlibEncoder::new(&encoded[..], flate2::Compression::default())
        .read_to_end(&mut zlib)
        .unwrap();
    assert_eq!(decode(&zlib), Some(change));
    assert_eq!(decode(&[LZ4, 9, 0, 0, 0, 255]), None);
}
