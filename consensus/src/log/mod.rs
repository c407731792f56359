//! The raft log: raft's `Storage` on top of the write-ahead log in [`wal`].
//!
//! Raft reads terms and entries very often, so the newest ones are in memory ([`cache`]). [`opening`] checks a log
//! before raft uses it, because raft panics on an invalid log. A replica writes some entries later ([`deferred`]).
//!
//! A change is first *staged* in memory, and `commit` then writes all staged changes with one fdatasync. That is unrelated to raft's commit
//! index.

mod cache;
#[cfg(test)]
mod damage_tests;
mod deferred;
mod opening;
pub(crate) mod wal;

use std::cell::Cell;
use std::fmt::Display;
use std::path::PathBuf;

use raft::eraftpb::{ConfState, Entry, HardState, Snapshot, SnapshotMetadata};
use raft::{GetEntriesContext, RaftState, Storage, StorageError};

use crate::error::WalError;
use crate::log::cache::Cache;
use crate::log::deferred::Deferred;
use crate::log::wal::{Record, Wal};

pub use opening::LogFiles;
pub(crate) use opening::bootstrap;

/// The index and the term of the empty snapshot with which each cluster begins. The snapshot names the first members.
/// So a new member never applies a conf change to an empty configuration, on which raft would fail
/// (docs/design/store.md 3).
pub(crate) const BOOTSTRAP_INDEX: u64 = 1;

/// Bytes of entries that are read at once from a log that raft does not use yet.
const PAGE_BYTES: u64 = 1_024 * 1_024;

/// The commit index is written after this many ticks without new entries. Otherwise each of many single writes would cost two
/// fdatasyncs.
const COMMIT_TICKS: u32 = 5;

/// The raft log.
///
/// * The entries from `compacted.index + 1` to `last` are complete, and their terms never decrease.
/// * `conf.index` can be lower than `compacted.index`, but never higher than the commit index.
/// * Term, vote and all entries except deferred ones are the same in memory and on disk. The commit index on disk may be older.
pub(crate) struct Log {
    wal: Wal,
    hard_state: HardState,
    /// The commit index on disk.
    written_commit: u64,
    /// `last` at the last tick.
    last_at_tick: u64,
    /// Ticks since `last` has changed.
    idle_ticks: u32,
    /// The last entry that a compaction removed.
    compacted: SnapshotMetadata,
    /// The configuration, and the entry that set it.
    conf: SnapshotMetadata,
    last: u64,
    last_term: u64,
    cache: Cache,
    /// Set while a replica may keep entries only in memory.
    deferred: Option<Deferred>,
    deferred_ticks_max: u32,
    /// The snapshot that is offered to followers, without the state.
    snapshot: Option<Snapshot>,
    /// A follower needs a snapshot with at least this index. `raft_core` creates it, because it has the state.
    requested_snapshot: Cell<Option<u64>>,
}

impl Log {
    /// The applied index for raft. An empty state corresponds to the empty snapshot with which the cluster began.
    pub(crate) fn raft_applied_index(&self, applied: u64) -> u64 {
        applied.max(self.compacted.index.min(BOOTSTRAP_INDEX))
    }

    /// Records that a snapshot is about to replace the state.
    pub(crate) fn record_restore(&mut self, snapshot: &SnapshotMetadata) -> Result<(), WalError> {
        self.wal.stage(Record::Restoring, snapshot)?;
        self.commit()
    }

    /// Removes all entries. The log then begins after the snapshot that has replaced the state.
    pub(crate) fn begin_after(&mut self, snapshot: &SnapshotMetadata) -> Result<(), WalError> {
        self.compacted = position(snapshot.index, snapshot.term);
        self.conf = snapshot.clone();
        self.hard_state.commit = snapshot.index;
        self.hard_state.term = self.hard_state.term.max(snapshot.term);
        self.wal.stage_compaction(self.last.max(snapshot.index) + 1);
        (self.last, self.last_term) = (snapshot.index, snapshot.term);
        self.cache = Cache::default();
        self.stage_records()?;
        self.wal.stage_removal(Record::Restoring);
        self.commit()
    }

    /// Writes entries and hard state, and makes them durable with one fdatasync.
    pub(crate) fn append(
        &mut self,
        entries: &[Entry],
        hard_state: Option<&HardState>,
    ) -> Result<(), WalError> {
        if let Some(hard_state) = hard_state {
            self.hard_state = hard_state.clone();
        }
        self.wal.stage_entries(entries)?;
        self.stage_hard_state()?;
        self.commit()?;
        self.add_to_cache(entries);
        Ok(())
    }

