//! Simulates voters that return with an older image of their disks, as after a virtual machine is reverted to a snapshot.
//!
//! This breaks Raft's assumptions, so the guarantees of [`super::checker`] do not hold: a majority can lose committed writes. The tests
//! check a weaker guarantee: a node whose data differs from its leader's stops as diverged, even if no further write follows. The network
//! here loses nothing, and all nodes tick together.

use std::collections::{BTreeMap, BTreeSet};
use std::path::Path;

use super::{
    disk::{Disk, Image},
    folder_in_memory, number_from_env,
    process::{Input, Process, Request, data_dir_of},
    rng::Rng,
    state_machine::{History, TestStateMachine},
    test_state::CONDITIONAL,
};
use crate::config::Config;
use crate::message::{LeaderRequest, MemberChange, Payload};
use crate::state_machine::StateMachine;

const SEEDS: u64 = 60;

/// The ids of the two nodes that are no voters.
const LEARNER: u64 = 8;
const REPLICA: u64 = 9;

/// Enough for an election, and for each node to compare its data.
const SETTLE_TICKS: u32 = 100;

/// A log file is allocated in advance. With the default size, each start would copy and search megabytes of zeros.
const WAL_FILE_BYTES: u64 = 16 * 1_024;

/// One or three voters, a learner and a replica.
struct Cluster<'a> {
    folder: &'a Path,
    rng: Rng,
    voters: Vec<u64>,
    running: BTreeMap<u64, Process>,
    diverged: BTreeSet<u64>,
    /// The member that the replica follows.
    source: Option<u64>,
    /// Numbers the processes, the connections of the replica and the writes.
    counter: u64,
}

impl<'a> Cluster<'a> {
    fn new(folder: &'a Path, rng: Rng, voters: Vec<u64>) -> Cluster<'a> {
        let mut cluster = Cluster {
            folder,
            rng,
            voters: voters.clone(),
            running: BTreeMap::new(),
            diverged: BTreeSet::new(),
            source: None,
            counter: 0,
        };

        for id in voters.into_iter().chain([LEARNER, REPLICA]) {
            cluster.start(id, &Image::default());
        }
        cluster.pass(SETTLE_TICKS);
        cluster.request(Request::Leader(LeaderRequest::Change(MemberChange::AddLearner(LEARNER))));
        cluster.pass(SETTLE_TICKS);
        cluster
    }

    fn next_number(&mut self) -> u64 {
        self.counter += 1;
        self.counter
    }

    fn start(&mut self, id: u64, image: &Image) {
        let incarnation = self.next_number();
        let data_dir = data_dir_of(self.folder, id, incarnation);
        let config = Config {
            voters_max: 0,
            replace_after_ticks: None,
            wal_file_bytes: WAL_FILE_BYTES,
            ..Config::new(id, data_dir)
        };
        let disk = Disk::mount(&config.wal_dir(), image, self.rng.fork());
        let machine = TestStateMachine::open(id, disk.clone(), History::default(), None);
        let voters = if self.voters.contains(&id) { &self.voters[..] } else { &[] };

        let process = Process::start(&config, voters, incarnation, disk, machine).expect("the member starts");
        self.running.insert(id, process);
        self.diverged.remove(&id);
    }

    /// Cuts the power of a node, and returns its disk.
    fn stop(&mut self, id: u64) -> Option<Image> {
        let process = self.running.remove(&id)?;
        if self.source.take_if(|source| *source == id).is_some() {
            self.set_source(None);
        }

        process.disk.cut();
        process.disk.after_cut()
    }

    fn set_source(&mut self, source: Option<u64>) {
        self.source = source;
        self.counter += 1;
        let session = self.next_number();
        self.run(REPLICA, Some(Input::Source { session, source }), false);
    }

    /// Runs one node, and delivers its messages.
    fn run(&mut self, id: u64, input: Option<Input>, tick: bool) {
        let mut inputs = vec![(id, input, tick)];
        while !inputs.is_empty() {
            for (id, input, tick) in std::mem::take(&mut inputs) {
                let Some(process) = self.running.get_mut(&id) else { continue };
                let result = process.run_once(input, tick);
                for message in process.take_sent() {
                    if matches!(message.payload, Payload::Snapshot { .. }) {
                        inputs.push((id, Some(Input::SnapshotSent { member: message.to, ok: true }), false));
                    }
                    inputs.push((
                        message.to,
                        Some(Input::Step { from: id, payload: message.payload }),
                        false,
                    ));
                }

                if let Err(error) = result {
                    assert!(process.core.diverged.is_some(), "{error}");
                    self.diverged.insert(id);
                    self.stop(id);
                }
            }
        }
    }

    /// Lets this many ticks pass on all running nodes.
    fn pass(&mut self, ticks: u32) {
        for _ in 0..ticks {
            for id in self.running.keys().copied().collect::<Vec<u64>>() {
                self.run(id, None, true);
            }
            self.update_replica();
        }
    }

    fn update_replica(&mut self) {
        if self.source.is_none() {
            let members = self.running.iter().filter(|(_, process)| process.core.node.is_in_group());
            let members: Vec<u64> = members.map(|(id, _)| *id).collect();
            let source = self.rng.pick(&members);
            self.set_source(source);
        }
        let (Some(from), Some(replica)) = (self.source, self.running.get(&REPLICA)) else { return };

        let commit = replica.core.node.commit();
        let source = self.running.get_mut(&from).expect("the source runs");
        let update = source.core.update_after(commit).expect("the log is readable");
        for payload in [Payload::Group(update.group)].into_iter().chain(update.log) {
            self.run(REPLICA, Some(Input::Step { from, payload }), false);
        }
    }

    fn leader(&self) -> Option<u64> {
        let leaders = self.running.iter().filter(|(_, process)| process.core.node.is_leader());
        leaders.max_by_key(|(_, process)| process.core.node.term()).map(|(id, _)| *id)
    }

    fn request(&mut self, request: Request) {
        if let Some(leader) = self.leader() {
            self.run(leader, Some(Input::Client { request_id: 0, request }), false);
        }
    }

    fn write(&mut self, count: u64) {
        for _ in 0..count {
            let number = self.next_number();
            self.request(Request::Write(number));
        }
    }

    /// Asserts that every running node has the data of the leader. Returns false if there is no leader to compare with.
    fn assert_same_data(&self, seed: u64) -> bool {
        let Some(leader) = self.leader() else { return false };
        let wanted = self.running[&leader].core.machine.history_hash();

        for (id, process) in &self.running {
            let found = process.core.machine.history_hash();
            assert!(
                found == wanted,
                "SIM_SEED={seed}: {id} runs at revision {}, and its leader has other data at {}",
                found.0,
                wanted.0
            );
        }
        true
    }
}

/// Runs one schedule. Returns whether it has ended with a leader and with a node that has stopped as diverged.
fn run_schedule(seed: u64) -> bool {
    let folder = folder_in_memory();
    let mut rng = Rng::for_simulation(seed);
    let voters = if rng.percent(50) { vec![1] } else { vec![1, 2, 3] };
    let mut cluster = Cluster::new(folder.path(), rng.fork(), voters);
    let reverted: Vec<u64> = (1..=rng.between(1, cluster.voters.len() as u64)).collect();
    let is_minority = 2 * reverted.len() < cluster.voters.len();

    cluster.write(rng.below(4));
    let images: Vec<Image> = reverted.iter().map(|id| cluster.running[id].disk.image()).collect();
    let revert = |cluster: &mut Cluster<'_>| {
        reverted.iter().for_each(|id| _ = cluster.stop(*id));
        reverted.iter().zip(&images).for_each(|(id, image)| cluster.start(*id, image));
    };

