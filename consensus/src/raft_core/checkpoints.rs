//! Decides when the next checkpoint is due, and which entries the log keeps after it.
//!
//! A checkpoint makes the state durable and exports the whole of it, after which the log can be compacted. An export of a large state is
//! expensive, so the next checkpoint waits until the log has grown by the size of the last export. A member that is idle for a moment
//! begins a checkpoint much earlier, because that delays no write. So only a burst of writes makes the log large.

use crate::config::Config;

/// A checkpoint is due after this many bytes of applied entries.
const CHECKPOINT_BYTES: u64 = 64 * 1_024 * 1_024;

/// A member that has applied no entry for [`QUIET_TICKS`] begins a checkpoint after this many bytes.
const QUIET_CHECKPOINT_BYTES: u64 = 8 * 1_024 * 1_024;
const QUIET_TICKS: u32 = 20;

/// If the log is larger than this, it keeps no entries before a checkpoint: [`Config::retained_entries`] of the largest
/// commands would fill a disk.
const RETAINED_BYTES: u64 = 2 * CHECKPOINT_BYTES;

/// If the log is larger than this, it keeps no entries for a follower that lags.
const LAG_BYTES: u64 = 512 * 1_024 * 1_024;

/// Counts applied entries since the last checkpoint.
pub(crate) struct Checkpoints {
    config: Config,
    /// The size of the last export.
    export_bytes: u64,
    /// The ticks since the last entry was applied.
    quiet_ticks: u32,
    /// Entries and bytes that were applied since the last checkpoint began.
    entries: u64,
    bytes: u64,
    in_progress: bool,
}

impl Checkpoints {
    /// Begins with the size of the existing log. Otherwise a log that grows a little in each of many short runs would
    /// never be compacted. Compaction follows one export later, so the entries between two exports do not count.
    pub(crate) fn new(config: &Config, log_entries: u64, log_bytes: u64) -> Checkpoints {
        Checkpoints {
            entries: log_entries
                .saturating_sub(config.retained_entries)
                .saturating_sub(config.checkpoint_entries),
            bytes: log_bytes.saturating_sub(CHECKPOINT_BYTES),
            export_bytes: 0,
            quiet_ticks: 0,
            in_progress: false,
            config: config.clone(),
        }
    }

    pub(crate) fn applied(&mut self, entries: u64, bytes: u64) {
        self.entries += entries;
        self.bytes += bytes;
        if entries > 0 {
            self.quiet_ticks = 0;
        }
    }

    pub(crate) fn tick(&mut self) {
        self.quiet_ticks = self.quiet_ticks.saturating_add(1);
    }

    /// Begins a checkpoint if one is due and none is in progress. Returns whether it did.
    pub(crate) fn begin_if_due(&mut self) -> bool {
        let bytes_max =
            if self.quiet_ticks >= QUIET_TICKS { QUIET_CHECKPOINT_BYTES } else { CHECKPOINT_BYTES };
        let is_due =
            self.entries >= self.config.checkpoint_entries || self.bytes >= bytes_max.max(self.export_bytes);

        let begins = is_due && !self.in_progress;
        if begins {
            (self.entries, self.bytes, self.in_progress) = (0, 0, true);
        }
        begins
    }

    /// The checkpoint has ended. `export_bytes` is the size of the exported state, or `None` if the export failed.
    pub(crate) fn finish(&mut self, export_bytes: Option<u64>) {
        self.in_progress = false;
        self.export_bytes = export_bytes.unwrap_or(0);
    }