    /// Stores the commit index. It is written with the next entries, or by [`Log::tick`].
    pub(crate) fn set_commit(&mut self, commit: u64) {
        self.hard_state.commit = commit;
    }

    /// Writes the commit index if no entries have followed for [`COMMIT_TICKS`]. A member that later starts without the others can then
    /// apply all its committed entries, although no leader tells it which they are.
    pub(crate) fn tick(&mut self) -> Result<(), WalError> {
        if self.has_deferred() {
            return self.tick_deferred();
        }

        let is_idle = self.last_at_tick == self.last;
        self.last_at_tick = self.last;
        self.idle_ticks = if is_idle { self.idle_ticks.saturating_add(1) } else { 0 };
        if self.idle_ticks < COMMIT_TICKS || self.hard_state.commit == self.written_commit {
            return Ok(());
        }
        self.stage_hard_state()?;
        self.commit()
    }

    /// Makes a new configuration durable. This must happen before the state machine gets its entry.
    pub(crate) fn set_conf_state(&mut self, index: u64, conf_state: ConfState) -> Result<(), WalError> {
        self.conf.index = index;
        self.conf.set_conf_state(conf_state);
        self.stage_records()?;
        self.commit()
    }

    /// The configuration in force.
    pub(crate) fn conf_state(&self) -> &ConfState {
        self.conf.get_conf_state()
    }

    /// The entry that set the configuration.
    pub(crate) fn conf_index(&self) -> u64 {
        self.conf.index
    }

    /// Removes the entries up to `index`. Their effect must be durable elsewhere.
    pub(crate) fn compact_to(&mut self, index: u64) -> Result<(), WalError> {
        if index <= self.compacted.index {
            return Ok(());
        }
        self.compacted = position(index, self.read_term(index)?);
        // Writes all records again, so that no old file is needed for them. This must be durable before files are
        // deleted.
        self.stage_records()?;
        self.wal.stage_compaction(index + 1);
        self.commit()?;
        self.wal.purge()?;
        self.cache.remove_to(index);
        if self.snapshot.as_ref().is_some_and(|snapshot| snapshot.get_metadata().index < index) {
            self.snapshot = None;
        }
        Ok(())
    }

    /// The lowest index of a snapshot for which a follower waits, if any.
    pub(crate) fn take_snapshot_request(&self) -> Option<u64> {
        self.requested_snapshot.take()
    }

    /// Offers a snapshot of the state as of `index` to followers whose next entry was removed.
    pub(crate) fn offer_snapshot(&mut self, index: u64) -> Result<(), WalError> {
        let mut snapshot = Snapshot::default();
        let mut metadata = position(index, self.read_term(index)?);
        metadata.set_conf_state(self.conf.get_conf_state().clone());
        snapshot.set_metadata(metadata);
        self.snapshot = Some(snapshot);
        Ok(())
    }

    /// The snapshot that is offered now, if the log still has the entries after it.
    pub(crate) fn offered_snapshot(&self) -> Option<&Snapshot> {
        self.snapshot.as_ref().filter(|snapshot| snapshot.get_metadata().index + 1 >= self.first())
    }

    pub(crate) fn unreadable(&self, reason: impl Display) -> WalError {
        self.wal.unreadable(reason)
    }

    pub(crate) fn lost_file(&self) -> Option<PathBuf> {
        self.wal.lost_file()
    }

    /// Ends the offer.
    pub(crate) fn withdraw_snapshot(&mut self) {
        self.snapshot = None;
    }

    pub(crate) fn first(&self) -> u64 {
        self.compacted.index + 1
    }

    pub(crate) fn last(&self) -> u64 {
        self.last
    }

    /// The term of the last entry. Of two logs, the one with the higher term is newer, even if it is shorter.
    pub(crate) fn last_term(&self) -> u64 {
        self.last_term
    }

    /// The number of entries, and the size of the log files in bytes.
    pub(crate) fn size(&self) -> (u64, u64) {
        (self.last - self.compacted.index, self.wal.size())
    }

    /// Reads some entries from the disk, beginning with `next`.
    pub(crate) fn page(&self, next: u64) -> Result<Vec<Entry>, WalError> {
        self.wal.entries(next, self.last + 1, Some(PAGE_BYTES))
    }

    pub(crate) fn hard_state(&self) -> &HardState {
        &self.hard_state
    }

    /// Frees the cached entries before `applied`, for a member that sends them to no other. Deferred entries stay, because only the cache
    /// has them.
    pub(crate) fn release_applied(&mut self, applied: u64) {
        if !self.has_deferred() {
            self.cache.remove_to(applied.saturating_sub(1));
        }
    }

