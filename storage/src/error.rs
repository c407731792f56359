//! The errors of the store.
//!
//! A [`Fatal`] is permanent: the store returns the first one for every later call, until the process restarts and
//! `Store::open` reads the disk again. There is no retry, because after a failed fsync the content of the disk is
//! unknown.

use std::{
    io,
    path::{Path, PathBuf},
};

use crate::{options::ClusterId, revision::Revision};

/// The store has failed and cannot continue.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum Fatal {
    /// The file system has no space left.
    #[error("no space left under {}; free some space and start again: no acknowledged write is lost", .0.display())]
    StorageFull(PathBuf),
    /// The operating system returned an error.
    #[error("{what}: {error}")]
    Io {
        /// The operation and the file.
        what: String,
        /// The error of the system.
        error: String,
    },
    /// sled returned another error or panicked. Both usually mean damaged files.
    #[error("sled failed: {0}")]
    Sled(String),
    /// The rows on disk are not those that the store wrote.
    #[error("damaged store: {0}")]
    Damaged(String),
    /// sled put a record into a separate file, which it never syncs.
    #[error("{} is not empty: a row was too large for sled to sync", .0.display())]
    UnsyncedFiles(PathBuf),
    /// The log entries were not applied in order.
    #[error("log entry {index} cannot be applied after entry {applied}")]
    Order {
        /// The last applied index.
        applied: u64,
        /// The index of the new entry.
        index: u64,
    },
}

impl Fatal {
    pub(crate) fn io(what: &str, path: &Path, error: &io::Error) -> Fatal {
        if is_full(error) {
            return Fatal::StorageFull(path.to_owned());
        }
        Fatal::Io { what: format!("{what} {}", path.display()), error: error.to_string() }
    }
}

/// The checks of rows return a text if a row is damaged.
impl From<String> for Fatal {
    fn from(damage: String) -> Fatal {
        Fatal::Damaged(damage)
    }
}

/// Whether the disk or its quota is full.
pub(crate) fn is_full(error: &io::Error) -> bool {
    matches!(error.kind(), io::ErrorKind::StorageFull | io::ErrorKind::QuotaExceeded)
}

/// Why a store cannot be opened. Damage is no reason: `Store::open` rebuilds a damaged store.
#[derive(Debug, thiserror::Error)]
pub enum OpenError {
    /// Another process has opened the store.
    #[error("{} is in use by another process", .0.display())]
    InUse(PathBuf),
    /// The store belongs to another cluster.
    #[error("it belongs to cluster {found}, not to {expected}; restore the data directory of this node")]
    ForeignCluster {
        /// The cluster of the store.
        found: ClusterId,
        /// The expected cluster.
        expected: ClusterId,
    },
    /// Another version of this software wrote the store.
    #[error("it has format {0}, which this version cannot read; install the version that wrote it")]
    Format(u32),
    /// The disk is full or has failed.
    #[error(transparent)]
    Fatal(#[from] Fatal),
}

/// Why a snapshot cannot be written or restored. The store is unchanged.
#[derive(Debug, thiserror::Error)]
pub enum SnapshotError {
    /// The snapshot is damaged or incomplete.
    #[error("damaged snapshot: {0}")]
    Damaged(String),
    /// The snapshot is from another cluster.
    #[error("the snapshot is from cluster {found}, not from {expected}")]
    ForeignCluster {
        /// The cluster of the snapshot.
        found: ClusterId,
        /// The cluster of the store.
        expected: ClusterId,
    },
    /// The snapshot is older than the state that it would replace.
    #[error("the snapshot ends at log entry {found}, but entry {applied} is already applied")]
    Older {
        /// The last log entry in the snapshot.
        found: u64,
        /// The last log entry applied to the store.
        applied: u64,
    },
    /// The new revision would exceed the maximum.
    #[error("revision {0} plus {1} exceeds the maximum")]
    Revision(Revision, u64),
    /// The file or stream cannot be read or written.
    #[error("{what}: {error}")]
    Io {
        /// The operation and the file.
        what: String,
        /// The error of the system.
        error: io::Error,
    },
    /// The store has failed.
    #[error(transparent)]
    Fatal(#[from] Fatal),
}

impl From<io::Error> for SnapshotError {
    fn from(error: io::Error) -> SnapshotError {
        SnapshotError::Io { what: "write snapshot file".to_owned(), error }
    }
}
