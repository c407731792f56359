//! Lets a replica delay the write of short-lived entries, such as timed bans, so that a stream of them does not wear out its flash storage.
//!
//! Such a *deferred* entry is already committed by the raft group, so after a crash the replica fetches it again. It stays in the staged
//! batch of the write-ahead log, and the next write of any kind includes it.
//!
//! The state machine applies a deferred entry at once, and may write it before the log does. After a crash, the state is then ahead of the
//! log, which normally proves that the log is damaged. So before the log defers entries, it writes a [`Record::Deferring`] with its last
//! entry. With that record, the next start accepts a state that is ahead.

use raft::eraftpb::{Entry, HardState, SnapshotMetadata};

use super::wal::Record;
use super::{Log, position};
use crate::error::WalError;
use crate::message::entry_bytes;

/// A deferred entry is written after this time at the latest.
pub(super) const DEFERRED_SECONDS_MAX: u32 = 60;

/// Upper limit for the deferred entries. It is below the size of the cache, from which raft reads them.
const DEFERRED_BYTES_MAX: usize = 256 * 1_024;

/// The entries that are deferred since the last write. It exists only if that write has stored a [`Record::Deferring`].
#[derive(Clone, Copy)]
pub(super) struct Deferred {
    /// The last entry on disk.
    pub(super) after: u64,
    bytes: usize,
    /// The ticks since the first deferred entry.
    ticks: u32,
}

impl Log {
    /// Appends committed entries that need not be durable yet.
    pub(crate) fn append_deferred(
        &mut self,
        entries: &[Entry],
        hard_state: &HardState,
    ) -> Result<(), WalError> {
        // The repair after a crash relies on the term of the last written entry.
        let keeps_term = hard_state.term == self.hard_state.term
            && entries.iter().all(|entry| entry.term == self.last_term);
        let continues = entries.first().is_some_and(|first| first.index == self.last + 1);

        self.hard_state = hard_state.clone();
        self.wal.stage_entries(entries)?;
        self.add_to_cache(entries);

        if let Some(deferred) = &mut self.deferred {
            deferred.bytes += entries.iter().map(entry_bytes).sum::<usize>();
            if keeps_term && continues && deferred.bytes <= DEFERRED_BYTES_MAX {
                return Ok(());
            }
        }
        self.write_and_allow_deferring()
    }

    /// Whether there are entries that only the memory has.
    pub(crate) fn has_deferred(&self) -> bool {
        self.deferred.is_some_and(|deferred| deferred.after < self.last)
    }

    /// Makes the deferred entries durable.
    pub(crate) fn write_deferred(&mut self) -> Result<(), WalError> {
        if !self.has_deferred() {
            return Ok(());
        }

        self.stage_hard_state()?;
        self.commit()
    }

    /// Counts a tick while there are deferred entries, and writes them when their time is over.
    pub(super) fn tick_deferred(&mut self) -> Result<(), WalError> {
        let Some(deferred) = &mut self.deferred else { return Ok(()) };

        deferred.ticks += 1;
        if deferred.ticks < self.deferred_ticks_max { Ok(()) } else { self.write_and_allow_deferring() }
    }

    /// Whether a crash has lost deferred entries: the state, whose last entry is `applied`, is ahead of the log, and the log has announced
    /// that this can happen.
    pub(crate) fn has_lost_deferred(&self, applied: u64) -> Result<bool, WalError> {
        let allowed = self.wal.get::<SnapshotMetadata>(Record::Deferring)?;

        Ok(applied > self.last && allowed == Some(position(self.last, self.last_term)))
    }

    /// If deferred entries were lost, lets the log begin after the last entry of the state. That state must be durable.
    pub(super) fn skip_lost_deferred(&mut self, applied: u64) -> Result<(), WalError> {
        if !self.has_lost_deferred(applied)? {
            return Ok(());
        }

        let mut state = position(applied, self.last_term);
        state.set_conf_state(self.conf_state().clone());
        self.begin_after(&state)
    }

    fn write_and_allow_deferring(&mut self) -> Result<(), WalError> {
        self.wal.stage(Record::Deferring, &position(self.last, self.last_term))?;
        self.stage_hard_state()?;
        self.commit()?;

        self.deferred = Some(Deferred { after: self.last, bytes: 0, ticks: 0 });
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use raft::{GetEntriesContext, Storage};

    use super::*;
    use crate::config::Config;
    use crate::error::StartError;

    /// A log in which the entry 2 is written, and 3 and 4 are deferred.
    fn with_deferred(config: &Config) -> Log {
        let mut log = Log::open(config, &[9], 0).expect("a new log");
        (2..=4).for_each(|index| defer(&mut log, index, 1));
        log
    }

    fn entry(index: u64, term: u64) -> Entry {
        Entry { index, term, data: b"ban".as_slice().into(), ..Entry::default() }
    }

    fn defer(log: &mut Log, index: u64, term: u64) {
        let hard_state = HardState { term, commit: index, ..HardState::default() };
        log.append_deferred(&[entry(index, term)], &hard_state).expect("appended");
    }

    /// The first and the last entry after a crash with a state that has the entry `applied`.
    fn after_crash(change: impl Fn(&mut Log), applied: u64) -> Result<(u64, u64), StartError> {
        let folder = tempfile::tempdir().expect("a folder");
        let config = Config::new(1, folder.path());
        change(&mut with_deferred(&config));

        let mut log = Log::open(&config, &[], applied)?;
        log.check_against(applied)?;
        Ok((log.first(), log.last()))
    }

    #[test]
    fn crash_loses_deferred_entries_whether_or_not_the_state_has_them() {
        assert_eq!(after_crash(|_| {}, 2).unwrap(), (2, 2));
        assert_eq!(after_crash(|_| {}, 4).unwrap(), (5, 4));
    }

    #[test]
    fn time_a_new_term_and_any_other_entry_make_them_durable() {
        let wait = |log: &mut Log| (0..600).for_each(|_| log.tick().expect("a tick"));

        assert_eq!(after_crash(|log| (0..599).for_each(|_| log.tick().expect("a tick")), 2).unwrap(), (2, 2));
        assert_eq!(after_crash(wait, 2).unwrap(), (2, 4));
        assert_eq!(after_crash(|log| defer(log, 5, 2), 2).unwrap(), (2, 5));
        assert_eq!(
            after_crash(|log| log.append(&[entry(5, 1)], None).expect("appended"), 2).unwrap(),
            (2, 5)
        );
    }

    #[test]
    fn state_that_is_ahead_of_an_ordinary_entry_still_proves_damage() {
        let result = after_crash(|log| log.append(&[entry(5, 1)], None).expect("appended"), 6);

        assert!(matches!(result, Err(StartError::LogBehindState { .. })), "{result:?}");
    }

    #[test]
    fn entries_are_readable_across_the_last_write() {
        let folder = tempfile::tempdir().expect("a folder");
        let mut log = with_deferred(&Config::new(1, folder.path()));
        log.cache.remove_to(2);

        let read =
            |low| log.entries(low, 5, u64::MAX, GetEntriesContext::empty(false)).expect("readable").len();
        assert_eq!([read(2), read(3)], [1, 2]);
    }
}
