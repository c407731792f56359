//! Builds a new database from a snapshot: to repair a damaged store, or to replace the state in a restore.

use std::{fs, fs::File, io::Read, path::Path, sync::Arc};

use crate::{
    database::{
        db::Db,
        directory::Directory,
        durable_file::{sync_directory, sync_files},
        identity,
        layout::Row,
    },
    error::{Fatal, OpenError, SnapshotError},
    options::StoreOptions,
    snapshot_file::format::{Frame, FrameReader, SnapshotHead},
    startup::load::{Expect, Loaded, load},
};

/// Rows in one commit: at most 1.5 MB in memory.
const ROWS_PER_COMMIT: usize = 256;

/// Builds a database from a snapshot, verifies it like any other, and makes it the current one. The snapshot must contain at
/// least log entry `applied`. After an error, the current database is unchanged.
pub(crate) fn build<R: Read>(
    directory: &Directory,
    stream: R,
    options: &StoreOptions,
    applied: u64,
) -> Result<(Db, Loaded), SnapshotError> {
    let (frames, head) = FrameReader::new(stream)?;
    if let (Some(found), Some(expected)) = (head.cluster, options.cluster)
        && found != expected
    {
        return Err(SnapshotError::ForeignCluster { found, expected });
    }
    if head.state.applied < applied {
        return Err(SnapshotError::Older { found: head.state.applied, applied });
    }

    let path = directory.next_database()?;
    let built = build_in(&path, directory.lock(), frames, &head, options);
    if built.is_err() {
        // If this fails, the next start removes the incomplete database.
        let _ = fs::remove_dir_all(&path);
    }
    let built = built?;

    // Sync the name of the database first, or CURRENT could name a missing one after a power failure.
    sync_directory(directory.path())?;
    directory.make_current(&path)?;
    Ok(built)
}

fn build_in<R: Read>(
    path: &Path,
    lock: Arc<File>,
    frames: FrameReader<R>,
    head: &SnapshotHead,
    options: &StoreOptions,
) -> Result<(Db, Loaded), SnapshotError> {
    let db = Db::open(path, lock)?;
    fill(&db, frames, head)?;
    let loaded = match load(&db, Expect::Store, options.cluster, options.value_cache_bytes) {
        Ok(loaded) => loaded,
        Err(OpenError::Fatal(Fatal::Damaged(text))) => return Err(SnapshotError::Damaged(text)),
        Err(OpenError::Fatal(fatal)) => return Err(fatal.into()),
        Err(other) => return Err(SnapshotError::Damaged(other.to_string())),
    };
    sync_files(path)?;
    Ok((db, loaded))
}

/// Writes all rows of a snapshot into an empty database and makes them durable. The state comes last, so that an incomplete
/// database is not taken for a complete one.
fn fill<R: Read>(db: &Db, mut frames: FrameReader<R>, head: &SnapshotHead) -> Result<(), SnapshotError> {
    let mut rows = Vec::with_capacity(ROWS_PER_COMMIT);
    while let Frame::Row { tree, key, value } = frames.next()? {
        rows.push(Row { tree, key, value: Some(value) });
        if rows.len() == ROWS_PER_COMMIT {
            db.commit(std::mem::take(&mut rows))?;
        }
    }
    db.commit(rows)?;
    let last: Vec<Row> = identity::rows(head.cluster).into_iter().chain(head.state.rows()).collect();
    db.commit(last)?;
    Ok(db.sync_state(head.state.applied)?)
}
