//! Work on the log of a stopped member, for disaster recovery.
//!
//! [`replay`] applies all entries of the log, also those that may not be committed. Without a quorum it is unknown
//! which of them were acknowledged, and to lose an acknowledged write would be worse. [`create_log`] creates the log of a
//! new cluster with one member for an existing state. A lock on the log prevents both while the member runs.

use std::ops::RangeInclusive;
use std::panic::{AssertUnwindSafe, catch_unwind};

use raft::eraftpb::{EntryType, SnapshotMetadata};

use crate::config::Config;
use crate::error::{StartError, WalError};
use crate::log::wal::{Record, Wal};
use crate::log::{self, BOOTSTRAP_INDEX, Log};
use crate::panics;
use crate::state_machine::StateMachine;

/// The result of [`replay`].
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Replayed {
    /// The last entry in the state before the replay.
    pub applied_before: u64,
    /// The last entry in the state after the replay, which is the last one in the log.
    pub applied: u64,
    /// The last entry that is known to be committed. Later entries may have been acknowledged, or may exist only on
    /// this member.
    pub known_committed: u64,
    /// The term of the last entry. Of two logs, the one with the higher term is newer, even if it is shorter.
    pub last_term: u64,
    /// The highest term in which this member took part.
    pub term: u64,
    /// The voters in the last configuration that this member received.
    pub voters: Vec<u64>,
}

impl Replayed {
    /// The applied entries that may not have been committed.
    pub fn uncertain(&self) -> RangeInclusive<u64> {
        self.known_committed + 1..=self.applied
    }
}

/// Applies all entries of a stopped member's log that `machine` does not have yet. The log is checked and repaired as at
/// a start, and is not changed otherwise.
pub fn replay<M: StateMachine>(config: &Config, machine: &mut M) -> Result<Replayed, StartError> {
    let dir = config.wal_dir();
    if !dir.is_dir() {
        let reason = "it does not exist".to_owned();
        return Err(WalError::Open { dir, reason }.into());
    }

    let applied_before = machine.applied_index();
    let mut log = Log::open(config, &[], applied_before)?;
    log.check_against(log.raft_applied_index(applied_before))?;
    let mut next = log.raft_applied_index(applied_before) + 1;
    while next <= log.last() {
        let page = log.page(next)?;
        let batch: Vec<(u64, &[u8])> = page
            .iter()
            .map(|entry| match entry.get_entry_type() {
                EntryType::EntryNormal => (entry.index, &entry.data[..]),
                // The new cluster has its own members.
                _ => (entry.index, b"".as_slice()),
            })
            .collect();
        catch_failure(|| drop(machine.apply(&batch)))?;
        next += page.len() as u64;
    }

    catch_failure(|| machine.checkpoint())?;
    Ok(Replayed {
        applied_before,
        applied: machine.applied_index(),
        known_committed: log.hard_state().commit.max(applied_before),
        last_term: log.last_term(),
        term: log.hard_state().term,
        voters: log.conf_state().voters.clone(),
    })
}

/// Runs a call of the state machine, which panics if it fails, and turns that panic into an error for the operator.
fn catch_failure(run: impl FnOnce()) -> Result<(), StartError> {
    catch_unwind(AssertUnwindSafe(run)).map_err(|panic| StartError::State(panics::message(&*panic)))
}

/// Creates the log of a new cluster whose only voter is `config.node_id`. It begins after entry `index`, which the
/// state must have. Returns the index, which is at least 1.
pub fn create_log(config: &Config, index: u64) -> Result<u64, StartError> {
    config.check().map_err(StartError::Config)?;
    let dir = config.wal_dir();
    let mut wal = Wal::open(&dir, config.wal_file_bytes)?;
    if wal.get::<SnapshotMetadata>(Record::Member)?.is_some() {
        let reason = "it exists already".to_owned();
        return Err(WalError::Open { dir, reason }.into());
    }
    let index = index.max(BOOTSTRAP_INDEX);
    log::bootstrap(&mut wal, config, &[config.node_id], index)?;
    Ok(index)
}

