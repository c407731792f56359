//! The settings of one *schedule*, which is one run of the simulation, and the bugs that a test can inject. All settings are drawn from the
//! seed of the run.

use std::path::Path;

use raft::eraftpb::HardState;

use super::{
    block_cache::clear_block_cache,
    disk::{Disk, Image},
    network::LinkConditions,
    rng::Rng,
};
use crate::{
    config::Config,
    log::wal::{Record, Wal},
};

/// A bug that the checker must find. The simulation imitates it, so the code of the members has no switches for it.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum InjectedBug {
    /// A sync returns before the data is on the disk.
    EarlySync,
    /// A member loses its vote in a power cut.
    LostVote,
    /// A member answers a read from its own state, without asking the leader.
    StaleRead,
    /// A write with an unknown result is answered as done.
    UncertainIsDone,
    /// A write with an unknown result is answered as refused.
    UncertainIsRefused,
    /// One member applies commands differently.
    WrongApply,
    /// Clients get no answer when the leader changes.
    DroppedClients,
    /// The leader receives a forwarded command twice.
    DuplicateProposal,
    /// A member that lost its disk starts again, empty, with the same id.
    ReusedId,
}

/// The settings of a schedule.
#[derive(Clone, Debug)]
pub(crate) struct Schedule {
    pub(crate) seed: u64,
    pub(crate) bug: Option<InjectedBug>,
    pub(crate) voters: u64,
    /// Members that start empty and may be added.
    pub(crate) joiners: u64,
    /// Milliseconds until the last fault.
    pub(crate) faults_end: u64,
    /// The average time between two faults, in milliseconds.
    pub(crate) fault_interval: u64,
    /// The average time between two client requests, in milliseconds.
    pub(crate) client_interval: u64,
    /// Percent of faults that are a change of the members or of the leader.
    pub(crate) change_percent: u8,
    pub(crate) conditions: LinkConditions,
    /// The duration of a disk sync, in milliseconds.
    pub(crate) sync_time: u64,
    /// The longest time until a stopped member starts again, in milliseconds.
    pub(crate) down_time: u64,
    /// Percent of starts during which the power fails again.
    pub(crate) cut_at_start: u8,
    /// The settings of every member, except its id and its directory.
    pub(crate) config: Config,
}

impl Schedule {
    pub(crate) fn random(seed: u64, bug: Option<InjectedBug>) -> Schedule {
        let mut rng = Rng::for_simulation(seed ^ 0x00c0_ffee);
        let voters = rng.pick(&[1, 2, 3, 3, 3, 3, 3, 5, 5, 5]).unwrap_or(3);
        Schedule {
            seed,
            bug,
            voters,
            joiners: rng.below(3),
            faults_end: rng.between(4_000, 12_000),
            fault_interval: rng.pick(&[100, 300, 800]).unwrap_or(300),
            client_interval: rng.pick(&[10, 30, 100]).unwrap_or(30),
            change_percent: rng.pick(&[0, 10, 50]).unwrap_or(10),
            conditions: LinkConditions::random(&mut rng),
            sync_time: rng.pick(&[0, 0, 1, 5, 30]).unwrap_or(0),
            down_time: rng.pick(&[50, 500, 3_000]).unwrap_or(500),
            cut_at_start: rng.pick(&[0, 10, 40]).unwrap_or(0),
            config: Config {
                election_ticks: rng.pick(&[5, 10]).unwrap_or(10),
                checkpoint_entries: rng.pick(&[5, 20, 60, 100_000]).unwrap_or(20),
                retained_entries: rng.pick(&[0, 0, 5, 50]).unwrap_or(0),
                lag_entries: rng.pick(&[0, 20, 20_000]).unwrap_or(0),
                voters_max: rng.between(3, 5) as usize,
                replace_after_ticks: rng.pick(&[None, Some(15), Some(40)]).flatten(),
                wal_file_bytes: rng.pick(&[2_048, 8_192, 65_536]).unwrap_or(16_384),
                ..Config::new(1, "")
            },
        }
    }

    /// For the bug `WrongApply`: the revision from which the state machine of this member is wrong.
    pub(crate) fn wrong_from(&self, member: u64) -> Option<u64> {
        (self.bug == Some(InjectedBug::WrongApply) && member == self.voters).then_some(5)
    }
}

/// Injects the bug `LostVote`: removes the vote from the log in a disk image.
pub(crate) fn remove_vote(image: &mut Image, dir: &Path) {
    clear_block_cache();
    let disk = Disk::mount(dir, image, Rng::for_simulation(0));
    let mut wal = Wal::open(dir, 16_384).expect("open the log again");
    if let Some(mut hard_state) = wal.get::<HardState>(Record::HardState).expect("read the hard state") {
        hard_state.vote = 0;
        wal.stage(Record::HardState, &hard_state).expect("stage a hard state");
        wal.commit().expect("write a hard state");
    }
    disk.cut();
    image.files = disk.after_cut().unwrap_or_default().files;
    drop(wal);
    Disk::unmount(dir);
    let _ = std::fs::remove_dir_all(dir);
}
