//! Reads the history from the database, and deletes entries from it.

use std::{
    collections::{BTreeMap, BTreeSet},
    sync::Arc,
};

use crate::{
    author::Author,
    database::{
        chunk,
        db::Db,
        layout::{Row, Tree},
    },
    error::Fatal,
    event::{Change, Event},
    key::Key,
    mvcc::{
        entry::{Entry, FirstEntry, Location},
        index::IndexEntry,
    },
    record::Record,
    revision::Revision,
};

/// Reads the head, the history hash and the first entry of a revision. `None` if the revision was purged.
pub(crate) fn read_first_entry(db: &Db, revision: Revision) -> Result<Option<FirstEntry>, Fatal> {
    let blob = db.get_blob(Tree::Rev, &Location { revision, sub: 0 }.prefix())?;
    let first = blob.map(|blob| FirstEntry::decode(&blob)).transpose();
    first.map_err(|text| db.fail(Fatal::Damaged(format!("revision {revision}: {text}"))))
}

/// Reads an entry that must exist, because the index or another entry names it.
fn read_entry<T>(db: &Db, at: Location, read: impl FnOnce(Entry<'_>) -> T) -> Result<T, Fatal> {
    let damaged = |text: String| db.fail(Fatal::Damaged(format!("{at}: {text}")));
    let bytes = match at.sub {
        0 => read_first_entry(db, at.revision)?.map(|first| first.entry_bytes),
        _ => db.get_blob(Tree::Rev, &at.prefix())?,
    };
    let bytes = bytes.ok_or_else(|| damaged("it is missing".to_owned()))?;
    Entry::decode(&bytes).map(read).map_err(damaged)
}

/// Reads the record that an entry wrote.
fn read_record(db: &Db, at: Location) -> Result<Record, Fatal> {
    let record = read_entry(db, at, |entry| entry.record(at.revision))?;
    record.ok_or_else(|| db.fail(Fatal::Damaged(format!("{at} wrote no record"))))
}

/// Reads a current record, from disk only if its value is not in memory.
pub(crate) fn read_current(db: &Db, key: &Key, entry: &IndexEntry) -> Result<Record, Fatal> {
    entry.record(key).map_or_else(|| read_record(db, entry.counters.at), Ok)
}

/// Reads the author and all events of a retained revision.
pub(crate) fn read_change(db: &Db, revision: Revision) -> Result<(Author, Change), Fatal> {
    let (first, entries) =
        read_entries(db, revision, |entry| (Key::from(entry.key), entry.before, entry.record(revision)))?;
    let events = entries.into_iter().map(|(key, before, after)| {
        let before = before.map(|at| read_record(db, at)).transpose()?;
        Ok(Arc::new(Event { revision, key, before, after }))
    });
    let events = events.collect::<Result<_, Fatal>>()?;
    Ok((first.head.author, Change { revision, history_hash: first.history_hash, events }))
}

/// Reads the keys of all events of a retained revision.
pub(crate) fn read_changed_keys(db: &Db, revision: Revision) -> Result<Vec<Key>, Fatal> {
    read_entries(db, revision, |entry| Key::from(entry.key)).map(|(_, keys)| keys)
}

/// Reads the head and all entries of a retained revision.
fn read_entries<T>(
    db: &Db,
    revision: Revision,
    read: impl Fn(Entry<'_>) -> T,
) -> Result<(FirstEntry, Vec<T>), Fatal> {
    let damaged = |text: String| db.fail(Fatal::Damaged(format!("revision {revision} {text}")));
    let first = read_first_entry(db, revision)?.ok_or_else(|| damaged("is missing".to_owned()))?;
    let entry = |sub| match sub {
        0 => Entry::decode(&first.entry_bytes).map(&read).map_err(|text| damaged(format!("entry 0: {text}"))),
        _ => read_entry(db, Location { revision, sub }, &read),
    };
    let entries = (0..first.head.entries).map(entry).collect::<Result<_, _>>()?;
    Ok((first, entries))
}

/// The rows that delete entries. With the last entry of a revision, its head is deleted too.
///
/// The rows must be committed together, so that a crash leaves each entry complete or deletes it.
pub(crate) fn purge_rows(db: &Db, entries: &[Location]) -> Result<Vec<Row>, Fatal> {
    let mut by_revision: BTreeMap<Revision, BTreeSet<u32>> = BTreeMap::new();
    for at in entries {
        by_revision.entry(at.revision).or_default().insert(at.sub);
    }
    let mut rows = Vec::new();
    for (revision, subs) in by_revision {
        // A missing revision was purged before a crash.
        if let Some(first) = read_first_entry(db, revision)? {
            rows.extend(purge_revision_rows(db, revision, &first, &subs)?);
        }
    }
    Ok(rows)
}

fn purge_revision_rows(
    db: &Db,
    revision: Revision,
    first: &FirstEntry,
    subs: &BTreeSet<u32>,
) -> Result<Vec<Row>, Fatal> {
    let mut rows = Vec::new();
    for sub in subs.iter().filter(|sub| **sub > 0) {
        let prefix = Location { revision, sub: *sub }.prefix();
        if let Some(blob) = db.get_blob(Tree::Rev, &prefix)? {
            rows.extend(chunk::delete_rows(Tree::Rev, &prefix, blob.len()));
        }
    }
    let head = Location { revision, sub: 0 }.prefix();
    let last = remaining_entries(db, revision, first)?.is_subset(subs);
    if last || subs.contains(&0) {
        rows.extend(chunk::delete_rows(Tree::Rev, &head, first.length));
    }
    if !last && subs.contains(&0) {
        // The other entries of the revision keep its author.
        rows.extend(chunk::put_rows(Tree::Rev, &head, &first.without_entry()));
    }
    Ok(rows)
}

/// The entries of a revision that are not purged yet.
fn remaining_entries(db: &Db, revision: Revision, first: &FirstEntry) -> Result<BTreeSet<u32>, Fatal> {
    let mut entries = BTreeSet::new();
    if !first.entry_bytes.is_empty() {
        entries.insert(0);
    }
    if first.head.entries == 1 {
        return Ok(entries);
    }
    db.scan::<Fatal>(Tree::Rev, &Location { revision, sub: 1 }.prefix(), |key, _| {
        let (at, _) = Location::parse(key).map_err(|text| db.fail(Fatal::Damaged(text)))?;
        let same_revision = at.revision == revision;
        if same_revision {
            entries.insert(at.sub);
        }
        Ok(same_revision)
    })?;
    Ok(entries)
}
