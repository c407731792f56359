//! Watchers and readers, while the store is written.

use std::thread;

use appliance_storage::{Fatal, Key, Reader, Revision, Stopped, StoreOptions, WatchClosed};

use crate::support::{Fixture, now_or_never, options, put, put_command, txn};

const REVISIONS: u64 = 3_000;

/// Watches until the last revision. Each revision must arrive once, in order, with both keys.
async fn follow(reader: Reader, after: u64) {
    let mut watcher = reader.watch(&Key::from("k/"), Revision(after)).unwrap();
    let mut expected = after.max(1) + 1;
    while expected <= REVISIONS + 1 {
        let events = watcher.next().await.unwrap();
        for pair in events.chunks(2) {
            assert_eq!(pair.len(), 2, "half of a revision");
            for event in pair {
                assert_eq!(event.revision, Revision(expected));
                let before = event.before.as_ref().map_or(1, |before| before.mod_revision.0);
                assert_eq!(before, expected - 1, "the previous record");
            }
            expected += 1;
        }
    }
    assert_eq!(watcher.progress(), Revision(REVISIONS + 1));
}

#[test]
fn events_of_a_revision_are_known_as_soon_as_the_revision() {
    let mut fixture = Fixture::with(StoreOptions { watch_cache_events: REVISIONS as usize, ..options() });
    let reader = fixture.reader();
    let checks = thread::spawn(move || {
        let mut known = reader.revision();
        while known.0 <= REVISIONS {
            (known, _) = reader.recent_events(known).expect("no search of the whole index is needed");
        }
    });
    for number in 0..REVISIONS {
        fixture.apply(put_command("k", number.to_string()));
    }
    checks.join().unwrap();
}

#[test]
fn watchers_get_every_revision_once_and_in_order() {
    let mut fixture = Fixture::with(StoreOptions { watch_lag_revisions: REVISIONS, ..options() });
    let runtime = tokio::runtime::Builder::new_multi_thread().worker_threads(2).build().unwrap();
    let reader = fixture.reader();
    let early: Vec<_> = [0, 1, 2, 500].map(|after| runtime.spawn(follow(reader.clone(), after))).into();
    let lists = {
        let reader = reader.clone();
        thread::spawn(move || {
            while reader.revision().0 <= REVISIONS {
                let (revision, records) = reader.list(&Key::from("k/")).unwrap();
                let whole = records.iter().all(|record| record.mod_revision == revision);
                assert!(whole, "a list has half of revision {revision}");
            }
        })
    };
    let mut revision = 0;
    while revision < REVISIONS {
        let batch = (revision..revision + 10).map(|revision| {
            let value = revision.to_string();
            txn(vec![], vec![put("k/1", value.clone()), put("k/2", value)], vec![])
        });
        fixture.apply_all(batch.collect());
        revision += 10;
    }
    let late = [0, 1_000, REVISIONS - 1].map(|after| runtime.spawn(follow(reader.clone(), after)));
    for follower in early.into_iter().chain(late) {
        runtime.block_on(follower).unwrap();
    }
    lists.join().unwrap();
}

#[test]
fn wait_ends_when_the_entry_is_applied_or_the_store_is_closed() {
    let mut fixture = Fixture::new();
    let reader = fixture.reader();
    assert_eq!(now_or_never(reader.wait_applied(0)), Some(Ok(())));
    assert_eq!(now_or_never(reader.wait_applied(1)), None);
    fixture.apply(put_command("a", "1"));
    assert_eq!(now_or_never(reader.wait_applied(1)), Some(Ok(())));
    fixture.close();
    assert_eq!(now_or_never(reader.wait_applied(1)), Some(Ok(())));
    assert_eq!(now_or_never(reader.wait_applied(2)), Some(Err(Stopped)));
}

#[test]
fn change_is_noticed_once_and_assumed_when_the_cache_lacks_revisions() {
    let mut fixture = Fixture::new();
    let mut watcher = fixture.reader().watch_from_now(Key::from("a"));
    let mut value = 0;
    for (keys, is_noticed) in
        [("", false), ("bc", false), ("aba", true), ("", false), ("bbbbbbbbb", true), ("b", false)]
    {
        for key in keys.chars() {
            value += 1;
            fixture.apply(put_command(&key.to_string(), value.to_string()));
        }
        assert_eq!(now_or_never(watcher.changed()).is_some(), is_noticed, "after {keys:?}");
    }
}

#[test]
fn watch_of_a_closed_store_ends_after_the_last_event() {
    let mut fixture = Fixture::new();
    let mut watcher = fixture.reader().watch(&Key::all(), Revision(1)).unwrap();
    fixture.apply(put_command("a", "1"));
    fixture.close();
    assert_eq!(now_or_never(watcher.next()).unwrap().unwrap().len(), 1);
    assert_eq!(now_or_never(watcher.next()).unwrap(), Err(WatchClosed::Shutdown { delivered: Revision(2) }));
}

#[test]
fn gap_in_the_log_stops_the_store_until_it_is_reopened() {
    let mut fixture = Fixture::new();
    fixture.apply(put_command("a", "1"));
    // Without a checkpoint, the failed store could lose the record until the log is replayed.
    fixture.store().checkpoint().unwrap();
    let skipped = Fatal::Order { applied: 1, index: 3 };
    assert_eq!(fixture.store().apply(&[(3, None)]), Err(skipped.clone()));
    assert_eq!(
        fixture.store().apply(&[(2, None)]),
        Err(skipped.clone()),
        "all calls return the first failure"
    );
    assert_eq!(fixture.store().checkpoint(), Err(skipped.clone()));
    assert_eq!(fixture.reader().get(&Key::from("a")), Err(skipped));
    fixture.reopen();
    assert_eq!(fixture.reader().records(), 1);
}

#[test]
fn first_entry_of_an_empty_store_may_have_any_index() {
    let mut fixture = Fixture::new();
    fixture.store().apply(&[(7, None), (8, Some(put_command("a", "1")))]).unwrap();
    assert_eq!(fixture.reader().applied_index(), 8);
}
