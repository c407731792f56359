//! Loads a database into memory and verifies all of its rows.
//!
//! Every start reads the whole history, builds the index from it, and checks what sled does not check: that no retained
//! revision is missing, that the history hash is correct, and that the current records have the fingerprint of the state.
//! In measurements, sled lost data silently after one of twelve kinds of damage. Here such damage is detected, and the
//! store is rebuilt.

use std::{
    collections::BTreeMap,
    num::NonZero,
    sync::{
        atomic::{AtomicUsize, Ordering},
        mpsc::{self, Receiver},
    },
    thread,
};

use crate::{
    apply::requests::Requests,
    codec::{self, Kind},
    database::{
        chunk::BlobReader,
        db::Db,
        identity,
        layout::{REQUESTS_KEY, STATE_KEY, Tree},
    },
    error::{Fatal, OpenError},
    mvcc::{
        history::read_first_entry,
        index::Index,
        state::State,
        verify::{CheckedHistory, CheckedRange, HistoryCheck, Position, RangeCheck},
    },
    options::ClusterId,
    startup::ranges::{self, RANGES_MAX, RevisionRange},
};

/// Maximum number of threads that verify the history. More threads gain little, because they all wait for sled's cache.
const THREADS_MAX: usize = 4;

/// A verified database in memory.
#[derive(Debug)]
pub(crate) struct Loaded {
    pub(crate) cluster: Option<ClusterId>,
    pub(crate) state: State,
    pub(crate) history: CheckedHistory,
    pub(crate) requests: Requests,
}

/// Whether a database may be empty.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Expect {
    /// An empty database becomes a new store.
    AnyDatabase,
    /// The database was a store, so an empty one is damaged.
    Store,
}

/// Loads a database. It must belong to `cluster`, or to no cluster yet.
pub(crate) fn load(
    db: &Db,
    expect: Expect,
    cluster: Option<ClusterId>,
    cache_bytes: usize,
) -> Result<Loaded, OpenError> {
    let cluster = identify(db, expect, cluster)?;
    db.discard_unfinished_write()?;

    let state = match db.get_blob(Tree::Sm, STATE_KEY)? {
        Some(blob) => {
            codec::decode(Kind::State, &blob).map_err(|text| Fatal::Damaged(format!("state: {text}")))?
        }
        None => State::empty(),
    };
    let history = verify_history(db, &state, cache_bytes)?;

    let mut requests = Requests::default();
    db.scan_blobs::<Fatal>(Tree::Sm, REQUESTS_KEY, |blob| Ok(requests.load(blob)?))?;
    Ok(Loaded { cluster, state, history, requests })
}

/// Reads and verifies the whole history, in ranges that several threads read at the same time. The time of a start is mostly
/// processor time.
fn verify_history(db: &Db, state: &State, cache_bytes: usize) -> Result<CheckedHistory, Fatal> {
    let ranges = ranges::split(db, state.revision)?;
    let threads = thread::available_parallelism().map_or(1, NonZero::get).min(ranges.len()).min(THREADS_MAX);
    let next = AtomicUsize::new(0);

    thread::scope(|scope| {
        // Each thread takes the next range that no thread has begun.
        let (sender, results) = mpsc::sync_channel(RANGES_MAX);
        for _ in 0..threads {
            let (sender, next, ranges) = (sender.clone(), &next, &ranges);
            let work = move || {
                loop {
                    let number = next.fetch_add(1, Ordering::Relaxed);
                    let Some(range) = ranges.get(number) else { break };
                    // The receiver is gone after the first error.
                    if sender.send((number, verify_range(db, state, *range))).is_err() {
                        break;
                    }
                }
            };
            let thread = thread::Builder::new().name("verify".to_owned()).spawn_scoped(scope, work);
            thread.map_err(|error| format!("start a thread to verify the history: {error}"))?;
        }
        drop(sender);

        // This thread joins the verified ranges in their order.
        let mut history = HistoryCheck::new(state, Index::new(cache_bytes));
        in_order(results, ranges.len(), |range| Ok(history.add_range(range)?))?;
        Ok(history.finish()?)
    })
}

/// Calls `each` for `count` results in the order of their numbers. Stops at the first error.
fn in_order<T>(
    results: Receiver<(usize, Result<T, Fatal>)>,
    count: usize,
    mut each: impl FnMut(T) -> Result<(), Fatal>,
) -> Result<(), Fatal> {
    let (mut early, mut next) = (BTreeMap::new(), 0);
    for (number, result) in results {
        early.insert(number, result);
        while let Some(result) = early.remove(&next) {
            each(result?)?;
            next += 1;
        }
    }
    if next < count { Err(format!("range {next} of {count} was not verified").into()) } else { Ok(()) }
}

/// Reads and verifies one range.
fn verify_range(db: &Db, state: &State, range: RevisionRange) -> Result<CheckedRange, Fatal> {
    let start = match range.first {
        first if first <= state.first_retained() => Position::first(state),
        // `HistoryCheck` compares this hash with the end of the range before.
        first => {
            let before = read_first_entry(db, first.previous())?;
            let before = before.ok_or_else(|| format!("revision {} is missing", first.previous()))?;
            Position { next: first, history_hash: before.history_hash }
        }
    };
    let (mut blobs, mut check) = (BlobReader::default(), RangeCheck::new(state, start));
    db.scan::<Fatal>(Tree::Rev, &range.first.0.to_be_bytes(), |key, value| {
        if !range.contains(key) {
            return Ok(false);
        }
        if let Some((key, blob)) = blobs.push(key, value)? {
            check.add_blob(&key, &blob)?;
        }
        Ok(true)
    })?;
    blobs.finish()?;
    Ok(check.finish()?)
}

