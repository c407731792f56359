//! Cuts the power after each step of a large write. The store must open with all of the write or none of it, and without a repair.

use std::fs::File;
use std::path::Path;
use std::sync::Arc;

use super::Store;
use crate::database::chunk::part_key;
use crate::database::db::Db;
use crate::database::layout::{Row, Tree, UNFINISHED_KEY};
use crate::{Author, Command, Key, Op, Record, Revision, RevisionHash, StoreOptions};

/// Together these values are a large write. Each has several rows, so that cuts fall into a value too.
const LARGE_VALUES: usize = 6;
const LARGE_VALUE_BYTES: usize = 90_000;

/// So many small records are a large write by their number.
const SMALL_VALUES: usize = 300;

type Entry = (u64, Option<Command>);

fn open(path: &Path) -> Store {
    Store::open(path, StoreOptions { ballast_bytes: 0, ..StoreOptions::default() }).unwrap()
}

fn open_database(path: &Path) -> Db {
    Db::open(&path.join("db-1"), Arc::new(File::open(path).unwrap())).unwrap()
}

fn bulk(index: u64, ops: impl Iterator<Item = Op>) -> Entry {
    (index, Some(Command::Bulk { author: Author::default(), compare: Vec::new(), ops: ops.collect() }))
}

fn key(number: usize) -> Key {
    Key::from(format!("key-{number:03}"))
}

fn puts(index: u64, count: usize, bytes: usize) -> Entry {
    bulk(index, (0..count).map(|number| Op::Put { key: key(number), value: vec![index as u8; bytes] }))
}

fn large_write(index: u64) -> Entry {
    puts(index, LARGE_VALUES, LARGE_VALUE_BYTES)
}

fn contents(store: &Store) -> (u64, RevisionHash, Vec<Record>) {
    let reader = store.reader();
    (store.applied_index(), reader.history_hash(), reader.list(&Key::all()).unwrap().1)
}

/// What a store has after these entries, if nothing fails.
fn contents_after(entries: &[Entry]) -> (u64, RevisionHash, Vec<Record>) {
    let folder = tempfile::tempdir().unwrap();
    let mut store = open(folder.path());
    store.apply(entries).unwrap();
    contents(&store)
}

/// Applies a batch, and cuts the power after this number of writes to sled. Returns whether the batch was complete by then.
fn apply_until_cut(mut store: Store, batch: &[Entry], writes: usize) -> bool {
    store.checkpoint().unwrap();
    store.shared.read().db.cut_power_after(writes);
    store.apply(batch).is_ok() && store.checkpoint().is_ok()
}

/// Cuts the batch later and later, until it is complete. Each attempt follows the recovery from the last cut. Returns the number of cuts.
fn cut_repeatedly(earlier: &[Entry], batch: &[Entry], step: usize) -> usize {
    let folder = tempfile::tempdir().unwrap();
    let mut store = open(folder.path());
    store.apply(earlier).unwrap();
    let before = contents(&store);

    let mut cuts = 0;
    while !apply_until_cut(store, batch, cuts * step) {
        store = open(folder.path());
        assert_eq!(store.repair(), None, "cut {cuts}");
        assert!(contents(&store) == before, "cut {cuts}");
        cuts += 1;
    }

    let store = open(folder.path());
    assert_eq!(store.repair(), None);
    assert!(contents(&store) == contents_after(&[earlier, batch].concat()));
    cuts
}

/// A store with one small write and its export, in which a large write was interrupted.
fn interrupted() -> tempfile::TempDir {
    let folder = tempfile::tempdir().unwrap();
    let mut store = open(folder.path());
    store.apply(&[puts(1, 2, 10)]).unwrap();
    store.export().unwrap();

    assert!(!apply_until_cut(store, &[large_write(2)], 20));
    folder
}

#[test]
fn large_write_is_whole_or_absent_after_a_cut_at_each_row() {
    let cuts = cut_repeatedly(&[puts(1, 2, 10)], &[large_write(2)], 1);

    assert!(cuts > LARGE_VALUES * LARGE_VALUE_BYTES / 6_144, "only {cuts} steps");
}

#[test]
fn first_write_of_a_store_can_be_cut() {
    assert!(cut_repeatedly(&[], &[large_write(1)], 23) > 3);
}

#[test]
fn large_deletion_can_be_cut() {
    let deletion = bulk(2, (0..SMALL_VALUES).map(|number| Op::Delete { key: key(number) }));

    assert!(cut_repeatedly(&[puts(1, SMALL_VALUES, 10)], &[deletion], 43) > 3);
}

#[test]
fn cut_loses_no_row_that_the_same_batch_purges() {
    let compaction = (4, Some(Command::Compact { before: Revision(4) }));
    let earlier = [puts(1, 3, 10), puts(2, 2, 10), puts(3, 1, 10), compaction];

    assert!(cut_repeatedly(&earlier, &[puts(5, 1, 10), large_write(6), puts(7, 1, 10)], 13) > 3);
}

#[test]
fn recovery_can_be_cut_at_each_row() {
    let folder = interrupted();

    let mut cuts = 0;
    loop {
        let db = open_database(folder.path());
        db.cut_power_after(1);
        if db.discard_unfinished_write().is_ok() {
            break;
        }
        cuts += 1;
    }

    let store = open(folder.path());
    assert_eq!((cuts, store.repair()), (19, None));
    assert_eq!(contents(&store), contents_after(&[puts(1, 2, 10)]));
}

#[test]
fn shorter_write_gets_no_rows_of_a_discarded_one() {
    let folder = interrupted();
    let expected = contents_after(&[puts(1, 2, 10), puts(2, 1, 10)]);

    open(folder.path()).apply(&[puts(2, 1, 10)]).unwrap();

    let store = open(folder.path());
    assert_eq!((store.repair(), contents(&store)), (None, expected.clone()));

    let other_folder = tempfile::tempdir().unwrap();
    let mut other = open(other_folder.path());
    other.restore_from(&store.export().unwrap()).unwrap();
    assert_eq!(contents(&other), expected);
}

#[test]
fn snapshot_replaces_an_interrupted_write() {
    let entries = [puts(1, 2, 10), large_write(2), puts(3, SMALL_VALUES, 10)];
    let leader_folder = tempfile::tempdir().unwrap();
    let mut leader = open(leader_folder.path());
    leader.apply(&entries).unwrap();
    let folder = interrupted();

    open(folder.path()).restore_from(&leader.export().unwrap()).unwrap();

    let store = open(folder.path());
    assert_eq!(store.repair(), None);
    assert!(contents(&store) == contents(&leader));
}

/// A version up to 0.6.0 does not read the marker, so it finds what this version finds without it.
#[test]
fn older_version_rebuilds_an_interrupted_write_from_the_snapshot_and_the_log() {
    let folder = interrupted();
    let marker = Row { tree: Tree::Meta, key: part_key(UNFINISHED_KEY, 0), value: None };
    open_database(folder.path()).commit(vec![marker]).unwrap();

    let mut store = open(folder.path());
    assert_eq!(store.repair().unwrap().snapshot_index, Some(1));

    store.apply(&[large_write(2)]).unwrap();
    assert!(contents(&store) == contents_after(&[puts(1, 2, 10), large_write(2)]));
}
