//! Taking, exporting, verifying and restoring snapshots.

use std::io::Write;
use std::os::fd::AsRawFd;

use appliance_storage::{
    ClusterId, Command, Key, OpenError, Record, Revision, RevisionHash, Snapshot, SnapshotError,
    SnapshotInfo, Store, StoreOptions, inspect, inspect_head,
};
use proptest::prelude::*;

use crate::support::{
    Fixture, author, delete_command, now_or_never, options, put, put_command, restore, show_event, to_bytes,
};

fn filled() -> Fixture {
    let mut fixture = Fixture::new();
    for round in 0..5 {
        for key in ["a", "b", "c"] {
            fixture.apply(put_command(key, format!("{key}{round}")));
        }
    }
    fixture.apply(delete_command("b"));
    fixture.apply(Command::Compact { before: Revision(8) });
    fixture
}

#[test]
fn snapshot_keeps_its_state_while_the_store_changes() {
    let mut fixture = filled();
    let snapshot = fixture.store().snapshot().unwrap();
    let (history_hash, list) = (fixture.reader().history_hash(), fixture.reader().list(&Key::all()).unwrap());
    for value in 0..50 {
        fixture.apply(put_command("a", format!("later {value}")));
        fixture.apply(put_command(&format!("new {value}"), "x"));
    }
    let newest = fixture.reader().revision();
    fixture.apply(Command::Compact { before: newest });
    while fixture.store().purge().unwrap() {}
    let bytes = to_bytes(&snapshot);

    let dir = tempfile::tempdir().unwrap();
    let mut other = Store::open(dir.path(), options()).unwrap();
    restore(&mut other, &bytes).unwrap();

    assert_eq!(
        (other.applied_index(), other.reader().history_hash()),
        (snapshot.applied_index(), history_hash)
    );
    assert_eq!(other.reader().list(&Key::all()).unwrap(), list);
    drop(snapshot);
    while fixture.store().purge().unwrap() {}
    fixture.reopen();
    assert!(fixture.store().repair().is_none());
}

#[test]
fn old_snapshot_keeps_only_its_own_rows_on_disk() {
    let mut fixture = filled();
    let state = fixture.snapshot_bytes().len();
    let held = fixture.store().snapshot().unwrap();
    let mut sizes = Vec::new();
    for round in 0..20 {
        for value in 0..50 {
            fixture.apply(put_command("a", format!("{round:08} {value:08}")));
        }
        let before = fixture.reader().revision();
        fixture.apply(Command::Compact { before });
        while fixture.store().purge().unwrap() {}
        sizes.push(fixture.snapshot_bytes().len());
    }
    let longest = sizes.iter().max().unwrap();
    assert!(*longest < 3 * state, "a state of {state} bytes grew to {sizes:?}");
    let before_release = *sizes.last().unwrap();
    drop(held);
    while fixture.store().purge().unwrap() {}
    let after = fixture.snapshot_bytes().len();
    assert!(after < before_release, "its rows are purged: {after} of {before_release} bytes");
}

#[test]
fn active_readers_do_not_stop_purging() {
    let mut fixture = filled();
    for value in 0..100 {
        fixture.apply(put_command("a", format!("{value}")));
    }
    let before = fixture.reader().revision();
    fixture.apply(Command::Compact { before });
    let (reader, done) = (fixture.reader(), std::sync::atomic::AtomicBool::new(false));
    std::thread::scope(|scope| {
        for _ in 0..4 {
            scope.spawn(|| {
                while !done.load(std::sync::atomic::Ordering::Relaxed) {
                    reader.list(&Key::all()).unwrap();
                }
            });
        }
        // There is always a reader, but all of them started after the compaction.
        while fixture.store().purge().unwrap() {}
        done.store(true, std::sync::atomic::Ordering::Relaxed);
    });
    let kept = fixture.snapshot_bytes();
    drop(reader);
    fixture.reopen();
    assert!(!fixture.store().purge().unwrap(), "all entries are purged");
    assert_eq!(fixture.snapshot_bytes(), kept);
}

