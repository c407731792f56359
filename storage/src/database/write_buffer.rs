//! Committed rows that are not in sled yet. [`crate::database::writer`] fills and empties the buffer.
//!
//! Each sled transaction costs two extra writes and wakes every thread of sled's pool. With one client on three members,
//! that was most of the processor time of a write. So small batches are collected here and written together. A row that
//! every batch changes, such as the state, then reaches sled once.
//!
//! This costs no durability: before a checkpoint, nothing in sled is durable anyway, and the log is replayed.

use std::{collections::BTreeMap, sync::Arc};

use sled::IVec;

use crate::database::layout::{Row, Tree};

/// The buffer is written to sled when it has this many rows. Such a transaction takes one or two milliseconds.
const FLUSH_ROWS: usize = 128;

/// The buffer is written to sled when it has this many bytes.
const FLUSH_BYTES: usize = 256 * 1_024;

/// A commit waits while the buffer holds this many times `FLUSH_ROWS` or `FLUSH_BYTES`.
const FULL_FACTOR: usize = 8;

/// Rows that are this many times `FLUSH_ROWS` or `FLUSH_BYTES` are too large for one transaction.
const LARGE_FACTOR: usize = 2;

/// Rows by tree and key. A newer row replaces an older one of the same key.
#[derive(Debug, Default)]
pub(crate) struct BufferedRows {
    /// The new values; `None` deletes the row.
    rows: BTreeMap<(Tree, Vec<u8>), Option<IVec>>,
    bytes: usize,
}

/// A row on its way to sled.
#[derive(Clone, Copy, Debug)]
pub(super) struct RowRef<'a> {
    pub(super) tree: Tree,
    pub(super) key: &'a [u8],
    /// The new value; `None` deletes the row.
    pub(super) value: Option<&'a IVec>,
}

/// The rows that are not in sled yet.
#[derive(Debug, Default)]
pub(crate) struct WriteBuffer {
    /// Receives new rows.
    open: BufferedRows,
    /// The rows that are being written to sled now. They are older than those in `open` and no longer change.
    flushing: Option<Arc<BufferedRows>>,
}

impl WriteBuffer {
    /// Adds the rows of a batch.
    pub(crate) fn add(&mut self, rows: Vec<Row>) {
        rows.into_iter().for_each(|row| self.open.add(row));
    }

    /// Whether there are enough rows for a transaction.
    pub(crate) fn should_flush(&self) -> bool {
        self.open.exceeds(1)
    }

    /// Whether a commit must wait until rows were written to sled.
    pub(crate) fn is_full(&self) -> bool {
        self.open.exceeds(FULL_FACTOR)
    }

    /// Returns the rows to write to sled now. The previous flush has ended.
    pub(crate) fn begin_flush(&mut self) -> Arc<BufferedRows> {
        let rows = Arc::new(std::mem::take(&mut self.open));
        self.flushing = Some(rows.clone());
        rows
    }

    /// Forgets the rows of the last `begin_flush`, after they have reached sled.
    pub(crate) fn end_flush(&mut self) {
        self.flushing = None;
    }

    /// The buffered value of a row. `None` if the row is not in the buffer, and `Some(None)` if it is deleted.
    pub(crate) fn get(&self, tree: Tree, key: &[u8]) -> Option<&Option<IVec>> {
        let key = (tree, key.to_vec());
        self.newest_first().find_map(|buffered| buffered.rows.get(&key))
    }

    /// The rows of a tree, starting at a key.
    pub(crate) fn range(&self, tree: Tree, from: &[u8]) -> BTreeMap<Vec<u8>, Option<IVec>> {
        let mut found = BTreeMap::new();
        for buffered in self.newest_first() {
            let rows =
                buffered.rows.range((tree, from.to_vec())..).take_while(|((other, _), _)| *other == tree);
            for ((_, key), value) in rows {
                found.entry(key.clone()).or_insert_with(|| value.clone());
            }
        }
        found
    }

    fn newest_first(&self) -> impl Iterator<Item = &BufferedRows> {
        std::iter::once(&self.open).chain(self.flushing.as_deref())
    }
}

impl BufferedRows {
    fn add(&mut self, Row { tree, key, value }: Row) {
        let value = value.map(IVec::from);
        let key_bytes = key.len();
        let bytes = |value: &Option<IVec>| key_bytes + value.as_ref().map_or(0, |value| value.len());

        self.bytes += bytes(&value);
        if let Some(before) = self.rows.insert((tree, key), value) {
            self.bytes -= bytes(&before);
        }
    }

    /// All rows, sorted by tree and key.
    pub(super) fn sorted(&self) -> Vec<RowRef<'_>> {
        self.rows
            .iter()
            .map(|((tree, key), value)| RowRef { tree: *tree, key, value: value.as_ref() })
            .collect()
    }

    /// Whether the rows are too large for one transaction.
    pub(super) fn is_large(&self) -> bool {
        self.exceeds(LARGE_FACTOR)
    }

    fn exceeds(&self, times: usize) -> bool {
        self.rows.len() >= times * FLUSH_ROWS || self.bytes >= times * FLUSH_BYTES
    }
}
