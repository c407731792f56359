//! Compaction, and crashes before all compacted rows are purged.

use std::{fs, path::Path};

use appliance_storage::{Command, Key, Outcome, Revision, Store};

use crate::support::{Fixture, copy, delete_command, options, put_command};

/// The number of history rows in a closed store.
fn history_rows(database: &Path) -> usize {
    // sled releases its lock on another thread, a moment after the store was dropped.
    fs::File::open(database.join("db")).unwrap().lock().unwrap();

    let sled =
        sled::Config::new().path(database).segment_size(512 * 1024).flush_every_ms(None).open().unwrap();
    let rows = sled.open_tree("rev").unwrap().iter().count();
    drop(sled);
    rows
}

#[test]
fn purging_continues_after_a_crash_and_no_deleted_record_returns() {
    let mut fixture = Fixture::new();
    for round in 0..20 {
        for key in 0..40 {
            fixture.apply(put_command(&format!("key {key}"), format!("{round}")));
        }
    }
    for key in 0..20 {
        fixture.apply(delete_command(&format!("key {key}")));
    }
    let before = fixture.reader().revision();
    let compacted = fixture.apply(Command::Compact { before });
    assert!(matches!(compacted, Outcome::Succeeded { .. }));
    let (history_hash, list) = (fixture.reader().history_hash(), fixture.reader().list(&Key::all()).unwrap());

    let mut more = true;
    let mut crashes = Vec::new();
    while more {
        fixture.store().checkpoint().unwrap();
        // The state after a power failure: synced, but not closed.
        let image = tempfile::tempdir().unwrap();
        copy(fixture.path(), image.path());
        crashes.push(image);
        more = fixture.store().purge().unwrap();
    }
    assert!(crashes.len() >= 4, "purged in {} steps", crashes.len());

    let database = fixture.database();
    fixture.close();
    let rows_left = history_rows(&database);
    // 20 current records, the deletion at the first retained revision, and the record that it deleted.
    assert_eq!(rows_left, 22);
    for image in crashes {
        let mut store = Store::open(image.path(), options()).unwrap();
        assert_eq!(store.repair(), None);
        assert_eq!((store.reader().history_hash(), store.reader().compacted()), (history_hash, before));
        assert_eq!(store.reader().list(&Key::all()).unwrap(), list);
        while store.purge().unwrap() {}
        drop(store);
        let name = fs::read_to_string(image.path().join("CURRENT")).unwrap();
        assert_eq!(history_rows(&image.path().join(name.trim_end())), rows_left);
    }
}

#[test]
fn compaction_is_due_once() {
    let mut fixture = Fixture::new();
    for n in 0..100 {
        fixture.apply(put_command("a", format!("{n}")));
    }
    let reader = fixture.reader();
    // The options keep ten revisions whatever their age. All writes were made at 1,000 ms.
    assert_eq!(reader.compaction_due(1_000).unwrap(), None, "all revisions are young");
    let due = reader.compaction_due(5_000).unwrap();
    assert_eq!(due, Some(Revision(92)));
    fixture.apply(Command::Compact { before: due.unwrap() });
    assert_eq!(reader.compaction_due(5_000).unwrap(), None);
}

#[test]
fn authors_can_be_read_while_revisions_are_purged() {
    let mut fixture = Fixture::new();
    for n in 0..2_000 {
        fixture.apply_all(vec![put_command("a", format!("{n}")), put_command("b", format!("{n}"))]);
    }
    let reader = fixture.reader();
    let newest = reader.revision();
    let reading = std::thread::spawn({
        let reader = reader.clone();
        move || {
            let mut known = usize::MAX;
            while known > 3 {
                let now = (2..=newest.0).filter(|n| reader.author(Revision(*n)).unwrap().is_some()).count();
                assert!(now <= known, "a purged revision exists again");
                known = now;
            }
        }
    });
    fixture.apply(Command::Compact { before: newest });
    while fixture.store().purge().unwrap() {}
    reading.join().unwrap();
}