#[cfg(test)]
mod tests {
    use raft::eraftpb::{Entry, HardState};

    use super::*;
    use crate::tests::map::Map;

    fn entry(index: u64, data: &[u8]) -> Entry {
        Entry { index, term: 3, data: data.to_vec().into(), ..Entry::default() }
    }

    fn config(folder: &tempfile::TempDir) -> Config {
        Config { cluster: 9, ..Config::new(7, folder.path()) }
    }

    /// Writes a log with the entries 2 to 5, of which 4 is the last committed one.
    fn written(folder: &tempfile::TempDir) -> Config {
        let config = config(folder);
        let mut log = Log::open(&config, &[7, 8, 9], 0).unwrap();
        let hard_state = HardState { term: 4, commit: 4, ..HardState::default() };
        let entries = [entry(2, b""), entry(3, b"a=1"), entry(4, b"b=2"), entry(5, b"a=3")];
        log.append(&entries, Some(&hard_state)).unwrap();
        config
    }

    #[test]
    fn replay_applies_all_entries_and_names_the_uncertain_ones() {
        let folder = tempfile::tempdir().unwrap();
        let config = written(&folder);
        let mut machine = Map::open(folder.path());
        let replayed = replay(&config, &mut machine).unwrap();
        assert_eq!(machine.to_string(), "@5 {a=3 b=2}");
        assert_eq!(
            replayed,
            Replayed {
                applied_before: 0,
                applied: 5,
                known_committed: 4,
                last_term: 3,
                term: 4,
                voters: vec![7, 8, 9]
            }
        );
        assert_eq!(replayed.uncertain(), 5..=5);
        let again = replay(&config, &mut machine).unwrap();
        assert_eq!((again.applied_before, again.applied), (5, 5), "a second replay does nothing");
    }

    #[test]
    fn entry_that_cannot_be_applied_is_an_error() {
        let folder = tempfile::tempdir().unwrap();
        let config = written(&folder);
        let error = replay(&config, &mut Map::open(folder.path()).failing_at(4)).unwrap_err();
        assert!(error.to_string().contains("failed at entry 4"), "{error}");
    }

    #[test]
    fn replay_needs_the_log_of_this_cluster() {
        let folder = tempfile::tempdir().unwrap();
        let config = config(&folder);
        let error = replay(&config, &mut Map::open(folder.path())).unwrap_err().to_string();
        assert!(error.contains("it does not exist"), "{error}");
        assert!(!config.wal_dir().exists(), "replay creates no log");
        written(&folder);
        let other = Config { cluster: 1, ..config };
        assert!(matches!(
            replay(&other, &mut Map::open(folder.path())),
            Err(StartError::WrongCluster { .. })
        ));
    }

    #[test]
    fn new_log_begins_after_the_state_and_its_voter_leads_at_once() {
        let folder = tempfile::tempdir().unwrap();
        let config = written(&folder);
        replay(&config, &mut Map::open(folder.path())).unwrap();

        let new = tempfile::tempdir().unwrap();
        let config = Config { cluster: 10, ..Config::new(70, new.path()) };
        assert_eq!(create_log(&config, 5).unwrap(), 5);
        assert!(create_log(&config, 5).is_err(), "the log exists already");

        let mut log = Log::open(&config, &[], 5).unwrap();
        log.check_against(5).unwrap();
        assert_eq!((log.first(), log.last(), log.conf_state().voters.clone()), (6, 5, vec![70]));
        let mut node = crate::raft_node::RaftNode::start(&config, log, 5, 1).unwrap();
        node.campaign_if_single_voter();
        assert!(node.has_ready());
    }

    #[test]
    fn new_log_for_an_empty_state_begins_at_the_bootstrap_index() {
        let folder = tempfile::tempdir().unwrap();
        assert_eq!(create_log(&config(&folder), 0).unwrap(), BOOTSTRAP_INDEX);
    }
}
