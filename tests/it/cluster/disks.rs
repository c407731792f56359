//! Full, slow and damaged disks of one member.

use std::fs::{self, OpenOptions};
use std::os::unix::fs::FileExt;
use std::path::{Path, PathBuf};
use std::thread;
use std::time::Duration;

use appliance_tests::chaos::{Plan, record};
use appliance_tests::cluster::{Cluster, Options};
use appliance_tests::damage::{flip_bits, listed};
use appliance_tests::rng::{Rng, seed};
use appliance_tests::slow_disk::SlowDisk;
use appliance_tests::tmpfs::Tmpfs;
use serde_json::Value;

#[test]
fn member_with_a_full_disk_stops_and_recovers() {
    fill_disk(2);
}

#[test]
fn leader_with_a_full_disk_is_replaced_and_recovers() {
    fill_disk(0);
}

/// Fills the disk of one member under load, and frees the space later. Member 0 is the leader.
fn fill_disk(number: usize) {
    let seed = seed();
    let mut cluster = Cluster::prepare(3, Options { seed, default_timers: true, ..Options::default() });
    let disk = Tmpfs::mount(cluster.nodes[number].data_dir(), 48);
    cluster.nodes[0].run();
    cluster.join(1, 0);
    cluster.join(2, 0);
    cluster.wait_healthy();
    cluster.make_leader(0);
    let plan = Plan { retries: true, ..Plan::of(seed, 3) };
    let recorded = record(&cluster.apis(), &plan, |load| {
        let filler = disk.fill();
        let status = load.at_full_speed(|| cluster.nodes[number].wait());
        let output = cluster.nodes[number].log();
        assert!(
            status.code() == Some(1) && output.to_lowercase().contains("no space left"),
            "{status}: {output}"
        );
        let _ = cluster.wait_leader(&cluster.others(&[number]));
        load.wait_for_writes();
        // The node released its reserved space, so the disk is filled again. Then the node starts without free space
        // and is killed during the start.
        assert_eq!(disk.fill(), filler);
        cluster.nodes[number].spawn();
        thread::sleep(Duration::from_secs(1));
        fs::remove_file(filler).expect("free the space");
        cluster.nodes[number].kill();
        cluster.nodes[number].spawn();
        cluster.wait_healthy();
    });
    recorded.assert_valid();
}

/// The duration of each sync on a slow disk: several election timeouts.
const SYNC_DELAY: Duration = Duration::from_secs(5);

#[test]
#[ignore = "long: make test-all runs it"]
fn slow_disk_of_a_leader_causes_an_election_and_loses_nothing() {
    let seed = seed();
    let cluster = Cluster::form_for_elections(3, seed);
    let slow_disk = |number: usize| SlowDisk::of(cluster.nodes[number].pid().expect("it runs"), SYNC_DELAY);
    let recorded = record(&cluster.apis(), &Plan { retries: true, ..Plan::of(seed, 3) }, |_| {
        let leader = cluster.wait_leader(&[0, 1, 2]);
        let follower = cluster.others(&[leader])[0];
        let slow = slow_disk(follower);
        thread::sleep(SYNC_DELAY + Duration::from_secs(1));
        let others = cluster.others(&[follower]);
        assert_eq!(
            cluster.leader_according_to(&others),
            Some(leader),
            "the slow disk of a follower caused an election"
        );
        drop(slow);
        cluster.wait_healthy();

        let slow = slow_disk(leader);
        let _ = cluster.wait_leader(&cluster.others(&[leader]));
        thread::sleep(SYNC_DELAY);
        drop(slow);
        cluster.wait_healthy();
    });
    recorded.assert_valid();
    cluster.wait_same_history();
}

/// The damaged files.
#[derive(Clone, Copy, Debug, PartialEq)]
enum Damage {
    Database,
    DatabaseAndNewestSnapshot,
    DatabaseAndSnapshots,
    Log,
    /// Only the alignment in the header of each log file, which has no checksum.
    LogHeader,
}

/// The log lines of a member that rebuilds its database from a snapshot and its log.
const REBUILD_LOG_LINES: [&str; 2] =
    ["the database is damaged; rebuilding it from a snapshot", "rebuilt the database from a snapshot"];

/// The log lines of a member that fetches a new copy, because its log does not contain all entries.
const REJOIN_LOG_LINES: [&str; 2] = ["a new copy is fetched from the other members", "joins again as"];

impl Damage {
    /// The files to damage in a data directory.
    fn files(self, data_dir: &Path) -> Vec<PathBuf> {
        let store = data_dir.join("store");
        let name = fs::read_to_string(store.join("CURRENT")).expect("the name of the database");
        let database = store.join(name.trim()).join("db");
        let mut snapshots = listed(&store.join("snapshots"), "snapshot");
        match self {
            Damage::Database => vec![database],
            Damage::DatabaseAndNewestSnapshot => vec![database, snapshots.pop().expect("a snapshot")],
            Damage::DatabaseAndSnapshots => [snapshots, vec![database]].concat(),
            Damage::Log | Damage::LogHeader => listed(&data_dir.join("wal"), "raftlog"),
        }
    }

