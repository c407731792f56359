//! Tests of a cluster whose members have their real threads. A function call replaces the network.

use std::{
    collections::{BTreeMap, BTreeSet},
    fs,
    sync::{Arc, Mutex},
};

use tempfile::TempDir;
use tokio::sync::mpsc;

use crate::{
    Config, Raft,
    error::{ChangeError, ProposeError, ReadError, StopReason},
    message::{Incoming, MemberChange, Origin, Outgoing, Payload, Sender},
    panics::lock,
    start,
    tests::{
        ELECTION_TICKS, NO_ELECTION_TICKS, folder_in_memory,
        map::{Map, SlowDisk},
    },
};

/// The members, and those that are partitioned.
#[derive(Default)]
struct Network {
    members: BTreeMap<u64, Raft>,
    partitioned: BTreeSet<u64>,
    files: u64,
}

struct Cluster {
    folder: TempDir,
    network: Arc<Mutex<Network>>,
    /// The settings of every member, except its id and its directory.
    settings: Config,
    /// The disk of member 1.
    slow_disk: Option<SlowDisk>,
}

impl Cluster {
    fn new() -> Cluster {
        let settings = Config { election_ticks: NO_ELECTION_TICKS, ..Config::new(1, "") };
        Cluster { folder: folder_in_memory(), network: Arc::default(), settings, slow_disk: None }
    }

    fn start(&self, id: u64, origin: Origin) -> Raft {
        let dir = self.folder.path().join(id.to_string());
        fs::create_dir_all(&dir).unwrap();
        let slow_disk = if id == 1 { self.slow_disk.clone() } else { None };
        let map = Map::open(&dir).with_slow_disk(slow_disk);
        let config = Config { node_id: id, data_dir: dir, ..self.settings.clone() };
        let raft = start(config, map, origin, self.sender(id)).unwrap();
        lock(&self.network).members.insert(id, raft.clone());
        raft
    }

    /// Starts a cluster with three voters.
    async fn of_three() -> (Cluster, [Raft; 3]) {
        let cluster = Cluster::new();
        let members = cluster.start_three().await;
        (cluster, members)
    }

    async fn start_three(&self) -> [Raft; 3] {
        let first = self.start(1, Origin::NewCluster);
        first.wait_status(|status| status.is_leader()).await.unwrap();
        first.propose(b"a=1".to_vec()).await.unwrap();
        let [second, third] = [2, 3].map(|id| self.start(id, Origin::Join));
        // Both at once. The second change waits for the first one.
        let (two, three) = tokio::join!(
            first.change_members(MemberChange::AddLearner(2)),
            first.change_members(MemberChange::AddLearner(3))
        );
        two.unwrap();
        three.unwrap();
        for raft in [&first, &second, &third] {
            raft.wait_status(|status| status.voters == [1, 2, 3]).await.unwrap();
        }
        [first, second, third]
    }

    fn partition(&self, id: u64) {
        lock(&self.network).partitioned.insert(id);
    }

