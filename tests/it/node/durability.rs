//! Durability of one node: kills, damaged files, a full disk, and files of another node. The node must have every
//! acknowledged write, or refuse to start with an error that says what to do.

use std::collections::BTreeMap;
use std::fs::{self, OpenOptions};
use std::os::unix::fs::FileExt;
use std::os::unix::net::UnixStream;
use std::path::{Path, PathBuf};
use std::sync::atomic::{AtomicBool, Ordering};
use std::thread;
use std::time::Duration;

use appliance_consensus::{Config, Origin};
use appliance_storage::{Author, Command as StoreCommand, Op, StoreOptions};
use appliance_tests::api::Api;
use appliance_tests::closed_port::assert_closed_during;
use appliance_tests::netns::Lan;
use appliance_tests::node::{Node, assert_start_fails};
use appliance_tests::rng::{Rng, seed};
use appliance_tests::sets::{SETS, name, revision};
use appliance_tests::stop_on_drop::StopOnDrop;
use appliance_tests::testbed::{BARE, Testbed};
use appliance_tests::tmpfs::Tmpfs;
use appliance_tests::writers::{AcknowledgedWrites, content, object, write_during};
use serde_json::Value;

const KILLS: u32 = 20;

const WRITES_PER_KILL_MIN: usize = 10;

/// The last object. The watcher ends when it receives it.
const LAST: &str = "last";

/// On average, one of this many kills happens during the start of the node.
const EARLY_KILL_EVERY: u64 = 4;

/// A node without enforcement.
fn store_only(lan: &Lan) -> Node {
    Node::start_with(&lan.host(2), "h1", &["--no-enforce"])
}

/// Watches all changes after `from`, also after restarts of the node, until [`LAST`]. Returns the revision, the name and
/// the content of each event; a deletion has no content.
fn watch_across_restarts(api: &Api, from: u64, given_up: &AtomicBool) -> Vec<(u64, String, Option<u64>)> {
    let (mut seen, mut at) = (Vec::new(), from);
    loop {
        if let Ok(mut watch) = api.watch(&format!("{SETS}?watch=1&resourceVersion={at}")) {
            while let Some(event) = watch.next_event() {
                let item = &event["object"];
                let deleted = event["type"] == "DELETED";
                assert!(deleted || event["type"] == "ADDED" || event["type"] == "MODIFIED", "{event}");
                assert!(revision(item) > at, "revision {} came after {at}", revision(item));
                at = revision(item);
                seen.push((at, name(item), (!deleted).then(|| content(item))));
                if name(item) == LAST {
                    return seen;
                }
            }
        }
        assert!(!given_up.load(Ordering::SeqCst), "the writers failed");
        thread::sleep(Duration::from_millis(5));
    }
}

/// Checks that the watcher received every acknowledged write, and that its events add up to the stored objects.
fn check_events(writes: &AcknowledgedWrites, seen: &[(u64, String, Option<u64>)]) {
    let events: BTreeMap<u64, _> = seen.iter().map(|(at, name, content)| (*at, (name, content))).collect();
    for (at, (name, content)) in writes.by_revision.lock().expect("the lock").iter() {
        assert_eq!(events.get(at), Some(&(name, &Some(*content))), "revision {at} was acknowledged");
    }
    let mut sum = BTreeMap::new();
    for (at, name, content) in seen {
        match content {
            Some(content) => sum.insert(name.clone(), (*at, *content)),
            None => sum.remove(name),
        };
    }
    sum.remove(LAST);
    assert_eq!(sum, *writes.objects.lock().expect("the lock"));
}

#[test]
fn killed_node_loses_no_acknowledged_write() {
    let seed = seed();
    let lan = Lan::new();
    let mut node = store_only(&lan);
    let api = Api::new(node.socket());
    let from = revision(&api.ask("GET", SETS, None).expect("a list").body);
    let given_up = AtomicBool::new(false);
    thread::scope(|scope| {
        let watcher = scope.spawn(|| watch_across_restarts(&api, from, &given_up));
        let _guard = StopOnDrop(&given_up);
        let writes = write_during(&api, seed, |writes| kill_repeatedly(&mut node, writes, seed));
        writes.assert_stored_in(&api);
        let answer = api.ask("POST", SETS, Some(&object(LAST, None, 1))).expect("an answer");
        assert_eq!(answer.status, 201);
        let seen = watcher.join().unwrap_or_else(|panic| std::panic::resume_unwind(panic));
        check_events(&writes, &seen);
        let acknowledged = writes.by_revision.lock().expect("the lock").len();
        let unanswered = writes.unanswered.load(Ordering::Relaxed);
        eprintln!(
            "{acknowledged} writes acknowledged, {unanswered} without an answer at first, {} events",
            seen.len()
        );
        assert!(unanswered > 0, "no kill has interrupted a write");
    });
}

