//! Takes snapshots and writes them to files and streams.
//!
//! Taking a snapshot is cheap. It can be written on any thread while the store continues, because entries of the
//! history never change, and a pin protects those of the snapshot from being purged.

use std::io::{self, BufWriter, Write};
use std::path::{Path, PathBuf};
use std::sync::Arc;

use flate2::Compression;
use flate2::write::GzEncoder;

use crate::compaction::pins::Pin;
use crate::database::chunk;
use crate::database::db::Db;
use crate::database::durable_file::write_atomically;
use crate::database::layout::{REQUESTS_KEY, Tree};
use crate::error::{Fatal, SnapshotError};
use crate::history_hash::RevisionHash;
use crate::mvcc::entry::Location;
use crate::snapshot_file::exports::Exports;
use crate::snapshot_file::format::{FrameWriter, SnapshotHead};
use crate::snapshot_file::inspect;

/// The whole state after a log entry. While the snapshot exists, its rows remain on disk, so drop it soon.
#[derive(Debug)]
pub struct Snapshot {
    db: Arc<Db>,
    _pin: Pin,
    head: SnapshotHead,
    /// The rows of the recent requests. They change with each batch, so they are copied.
    requests: Vec<(Vec<u8>, Vec<u8>)>,
    exports: Arc<Exports>,
}

impl Snapshot {
    pub(crate) fn new(
        db: Arc<Db>,
        pin: Pin,
        head: SnapshotHead,
        exports: Arc<Exports>,
    ) -> Result<Snapshot, Fatal> {
        let mut requests = Vec::new();
        db.scan::<Fatal>(Tree::Sm, REQUESTS_KEY, |key, value| {
            let include = key.starts_with(REQUESTS_KEY);
            if include {
                requests.push((key.to_vec(), value.to_vec()));
            }
            Ok(include)
        })?;
        Ok(Snapshot { db, _pin: pin, head, requests, exports })
    }

    /// The last log entry in the snapshot.
    pub fn applied_index(&self) -> u64 {
        self.head.state.applied
    }

    /// The revision and the hash over the history.
    pub fn history_hash(&self) -> RevisionHash {
        self.head.state.revision_hash()
    }

    /// Writes the snapshot. All calls write the same bytes, and several threads may call this.
    pub fn write_to(&self, out: &mut dyn Write) -> Result<(), SnapshotError> {
        let mut out = FrameWriter::new(out, &self.head)?;
        for (key, value) in &self.requests {
            out.row(Tree::Sm, key, value)?;
        }

        let last = self.head.state.revision;
        self.db.scan::<SnapshotError>(Tree::Rev, &[], |key, value| {
            let damaged = |text| SnapshotError::Fatal(self.db.fail(Fatal::Damaged(text)));
            let (at, _) = Location::parse(key).map_err(damaged)?;
            // Later rows were written after the snapshot was taken.
            let include = at.revision <= last;
            if include {
                // Do not write a damaged row, because the file would have a correct hash over it.
                chunk::check(key, value).map_err(damaged)?;
                out.row(Tree::Rev, key, value)?;
            }
            Ok(include)
        })?;
        out.end().map(|_| ())
    }

    /// Durably writes the snapshot to a file. Returns its size. After an error, an existing file is unchanged.
    pub fn save(&self, path: &Path) -> Result<u64, SnapshotError> {
        write_atomically(path, |out| self.write_to(out))?;
        let file = std::fs::metadata(path)?;
        Ok(file.len())
    }

    /// Durably writes the snapshot into the `snapshots` directory of the store, which keeps the newest two, and
    /// verifies the file. The database is synced first. So a database that is older than its newest export has lost
    /// data.
    pub fn export(&self) -> Result<PathBuf, SnapshotError> {
        self.db.sync_state(self.applied_index())?;
        self.exports.write(self.applied_index(), |out| self.write_export(out), |file| self.verify(file))
    }

    fn write_export(&self, out: &mut dyn Write) -> Result<(), SnapshotError> {
        // The encoder is slow for small writes.
        let mut out = BufWriter::new(GzEncoder::new(out, Compression::fast()));
        self.write_to(&mut out)?;
        out.into_inner().map_err(io::IntoInnerError::into_error)?.finish()?;
        Ok(())
    }

    /// Verifies the file. A damaged database may lose rows silently, and a file without them still has a correct hash.
    /// If the store relied on such a file, it would remove the log entries that can restore the rows.
    ///
    /// This reads the file once, mostly from the page cache, and keeps a hash of each key in memory during that time.
    fn verify(&self, file: &Path) -> Result<(), SnapshotError> {
        match inspect::inspect(file) {
            Err(SnapshotError::Damaged(text)) if inspect::has_valid_hash(file) => {
                let text = format!("a new snapshot of it is invalid: {text}");
                Err(self.db.fail(Fatal::Damaged(text)).into())
            }
            inspected => inspected.map(drop),
        }
    }
}