    fn sender(&self, from: u64) -> Sender {
        let (network, folder) = (self.network.clone(), self.folder.path().to_owned());
        Box::new(move |sent: Vec<Outgoing>| {
            let mut network = lock(&network);
            for Outgoing { to, payload } in sent {
                let reached = network.members.contains_key(&to)
                    && !network.partitioned.iter().any(|id| [from, to].contains(id));
                let snapshot = matches!(payload, Payload::Snapshot { .. });
                if reached {
                    network.files += 1;
                    let file = folder.join(format!("snapshot-{}", network.files));
                    let payload = payload.into_incoming::<Map>(file);
                    network.members[&to].step(Incoming { from, payload }).unwrap();
                }
                if snapshot && let Some(sender) = network.members.get(&from) {
                    sender.snapshot_sent(to, reached);
                }
            }
        })
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn every_member_serves_writes_and_reads() {
    let (_cluster, members) = Cluster::of_three().await;
    let mut previous = "1".to_owned();
    for (turn, raft) in members.iter().cycle().take(9).enumerate() {
        let value = format!("turn {turn}");
        assert_eq!(raft.propose(format!("a={value}").into_bytes()).await, Ok(previous.clone().into_bytes()));
        let index = members[(turn + 1) % 3].read_index().await.unwrap();
        assert!(index >= raft.status().applied, "a read on another member sees the write");
        previous = value;
    }
    let waiting: Vec<_> = (0..300)
        .map(|key| {
            let raft = members[key % 3].clone();
            tokio::spawn(async move { raft.propose(format!("{key}=x").into_bytes()).await })
        })
        .collect();
    for answer in waiting {
        assert_eq!(answer.await.unwrap(), Ok(Vec::new()));
    }
    for raft in &members {
        let status = raft.wait_status(|status| status.applied >= 315 && status.has_quorum()).await.unwrap();
        assert_eq!((status.peers.len(), status.removed, status.diverged), (2, false, false));
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn leadership_is_transferred_on_request_and_before_a_leader_stops() {
    let (_cluster, members) = Cluster::of_three().await;
    assert_eq!(members[2].transfer_leadership(Some(2)).await, Ok(2));
    assert!(matches!(members[0].transfer_leadership(Some(9)).await, Err(ChangeError::Refused { .. })));
    let next = members[2].transfer_leadership(None).await.unwrap();
    assert_ne!(next, 2);

    let leader = &members[usize::try_from(next - 1).unwrap()];
    let term = leader.status().term;
    leader.stop().await;
    assert_eq!(leader.stopped().await, StopReason::Requested);
    let other = members.iter().find(|raft| raft.status().node_id != next).unwrap();
    let status = other.wait_status(|status| status.term > term && status.leader.is_some()).await.unwrap();
    assert_eq!(status.term, term + 1, "one election, without a timeout");
    other.propose(b"a=2".to_vec()).await.unwrap();
    assert_eq!(leader.transfer_leadership(None).await, Err(ChangeError::Stopped));
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn status_shows_a_change_as_soon_as_the_caller_is_answered() {
    let (_cluster, members) = Cluster::of_three().await;
    let leader = members[0].status().leader.unwrap();
    let other = (1..=3).find(|id| *id != leader).unwrap();
    for turn in 0..15 {
        let raft = &members[turn % 3];
        raft.change_members(MemberChange::Demote(other)).await.unwrap();
        let status = raft.status();
        assert_eq!((status.learners, status.voters.len()), (vec![other], 2), "turn {turn}");
        // The change is in force on the leader, but perhaps not on this member yet.
        let raft = &members[(turn + 1) % 3];
        raft.change_members(MemberChange::Demote(other)).await.unwrap();
        assert_eq!(raft.status().learners, [other], "turn {turn}");
        let raft = &members[(turn + 2) % 3];
        raft.change_members(MemberChange::Promote(other)).await.unwrap();
        assert_eq!((raft.status().learners, raft.status().voters.len()), (vec![], 3), "turn {turn}");
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn removed_leader_has_no_leader_and_the_others_continue() {
    let (_cluster, members) = Cluster::of_three().await;
    let leader = members[0].status().leader.unwrap();
    let removed = &members[usize::try_from(leader - 1).unwrap()];
    removed.change_members(MemberChange::Remove(leader)).await.unwrap();
    assert_eq!(removed.status().leader, None);
    assert_eq!(removed.propose(b"a=2".to_vec()).await, Err(ProposeError::NoLeader));
    assert_eq!(removed.read_index().await, Err(ReadError::NoLeader));
    for raft in members.iter().filter(|raft| raft.status().node_id != leader) {
        raft.propose(b"a=3".to_vec()).await.unwrap();
        assert_eq!(raft.status().voters.len(), 2);
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn requests_fail_without_a_quorum() {
    let mut cluster = Cluster::new();
    cluster.settings.election_ticks = ELECTION_TICKS;
    let members = cluster.start_three().await;

    cluster.partition(2);
    cluster.partition(3);
    members[0].wait_status(|status| status.leader.is_none()).await.unwrap();

    let (write, read, change) = tokio::join!(
        members[0].propose(b"a=2".to_vec()),
        members[0].read_index(),
        members[0].change_members(MemberChange::Remove(2))
    );
    assert_eq!(write, Err(ProposeError::NoLeader));
    assert_eq!(read, Err(ReadError::NoLeader));
    assert_eq!(change, Err(ChangeError::NoLeader));
    assert!(!members[0].status().has_quorum());
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn leader_serves_writes_while_the_flush_of_its_state_hangs() {
    let (disk, mut flushes) = mpsc::unbounded_channel();
    let mut cluster = Cluster::new();
    cluster.settings.checkpoint_entries = 30;
    cluster.settings.retained_entries = 0;
    cluster.slow_disk = Some(disk);
    let [leader, ..] = cluster.start_three().await;
    let term = leader.status().term;
    let write = async || {
        for turn in 0..30 {
            assert!(leader.propose(format!("a={turn}").into_bytes()).await.is_ok(), "turn {turn}");
        }
    };

    write().await;
    let hanging = flushes.recv().await.expect("a flush begins");
    write().await;
    drop((hanging, flushes));

    let status = leader.wait_status(|status| status.first > 30).await.unwrap();
    assert_eq!((status.is_leader(), status.term), (true, term), "after the flush the log was compacted");
}