fn kill_repeatedly(node: &mut Node, writes: &AcknowledgedWrites, seed: u64) {
    let mut rng = Rng::new(seed);
    for _ in 0..KILLS {
        writes.wait_for_more(WRITES_PER_KILL_MIN + rng.below(10) as usize);
        node.kill();
        if rng.below(EARLY_KILL_EVERY) == 0 {
            node.spawn();
            thread::sleep(Duration::from_millis(rng.below(150)));
            node.kill();
        }
        node.run();
    }
}

#[test]
fn shutdown_under_load_loses_nothing() {
    let seed = seed();
    let lan = Lan::new();
    let mut node = store_only(&lan);
    let api = Api::new(node.socket());
    let writes = write_during(&api, seed, |writes| {
        for _ in 0..3 {
            writes.wait_for_more(WRITES_PER_KILL_MIN);
            // `stop` checks the exit code.
            node.stop();
            node.run();
        }
    });
    writes.assert_stored_in(&api);
    assert!(!node.log().contains("ERROR"), "{}", node.log());
}

/// Writes some sets and returns them from the responses.
fn create_sets(api: &Api, prefix: &str, count: u64) -> Vec<Value> {
    let write = |number| {
        let object = object(&format!("{prefix}{number}"), None, number);
        let answer = api.ask("POST", SETS, Some(&object)).expect("an answer");
        assert_eq!(answer.status, 201, "{answer:?}");
        answer.body
    };
    (1..=count).map(write).collect()
}

fn assert_stored(api: &Api, sets: &[Value]) {
    for set in sets {
        let found = api.ask("GET", &format!("{SETS}/{}", name(set)), None).expect("an answer");
        assert_eq!(&found.body, set);
    }
}

/// The sled database in use.
fn database(node: &Node) -> PathBuf {
    let store = node.data_dir().join("store");
    let current = fs::read_to_string(store.join("CURRENT")).expect("read CURRENT");
    store.join(current.trim_end())
}

/// The raft id of a node.
fn member_id(node: &Node) -> u64 {
    let identity = fs::read_to_string(node.data_dir().join("identity.json")).expect("read the identity");
    let identity: Value = serde_json::from_str(&identity).expect("JSON");
    let id = identity["memberId"].as_str().unwrap_or_else(|| panic!("no memberId in {identity}"));
    u64::from_str_radix(id, 16).expect("hexadecimal digits")
}

/// Writes entries to a stopped node until it has snapshots and a compacted log.
fn compact_log(node: &Node) {
    let store = node.open_store(&StoreOptions::default());
    let config = Config {
        checkpoint_entries: 20,
        retained_entries: 5,
        wal_file_bytes: 64 * 1024,
        ..Config::new(member_id(node), node.data_dir())
    };
    let raft =
        appliance_consensus::start(config, store, Origin::NewCluster, Box::new(drop)).expect("start raft");
    let runtime = tokio::runtime::Runtime::new().expect("a runtime");
    runtime.block_on(async {
        raft.wait_status(|status| status.leader == Some(status.node_id)).await.expect("a leader");
        for number in 0..200_u8 {
            let put = Op::Put { key: "/beside/the/api".into(), value: vec![number] };
            let author =
                Author { name: "test".into(), reason: "compact the log".into(), ..Author::default() };
            let command = StoreCommand::Txn { author, compare: vec![], then: vec![put], otherwise: vec![] };
            raft.propose(command.encode()).await.expect("propose");
        }
        raft.stop().await;
    });
}

