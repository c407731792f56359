//! Opens a store: finds the current database, verifies it, and rebuilds it if it is damaged.
//!
//! A damaged database is one that sled cannot open, or that fails one of our checks. It is moved to `quarantine-<n>`. The new
//! database is built from the newest valid snapshot that the store has exported, or starts empty, and the raft log adds the
//! later entries. A database of another cluster or format is not damaged: it is refused and left unchanged.

use std::{
    panic::{AssertUnwindSafe, catch_unwind},
    path::{Path, PathBuf},
    sync::Arc,
};

use crate::{
    database::{
        db::Db,
        directory::{CurrentDatabase, Directory},
        durable_file::sync_files,
    },
    error::{Fatal, OpenError, SnapshotError},
    options::StoreOptions,
    snapshot_file::{exports::Exports, inspect},
    startup::{
        build::build,
        load::{Expect, Loaded, load},
    },
};

/// What `Store::open` did because the database was damaged.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Repair {
    /// The damage that was found.
    pub reason: String,
    /// The new path of the damaged database.
    pub quarantine: Option<PathBuf>,
    /// The last log entry in the snapshot from which the store was rebuilt. `None` if there was no snapshot: then the store
    /// is empty, and the log must have all entries.
    pub snapshot_index: Option<u64>,
}

/// The parts of an open store.
pub(crate) struct Opened {
    pub(crate) directory: Directory,
    pub(crate) exports: Arc<Exports>,
    pub(crate) db: Arc<Db>,
    pub(crate) loaded: Loaded,
    pub(crate) repair: Option<Repair>,
}

/// Opens the store in a directory, or creates one there.
pub(crate) fn open(path: &Path, options: &StoreOptions) -> Result<Opened, OpenError> {
    let directory = Directory::open(path)?;
    let exports = Exports::open(&directory.snapshots());
    let exports = Arc::new(exports.map_err(|error| Fatal::io("list snapshots in", path, &error))?);
    let current = directory.current().map_err(|error| Fatal::io("read CURRENT in", path, &error))?;

    let opener = Opener { directory, exports, options };
    let (db, loaded, repair) = match current {
        CurrentDatabase::Named(database) => opener.open_or_repair(&database, Expect::Store)?,
        CurrentDatabase::Single(database) => opener.open_or_repair(&database, Expect::AnyDatabase)?,
        CurrentDatabase::Ambiguous(databases) => opener
            .repair(&databases, "there are several databases, and CURRENT names none of them".to_owned())?,
        // If a database or an export existed here before, the missing database was lost, and this is no new store.
        CurrentDatabase::Missing
            if opener.directory.was_used() || !opener.exports.newest_first().is_empty() =>
        {
            opener.repair(&[], "the database is missing".to_owned())?
        }
        CurrentDatabase::Missing => {
            let (db, loaded) = opener.create_database()?;
            (db, loaded, None)
        }
    };

    let Opener { directory, exports, .. } = opener;
    if let Err(error) = directory.create_ballast(options.ballast_bytes) {
        tracing::warn!(directory = %path.display(), %error, "cannot create the ballast file; continuing without it");
    }
    Ok(Opened { directory, exports, db: Arc::new(db), loaded, repair })
}

struct Opener<'a> {
    directory: Directory,
    exports: Arc<Exports>,
    options: &'a StoreOptions,
}

type OpenDatabase = (Db, Loaded, Option<Repair>);