    fn add_to_cache(&mut self, entries: &[Entry]) {
        if let (Some(first), Some(last)) = (entries.first(), entries.last()) {
            self.cache.remove_from(first.index);
            (self.last, self.last_term) = (last.index, last.term);
            entries.iter().for_each(|entry| self.cache.push(entry.clone()));
        }
    }

    /// Writes all that is staged, which includes the deferred entries. Further ones need a new [`Record::Deferring`].
    fn commit(&mut self) -> Result<(), WalError> {
        self.deferred = None;
        self.wal.commit()
    }

    fn stage_hard_state(&mut self) -> Result<(), WalError> {
        self.written_commit = self.hard_state.commit;
        self.wal.stage(Record::HardState, &self.hard_state)
    }

    fn stage_records(&mut self) -> Result<(), WalError> {
        self.stage_hard_state()?;
        let member: SnapshotMetadata = self.wal.require(Record::Member)?;
        self.wal.stage(Record::Member, &member)?;
        self.wal.stage(Record::Compacted, &self.compacted)?;
        self.wal.stage(Record::Conf, &self.conf)
    }

    fn read_term(&self, index: u64) -> Result<u64, WalError> {
        if index == self.compacted.index {
            return Ok(self.compacted.term);
        }
        if let Some(entry) = self.cache.get(index) {
            return Ok(entry.term);
        }
        let entries = self.wal.entries(index, index + 1, None)?;
        let missing = || self.wal.unreadable(format!("entry {index} is missing"));
        entries.first().map(|entry| entry.term).ok_or_else(missing)
    }
}

impl Storage for Log {
    fn initial_state(&self) -> raft::Result<RaftState> {
        Ok(RaftState::new(self.hard_state.clone(), self.conf.get_conf_state().clone()))
    }

    fn entries(
        &self,
        low: u64,
        high: u64,
        max_size: impl Into<Option<u64>>,
        _context: GetEntriesContext,
    ) -> raft::Result<Vec<Entry>> {
        if low < self.first() {
            return Err(StorageError::Compacted.into());
        }
        if high > self.last + 1 {
            return Err(StorageError::Unavailable.into());
        }
        let max_size = max_size.into();
        if self.cache.get(low).is_none() {
            // The caller asks again for the deferred entries, which only the cache has.
            let high = self.deferred.map_or(high, |deferred| high.min(deferred.after + 1));
            return self.wal.entries(low, high, max_size).map_err(storage_error);
        }
        let mut entries: Vec<Entry> = (low..high).map_while(|index| self.cache.get(index).cloned()).collect();
        raft::util::limit_size(&mut entries, max_size);
        Ok(entries)
    }

    fn term(&self, index: u64) -> raft::Result<u64> {
        match index {
            _ if index < self.compacted.index => Err(StorageError::Compacted.into()),
            _ if index > self.last => Err(StorageError::Unavailable.into()),
            _ => self.read_term(index).map_err(storage_error),
        }
    }

    fn first_index(&self) -> raft::Result<u64> {
        Ok(self.first())
    }

    fn last_index(&self) -> raft::Result<u64> {
        Ok(self.last)
    }

    fn snapshot(&self, request_index: u64, to: u64) -> raft::Result<Snapshot> {
        // A member rejects a snapshot whose configuration does not include it, and would request it again for ever.
        let is_usable = |snapshot: &&Snapshot| {
            let metadata = snapshot.get_metadata();
            metadata.index >= request_index && has_member(metadata.get_conf_state(), to)
        };
        if let Some(snapshot) = self.snapshot.as_ref().filter(is_usable) {
            return Ok(snapshot.clone());
        }

        self.requested_snapshot.set(Some(request_index));
        Err(StorageError::SnapshotTemporarilyUnavailable.into())
    }
}

/// Whether a configuration includes this member, as a voter or as a learner.
pub(crate) fn has_member(conf: &ConfState, id: u64) -> bool {
    members(conf).any(|member| member == id)
}

/// The members of a configuration. A voter that becomes a learner in a joint configuration can be among them twice.
pub(crate) fn members(conf: &ConfState) -> impl Iterator<Item = u64> {
    conf.voters.iter().chain(&conf.voters_outgoing).chain(&conf.learners).copied()
}

fn position(index: u64, term: u64) -> SnapshotMetadata {
    SnapshotMetadata { index, term, ..SnapshotMetadata::default() }
}

fn storage_error(error: WalError) -> raft::Error {
    raft::Error::Store(StorageError::Other(Box::new(error)))
}

#[cfg(test)]
mod tests {
    use tempfile::TempDir;

    use super::*;
    use crate::{config::Config, error::StartError};

    fn entries(range: std::ops::RangeInclusive<u64>, term: u64) -> Vec<Entry> {
        let entry = |index| Entry { index, term, data: vec![7; 100].into(), ..Entry::default() };
        range.map(entry).collect()
    }

