//! Creates and opens a log, and checks it before raft uses it, because raft panics on an invalid log.
//!
//! Only three effects of a crash are repaired: a commit index that is older than the state, an unfinished restore, and the loss of
//! deferred entries.

use std::cell::Cell;

use raft::eraftpb::{HardState, SnapshotMetadata};

use super::{BOOTSTRAP_INDEX, Log, position};
use crate::config::Config;
use crate::error::{StartError, WalError};
use crate::log::cache::Cache;
use crate::log::deferred::DEFERRED_SECONDS_MAX;
use crate::log::wal::{Record, Wal};

/// The open files of a log. To open them takes time, because raft-engine reads all of them, so it can run in parallel
/// with the start of the state machine.
pub struct LogFiles(Wal);

impl LogFiles {
    /// Opens the log in `config.data_dir`, or creates it. An incomplete last write is removed. Any other damage is an
    /// error.
    pub fn open(config: &Config) -> Result<LogFiles, StartError> {
        config.check().map_err(StartError::Config)?;
        Ok(LogFiles(Wal::open(&config.wal_dir(), config.wal_file_bytes)?))
    }
}

impl Log {
    /// Opens the log of `config.node_id`. A new log begins with the voters `initial_voters`. Without them it stays empty
    /// until a leader sends a snapshot.
    ///
    /// `applied` is the last entry in the state. If it is not 0 and there is no log, the log was lost, which is an
    /// error.
    pub(crate) fn open(config: &Config, initial_voters: &[u64], applied: u64) -> Result<Log, StartError> {
        Log::from_files(LogFiles::open(config)?, config, initial_voters, applied)
    }

    /// Like [`Log::open`], with files that are already open.
    pub(crate) fn from_files(
        LogFiles(mut wal): LogFiles,
        config: &Config,
        initial_voters: &[u64],
        applied: u64,
    ) -> Result<Log, StartError> {
        let dir = config.wal_dir();

        // This record borrows raft's type for an index and a term. The index is the id of the member, and the term is that of the cluster.
        match wal.get::<SnapshotMetadata>(Record::Member)? {
            None if applied > 0 => return Err(StartError::LogBehindState { dir, applied, last: 0 }),
            None => {
                let index = if initial_voters.is_empty() { 0 } else { BOOTSTRAP_INDEX };
                bootstrap(&mut wal, config, initial_voters, index)?;
            }
            Some(member) if member.index == config.node_id => {
                let stored_cluster = member.term;
                let are_both_known = stored_cluster != 0 && config.cluster != 0;
                if are_both_known && stored_cluster != config.cluster {
                    return Err(StartError::WrongCluster { dir });
                }
            }
            Some(member) => {
                return Err(StartError::WrongMember { dir, found: member.index, configured: config.node_id });
            }
        }

        let compacted: SnapshotMetadata = wal.require(Record::Compacted)?;
        let hard_state: HardState = wal.require(Record::HardState)?;
        let mut log = Log {
            written_commit: hard_state.commit,
            last_at_tick: 0,
            idle_ticks: 0,
            hard_state,
            conf: wal.require(Record::Conf)?,
            last: last_entry(&wal, compacted.index)?,
            last_term: 0,
            compacted,
            cache: Cache::default(),
            deferred: None,
            deferred_ticks_max: config.ticks_per_second() * DEFERRED_SECONDS_MAX,
            snapshot: None,
            requested_snapshot: Cell::new(None),
            wal,
        };
        log.last_term = log.read_term(log.last)?;
        Ok(log)
    }

    /// Checks that the log matches a state with the entries up to `applied`.
    pub(crate) fn check_against(&mut self, applied: u64) -> Result<(), StartError> {
        self.finish_restore(applied)?;
        self.skip_lost_deferred(applied)?;

        let (dir, first, last, commit) =
            (self.wal.dir.clone(), self.first(), self.last, self.hard_state.commit);
        if applied < self.compacted.index {
            return Err(StartError::LogCompacted { dir, applied, first });
        }
        if applied > last {
            return Err(StartError::LogBehindState { dir, applied, last });
        }
        if commit > last {
            return Err(StartError::LogBehindCommit { dir, commit, last });
        }

        // The commit index on disk can be old. All applied entries were committed.
        let known_committed = applied.max(self.conf.index).max(self.compacted.index);
        self.hard_state.commit = commit.max(known_committed.min(last));
        self.check_entries(applied + 1)
    }

    /// Reads all entries that will be applied. So a damaged entry is an error now and not a panic later.
    fn check_entries(&mut self, from: u64) -> Result<(), StartError> {
        let mut term = self.read_term(from - 1)?;
        let mut next = from;
        while next <= self.last {
            for entry in self.page(next)? {
                if entry.index != next || entry.term < term {
                    let found = format!("entry {next} has index {} and term {}", entry.index, entry.term);
                    return Err(self.wal.unreadable(found).into());
                }
                (next, term) = (entry.index + 1, entry.term);
                self.cache.push(entry);
            }
        }
        if term > self.hard_state.term {
            let reason =
                format!("entry {} has term {term}, the hard state only {}", self.last, self.hard_state.term);
            return Err(self.wal.unreadable(reason).into());
        }
        Ok(())
    }