    /// The texts that the log of the member must contain, and those that it must not contain.
    fn reported(self) -> (Vec<&'static str>, Vec<&'static str>) {
        let ([damaged, rebuilt], [fetched, again]) = (REBUILD_LOG_LINES, REJOIN_LOG_LINES);
        match self {
            Damage::Database => (vec![damaged, rebuilt], vec!["cannot use a snapshot", fetched]),
            Damage::DatabaseAndNewestSnapshot => {
                (vec![damaged, "cannot use a snapshot", rebuilt], vec![fetched])
            }
            Damage::DatabaseAndSnapshots => (
                vec![damaged, "cannot use a snapshot", "the store starts empty", fetched, again],
                vec![rebuilt],
            ),
            Damage::Log | Damage::LogHeader => (vec![fetched, again], vec![damaged]),
        }
    }

    fn is_repaired_locally(self) -> bool {
        matches!(self, Damage::Database | Damage::DatabaseAndNewestSnapshot)
    }
}

/// Waits until a member has two snapshots and a compacted log, so that each kind of damage has one possible repair.
fn wait_compacted(cluster: &Cluster, number: usize) {
    let progress = || {
        let snapshots = listed(&cluster.nodes[number].data_dir().join("store/snapshots"), "snapshot").len();
        (snapshots, cluster.metric(number, "raft_log_first_index"))
    };
    let _ = cluster.eventually("two snapshots and a compacted log", progress, |(snapshots, first)| {
        *snapshots >= 2 && first.is_some_and(|first| first > 1.0)
    });
}

/// The id of a member, and whether it is a voter.
fn id_and_vote(cluster: &Cluster, observer: usize, number: usize) -> Option<(Value, bool)> {
    let member = cluster.member_seen_by(observer, number)?;
    Some((member["id"].clone(), member["role"] == "voter"))
}

/// Damages the files of a stopped follower, and checks that it reports the damage and recovers.
fn damage_follower(cluster: &mut Cluster, damage: Damage, rng: &mut Rng) {
    let leader = cluster.wait_leader(&[0, 1, 2]);
    let victim = *rng.choose(&cluster.others(&[leader]));
    wait_compacted(cluster, victim);
    let (before, _) = id_and_vote(cluster, leader, victim).expect("a member");
    cluster.nodes[victim].kill();
    let logged_before = cluster.nodes[victim].log().len();
    for file in damage.files(&cluster.nodes[victim].data_dir()) {
        match damage {
            Damage::LogHeader => flip_alignment(&file),
            _ => flip_bits(&file, rng),
        }
    }
    thread::sleep(Duration::from_millis(300));
    cluster.nodes[victim].spawn();
    let (must, must_not) = damage.reported();
    let output = || cluster.nodes[victim].log().split_off(logged_before);
    let _ = cluster.eventually(&format!("{must:?} for {damage:?}"), output, |output| {
        must.iter().all(|words| output.contains(words))
    });
    let current = || id_and_vote(cluster, leader, victim);
    let _ = cluster.eventually("it to be a voter again", current, |member| {
        member.as_ref().is_some_and(|(id, votes)| (*id == before) == damage.is_repaired_locally() && *votes)
    });
    cluster.wait_healthy();
    assert!(output().contains("ERROR"), "the log contains no error: {}", output());
    for words in must_not {
        assert!(!output().contains(words), "{damage:?}: {words:?} in {}", output());
    }
}

#[test]
#[ignore = "long: make test-all runs it"]
fn member_with_damaged_files_is_repaired() {
    let seed = seed();
    let arguments = ["--checkpoint-entries", "100", "--retained-entries", "20"].map(str::to_owned).to_vec();
    let mut cluster =
        Cluster::form_with(3, Options { seed, arguments, default_timers: true, ..Options::default() });
    let mut rng = Rng::new(seed);
    let plan = Plan { retries: true, ..Plan::of(seed, 3) };
    let recorded = record(&cluster.apis(), &plan, |load| {
        for damage in [
            Damage::Database,
            Damage::DatabaseAndNewestSnapshot,
            Damage::DatabaseAndSnapshots,
            Damage::Log,
            Damage::LogHeader,
        ] {
            load.at_full_speed(|| damage_follower(&mut cluster, damage, &mut rng));
        }
        reseed_follower(&cluster);
    });
    recorded.assert_valid();
    cluster.wait_same_history();
}

/// Replaces the data of a healthy member with `node reseed`.
fn reseed_follower(cluster: &Cluster) {
    let leader = cluster.wait_leader(&[0, 1, 2]);
    let follower = cluster.others(&[leader])[0];
    let (before, _) = id_and_vote(cluster, leader, follower).expect("a member");
    // The follower refuses while it has no contact with the member that has just joined again.
    let reseed = || cluster.ctl(follower, &["node", "reseed", "--yes"]);
    let printed = cluster.eventually("an answer of both other voters", reseed, |printed| {
        !printed.err.contains("other voters answer")
    });
    let _ = printed.success();
    let current = || id_and_vote(cluster, leader, follower);
    let _ = cluster.eventually("a voter with the same name and a new id", current, |member| {
        member.as_ref().is_some_and(|(id, votes)| *id != before && *votes)
    });
    cluster.wait_healthy();
}

/// The offset of the highest byte of the alignment in a log file.
const ALIGNMENT_OFFSET: u64 = 61;

fn flip_alignment(path: &Path) {
    let file = OpenOptions::new().write(true).open(path).expect("open the file");
    file.write_all_at(&[1], ALIGNMENT_OFFSET).expect("flip a bit");
}