impl Opener<'_> {
    fn open_or_repair(&self, database: &Path, expect: Expect) -> Result<OpenDatabase, OpenError> {
        let reason = match self.load_database(database, expect) {
            // If the end of its file is damaged, sled may open an earlier state without an error. But the exported state was
            // synced, and the log entries before it may be removed.
            Ok((_, loaded)) if loaded.state.applied < self.newest_export() => format!(
                "the database ends at log entry {}, but entry {} was durable when it was exported",
                loaded.state.applied,
                self.newest_export()
            ),
            Ok((db, loaded)) => {
                self.make_current(database)?;
                return Ok((db, loaded, None));
            }
            // The disk is full or has failed, and the database may be valid.
            Err(error @ OpenError::Fatal(Fatal::StorageFull(_) | Fatal::Io { .. })) => return Err(error),
            Err(OpenError::Fatal(fatal)) => fatal.to_string(),
            Err(error) => return Err(error),
        };
        self.repair(&[database.to_owned()], reason)
    }

    /// Moves damaged databases to quarantine, and builds a new one.
    fn repair(&self, damaged: &[PathBuf], reason: String) -> Result<OpenDatabase, OpenError> {
        let mut quarantine = None;
        for database in damaged {
            let path = self.directory.quarantine(database);
            quarantine = Some(path.map_err(|error| self.io("quarantine a damaged database in", error))?);
        }
        let path = quarantine.as_ref().map(|path| path.display().to_string()).unwrap_or_default();
        tracing::error!(%reason, quarantine = %path, "the database is damaged; rebuilding it from a snapshot");

        // Try the snapshots from the newest to the oldest.
        let mut unreadable = None;
        for (applied, file) in self.exports.newest_first() {
            match self.build_from(&file) {
                Ok((db, loaded)) => {
                    tracing::warn!(
                        snapshot = %file.display(), applied,
                        "rebuilt the database from a snapshot; the raft log adds the later entries"
                    );
                    let repair = Repair { reason, quarantine, snapshot_index: Some(applied) };
                    return Ok((db, loaded, Some(repair)));
                }
                // The new database has failed. The file may be valid, so the next start tries it again.
                Err(SnapshotError::Fatal(fatal)) => return Err(fatal.into()),
                Err(SnapshotError::Io { what, error }) => {
                    tracing::error!(snapshot = %file.display(), what, %error, "cannot read a snapshot");
                    self.exports.ignore(applied);
                    unreadable = Some(error);
                }
                Err(error) => {
                    tracing::error!(snapshot = %file.display(), %error, "cannot use a snapshot");
                    self.exports.mark_damaged(applied);
                }
            }
        }

        // An unreadable snapshot may still be valid, so the store must not start empty.
        if let Some(error) = unreadable {
            return Err(self.io("read snapshots in", error).into());
        }
        tracing::warn!(
            "there is no snapshot to rebuild from; the store starts empty and needs all log entries"
        );
        let (db, loaded) = self.create_database()?;
        Ok((db, loaded, Some(Repair { reason, quarantine, snapshot_index: None })))
    }

    fn build_from(&self, file: &Path) -> Result<(Db, Loaded), SnapshotError> {
        // The damaged database is gone, so no snapshot is too old.
        let applied_index = 0;
        build(&self.directory, inspect::open(file)?, self.options, applied_index)
    }

    fn load_database(&self, path: &Path, expect: Expect) -> Result<(Db, Loaded), OpenError> {
        match self.open_and_load(path, expect) {
            // The recovery of sled and of an interrupted write needs some space. The ballast file exists to free it.
            Err(OpenError::Fatal(Fatal::StorageFull(_))) if self.directory.remove_ballast() => {
                self.open_and_load(path, expect)
            }
            loaded => loaded,
        }
    }

    fn open_and_load(&self, path: &Path, expect: Expect) -> Result<(Db, Loaded), OpenError> {
        let db = Db::open(path, self.directory.lock())?;
        match load(&db, expect, self.options.cluster, self.options.value_cache_bytes) {
            Ok(loaded) => Ok((db, loaded)),
            Err(error) => {
                close_damaged(db);
                Err(error)
            }
        }
    }

    /// The last log entry of the newest export; 0 if there is none.
    fn newest_export(&self) -> u64 {
        self.exports.newest_first().first().map_or(0, |(applied, _)| *applied)
    }

    fn create_database(&self) -> Result<(Db, Loaded), OpenError> {
        let path = self.directory.next_database().map_err(|error| self.io("list", error))?;
        let (db, loaded) = self.load_database(&path, Expect::AnyDatabase)?;
        db.sync()?;
        sync_files(&path).map_err(|error| self.io("sync a new database in", error))?;
        self.make_current(&path)?;
        Ok((db, loaded))
    }

    fn make_current(&self, database: &Path) -> Result<(), OpenError> {
        Ok(self.directory.make_current(database).map_err(|error| self.io("write CURRENT in", error))?)
    }

    fn io(&self, what: &str, error: std::io::Error) -> Fatal {
        Fatal::io(what, self.directory.path(), &error)
    }
}

/// Closes a damaged database. sled may panic because of the damage.
fn close_damaged(db: Db) {
    if catch_unwind(AssertUnwindSafe(|| drop(db))).is_err() {
        tracing::warn!("sled panicked while it closed a damaged database");
    }
}
