//! Reads the history from the database, and deletes entries from it.
//!
//! An *entry* is the change of one key in one revision: a whole value, a delta from the previous value, or a deletion. The first entry of a
//! revision shares its row with the *head*, which has the author and the history hash (see [`super::entry`]). Compaction *purges* old
//! entries, so a read can find that an entry is gone.
//!
//! `sub` is the position of an entry in its revision, from 0. A revision is *retained* until a compaction has passed it.

use std::{
    collections::{BTreeMap, BTreeSet},
    sync::Arc,
};

use crate::{
    author::Author,
    codec::{self, Kind},
    database::{
        chunk,
        db::Db,
        layout::{Row, Tree},
    },
    delta::{Delta, Rebuild},
    error::Fatal,
    event::{Change, Event, KeyChange, Outline},
    key::Key,
    mvcc::{
        entry::{Entry, FirstEntry, Location, Mutation},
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

/// Reads an entry. `None` if it was purged.
fn find_entry<T>(db: &Db, at: Location, read: impl FnOnce(Entry<'_>) -> T) -> Result<Option<T>, Fatal> {
    let bytes = match at.sub {
        0 => read_first_entry(db, at.revision)?.map(|first| first.entry_bytes),
        _ => db.get_blob(Tree::Rev, &at.prefix())?,
    };
    let entry = bytes.as_deref().filter(|bytes| !bytes.is_empty()).map(Entry::decode).transpose();
    Ok(entry.map_err(|text| damaged(db, at, &text))?.map(read))
}

fn damaged(db: &Db, at: Location, text: &str) -> Fatal {
    db.fail(Fatal::Damaged(format!("{at}: {text}")))
}

/// An entry that has written a record.
pub(crate) struct Put {
    /// The value is empty if the entry is a delta.
    pub(crate) record: Record,
    /// The delta, and the entry of its base.
    pub(crate) delta: Option<(Delta, Location)>,
}

impl Put {
    /// Decodes the record that an entry wrote. `None` for a deletion.
    pub(crate) fn of(entry: Entry<'_>, revision: Revision) -> Result<Option<Put>, String> {
        let (create_revision, version, value, delta) = match entry.mutation {
            Mutation::Delete => return Ok(None),
            Mutation::Put { create_revision, version, value } => (create_revision, version, value, None),
            Mutation::Delta { create_revision, version, value_bytes, delta } => {
                let delta: Delta = codec::decode(Kind::Delta, delta)?;
                let base = match entry.before {
                    Some(base) if base.revision < revision && delta.value_bytes() == value_bytes as usize => {
                        base
                    }
                    _ => return Err("invalid delta".to_owned()),
                };
                (create_revision, version, &[][..], Some((delta, base)))
            }
        };
        let (key, value) = (Key::from(entry.key), value.into());
        Ok(Some(Put {
            record: Record { key, value, create_revision, mod_revision: revision, version },
            delta,
        }))
    }

    /// `None` if the entry was purged, or is a deletion.
    fn find(db: &Db, at: Location) -> Result<Option<Put>, Fatal> {
        let put = find_entry(db, at, |entry| Put::of(entry, at.revision))?;
        put.unwrap_or(Ok(None)).map_err(|text| damaged(db, at, &text))
    }
}

/// Reads the record that an entry wrote. `None` if an entry of its chain was purged.
fn find_record(db: &Db, at: Location) -> Result<Option<Record>, Fatal> {
    let Some(Put { record, delta }) = Put::find(db, at)? else { return Ok(None) };
    let Some((delta, mut base)) = delta else { return Ok(Some(record)) };

    // Follow the chain of deltas back to a whole value.
    let mut rebuild = Rebuild::new(&delta);
    let value = loop {
        match Put::find(db, base)? {
            None => return Ok(None),
            Some(Put { record: whole, delta: None }) => break rebuild.finish(&whole.value),
            Some(Put { delta: Some((delta, earlier)), .. }) => {
                let fits = rebuild.through(&delta);
                if !fits {
                    break None;
                }
                base = earlier;
            }
        }
    };
    let value = value.ok_or_else(|| damaged(db, base, "a delta does not fit it"))?;
    Ok(Some(Record { value: value.into(), ..record }))
}

/// Reads a record that must exist, because the index or another entry names it.
fn read_record(db: &Db, at: Location) -> Result<Record, Fatal> {
    find_record(db, at)?.ok_or_else(|| damaged(db, at, "its record is missing"))
}

/// Reads a current record, from disk only if its value is not in memory.
pub(crate) fn read_current(db: &Db, key: &Key, entry: &IndexEntry) -> Result<Record, Fatal> {
    match entry.record(key) {
        Some(record) => Ok(record),
        // Callers keep many keys, which then need no memory of their own.
        None => Ok(Record { key: key.clone(), ..read_record(db, entry.counters.at)? }),
    }
}

/// Reads the record that a revision wrote under a key. `None` if there is none, or if it was purged.
pub(crate) fn find_version(db: &Db, key: &Key, revision: Revision) -> Result<Option<Record>, Fatal> {
    let Some(first) = read_first_entry(db, revision)? else { return Ok(None) };
    for at in (0..first.head.entries).map(|sub| Location { revision, sub }) {
        if find_entry(db, at, |entry| entry.key == key.as_bytes())? == Some(true) {
            return find_record(db, at);
        }
    }
    Ok(None)
}

/// Reads the author of a retained revision, and its events under a prefix.
pub(crate) fn read_change(db: &Db, revision: Revision, prefix: &Key) -> Result<(Author, Change), Fatal> {
    let wanted = |entry: Entry<'_>| {
        let is_wanted = entry.key.starts_with(prefix.as_bytes());
        is_wanted.then(|| (Key::from(entry.key), entry.before, Put::of(entry, revision)))
    };
    let (first, entries) = read_entries(db, revision, wanted)?;
    let events = entries.into_iter().flatten().map(|(key, before, put)| {
        let damaged = |text: &str| damaged(db, Location { revision, sub: 0 }, text);
        let before = before.map(|at| read_record(db, at)).transpose()?;
        let after = match put.map_err(|text| damaged(&text))? {
            Some(Put { record, delta: Some((delta, _)) }) => {
                let value = before.as_ref().and_then(|base| delta.apply(&base.value));
                let value = value.ok_or_else(|| damaged("a delta does not fit its base"))?;
                Some(Record { value: value.into(), ..record })
            }
            put => put.map(|put| put.record),
        };
        Ok(Arc::new(Event { revision, key, before, after }))
    });
    let events = events.collect::<Result<_, Fatal>>()?;
    Ok((first.head.author, Change { revision, history_hash: first.history_hash, events }))
}

/// Reads a retained revision without its values.
pub(crate) fn read_outline(db: &Db, revision: Revision) -> Result<Outline, Fatal> {
    let (first, changes) = read_entries(db, revision, |entry| {
        let value_bytes = match entry.mutation {
            Mutation::Put { value, .. } => Some(value.len()),
            Mutation::Delta { value_bytes, .. } => Some(value_bytes as usize),
            Mutation::Delete => None,
        };
        KeyChange { key: Key::from(entry.key), existed: entry.before.is_some(), value_bytes }
    })?;
    Ok(Outline { author: first.head.author, changes })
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
        _ => find_entry(db, Location { revision, sub }, &read)?
            .ok_or_else(|| damaged(format!("entry {sub} is missing"))),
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

/// The rows that delete the entries `subs` of one revision.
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
    let deletes_all = remaining_entries(db, revision, first)?.is_subset(subs);
    if deletes_all || subs.contains(&0) {
        rows.extend(chunk::delete_rows(Tree::Rev, &head, first.length));
    }
    if !deletes_all && subs.contains(&0) {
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