    /// Completes a restore that a crash interrupted. If the state has the snapshot already, the log must begin after
    /// it. If not, the leader sends the snapshot again.
    fn finish_restore(&mut self, applied: u64) -> Result<(), WalError> {
        match self.wal.get::<SnapshotMetadata>(Record::Restoring)? {
            Some(snapshot) if snapshot.index == applied && applied > self.compacted.index => {
                self.begin_after(&snapshot)
            }
            Some(_) => {
                self.wal.stage_removal(Record::Restoring);
                self.wal.commit()
            }
            None => Ok(()),
        }
    }
}

/// Writes the records of a new log that begins after `index`.
pub(crate) fn bootstrap(wal: &mut Wal, config: &Config, voters: &[u64], index: u64) -> Result<(), WalError> {
    let term = index.min(BOOTSTRAP_INDEX);
    let hard_state = HardState { term, commit: index, ..HardState::default() };
    let mut conf = position(index, term);
    conf.mut_conf_state().set_voters(voters.to_vec());
    wal.stage(Record::Member, &position(config.node_id, config.cluster))?;
    wal.stage(Record::HardState, &hard_state)?;
    wal.stage(Record::Compacted, &position(index, term))?;
    wal.stage(Record::Conf, &conf)?;
    wal.commit()
}

/// Returns the last entry on disk, and checks that no entry after `compacted` is missing.
fn last_entry(wal: &Wal, compacted: u64) -> Result<u64, WalError> {
    match wal.span() {
        Some((first, last)) if last > compacted && first > compacted + 1 => Err(wal.unreadable(format!(
            "it was compacted up to entry {compacted}, but its files hold entries {first} to {last}: a file is missing"
        ))),
        span => Ok(span.map_or(compacted, |(_, last)| last.max(compacted))),
    }
}

#[cfg(test)]
mod tests {
    use raft::{RawNode, Storage};

    use super::*;
    use crate::log::tests::{reopened, written};

    #[test]
    fn commit_index_older_than_the_state_is_raised() {
        let (_folder, config) = written(5);
        let mut log = reopened(&config);

        log.check_against(8).unwrap();

        assert_eq!(log.initial_state().unwrap().hard_state.commit, 8);
        let node = RawNode::new(&config.to_raft(8), log, &crate::raft_node::logger::logger()).unwrap();
        assert_eq!((node.raft.raft_log.applied, node.raft.raft_log.committed), (8, 8));
    }

    #[test]
    fn state_newer_than_the_log_is_refused() {
        let (_folder, config) = written(5);
        let error = reopened(&config).check_against(11).unwrap_err();
        assert!(matches!(error, StartError::LogBehindState { applied: 11, last: 10, .. }), "{error}");
        assert!(error.to_string().contains("entries 11..=11 are missing"), "{error}");
    }

    #[test]
    fn commit_index_after_the_end_of_the_log_is_refused() {
        let (_folder, config) = written(11);
        let error = reopened(&config).check_against(5).unwrap_err();
        assert!(matches!(error, StartError::LogBehindCommit { commit: 11, last: 10, .. }), "{error}");
    }

    #[test]
    fn log_without_hard_state_is_refused() {
        let (_folder, config) = written(5);
        let mut log = reopened(&config);
        log.wal.stage_removal(Record::HardState);
        log.wal.commit().unwrap();
        drop(log);

        let error = Log::open(&config, &[1], 1).err().unwrap();
        assert!(error.to_string().contains("the HardState record is missing"), "{error}");
    }

    #[test]
    fn log_of_another_member_is_refused() {
        let (_folder, config) = written(5);
        let error = Log::open(&Config { node_id: 2, ..config }, &[2], 1).err().unwrap();
        assert!(matches!(error, StartError::WrongMember { found: 1, configured: 2, .. }), "{error}");
    }

    #[test]
    fn log_of_another_cluster_is_refused() {
        let folder = tempfile::tempdir().unwrap();
        let of = |cluster| Config { cluster, ..Config::new(1, folder.path()) };
        drop(Log::open(&of(7), &[1], 0).unwrap());

        let error = Log::open(&of(8), &[1], 0).err().unwrap();
        assert!(matches!(error, StartError::WrongCluster { .. }), "{error}");
        drop(Log::open(&of(7), &[1], 0).unwrap());
        drop(Log::open(&of(0), &[1], 0).unwrap());
    }

    #[test]
    fn log_that_is_open_elsewhere_is_refused() {
        let (_folder, config) = written(5);
        let _first = reopened(&config);
        let error = Log::open(&config, &[1], 1).err().unwrap();
        assert!(error.to_string().contains("another instance is using this directory"), "{error}");
    }

    #[test]
    fn crash_during_a_restore_leaves_the_old_log_or_the_new_one() {
        let snapshot = position(50, 4);

        let (_folder, config) = written(9);
        reopened(&config).record_restore(&snapshot).unwrap();
        let mut log = reopened(&config);
        log.check_against(9).unwrap();
        assert_eq!((log.first(), log.last()), (2, 10), "neither the state nor the log was replaced");
        let error = log.check_against(50).unwrap_err();
        assert!(
            matches!(error, StartError::LogBehindState { .. }),
            "and the record of the restore was removed: {error}"
        );

        let (_folder, config) = written(9);
        reopened(&config).record_restore(&snapshot).unwrap();
        let mut log = reopened(&config);
        log.check_against(50).unwrap();
        assert_eq!((log.first(), log.last(), log.term(50).unwrap()), (51, 50, 4), "the state was replaced");
        assert_eq!(log.initial_state().unwrap().hard_state.commit, 50);
    }
}