#[test]
fn snapshots_are_consistent_while_the_store_is_written_and_purged() {
    let mut fixture = filled();
    let reader = fixture.reader();
    let folder = tempfile::tempdir().unwrap();
    let (path, done) = (folder.path().join("taken"), std::sync::atomic::AtomicBool::new(false));
    std::thread::scope(|scope| {
        let taking = scope.spawn(|| {
            let mut taken = 0;
            while taken < 5 || !done.load(std::sync::atomic::Ordering::Relaxed) {
                let snapshot = reader.snapshot().unwrap();
                assert_eq!(snapshot.save(&path).unwrap(), inspect(&path).unwrap().bytes);
                assert_eq!(inspect(&path).unwrap().applied, snapshot.applied_index());
                taken += 1;
            }
        });
        for round in 0..400u64 {
            let request = Command::Txn {
                author: author(Some(u128::from(round))),
                compare: vec![],
                then: vec![put(&format!("{}", round % 5), format!("{round}"))],
                otherwise: vec![],
            };
            fixture.apply_all(vec![request, delete_command(&format!("{}", round % 3))]);
            if round % 7 == 0 {
                let before = fixture.reader().revision();
                fixture.apply(Command::Compact { before });
                while fixture.store().purge().unwrap() {}
            }
        }
        done.store(true, std::sync::atomic::Ordering::Relaxed);
        taking.join().unwrap();
    });
}

#[test]
fn missing_or_extra_bytes_at_the_end_of_a_file_are_detected() {
    let mut fixture = Fixture::with(StoreOptions { cluster: Some(ClusterId([7; 16])), ..options() });
    fixture.apply_all(vec![put_command("a", "1"), put_command("b", "2"), put_command("a", "3")]);
    fixture.apply(Command::Compact { before: Revision(4) });
    let file = fixture.store().export().unwrap();
    let bytes = std::fs::read(&file).unwrap();
    let info = SnapshotInfo {
        cluster: Some(ClusterId([7; 16])),
        applied: 4,
        revision: Revision(4),
        compacted: Revision(4),
        history_hash: fixture.reader().history_hash().hash,
        records: 2,
        bytes: bytes.len() as u64,
    };
    assert_eq!(inspect(&file).unwrap(), info);
    assert_eq!(inspect_head(&file).unwrap(), info);
    for (damaged, why) in [
        (bytes[..bytes.len() - 1].to_vec(), "incomplete"),
        ([bytes.as_slice(), b"x"].concat(), "follow its end"),
    ] {
        std::fs::write(&file, damaged).unwrap();
        let refused = inspect(&file).unwrap_err().to_string();
        assert!(refused.contains(why), "{refused}");
    }
}

#[test]
fn restored_snapshot_can_repair_the_store_later() {
    let ahead = filled();
    let bytes = ahead.snapshot_bytes();
    let mut behind = Fixture::new();
    restore(behind.store(), &bytes).unwrap();
    let (history_hash, database) = (behind.reader().history_hash(), behind.database());
    behind.close();
    std::fs::remove_dir_all(database).unwrap();
    behind.reopen();
    let index = behind.store().repair().expect("a repair").snapshot_index;
    assert_eq!((index, behind.reader().history_hash()), (Some(17), history_hash));
}

#[test]
fn restored_store_keeps_its_watchers_and_survives_a_restart() {
    let ahead = filled();
    let mut behind = Fixture::new();
    for round in 0..3 {
        for key in ["a", "b", "c"] {
            behind.apply(put_command(key, format!("{key}{round}")));
        }
    }
    let reader = behind.reader();
    let mut watcher = reader.watch(&Key::from("a"), Revision(8)).unwrap();
    let mut overtaken = reader.watch(&Key::from("a"), Revision(2)).unwrap();

    let bytes = ahead.snapshot_bytes();
    restore(behind.store(), &bytes).unwrap();

    assert_eq!(reader.history_hash(), ahead.reader().history_hash());
    let events = now_or_never(watcher.next()).unwrap().unwrap();
    assert_eq!(
        events.iter().map(|event| show_event(event)).collect::<Vec<_>>(),
        ["11 a: a2@8 -> a3@11", "14 a: a3@11 -> a4@14"]
    );
    assert!(now_or_never(overtaken.next()).unwrap().is_err(), "its events are compacted");
    drop((reader, watcher, overtaken));
    behind.reopen();
    assert_eq!(behind.reader().history_hash(), ahead.reader().history_hash());
    assert!(behind.store().repair().is_none());
}