    fn hard_state(term: u64, commit: u64) -> HardState {
        HardState { term, commit, ..HardState::default() }
    }

    /// A log on disk with entries 2 to 10 of term 2, and the commit index given.
    pub(super) fn written(commit: u64) -> (TempDir, Config) {
        let folder = TempDir::new().unwrap();
        let config = Config::new(1, folder.path());
        let mut log = Log::open(&config, &[1], 0).unwrap();
        log.append(&entries(2..=10, 2), Some(&hard_state(2, commit))).unwrap();
        (folder, config)
    }

    pub(super) fn reopened(config: &Config) -> Log {
        Log::open(config, &[1], 1).unwrap()
    }

    fn context() -> GetEntriesContext {
        GetEntriesContext::empty(false)
    }

    #[test]
    fn appended_entries_exist_after_a_crash() {
        let (_folder, config) = written(5);
        let mut log = reopened(&config);
        log.check_against(1).unwrap();

        assert_eq!((log.first_index().unwrap(), log.last_index().unwrap()), (2, 10));
        assert_eq!(log.entries(2, 11, None, context()).unwrap(), entries(2..=10, 2));
        assert_eq!(log.initial_state().unwrap().conf_state.voters, [1]);
        assert_eq!((log.term(1).unwrap(), log.term(10).unwrap()), (1, 2));
        assert_eq!(log.term(0), Err(StorageError::Compacted.into()));
        assert_eq!(log.term(11), Err(StorageError::Unavailable.into()));
    }

    #[test]
    fn released_entries_come_from_the_disk() {
        let (_folder, config) = written(5);
        let mut log = reopened(&config);
        log.add_to_cache(&entries(2..=5, 2));

        log.release_applied(4);

        assert_eq!([3, 4].map(|index| log.cache.get(index).is_some()), [false, true]);
        assert_eq!(log.entries(3, 6, None, context()).unwrap(), entries(3..=5, 2));
    }

    #[test]
    fn entries_outside_the_cache_come_from_the_disk() {
        let (_folder, config) = written(5);
        let log = reopened(&config);
        assert!(log.cache.get(2).is_none(), "the cache is empty after the start");

        assert_eq!(log.entries(3, 6, None, context()).unwrap(), entries(3..=5, 2));
        assert_eq!(log.entries(3, 6, Some(0), context()).unwrap().len(), 1, "at least one entry");
        assert_eq!(log.entries(1, 3, None, context()), Err(StorageError::Compacted.into()));
    }

    #[test]
    fn entries_of_a_new_leader_replace_existing_ones() {
        let (_folder, config) = written(5);
        let mut log = reopened(&config);
        log.check_against(1).unwrap();
        log.append(&entries(6..=7, 3), Some(&hard_state(3, 5))).unwrap();
        assert_eq!((log.last(), log.last_term(), log.term(7).unwrap(), log.term(5).unwrap()), (7, 3, 3, 2));

        let mut log = {
            drop(log);
            reopened(&config)
        };
        log.check_against(1).unwrap();
        assert_eq!((log.last(), log.last_term(), log.term(7).unwrap(), log.term(5).unwrap()), (7, 3, 3, 2));
    }

    #[test]
    fn first_compaction_deletes_the_files_of_its_entries() {
        let (_folder, config) = written(9);
        let config = Config { wal_file_bytes: 4_096, ..config };
        let mut log = reopened(&config);
        for index in 11..=200 {
            let entry = Entry { index, term: 2, data: vec![0; 1_000].into(), ..Entry::default() };
            log.wal.stage_entries(&[entry]).and_then(|()| log.wal.commit()).unwrap();
        }
        drop(log);
        let mut log = reopened(&config);
        let before = log.wal.size();
        log.compact_to(100).unwrap();
        assert!(log.wal.size() < before * 2 / 3, "{} of {before} bytes", log.wal.size());
    }

    #[test]
    fn compaction_survives_a_crash_and_an_older_state_is_refused() {
        let (_folder, config) = written(9);
        let mut log = reopened(&config);
        log.check_against(9).unwrap();
        log.compact_to(6).unwrap();
        log.compact_to(4).unwrap();
        drop(log);

        let mut log = reopened(&config);
        assert_eq!((log.first(), log.last(), log.term(6).unwrap()), (7, 10, 2));
        let error = log.check_against(3).unwrap_err();
        assert!(matches!(error, StartError::LogCompacted { applied: 3, first: 7, .. }), "{error}");
        assert!(error.to_string().contains("entries 4..=6 are missing"), "{error}");
        log.check_against(6).unwrap();
    }
}
