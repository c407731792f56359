//! The write-ahead log: raft's entries and hard state on disk, stored by TiKV's raft-engine.
//!
//! Staged changes are committed together: one record with a checksum, and one `fdatasync`. Errors are fatal and
//! nothing is retried, because after a failed write or sync the content of the disk is unknown.

mod files;
mod headers;
mod open_files;
mod tail;

use std::fmt::Display;
use std::fs::{self, File};
use std::io::ErrorKind;
use std::panic::{AssertUnwindSafe, catch_unwind};
use std::path::{Path, PathBuf};

use protobuf::Message;
use raft::eraftpb::Entry;
use raft_engine::{Command, Engine, LogBatch, MessageExt, ReadableSize, RecoveryMode};

use crate::error::WalError;
use crate::log::wal::files::WalFiles;
use crate::panics;

/// raft-engine can store the logs of many raft groups in one directory. This is the id of the only group.
const GROUP: u64 = 1;

/// Files without needed entries are deleted if the log is larger than this number of full files.
const PURGE_FILES: u64 = 2;

/// The records besides the entries. Each has a key of one byte.
#[derive(Clone, Copy, Debug)]
pub(crate) enum Record {
    /// The member and the cluster to which the log belongs.
    Member,
    /// Raft's term, vote and commit.
    HardState,
    /// The index and the term of the last entry that was removed by a compaction.
    Compacted,
    /// The raft configuration (voters and learners), and the entry that created it.
    Conf,
    /// A snapshot that is replacing the state.
    Restoring,
    /// The last entry on disk when a replica began to delay its writes (see `log::deferred`). The record is valid only while that entry is
    /// the last one.
    Deferring,
}

impl Record {
    fn key(self) -> &'static [u8] {
        match self {
            Record::Member => b"m",
            Record::HardState => b"h",
            Record::Compacted => b"c",
            Record::Conf => b"v",
            Record::Restoring => b"r",
            Record::Deferring => b"d",
        }
    }
}

/// The log on disk. Changes are staged first, and `commit` writes all of them or none.
pub(crate) struct Wal {
    engine: Engine<WalFiles, raft_engine::internals::FilePipeLog<WalFiles>>,
    files: WalFiles,
    staged: LogBatch,
    pub(crate) dir: PathBuf,
}

/// Tells raft-engine where the index of an entry is.
struct Entries;

impl MessageExt for Entries {
    type Entry = Entry;

    fn index(entry: &Entry) -> u64 {
        entry.index
    }
}

impl Wal {
    /// Opens the log in `dir`, or creates it. An incomplete last write is removed. Any other damage is an error.
    pub(crate) fn open(dir: &Path, file_bytes: u64) -> Result<Wal, WalError> {
        let damaged = |reason: String| WalError::Open { dir: dir.to_owned(), reason };
        let system = |reason: String| WalError::System { dir: dir.to_owned(), reason };
        fs::create_dir_all(dir).map_err(|error| system(error.to_string()))?;
        let config = raft_engine::Config {
            dir: dir.to_str().ok_or_else(|| system("its name is not UTF-8".to_owned()))?.to_owned(),
            recovery_mode: RecoveryMode::TolerateTailCorruption,
            recovery_threads: 1,
            // Measured: compression takes more time than it saves (docs/design/store.md 4). `headers` refuses compressed records.
            batch_compression_threshold: ReadableSize(0),
            target_file_size: ReadableSize(file_bytes),
            purge_threshold: ReadableSize(file_bytes * PURGE_FILES),
            // Reusing old files brings no measured gain. Without it, only zeros or one incomplete write can follow the last record of a
            // file.
            enable_log_recycle: false,
            ..raft_engine::Config::default()
        };

        let files = WalFiles::default();
        // raft-engine panics if the sync of a new file fails.
        let engine =
            catch_unwind(AssertUnwindSafe(|| Engine::open_with_file_system(config, files.clone().into())))
                .map_err(|panic| panic_error(dir, panics::message(&*panic)))?
                .map_err(|error| engine_error(dir, error, damaged))?;
        let wal = Wal { engine, files, staged: LogBatch::with_capacity(64), dir: dir.to_owned() };
        wal.sync_directories().map_err(|error| system(error.to_string()))?;
        Ok(wal)
    }

    /// Makes the names of files and directories durable. Otherwise a power failure can lose a synced file.
    fn sync_directories(&self) -> std::io::Result<()> {
        // The directory of the log, and the two above it.
        let mut directories = self.dir.ancestors().take(3).filter(|dir| !dir.as_os_str().is_empty());
        directories.try_for_each(|dir| File::open(dir)?.sync_all())
    }

    /// A file that was deleted, moved or replaced since it was opened.
    pub(crate) fn lost_file(&self) -> Option<PathBuf> {
        self.files.find_lost()
    }

    /// The indexes of the first and the last entry, if there are any.
    pub(crate) fn span(&self) -> Option<(u64, u64)> {
        Some((self.engine.first_index(GROUP)?, self.engine.last_index(GROUP)?))
    }

    /// The size of all files in bytes.
    pub(crate) fn size(&self) -> u64 {
        self.engine.get_used_size() as u64
    }

    /// Reads a record that must exist.
    pub(crate) fn require<M: Message>(&self, record: Record) -> Result<M, WalError> {
        self.get(record)?.ok_or_else(|| self.unreadable(format!("the {record:?} record is missing")))
    }

    /// Reads a record.
    pub(crate) fn get<M: Message>(&self, record: Record) -> Result<Option<M>, WalError> {
        self.engine.get_message(GROUP, record.key()).map_err(|error| self.read_error(error))
    }