#[test]
fn older_snapshot_is_refused_and_the_same_one_is_not() {
    let mut fixture = filled();
    let older = fixture.snapshot_bytes();
    fixture.apply(put_command("a", "newer"));
    let newer = fixture.snapshot_bytes();
    let mut other = Fixture::new();
    for bytes in [&older, &newer, &newer] {
        restore(other.store(), bytes).unwrap();
    }
    assert!(matches!(restore(other.store(), &older), Err(SnapshotError::Older { found: 17, applied: 18 })));
    assert_eq!(other.reader().history_hash(), fixture.reader().history_hash());
}

#[test]
fn snapshot_and_directory_of_another_cluster_are_refused_and_unchanged() {
    let of = |id: u8| StoreOptions { cluster: Some(ClusterId([id; 16])), ..options() };
    let mut ours = Fixture::with(of(1));
    let mut theirs = Fixture::with(of(2));
    theirs.apply(put_command("a", "theirs"));
    let bytes = theirs.snapshot_bytes();
    assert!(matches!(restore(ours.store(), &bytes), Err(SnapshotError::ForeignCluster { .. })));
    theirs.close();
    assert!(matches!(Store::open(theirs.path(), of(1)), Err(OpenError::ForeignCluster { .. })));
    theirs.reopen();
    assert_eq!(theirs.reader().records(), 1, "unchanged");
    assert!(theirs.store().repair().is_none());
}

#[test]
fn log_may_be_compacted_after_two_exports_without_a_checkpoint() {
    let mut fixture = filled();
    fixture.store().export().unwrap();
    assert_eq!(fixture.store().log_may_be_compacted_to(), 0);
    fixture.apply(put_command("a", "later"));
    fixture.store().export().unwrap();
    assert_eq!(fixture.store().log_may_be_compacted_to(), 17);
}

#[test]
fn log_may_be_compacted_after_two_exports_and_a_checkpoint() {
    let mut fixture = filled();
    let mut limits = vec![fixture.store().log_may_be_compacted_to()];
    for round in 0..3 {
        fixture.store().export().unwrap();
        limits.push(fixture.store().log_may_be_compacted_to());
        fixture.store().checkpoint().unwrap();
        limits.push(fixture.store().log_may_be_compacted_to());
        fixture.apply(put_command("a", format!("round {round}")));
    }
    assert_eq!(limits, [0, 0, 0, 17, 17, 18, 18]);
    let kept = std::fs::read_dir(fixture.path().join("snapshots")).unwrap().count();
    assert_eq!(kept, 2);
}

#[test]
fn large_values_are_not_written_to_unsynced_files() {
    let mut fixture = Fixture::new();
    for round in 0u8..4 {
        for key in ["a", "b"] {
            fixture.apply(put_command(key, vec![round; 1_400_000]));
        }
        fixture.store().checkpoint().unwrap();
    }
    let mut other = Fixture::new();
    restore(other.store(), &fixture.snapshot_bytes()).unwrap();
    fixture.reopen();
    for store in [&fixture, &other] {
        let record = store.reader().get(&Key::from("b")).unwrap().unwrap();
        assert!(record.value.len() == 1_400_000 && record.value.iter().all(|byte| *byte == 3));
    }
}

/// An operation of a store that has snapshots.
#[derive(Clone, Debug)]
enum Step {
    Put(u8),
    Delete(u8),
    Compact { back: u64 },
    Purge,
    Snapshot,
    Release(prop::sample::Index),
}

fn step() -> impl Strategy<Value = Step> {
    prop_oneof![
        4 => (0u8..4).prop_map(Step::Put),
        2 => (0u8..4).prop_map(Step::Delete),
        2 => (0u64..4).prop_map(|back| Step::Compact { back }),
        2 => Just(Step::Purge),
        1 => Just(Step::Snapshot),
        1 => any::<prop::sample::Index>().prop_map(Step::Release),
    ]
}

