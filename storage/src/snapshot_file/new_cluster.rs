//! Writes the first snapshot of a new cluster from a snapshot of another one.
//!
//! This is how a backup is restored, and how a member continues without its quorum. The new snapshot has only the
//! current records, with their counters and authors. It has no history and no recent requests.
//!
//! The revision jumps above every revision that the old cluster, or another cluster from the same file, may have used.
//! All revisions before it count as compacted. So a client that still has a revision of the old cluster must list
//! again, and never takes new data for old data.
//!
//! The result depends only on the file and the parameters: the same input gives the same bytes.

use std::{collections::BTreeSet, io::Write, path::Path};

use crate::{
    database::{
        chunk::{self, BlobReader},
        durable_file::write_atomically,
        layout::Tree,
    },
    error::SnapshotError,
    key::Key,
    mvcc::{
        entry::{FirstEntry, Location},
        index::Index,
        state::{Fingerprint, State},
        verify::CheckedHistory,
    },
    options::ClusterId,
    revision::Revision,
    snapshot_file::{
        format::{Frame, FrameReader, FrameWriter, SnapshotHead},
        inspect::{self, CheckedSnapshot, SnapshotInfo},
    },
};

/// The default jump. It is far more than a cluster writes between a backup and its loss.
pub const REVISION_JUMP: u64 = 1_000_000_000;

/// The parameters of the new cluster.
#[derive(Clone, Debug)]
pub struct NewCluster {
    /// Its id.
    pub cluster: ClusterId,
    /// The log entry before the first entry of its log.
    pub applied: u64,
    /// A revision that may have been used elsewhere. The jump starts there, or at the revision of the file if that is
    /// higher.
    pub above: Revision,
    /// The number of revisions to skip, usually [`REVISION_JUMP`].
    pub revision_jump: u64,
    /// Records under these prefixes are left out.
    pub without: Vec<Key>,
}

/// Reads and verifies the snapshot `file`, and durably writes the first snapshot of the new cluster to `out`.
pub fn write_new_cluster(file: &Path, out: &Path, to: &NewCluster) -> Result<SnapshotInfo, SnapshotError> {
    let CheckedSnapshot { head, history, .. } = inspect::read_and_verify(file, Index::new(0), |_, _| Ok(()))?;
    let (kept, records) = select(&history, &to.without);
    drop(history);
    let head = SnapshotHead { cluster: Some(to.cluster), state: first_state(&head.state, to, records)? };
    let mut bytes = 0;
    write_atomically::<SnapshotError>(out, |out| {
        bytes = copy(file, out, &head, &kept)?;
        Ok(())
    })?;
    Ok(SnapshotInfo::new(&head, bytes))
}

/// The locations and the fingerprint of the records to copy.
fn select(history: &CheckedHistory, without: &[Key]) -> (BTreeSet<Location>, Fingerprint) {
    let (mut kept, mut records) = (BTreeSet::new(), Fingerprint::default());
    for (key, entry) in history.index.range(&Key::all()) {
        if !without.iter().any(|prefix| key.starts_with(prefix)) {
            kept.insert(entry.counters.at);
            kept.extend(history.chains.bases(key));
            records.add(key, &entry.counters);
        }
    }
    (kept, records)
}

/// The state with which the new cluster begins, after the jump of the revision.
fn first_state(old: &State, to: &NewCluster, records: Fingerprint) -> Result<State, SnapshotError> {
    let highest = old.revision.max(to.above);
    let revision = highest.0.checked_add(to.revision_jump).filter(|revision| *revision < u64::MAX);
    let revision = Revision(revision.ok_or(SnapshotError::Revision(highest, to.revision_jump))?);
    let applied = to.applied.to_be_bytes();

    // The label distinguishes this hash from that of a normal revision.
    let parts = [b"new cluster".as_slice(), &to.cluster.0, &applied];
    let history_hash = old.history_hash.next(revision, parts.into_iter());

    // No revision is retained, because the new revision has no events.
    Ok(State {
        applied: to.applied,
        revision,
        compacted: revision.next(),
        compacted_hash: history_hash,
        history_hash,
        records,
    })
}

/// Copies the entries in `kept`, and the head (the author) of each of their revisions. Returns the size of the new file.
fn copy(
    file: &Path,
    out: &mut dyn Write,
    head: &SnapshotHead,
    kept: &BTreeSet<Location>,
) -> Result<u64, SnapshotError> {
    let (mut frames, _) = FrameReader::new(inspect::open(file)?)?;
    let mut copy = Copy { out: FrameWriter::new(out, head)?, kept, left_out: None };
    let mut blobs = BlobReader::default();
    while let Frame::Row { tree, key, value } = frames.next()? {
        if tree == Tree::Rev
            && let Some((key, blob)) = blobs.push(&key, &value).map_err(SnapshotError::Damaged)?
        {
            copy.add_blob(&key, &blob)?;
        }
    }
    copy.out.end()
}

struct Copy<'a> {
    out: FrameWriter<'a>,
    kept: &'a BTreeSet<Location>,
    /// The head of a revision is stored with its first entry. If that entry is left out, the head waits here, and is written before the
    /// next kept entry of the revision, if there is one.
    left_out: Option<(Revision, FirstEntry)>,
}

impl Copy<'_> {
    fn add_blob(&mut self, key: &[u8], blob: &[u8]) -> Result<(), SnapshotError> {
        let (at, _) = Location::parse(key).map_err(SnapshotError::Damaged)?;
        let kept = self.kept.contains(&at);
        if at.sub == 0 {
            let first = FirstEntry::decode(blob).map_err(SnapshotError::Damaged)?;
            self.left_out = (!kept).then_some((at.revision, first));
        }
        if !kept {
            return Ok(());
        }
        if let Some((revision, first)) = self.left_out.take_if(|(revision, _)| *revision == at.revision) {
            self.write(Location { revision, sub: 0 }, &first.without_entry())?;
        }
        self.write(at, blob)
    }

    fn write(&mut self, at: Location, blob: &[u8]) -> Result<(), SnapshotError> {
        for (key, value) in chunk::split(&at.prefix(), blob) {
            self.out.row(Tree::Rev, &key, &value)?;
        }
        Ok(())
    }
}