    /// Returns the last entry that the log need not keep.
    ///
    /// `durable` is the last entry that is durable elsewhere. The log keeps some entries before it, and more for the
    /// slowest reachable member, which has the entries up to `slowest`. `log_bytes` is the size of the log.
    pub(crate) fn compact_index(&self, durable: u64, slowest: Option<u64>, log_bytes: u64) -> u64 {
        let Config { retained_entries, lag_entries, .. } = self.config;
        let index = durable.saturating_sub(if log_bytes < RETAINED_BYTES { retained_entries } else { 0 });
        match slowest {
            Some(slowest) if log_bytes < LAG_BYTES => {
                index.min(slowest.max(durable.saturating_sub(lag_entries.max(retained_entries))))
            }
            _ => index,
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// A checkpoint is due after 10 entries.
    fn config() -> Config {
        Config { checkpoint_entries: 10, retained_entries: 50, ..Config::new(1, "") }
    }

    #[test]
    fn log_is_kept_for_the_slowest_member_within_limits() {
        let compact_index = |durable, slowest, lag_entries, log_bytes| {
            let config = Config { lag_entries, ..config() };
            Checkpoints::new(&config, 0, 0).compact_index(durable, slowest, log_bytes)
        };
        assert_eq!(compact_index(1_000, None, 300, 0), 950);
        assert_eq!(compact_index(1_000, Some(990), 300, 0), 950, "it needs less than is kept anyway");
        assert_eq!(compact_index(1_000, Some(800), 300, 0), 800);
        assert_eq!(compact_index(1_000, Some(100), 300, 0), 700, "it gets a snapshot");
        assert_eq!(compact_index(1_000, Some(800), 300, LAG_BYTES), 1_000, "the log has too many bytes");
        assert_eq!(compact_index(1_000, None, 300, RETAINED_BYTES), 1_000, "its entries are large");
        assert_eq!(compact_index(1_000, Some(990), 300, RETAINED_BYTES), 990);
        assert_eq!(compact_index(1_000, Some(100), 0, 0), 950, "never less than is kept anyway");
        assert_eq!(compact_index(10, Some(5), 300, 0), 0);
    }

    #[test]
    fn entries_or_bytes_make_one_checkpoint_due_at_a_time() {
        let mut checkpoints = Checkpoints::new(&config(), 0, 0);
        checkpoints.applied(9, CHECKPOINT_BYTES - 1);
        assert!(!checkpoints.begin_if_due());
        checkpoints.applied(1, 0);
        assert!(checkpoints.begin_if_due());

        checkpoints.applied(20, 2 * CHECKPOINT_BYTES);
        assert!(!checkpoints.begin_if_due(), "one is in progress");

        checkpoints.finish(None);
        assert!(checkpoints.begin_if_due(), "the entries that were applied meanwhile count");
    }

    #[test]
    fn existing_log_counts_beyond_the_size_of_one_checkpoint() {
        let twice = 2 * CHECKPOINT_BYTES;
        for (entries, bytes, due) in [
            (60, CHECKPOINT_BYTES, false),
            (69, twice - 1, false),
            (70, 0, true),
            (0, twice, true),
            (0, 0, false),
        ] {
            let mut checkpoints = Checkpoints::new(&config(), entries, bytes);
            assert_eq!(checkpoints.begin_if_due(), due, "{entries} entries, {bytes} bytes");
        }
    }

    #[test]
    fn quiet_member_keeps_a_short_log_but_exports_no_more_than_it_has_logged() {
        let mut checkpoints = Checkpoints::new(&config(), 0, 0);
        let mut is_due_after = |bytes, ticks, export_bytes| {
            checkpoints.finish(Some(export_bytes));
            checkpoints.applied(1, bytes);
            (0..ticks).for_each(|_| checkpoints.tick());
            checkpoints.begin_if_due()
        };
        assert!(!is_due_after(QUIET_CHECKPOINT_BYTES - 1, QUIET_TICKS, 0));
        assert!(!is_due_after(1, QUIET_TICKS - 1, 0), "writes are going on");
        assert!(!is_due_after(1, QUIET_TICKS, 2 * QUIET_CHECKPOINT_BYTES));
        assert!(is_due_after(1, QUIET_TICKS, 0));
    }

    #[test]
    fn large_state_is_exported_less_often() {
        let mut checkpoints = Checkpoints::new(&Config { checkpoint_entries: u64::MAX, ..config() }, 0, 0);
        let export = 2 * CHECKPOINT_BYTES;
        checkpoints.finish(Some(export));

        checkpoints.applied(1, export - 1);
        assert!(!checkpoints.begin_if_due());
        checkpoints.applied(1, 1);
        assert!(checkpoints.begin_if_due());
    }
}