#[test]
fn damaged_database_is_rebuilt_while_the_host_stays_closed() {
    let seed = seed();
    let testbed = &mut Testbed::enforcing(BARE);
    assert!(!testbed.reaches_udp(8055));
    let spare = Node::prepare(&testbed.h2, "unused", &[]);
    let mut node = std::mem::replace(&mut testbed.node, spare);
    let api = Api::new(node.socket());
    let mut sets = create_sets(&api, "young-", 20);
    assert_closed_during(&testbed.x, &[testbed.h1.ipv4.into()], || {
        node.stop();
        compact_log(&node);
        node.run();
        for (round, damage) in [overwrite_database, truncate_database, remove_database_file, remove_database]
            .into_iter()
            .enumerate()
        {
            sets.extend(create_sets(&api, &format!("round-{round}-"), 10));
            node.kill();
            damage(&database(&node), seed);
            let before = node.log().len();
            node.run();
            let output = node.log().split_off(before);
            assert!(
                output.contains("ERROR")
                    && output.contains("the database is damaged; rebuilding it from a snapshot"),
                "round {round}: {output}"
            );
            assert!(output.contains("rebuilt the database from a snapshot"), "round {round}: {output}");
            assert_stored(&api, &sets);
        }
        node.wait_enforced();
    });
    node.kill();
    assert!(!testbed.reaches(8055) && testbed.reaches(22), "the policy stays without the node");
}

fn overwrite_database(database: &Path, seed: u64) {
    let file = OpenOptions::new().write(true).open(database.join("db")).expect("open sled's file");
    let length = file.metadata().expect("its length").len();
    let mut rng = Rng::new(seed);
    let bytes: Vec<u8> = (0..length).map(|_| rng.below(256).to_le_bytes()[0]).collect();
    file.write_all_at(&bytes, 0).expect("write over it");
}

fn truncate_database(database: &Path, _: u64) {
    let file = OpenOptions::new().write(true).open(database.join("db")).expect("open sled's file");
    let length = file.metadata().expect("its length").len();
    file.set_len(length / 3).expect("cut it");
}

fn remove_database_file(database: &Path, _: u64) {
    fs::remove_file(database.join("db")).expect("remove sled's file");
}

fn remove_database(database: &Path, _: u64) {
    fs::remove_dir_all(database).expect("remove the database");
}

/// The log's newest file.
fn log_file(node: &Node) -> PathBuf {
    let files = fs::read_dir(node.data_dir().join("wal")).expect("list the log");
    let mut files: Vec<PathBuf> = files.map(|file| file.expect("a file").path()).collect();
    files.retain(|file| file.extension().is_some_and(|extension| extension == "raftlog"));
    files.sort();
    files.pop().expect("a file of the log")
}

#[test]
fn node_with_a_damaged_log_does_not_start_and_policy_stays() {
    let mut testbed = Testbed::enforcing(BARE);
    let api = Api::new(testbed.node.socket());
    let sets = create_sets(&api, "s-", 30);
    testbed.node.kill();
    let (wal, aside) = (testbed.node.data_dir().join("wal"), testbed.node.data_dir().join("aside"));
    let file = log_file(&testbed.node);
    let whole = fs::read(&file).expect("read the log");

    // Without the database, the log is needed, so one damaged byte in it is an error. The file ends with unused zeros.
    remove_database(&database(&testbed.node), 0);
    let end = whole.iter().rposition(|byte| *byte != 0).expect("a byte that is not zero");
    let mut damaged = whole.clone();
    damaged[end / 2] ^= 0x55;
    fs::write(&file, &damaged).expect("damage the log");
    let output = assert_start_fails(&mut testbed.node);
    assert!(
        output.contains("the log in") && output.contains("restore the data directory from a backup"),
        "{output}"
    );
    fs::write(&file, &whole).expect("repair the log");
    testbed.node.run();
    assert_stored(&api, &sets);

    testbed.node.stop();
    let file = log_file(&testbed.node);
    let whole = fs::read(&file).expect("read the log");
    fs::write(&file, &whole[..end / 2]).expect("cut the log");
    let output = assert_start_fails(&mut testbed.node);
    assert!(output.contains("are missing") && output.contains("restore"), "{output}");

    fs::write(&file, &whole).expect("repair the log");
    fs::rename(&wal, &aside).expect("remove the log");
    let output = assert_start_fails(&mut testbed.node);
    assert!(output.contains("put the directory back") && output.contains("backup"), "{output}");
    fs::create_dir(&wal).expect("an empty log");
    let output = assert_start_fails(&mut testbed.node);
    assert!(output.contains("are missing") && output.contains("put the log directory back"), "{output}");
    assert!(!testbed.reaches(8055) && testbed.reaches(22), "the kernel keeps the policy");

    fs::remove_dir_all(&wal).expect("remove the empty log");
    fs::rename(&aside, &wal).expect("put the log back");
    testbed.node.run();
    assert_stored(&api, &sets);
}