    /// Reads the entries `low..high`. Returns fewer if they exceed `max_bytes`, but at least one.
    pub(crate) fn entries(
        &self,
        low: u64,
        high: u64,
        max_bytes: Option<u64>,
    ) -> Result<Vec<Entry>, WalError> {
        let mut entries = Vec::new();
        let max_bytes = max_bytes.map(|bytes| usize::try_from(bytes).unwrap_or(usize::MAX));
        self.engine
            .fetch_entries_to::<Entries>(GROUP, low, high, max_bytes, &mut entries)
            .map_err(|error| self.read_error(error))?;
        Ok(entries)
    }

    /// Stages entries. They replace all entries with the same or a higher index.
    pub(crate) fn stage_entries(&mut self, entries: &[Entry]) -> Result<(), WalError> {
        let staged = self.staged.add_entries::<Entries>(GROUP, entries);
        staged.map_err(|error| self.unwritable(error))
    }

    /// Stages a record.
    pub(crate) fn stage<M: Message>(&mut self, record: Record, value: &M) -> Result<(), WalError> {
        let staged = self.staged.put_message(GROUP, record.key().to_vec(), value);
        staged.map_err(|error| self.unwritable(error))
    }

    /// Stages the removal of a record.
    pub(crate) fn stage_removal(&mut self, record: Record) {
        self.staged.delete(GROUP, record.key().to_vec());
    }

    /// Stages the removal of all entries before `first`.
    pub(crate) fn stage_compaction(&mut self, first: u64) {
        self.staged.add_command(GROUP, Command::Compact { index: first });
    }

    /// Writes all staged changes and makes them durable. After an error the member must stop.
    pub(crate) fn commit(&mut self) -> Result<(), WalError> {
        let sync = true;
        let (engine, staged) = (&self.engine, &mut self.staged);
        // raft-engine panics if fdatasync fails.
        match catch_unwind(AssertUnwindSafe(|| engine.write(staged, sync))) {
            Ok(Ok(_)) => Ok(()),
            Ok(Err(error)) => Err(self.unwritable(error)),
            Err(panic) => Err(self.unwritable(panics::message(&*panic))),
        }
    }

    /// Deletes files without needed entries.
    pub(crate) fn purge(&mut self) -> Result<(), WalError> {
        self.engine.purge_expired_files().map(|_| ()).map_err(|error| self.unwritable(error))
    }

    fn read_error(&self, error: raft_engine::Error) -> WalError {
        engine_error(&self.dir, error, |reason| self.unreadable(reason))
    }

    pub(crate) fn unreadable(&self, reason: impl Display) -> WalError {
        WalError::Read { dir: self.dir.clone(), reason: reason.to_string() }
    }

    fn unwritable(&self, reason: impl Display) -> WalError {
        WalError::Write { dir: self.dir.clone(), reason: reason.to_string() }
    }
}

/// Distinguishes damage from errors of the operating system. `damaged` creates the error for damage.
fn engine_error(dir: &Path, error: raft_engine::Error, damaged: impl FnOnce(String) -> WalError) -> WalError {
    let system = |reason| WalError::System { dir: dir.to_owned(), reason };
    match error {
        // These come from our own checks in `files`.
        raft_engine::Error::Io(error) if error.kind() == ErrorKind::InvalidData => damaged(error.to_string()),
        // raft-engine replaces the message of most errors by the name of the system call. A read fails at a damaged sector.
        raft_engine::Error::Io(error) if error.to_string() == "pread" => {
            damaged("the disk cannot read a file".to_owned())
        }
        raft_engine::Error::Io(error) if error.raw_os_error().is_none() => {
            system(format!("{error}: {}", error.kind()))
        }
        raft_engine::Error::Io(error) => system(error.to_string()),
        // Another process has the lock.
        raft_engine::Error::Other(error) if error.to_string().contains("(os error") => {
            system(error.to_string())
        }
        error => damaged(error.to_string()),
    }
}

/// raft-engine panics if it cannot start a thread or sync a new file. Other panics come from damaged data.
fn panic_error(dir: &Path, reason: String) -> WalError {
    let dir = dir.to_owned();
    match reason.contains("Os {") || reason.contains("sync") {
        true => WalError::System { dir, reason },
        false => WalError::Open { dir, reason },
    }
}

#[cfg(test)]
mod tests {
    use std::io;

    use super::*;

    #[test]
    fn only_invalid_data_and_failed_reads_are_damage() {
        let dir = Path::new("wal");
        let is_damage = |error| {
            let error = engine_error(dir, error, |reason| WalError::Open { dir: dir.to_owned(), reason });
            matches!(error, WalError::Open { .. })
        };
        let of_call = |kind, call| raft_engine::Error::Io(io::Error::new(kind, call));
        assert!(is_damage(raft_engine::Error::Corruption("wrong checksum".to_owned())));
        assert!(is_damage(of_call(ErrorKind::InvalidData, "damaged at byte 61")));
        assert!(is_damage(of_call(ErrorKind::Other, "pread")));
        assert!(!is_damage(of_call(ErrorKind::StorageFull, "pwrite")));
        assert!(!is_damage(of_call(ErrorKind::PermissionDenied, "open")));
        assert!(matches!(panic_error(dir, "IOError(Os { code: 11 })".to_owned()), WalError::System { .. }));
        assert!(matches!(panic_error(dir, "index out of bounds".to_owned()), WalError::Open { .. }));
    }
}
