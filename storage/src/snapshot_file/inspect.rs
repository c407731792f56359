//! Reads and verifies snapshot files.
//!
//! The check covers every byte: the hash of the file, the checksum of each row, the history hash of each retained
//! revision, and the fingerprint of the current records. A file that passes can be restored. The check keeps a few
//! bytes for each key in memory, but no values.

use std::fs::File;
use std::io::{self, BufRead, BufReader, Read};
use std::path::Path;

use flate2::bufread::GzDecoder;

use crate::apply::requests::Requests;
use crate::database::chunk::BlobReader;
use crate::database::layout::Tree;
use crate::error::SnapshotError;
use crate::history_hash::HistoryHash;
use crate::mvcc::current::{CurrentRecords, Digests};
use crate::mvcc::verify::{CheckedHistory, HistoryCheck, Position, RangeCheck};
use crate::options::ClusterId;
use crate::revision::Revision;
use crate::snapshot_file::format::{Frame, FrameReader, SnapshotHead};

/// Size of the read buffer.
const READ_BYTES: usize = 256 * 1024;

/// The first bytes of a gzip file.
const GZIP: [u8; 2] = [0x1f, 0x8b];

/// What a snapshot file contains.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct SnapshotInfo {
    /// The cluster. Some tests use stores that belong to no cluster.
    pub cluster: Option<ClusterId>,
    /// The last log entry.
    pub applied: u64,
    /// The revision.
    pub revision: Revision,
    /// The first revision whose events are retained; 0 if nothing was compacted.
    pub compacted: Revision,
    /// The hash over the history.
    pub history_hash: HistoryHash,
    /// The number of current records.
    pub records: u64,
    /// The size of the file.
    pub bytes: u64,
}

impl SnapshotInfo {
    pub(crate) fn new(head: &SnapshotHead, bytes: u64) -> SnapshotInfo {
        let SnapshotHead { cluster, state } = head;
        SnapshotInfo {
            cluster: *cluster,
            applied: state.applied,
            revision: state.revision,
            compacted: state.compacted,
            history_hash: state.history_hash,
            records: state.records.count(),
            bytes,
        }
    }
}

/// Reads a whole snapshot file and verifies it.
pub fn inspect(file: &Path) -> Result<SnapshotInfo, SnapshotError> {
    let snapshot = read_and_verify(file, Digests::default(), |_, _| Ok(()))?;

    Ok(SnapshotInfo::new(&snapshot.head, snapshot.bytes))
}

/// Reads only the head of a snapshot file, and verifies nothing else.
pub fn inspect_head(file: &Path) -> Result<SnapshotInfo, SnapshotError> {
    let stream = open(file)?;
    let length = size(file)?;
    let (_, head) = FrameReader::new(stream)?;
    Ok(SnapshotInfo::new(&head, length))
}

/// Whether the hash of a file is correct. If it is, the file has not changed since it was written.
pub(crate) fn has_valid_hash(file: &Path) -> bool {
    let read = || {
        let (mut frames, _) = FrameReader::new(open(file)?)?;
        while let Frame::Row { .. } = frames.next()? {}
        Ok::<(), SnapshotError>(())
    };
    read().is_ok()
}

/// A verified snapshot file.
pub(crate) struct CheckedSnapshot<I> {
    pub(crate) head: SnapshotHead,
    pub(crate) bytes: u64,
    pub(crate) history: CheckedHistory<I>,
}

/// Reads and verifies a whole file. `index` must be empty. `visit` gets the key and the blob of each entry of the history.
pub(crate) fn read_and_verify<I: CurrentRecords>(
    file: &Path,
    index: I,
    mut visit: impl FnMut(&[u8], &[u8]) -> Result<(), String>,
) -> Result<CheckedSnapshot<I>, SnapshotError> {
    let (mut frames, head) = FrameReader::new(open(file)?)?;
    let mut range = RangeCheck::new(&head.state, Position::first(&head.state));
    let mut history = HistoryCheck::new(&head.state, index);
    let mut history_blobs = BlobReader::default();
    let mut request_blobs = BlobReader::default();
    let mut requests = Requests::default();

    while let Frame::Row { tree, key, value } = frames.next()? {
        let checked = match tree {
            Tree::Sm => request_blobs.push(&key, &value).and_then(|blob| match blob {
                Some((_, blob)) => requests.load(&blob),
                None => Ok(()),
            }),
            _ => history_blobs.push(&key, &value).and_then(|blob| match blob {
                Some((key, blob)) => {
                    range.add_blob(&key, &blob)?;
                    visit(&key, &blob)?;
                    range.take_entries().try_for_each(|entry| history.add_entry(entry))
                }
                None => Ok(()),
            }),
        };
        checked.map_err(SnapshotError::Damaged)?;
    }

    let verified = history_blobs.finish().and_then(|()| request_blobs.finish()).and_then(|()| {
        history.add_range(range.finish()?)?;
        history.finish()
    });
    let history = verified.map_err(SnapshotError::Damaged)?;
    // A pipe has no size.
    let bytes = if file.is_file() { size(file)? } else { frames.bytes };
    Ok(CheckedSnapshot { head, bytes, history })
}

/// Opens a snapshot file, and decompresses it if necessary. Exports are compressed with gzip, and so are the backups of many operators.
pub(crate) fn open(file: &Path) -> Result<Box<dyn Read>, SnapshotError> {
    let failed = |error| read_error(file, error);
    let mut stream = BufReader::with_capacity(READ_BYTES, File::open(file).map_err(failed)?);
    Ok(match stream.fill_buf().map_err(failed)?.starts_with(&GZIP) {
        true => Box::new(BufReader::with_capacity(READ_BYTES, Gzip(GzDecoder::new(stream)))),
        false => Box::new(stream),
    })
}

/// The content of a gzip file, and then the bytes after its end, so that they count as damage.
struct Gzip(GzDecoder<BufReader<File>>);

impl Read for Gzip {
    fn read(&mut self, buffer: &mut [u8]) -> io::Result<usize> {
        match self.0.read(buffer)? {
            0 => self.0.get_mut().read(buffer),
            length => Ok(length),
        }
    }
}

fn size(file: &Path) -> Result<u64, SnapshotError> {
    Ok(file.metadata().map_err(|error| read_error(file, error))?.len())
}

fn read_error(file: &Path, error: std::io::Error) -> SnapshotError {
    SnapshotError::Io { what: format!("read {}", file.display()), error }
}