type Held = (Snapshot, RevisionHash, (Revision, Vec<Record>));

fn check(snapshot: &Snapshot, history_hash: RevisionHash, list: &(Revision, Vec<Record>)) {
    let mut other = Fixture::new();
    restore(other.store(), &to_bytes(snapshot)).unwrap();
    assert_eq!(
        (other.reader().history_hash(), &other.reader().list(&Key::all()).unwrap()),
        (history_hash, list)
    );
    other.reopen();
    assert!(other.store().repair().is_none());
}

proptest! {
    #![proptest_config(ProptestConfig { cases: 64, ..ProptestConfig::default() })]

    #[test]
    fn compaction_does_not_change_existing_snapshots(steps in prop::collection::vec(step(), 1..60)) {
        let mut fixture = Fixture::new();
        let mut held: Vec<Held> = Vec::new();
        for (n, step) in steps.into_iter().enumerate() {
            match step {
                Step::Put(key) => drop(fixture.apply(put_command(&format!("{key}"), format!("{n}")))),
                Step::Delete(key) => drop(fixture.apply(delete_command(&format!("{key}")))),
                Step::Compact { back } => {
                    let before = Revision(fixture.reader().revision().0.saturating_sub(back));
                    fixture.apply(Command::Compact { before });
                }
                Step::Purge => while fixture.store().purge().unwrap() {},
                Step::Snapshot => {
                    let (history_hash, list) = (fixture.reader().history_hash(), fixture.reader().list(&Key::all()).unwrap());
                    held.push((fixture.store().snapshot().unwrap(), history_hash, list));
                }
                Step::Release(at) if !held.is_empty() => {
                    let (snapshot, history_hash, list) = held.swap_remove(at.index(held.len()));
                    check(&snapshot, history_hash, &list);
                }
                Step::Release(_) => {}
            }
        }
        for (snapshot, history_hash, list) in &held {
            check(snapshot, *history_hash, list);
        }
        // After a restart, with some entries purged and some not, no deleted record exists again.
        let (history_hash, list) = (fixture.reader().history_hash(), fixture.reader().list(&Key::all()).unwrap());
        drop(held);
        fixture.reopen();
        prop_assert!(fixture.store().repair().is_none());
        prop_assert_eq!((fixture.reader().history_hash(), fixture.reader().list(&Key::all()).unwrap()), (history_hash, list));
    }

    #[test]
    fn damaged_snapshot_is_refused_and_changes_nothing(at in any::<prop::sample::Index>(), cut in any::<bool>()) {
        let mut fixture = filled();
        let mut bytes = fixture.snapshot_bytes();
        let at = at.index(bytes.len());
        if cut { bytes.truncate(at) } else { bytes[at] ^= 0x10 }
        let before = fixture.reader().history_hash();
        let refused = restore(fixture.store(), &bytes);
        prop_assert!(matches!(refused, Err(SnapshotError::Damaged(_))), "{:?}", refused);
        prop_assert_eq!(fixture.reader().history_hash(), before);
        fixture.apply(put_command("a", "new value"));
    }
}

#[test]
fn snapshot_in_a_pipe_has_its_size() {
    let bytes = to_bytes(&Fixture::new().reader().snapshot().unwrap());
    let (pipe, mut writer) = std::io::pipe().unwrap();
    writer.write_all(&bytes).unwrap();
    drop(writer);
    let info = inspect(format!("/proc/self/fd/{}", pipe.as_raw_fd()).as_ref()).unwrap();
    assert_eq!(info.bytes, bytes.len() as u64);
}

#[test]
fn readers_can_tell_that_a_snapshot_has_replaced_the_state() {
    let mut fixture = Fixture::new();
    fixture.apply(put_command("a", "of another history"));
    let reader = fixture.reader();
    assert_eq!(reader.restores(), 0);

    restore(fixture.store(), &filled().snapshot_bytes()).unwrap();

    assert_eq!(reader.restores(), 1);
    assert!(reader.recent_events(Revision(2)).is_none());
}
