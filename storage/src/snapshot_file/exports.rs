//! Manages the *exports*: the snapshot files that a store writes regularly, so that it can rebuild a damaged database without its peers.
//!
//! The newest two are kept. If the newest is damaged, the log still has all entries after the older one (see
//! `Store::log_may_be_compacted_to`). A file gets its final name only after it was read back and verified, because older files and log
//! entries are then removed.

use std::{
    fs,
    io::{self, Write},
    path::{Path, PathBuf},
    sync::{Mutex, MutexGuard, PoisonError},
};

use crate::{
    database::durable_file::{sync_directory, write_checked},
    error::SnapshotError,
};

/// Number of files that are kept. Each takes the disk space of the whole state.
const EXPORTS_KEPT: usize = 2;

const SUFFIX: &str = ".snapshot";

/// The exported snapshots in a directory.
#[derive(Debug)]
pub(crate) struct Exports {
    directory: PathBuf,
    /// Locked while a file is written, which may take seconds.
    writing: Mutex<()>,
    /// The last log entry of each file, oldest first. Locked only for a moment, because the raft thread reads it.
    files: Mutex<Vec<u64>>,
}

impl Exports {
    /// Lists the files in a directory.
    pub(crate) fn open(directory: &Path) -> io::Result<Exports> {
        let mut files = Vec::new();
        for entry in fs::read_dir(directory)? {
            let name = entry?.file_name().to_string_lossy().into_owned();
            files.extend(name.strip_suffix(SUFFIX).and_then(|number| number.parse::<u64>().ok()));
        }
        files.sort_unstable();
        Ok(Exports { directory: directory.to_owned(), writing: Mutex::new(()), files: Mutex::new(files) })
    }

    /// The files with their last log entries, newest first.
    pub(crate) fn newest_first(&self) -> Vec<(u64, PathBuf)> {
        self.files().iter().rev().map(|applied| (*applied, self.path(*applied))).collect()
    }

    /// The last log entry that all `EXPORTS_KEPT` files contain; 0 if there are fewer files.
    pub(crate) fn covered_by_all(&self) -> u64 {
        let files = self.files();
        if files.len() < EXPORTS_KEPT { 0 } else { files[0] }
    }

    /// Writes a file durably, checks it, and removes the oldest files.
    pub(crate) fn write(
        &self,
        applied: u64,
        write: impl FnOnce(&mut dyn Write) -> Result<(), SnapshotError>,
        check: impl FnOnce(&Path) -> Result<(), SnapshotError>,
    ) -> Result<PathBuf, SnapshotError> {
        let _writing = self.writing.lock().unwrap_or_else(PoisonError::into_inner);
        let path = self.path(applied);
        write_checked(&path, write, check)?;
        self.add(applied);
        Ok(path)
    }

    /// Adds a valid and durable snapshot file from elsewhere by a hard link.
    pub(crate) fn link(&self, applied: u64, file: &Path) -> io::Result<()> {
        let _writing = self.writing.lock().unwrap_or_else(PoisonError::into_inner);
        let path = self.path(applied);
        match fs::hard_link(file, &path) {
            // The existing file contains the same state.
            Err(error) if error.kind() != io::ErrorKind::AlreadyExists => return Err(error),
            _ => sync_directory(&self.directory)?,
        }
        self.add(applied);
        Ok(())
    }

    /// Ignores a file that cannot be read, so that the log keeps its entries. The next start tries the file again.
    pub(crate) fn ignore(&self, applied: u64) {
        self.files().retain(|other| *other != applied);
    }

    /// Ignores a damaged file, and renames it for an analysis.
    pub(crate) fn mark_damaged(&self, applied: u64) {
        self.ignore(applied);
        let path = self.path(applied);
        // If this fails, the next start finds the damage again.
        let _ = fs::rename(&path, path.with_extension("damaged"));
    }

    fn add(&self, applied: u64) {
        let mut files = self.files();
        if !files.contains(&applied) {
            files.push(applied);
            files.sort_unstable();
        }
        while files.len() > EXPORTS_KEPT {
            // If this fails, the next start lists the file again.
            let oldest = files.remove(0);
            let _ = fs::remove_file(self.path(oldest));
        }
    }

    fn files(&self) -> MutexGuard<'_, Vec<u64>> {
        self.files.lock().unwrap_or_else(PoisonError::into_inner)
    }

    fn path(&self, applied: u64) -> PathBuf {
        // With leading zeros, so that the names sort like the numbers.
        self.directory.join(format!("{applied:020}{SUFFIX}"))
    }
}