/// Checks the format and the cluster. Writes them into an empty database, and into one that belongs to no cluster yet.
fn identify(db: &Db, expect: Expect, expected: Option<ClusterId>) -> Result<Option<ClusterId>, OpenError> {
    match identity::read_format(db)? {
        Some(identity::DATABASE_FORMAT) => {}
        // Mark it before the first write, so that a program that cannot read the new rows refuses the database.
        Some(1..identity::DATABASE_FORMAT) => {
            db.commit(vec![identity::format_row(identity::DATABASE_FORMAT)])?;
            db.sync()?;
        }
        Some(format) => return Err(OpenError::Format(format)),
        None if expect == Expect::Store => return Err(Fatal::Damaged("it is empty".to_owned()).into()),
        None if is_empty(db)? => {}
        None => return Err(Fatal::Damaged("it has rows, but no format".to_owned()).into()),
    }
    match (identity::read_cluster(db)?, expected) {
        (Some(found), Some(expected)) if found != expected => {
            Err(OpenError::ForeignCluster { found, expected })
        }
        (Some(found), _) => Ok(Some(found)),
        (None, expected) => {
            db.commit(identity::rows(expected))?;
            // Sync before CURRENT names the database, or a crash could leave an empty database there.
            db.sync()?;
            Ok(expected)
        }
    }
}

fn is_empty(db: &Db) -> Result<bool, Fatal> {
    let mut empty = true;
    for tree in [Tree::Rev, Tree::Sm] {
        db.scan::<Fatal>(tree, &[], |_, _| {
            empty = false;
            Ok(false)
        })?;
    }
    Ok(empty)
}

#[cfg(test)]
mod tests {
    use std::fs::File;
    use std::sync::Arc;

    use super::*;
    use crate::author::Author;
    use crate::database::layout::Row;
    use crate::history_hash::HistoryHash;
    use crate::key::Key;
    use crate::mvcc::entry::{Entry, FirstEntry, Location, Mutation, RevisionHead, revision_rows};
    use crate::mvcc::state::Counters;
    use crate::revision::Revision;

    const REVISIONS: u64 = 3_000;

    /// A database with many revisions of 700 keys, and its state.
    fn filled(folder: &std::path::Path) -> (Db, State) {
        let lock = Arc::new(File::open(folder).unwrap());
        let db = Db::open(&folder.join("sled"), lock).unwrap();
        db.commit(identity::rows(None)).unwrap();
        let (mut state, mut records) = (State::empty(), BTreeMap::<Key, Counters>::new());
        for number in 2..REVISIONS + 2 {
            let (revision, key) = (Revision(number), Key::from(format!("key-{}", number % 700)));
            let before = records.get(&key).copied();
            let create_revision = before.map_or(revision, |before| before.create_revision);
            let version = before.map_or(1, |before| before.version + 1);
            let at = Location { revision, sub: 0 };
            let counters = Counters { create_revision, at, version };
            let mutation = Mutation::Put { create_revision, version, value: &number.to_be_bytes() };
            let entry = Entry { key: key.as_bytes(), mutation, before: before.map(|before| before.at) };
            let head = RevisionHead { author: Author::default(), index: number, entries: 1 };
            let (rows, history_hash) = revision_rows(state.history_hash, revision, &head, &[entry]);
            db.commit(rows).unwrap();
            before.iter().for_each(|before| state.records.remove(&key, before));
            state.records.add(&key, &counters);
            records.insert(key, counters);
            state = State { applied: number, revision, history_hash, ..state };
        }
        db.commit(state.rows().collect::<Vec<_>>()).unwrap();
        (db, state)
    }

    fn load_all(db: &Db) -> Result<Loaded, OpenError> {
        load(db, Expect::Store, None, 0)
    }

    #[test]
    fn damage_at_the_borders_of_ranges_is_detected() {
        let folder = tempfile::tempdir().unwrap();
        let (db, state) = filled(folder.path());
        let ranges = ranges::split(&db, state.revision).unwrap();
        assert!(ranges.len() > 3, "{ranges:?}");
        let loaded = load_all(&db).unwrap();
        assert_eq!((loaded.history.superseded.len() as u64, loaded.state), (REVISIONS - 700, state));

        for range in &ranges {
            for revision in [range.first, range.first.next(), range.last.min(Revision(REVISIONS + 1))] {
                let mut key = Location { revision, sub: 0 }.prefix().to_vec();
                key.extend([0, 0]);
                let value = db.get(Tree::Rev, &key).unwrap().unwrap().to_vec();
                let row = |value| Row { tree: Tree::Rev, key: key.clone(), value };
                db.commit(vec![row(None)]).unwrap();
                assert!(load_all(&db).is_err(), "revision {revision} is missing");
                // A valid row with another log index.
                let first = FirstEntry::decode(&value[9..]).unwrap();
                let entry = Entry::decode(&first.entry_bytes).unwrap();
                let head = RevisionHead { index: 1, ..first.head };
                let (rows, _) = revision_rows(HistoryHash::ZERO, revision, &head, &[entry]);
                db.commit(rows).unwrap();
                assert!(load_all(&db).is_err(), "revision {revision} has changed");
                db.commit(vec![row(Some(value))]).unwrap();
            }
        }
        assert!(load_all(&db).is_ok());
    }
}