#[test]
fn full_disk_stops_the_node_and_loses_nothing() {
    let lan = Lan::new();
    let host = lan.host(2);
    let mut node = Node::prepare(&host, "h1", &["--no-enforce"]);
    let disk = Tmpfs::mount(node.data_dir(), 40);
    node.run();
    let api = Api::new(node.socket());
    let mut sets = create_sets(&api, "before-", 10);
    let filler = disk.fill();
    // Writes until one fails or the node stops.
    for number in 1..100_000 {
        match api.ask("POST", SETS, Some(&object(&format!("after-{number}"), None, number * 9))) {
            Ok(answer) if answer.status == 201 => sets.push(answer.body),
            Ok(answer) => {
                assert!(answer.status >= 500, "{answer:?}");
                break;
            }
            Err(_) => break,
        }
    }
    let status = node.wait();
    assert_eq!(status.code(), Some(1), "{}", node.log());
    let output = node.log();
    assert!(output.to_lowercase().contains("no space left"), "{output}");

    fs::remove_file(filler).expect("free the space");
    node.run();
    assert_stored(&api, &sets);
    sets.extend(create_sets(&api, "again-", 10));
    node.kill();
    node.run();
    assert_stored(&api, &sets);
}

#[test]
fn node_continues_after_running_out_of_file_descriptors() {
    let lan = Lan::new();
    let mut node = Node::prepare(&lan.host(2), "h1", &["--no-enforce"]);
    node.set_wrapper(&["sh", "-c", "ulimit -n 64 && exec \"$@\"", "sh"]);
    node.run();
    let api = Api::new(node.socket());
    let mut sets = create_sets(&api, "before-", 10);
    // The snapshot after the start must be finished, because it needs file descriptors.
    let _ = node.logged("wrote snapshot");
    let held: Vec<UnixStream> =
        (0..100).map(|_| UnixStream::connect(node.socket()).expect("a place in the queue")).collect();
    let _ = node.logged("Too many open files");
    drop(held);
    sets.extend(create_sets(&api, "after-", 10));
    node.assert_running();
    node.kill();
    node.run();
    assert_stored(&api, &sets);
}

#[test]
fn foreign_data_and_newer_formats_are_rejected() {
    let lan = Lan::new();
    let mut mine = store_only(&lan);
    let mut theirs = Node::start_with(&lan.host(3), "h2", &["--no-enforce"]);
    let sets = create_sets(&Api::new(mine.socket()), "mine-", 5);
    mine.stop();
    theirs.stop();
    let (path, other, aside) = (mine.data_dir(), theirs.data_dir(), mine.data_dir().join("aside"));
    for (part, words) in [("store", "belongs to cluster"), ("wal", "holds the log of member")] {
        fs::rename(path.join(part), &aside).expect("move the own files away");
        fs::rename(other.join(part), path.join(part)).expect("use the files of the other node");
        let output = assert_start_fails(&mut mine);
        assert!(output.contains(words), "{part}: {output}");
        fs::rename(path.join(part), other.join(part)).expect("return the files");
        fs::rename(&aside, path.join(part)).expect("restore the own files");
    }
    let identity = fs::read_to_string(path.join("identity.json")).expect("read the identity");
    let newer = identity.replace("\"format\": 2", "\"format\": 3");
    assert_ne!(newer, identity);
    fs::write(path.join("identity.json"), newer).expect("write a newer format");
    let output = assert_start_fails(&mut mine);
    assert!(output.contains("has format 3, but this version reads formats up to 2"), "{output}");
    fs::write(path.join("identity.json"), identity).expect("put it back");
    mine.run();
    assert_stored(&Api::new(mine.socket()), &sets);
}