    // Half of the schedules restart the voters first. Without that, the first lost write has the same index as the entry of the next
    // election.
    if rng.percent(50) {
        revert(&mut cluster);
    }

    let mut has_leader = false;
    for _ in 0..rng.between(1, 2) {
        cluster.pass(SETTLE_TICKS);
        cluster.write(rng.between(1, 5));
        cluster.pass(20);

        // Stop the learner, the replica or no node (0). A stopped node misses the first writes after the revert.
        let away = rng.pick(&[0, LEARNER, REPLICA]).and_then(|id| Some((id, cluster.stop(id)?)));
        revert(&mut cluster);
        cluster.pass(rng.below(40) as u32);
        cluster.write(rng.pick(&[0, 0, 1, 8]).unwrap_or_default());
        if let Some((id, image)) = away {
            cluster.start(id, &image);
            cluster.set_source(None);
        }

        cluster.pass(SETTLE_TICKS);
        has_leader = cluster.assert_same_data(seed);
    }

    if is_minority {
        let others: Vec<&u64> = cluster.diverged.iter().filter(|id| !reverted.contains(id)).collect();
        assert!(
            others.is_empty(),
            "SIM_SEED={seed}: {others:?} have stopped because one of three voters was reverted"
        );
    }
    has_leader && !cluster.diverged.is_empty()
}

#[test]
fn no_node_goes_on_with_other_data_than_its_leader() {
    if let Some(seed) = number_from_env("SIM_SEED") {
        run_schedule(seed);
        return;
    }

    let seeds = number_from_env("SIM_REVERTS").unwrap_or(SEEDS);
    let with_loss = (1..=seeds).filter(|seed| run_schedule(*seed)).count();
    assert!(with_loss as u64 > seeds / 3, "only {with_loss} schedules have lost committed writes");
}

/// The history before the revert and the one after it have an entry of the same term at the same index, so the logs seem to match. The
/// leader's next entry changes nothing on the nodes with the lost history. They never reach the revision at which they would compare
/// hashes, and must stop all the same.
#[test]
fn node_that_cannot_reach_the_revision_of_its_leader_stops() {
    let folder = folder_in_memory();
    let mut cluster = Cluster::new(folder.path(), Rng::for_simulation(1), vec![1]);
    let image = cluster.running[&1].disk.image();

    cluster.request(Request::Write(CONDITIONAL));
    cluster.pass(SETTLE_TICKS);
    let newer = cluster.stop(1).expect("it runs");
    cluster.start(1, &newer);
    cluster.pass(SETTLE_TICKS);

    let away = [LEARNER, REPLICA].map(|id| (id, cluster.running.remove(&id).expect("it runs")));
    cluster.stop(1);
    cluster.start(1, &image);
    cluster.pass(SETTLE_TICKS);
    cluster.request(Request::Write(0));
    cluster.request(Request::Write(CONDITIONAL));
    cluster.pass(SETTLE_TICKS);

    cluster.running.extend(away);
    cluster.set_source(Some(1));
    cluster.pass(SETTLE_TICKS);
    assert_eq!(cluster.diverged, [LEARNER, REPLICA].into());
}
