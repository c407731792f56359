//! Adds changes to the history's archive and deletes old ones, in several transactions. The leader does this before each compaction. The
//! header of the parent module describes the records.

use std::io;

use appliance_cluster::records::record_store::{self, RecordStore, RecordStoreError, TxnResult};
use appliance_storage::{
    Author, Compare, DELTAS_MAX, Delta, Event, Fatal, LARGE_VALUE_BYTES, Op, PastChange, Record, Revision,
};

use super::encoding::encode;
use super::{
    Part, RangeRecord, StoredChange, StoredValue, change_prefix, range_key, read_range, value_prefix,
};
use crate::history::retention::Retained;

/// Maximum size of a record. A transaction ends when its records reach this size.
const PART_BYTES_MAX: usize = 256 * 1024;

/// Maximum number of records in a transaction.
const BATCH_RECORDS_MAX: usize = 500;

/// Collects the operations of one compaction, and commits them in batches. Each transaction fails if another leader has changed the range
/// of the archive meanwhile.
pub(crate) struct Writer<'a> {
    store: &'a RecordStore,
    author: Author,
    /// The range of the archive when the writer was created.
    range: RangeRecord,
    /// The revision of the record of that range, which each transaction compares.
    range_revision: Revision,
    batch: Vec<Op>,
    batch_bytes: usize,
}

impl Writer<'_> {
    pub(crate) fn new(store: &RecordStore, author: Author) -> Result<Writer<'_>, Fatal> {
        let (range, range_revision) = read_range(store.reader())?;
        Ok(Writer { store, author, range, range_revision, batch: Vec::new(), batch_bytes: 0 })
    }

    /// Copies a change from the store. Readers use it only after [`Writer::finish`].
    pub(crate) async fn add(&mut self, revision: Revision) -> Result<(), RecordStoreError> {
        let reader = self.store.reader().clone();
        let read = move || match reader.past_change(revision).map_err(io::Error::other)? {
            Some(change) => encode_change(change),
            None => Err(io::Error::other("another leader has compacted the history")),
        };
        let encoded = tokio::task::spawn_blocking(read).await.unwrap_or_else(|error| Err(error.into()));

        for (prefix, encoded) in encoded.map_err(|error| RecordStoreError::Refused(error.to_string()))? {
            for (number, part) in encoded.chunks(PART_BYTES_MAX).enumerate() {
                let put = Op::Put { key: format!("{prefix}{number:04}").into(), value: part.to_vec() };
                self.push(put, part.len()).await?;
            }
        }
        Ok(())
    }

    /// Records that the archive is complete up to `end`, and then deletes `surplus`, the records that are no longer retained.
    pub(crate) async fn finish(
        mut self,
        retained: Retained,
        end: Revision,
        surplus: Vec<Part>,
    ) -> Result<(), RecordStoreError> {
        // An earlier leader may have come further, and its compaction may still be committed.
        let range = RangeRecord {
            start: retained.policy.0.max(self.range.start),
            end: end.0.max(self.range.end),
            large_start: retained.large.0.max(self.range.large_start),
        };
        self.range_revision = self.txn(vec![record_store::put(range_key(), &range)?]).await?;

        // A deletion counts with the size of its value, because the store's reply contains that value and has a size limit.
        for Part { key, bytes, .. } in surplus {
            self.push(Op::Delete { key }, bytes).await?;
        }
        self.flush().await
    }

    /// Adds an operation to the batch, and commits the batch if it is full.
    async fn push(&mut self, op: Op, bytes: usize) -> Result<(), RecordStoreError> {
        self.batch.push(op);
        self.batch_bytes += bytes;
        if self.batch.len() == BATCH_RECORDS_MAX || self.batch_bytes >= PART_BYTES_MAX {
            self.flush().await?;
        }
        Ok(())
    }

    /// Writes the changes that were added.
    pub(crate) async fn flush(&mut self) -> Result<(), RecordStoreError> {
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

/// The encoded change and its large values, each with the prefix of its keys.
fn encode_change(change: PastChange) -> io::Result<Vec<(String, Vec<u8>)>> {
    let is_separate = |record: &Record| record.value.len() >= LARGE_VALUE_BYTES;

    let mut encoded = Vec::new();
    for event in &change.events {
        if let Some(before) = event.before.as_ref().filter(|before| is_separate(before)) {
            let prefix =
                format!("{}{:020}/", value_prefix(&event.key, before.mod_revision), change.revision.0);
            encoded.push((prefix, encode(replaced_value(before, event))?));
        }
    }

    // The change itself has an empty value in place of each separate one.
    let omit = |record: &Option<Record>| {
        let record = record.clone()?;
        Some(if is_separate(&record) { Record { value: [].into(), ..record } } else { record })
    };
    let events =
        change.events.iter().map(|event| (event.key.clone(), omit(&event.before), omit(&event.after)));
    let stored: StoredChange = (change.author, events.collect());
    encoded.push((change_prefix(change.revision), encode(stored)?));
    Ok(encoded)
}

/// The stored form of the large value that `event` has replaced: a delta from the new value, or else the whole value.
///
/// A delta needs a base that is large too, because only large values can be found by their key. Every [`DELTAS_MAX`]th version is stored
/// whole, which limits the length of the chain that a read must follow.
fn replaced_value(before: &Record, event: &Event) -> StoredValue {
    let base = event.after.as_ref().filter(|after| after.value.len() >= LARGE_VALUE_BYTES);
    let must_be_whole = before.version.is_multiple_of(DELTAS_MAX as u64);
    let delta = match base {
        Some(base) if !must_be_whole => Delta::between(&base.value, &before.value),
        _ => None,
    };
    delta.map_or_else(|| StoredValue::Whole(before.value.to_vec()), StoredValue::Delta)
}
