//! Writes many rows to sled, all or none, without one large transaction. sled would keep the pages of such a transaction in memory long
//! after its end: 50 MB for 10,000 policies.
//!
//! Nearly all rows of a large write are *appended*: they sort after the last row of the history. So deleting them restores the earlier
//! state. The write has three steps, and sled keeps their order across a crash:
//!
//! 1. A *marker* names the first appended row.
//! 2. The appended rows are written one by one.
//! 3. One transaction writes all other rows, which include the state, and deletes the marker.
//!
//! A start that finds the marker [discards](discard) the appended rows. Without the marker, rows after the state are damage. Versions up to
//! 0.6.0 ignore the marker, so they rebuild such a database from its snapshot and the raft log.

use sled::IVec;

use crate::{
    database::{
        chunk,
        layout::{Tree, UNFINISHED_KEY},
        sled_guard::SledGuard,
        write_buffer::RowRef,
    },
    error::Fatal,
};

/// Writes rows that are sorted by tree and key. No other thread may write meanwhile.
pub(super) fn write(sled: &SledGuard, mut rows: Vec<RowRef<'_>>) -> Result<(), Fatal> {
    let appended = take_appended(sled, &mut rows)?;
    let Some(first) = appended.first() else { return sled.write(&rows) };

    // The key of a row is short, so the marker has only one part.
    let (key, value) = chunk::split(UNFINISHED_KEY, first.key).remove(0);
    let marker = RowRef { tree: Tree::Meta, key: &key, value: None };
    sled.write_row(&RowRef { value: Some(&IVec::from(value)), ..marker })?;

    for row in &appended {
        sled.write_row(row)?;
    }

    sled.write(&[&rows[..], &[marker]].concat())
}

/// Deletes the appended rows of an interrupted write. The marker is deleted last, so that the next start continues after another crash.
pub(super) fn discard(sled: &SledGuard, appended: &[Vec<u8>]) -> Result<(), Fatal> {
    for key in appended {
        sled.write_row(&RowRef { tree: Tree::Rev, key, value: None })?;
    }

    sled.write_row(&RowRef { tree: Tree::Meta, key: &chunk::part_key(UNFINISHED_KEY, 0), value: None })
}

/// Takes the rows of the history that sort after all of its rows in sled.
fn take_appended<'a>(sled: &SledGuard, rows: &mut Vec<RowRef<'a>>) -> Result<Vec<RowRef<'a>>, Fatal> {
    let history = sled.tree(Tree::Rev);
    let is_appended =
        |row: &RowRef<'_>| sled.call(|| history.range(row.key..).next().transpose()) == Ok(None);

    let end = rows.partition_point(|row| row.tree <= Tree::Rev);
    let start = rows[..end].partition_point(|row| row.tree < Tree::Rev || !is_appended(row));
    sled.failure()?;

    Ok(rows.drain(start..end).collect())
}
