//! The settings of one member of the Raft cluster, the fixed limits of its messages, and their translation into the settings of raft-rs.

use std::{path::PathBuf, time::Duration};

/// The size limit of a command. The state machine can have a lower one for some commands.
pub const COMMAND_BYTES_MAX: usize = appliance_storage::WRITE_ENCODED_BYTES_MAX;

/// Voters and learners of a large cluster: five voters, and two learners that can replace them. Further nodes are replicas.
pub const GROUP_SIZE: usize = 7;

/// Limit for the uncommitted commands of a leader: several of the largest ones. Further commands are refused with `Busy`.
pub(crate) const UNCOMMITTED_BYTES_MAX: u64 = 24 * 1_024 * 1_024;

/// Limit for the committed entries in one Ready. So a member that catches up uses many short transactions.
pub(crate) const COMMITTED_BYTES_PER_READY_MAX: u64 = 4 * 1_024 * 1_024;

/// Limit for the entries in one append message.
pub(crate) const MESSAGE_BYTES_MAX: u64 = 256 * 1_024;

/// The interval of a leader's heartbeats.
const HEARTBEAT_TICKS: u32 = 1;

/// Limit for the append messages that one follower has not acknowledged. With [`MESSAGE_BYTES_MAX`] these are at most
/// 64 MiB.
pub(crate) const INFLIGHT_MESSAGES_MAX: usize = 256;

/// The settings of one member.
#[derive(Clone, Debug)]
pub struct Config {
    /// The id of the member. It is not 0, and it is never used again after the member's data was lost.
    pub node_id: u64,
    /// The unique id of the cluster, which is stored in the log and checked at each start. 0 disables the check.
    pub cluster: u64,
    /// The data directory. The log is in its subdirectory `wal`.
    pub data_dir: PathBuf,
    /// The length of a tick.
    pub tick: Duration,
    /// The minimum election timeout. The actual one is random, up to twice as long.
    pub election_ticks: u32,
    /// A checkpoint is due after this many applied entries.
    pub checkpoint_entries: u64,
    /// The log keeps this many entries before a checkpoint, so that a follower with a small lag needs no snapshot.
    pub retained_entries: u64,
    /// The log keeps up to this many entries for a reachable follower with a larger lag. Beyond that it gets a
    /// snapshot.
    pub lag_entries: u64,
    /// The size of a log file.
    pub wal_file_bytes: u64,
    /// Learners are promoted automatically while there are fewer voters than this.
    pub voters_max: usize,
    /// A voter that is silent for this time is replaced by a learner. `None` disables this.
    pub replace_after_ticks: Option<u32>,
    /// The cluster has removed this member. Its own log may not have the entry that removed it.
    pub removed: bool,
}

impl Config {
    /// The default settings.
    pub fn new(node_id: u64, data_dir: impl Into<PathBuf>) -> Config {
        Config {
            node_id,
            cluster: 0,
            data_dir: data_dir.into(),
            tick: Duration::from_millis(100),
            election_ticks: 10,
            checkpoint_entries: 100_000,
            retained_entries: 5_000,
            lag_entries: 500_000,
            wal_file_bytes: 16 * 1_024 * 1_024,
            voters_max: 5,
            // 10 minutes, which is longer than a reboot.
            replace_after_ticks: Some(6_000),
            removed: false,
        }
    }

    /// The number of ticks per second, at least 1.
    pub(crate) fn ticks_per_second(&self) -> u32 {
        let ticks = Duration::from_secs(1).as_nanos() / self.tick.as_nanos().max(1);
        u32::try_from(ticks).unwrap_or(u32::MAX).max(1)
    }

    /// Refuses invalid settings. Raft would panic on some of them.
    pub(crate) fn check(&self) -> Result<(), String> {
        if self.node_id == 0 {
            return Err("the id of the member is 0".to_owned());
        }
        if self.tick.is_zero() {
            return Err("the length of a tick is 0".to_owned());
        }
        if self.election_ticks <= HEARTBEAT_TICKS {
            return Err("the election timeout is not longer than the heartbeat interval".to_owned());
        }
        if self.checkpoint_entries == 0 || self.wal_file_bytes == 0 {
            return Err("the size of a checkpoint or of a log file is 0".to_owned());
        }
        Ok(())
    }

    /// The directory of the log.
    pub(crate) fn wal_dir(&self) -> PathBuf {
        self.data_dir.join("wal")
    }

    /// The settings for raft. `applied` is the last entry in the state machine.
    pub(crate) fn to_raft(&self, applied: u64) -> raft::Config {
        raft::Config {
            id: self.node_id,
            election_tick: self.election_ticks as usize,
            heartbeat_tick: HEARTBEAT_TICKS as usize,
            applied,
            max_size_per_msg: MESSAGE_BYTES_MAX,
            max_inflight_msgs: INFLIGHT_MESSAGES_MAX,
            // A leader without a quorum steps down, and a member that returns does not disturb a working leader.
            check_quorum: true,
            pre_vote: true,
            // Never leases: a process that was paused would serve stale reads (docs/design/store.md 3).
            read_only_option: raft::ReadOnlyOption::Safe,
            // Raft merges appends incorrectly, see `raft_node::append_merge`.
            batch_append: false,
            max_uncommitted_size: UNCOMMITTED_BYTES_MAX,
            max_committed_size_per_ready: COMMITTED_BYTES_PER_READY_MAX,
            ..raft::Config::default()
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn raft_gets_a_limit_for_every_queue() {
        let raft = Config::new(1, "/nowhere").to_raft(0);
        assert!(raft.max_inflight_msgs as u64 * raft.max_size_per_msg <= 64 * 1_024 * 1_024);
        assert!(raft.max_uncommitted_size < u64::MAX && raft.max_committed_size_per_ready < u64::MAX);
        assert!(raft.check_quorum && raft.pre_vote && raft.read_only_option == raft::ReadOnlyOption::Safe);
    }

    #[test]
    fn second_has_at_least_one_tick() {
        let ticks = |millis| {
            Config { tick: Duration::from_millis(millis), ..Config::new(1, "/nowhere") }.ticks_per_second()
        };
        assert_eq!((ticks(100), ticks(300), ticks(5_000)), (10, 3, 1));
    }

    #[test]
    fn invalid_settings_are_refused() {
        let good = Config::new(1, "/nowhere");
        assert_eq!(good.check(), Ok(()));
        assert!(good.to_raft(0).validate().is_ok());
        for bad in [
            Config { node_id: 0, ..good.clone() },
            Config { tick: Duration::ZERO, ..good.clone() },
            Config { election_ticks: HEARTBEAT_TICKS, ..good.clone() },
            Config { checkpoint_entries: 0, ..good.clone() },
            Config { wal_file_bytes: 0, ..good },
        ] {
            assert!(bad.check().is_err(), "{bad:?}");
        }
    }
}
