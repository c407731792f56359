//! Manages the directory of a store: locks it, finds the current database, and sets damaged ones aside.
//!
//! ```text
//! LOCK             locked by the process that has opened the store
//! CURRENT          the name of the current database
//! db-<n>/          a sled database; a second one exists only while it is built
//! rewrite/         a copy of the current database, until it takes its place
//! quarantine-<n>/  the newest two damaged databases
//! snapshots/       the newest two exported snapshots
//! ballast          space that is freed if sled cannot open on a full disk
//! ```

use std::{
    fs::{self, File},
    io,
    path::{Path, PathBuf},
    sync::Arc,
};

use rustix::fs::{FallocateFlags, FlockOperation};

use crate::{
    database::durable_file::{sync_directory, write_atomically},
    error::{Fatal, OpenError},
};

/// Damaged databases that are kept for an analysis.
const QUARANTINES_KEPT: usize = 2;

const DATABASE: &str = "db-";
const QUARANTINE: &str = "quarantine-";

/// The current database, as far as the files show it.
#[derive(Debug)]
pub(crate) enum CurrentDatabase {
    /// The database that `CURRENT` names. It was complete and durable before it was named.
    Named(PathBuf),
    /// `CURRENT` names no database, and there is only this one. It may be incomplete, if the process died while it
    /// created it.
    Single(PathBuf),
    /// There is no database: the store is new, or its database was lost.
    Missing,
    /// `CURRENT` names no database, and there are several.
    Ambiguous(Vec<PathBuf>),
}

/// The directory of a store, locked by this process.
#[derive(Debug)]
pub(crate) struct Directory {
    path: PathBuf,
    lock: Arc<File>,
}

impl Directory {
    /// Creates the directory if necessary, and locks it.
    pub(crate) fn open(path: &Path) -> Result<Directory, OpenError> {
        let failed = |what: &'static str| move |error| Fatal::io(what, path, &error);
        fs::create_dir_all(path.join("snapshots")).map_err(failed("create snapshots in"))?;
        let lock = File::create(path.join("LOCK")).map_err(failed("write LOCK in"))?;
        match rustix::fs::flock(&lock, FlockOperation::NonBlockingLockExclusive) {
            Ok(()) => Ok(Directory { path: path.to_owned(), lock: Arc::new(lock) }),
            Err(rustix::io::Errno::WOULDBLOCK) => Err(OpenError::InUse(path.to_owned())),
            Err(error) => Err(failed("lock")(error.into()).into()),
        }
    }

    pub(crate) fn path(&self) -> &Path {
        &self.path
    }

    /// The lock that prevents a second open, by another process or by this one.
    pub(crate) fn lock(&self) -> Arc<File> {
        self.lock.clone()
    }

    /// The directory of the exported snapshots.
    pub(crate) fn snapshots(&self) -> PathBuf {
        self.path.join("snapshots")
    }

    /// Finds the current database. If `CURRENT` is missing or unreadable, a single database is the current one.
    pub(crate) fn current(&self) -> io::Result<CurrentDatabase> {
        let mut databases: Vec<PathBuf> =
            self.numbered(DATABASE)?.into_iter().map(|(_, name)| self.path.join(name)).collect();
        let named = fs::read_to_string(self.path.join("CURRENT")).unwrap_or_default();
        let named = self.path.join(named.trim_end());
        Ok(match databases.as_slice() {
            _ if databases.contains(&named) => CurrentDatabase::Named(named),
            [_] => CurrentDatabase::Single(databases.remove(0)),
            [] => CurrentDatabase::Missing,
            _ => CurrentDatabase::Ambiguous(databases),
        })
    }

    /// Whether the store ever had a current database.
    pub(crate) fn was_used(&self) -> bool {
        self.path.join("CURRENT").exists()
    }

    /// The path of the next database. Nothing exists there.
    pub(crate) fn next_database(&self) -> io::Result<PathBuf> {
        let newest = self.numbered(DATABASE)?.last().map_or(0, |(number, _)| *number);
        let damaged = self.numbered(QUARANTINE)?.last().map_or(0, |(number, _)| *number);
        Ok(self.path.join(format!("{DATABASE}{}", newest.max(damaged) + 1)))
    }

    /// Makes a complete and durable database the current one, and removes all others.
    pub(crate) fn make_current(&self, database: &Path) -> io::Result<()> {
        let name = database.file_name().unwrap_or_default().to_string_lossy().into_owned();
        let current = self.path.join("CURRENT");
        let is_named_already = fs::read_to_string(&current).is_ok_and(|named| named.trim_end() == name);
        if !is_named_already {
            write_atomically::<io::Error>(&current, |out| writeln!(out, "{name}"))?;
        }
        self.remove_other_databases(database)
    }

    /// Removes databases that were replaced, or that are incomplete because of a crash.
    fn remove_other_databases(&self, current: &Path) -> io::Result<()> {
        for (_, name) in self.numbered(DATABASE)? {
            let path = self.path.join(name);
            if path != current {
                fs::remove_dir_all(path)?;
            }
        }
        Ok(())
    }

    /// Renames a damaged database to `quarantine-<n>`, and removes the oldest ones.
    pub(crate) fn quarantine(&self, database: &Path) -> io::Result<PathBuf> {
        let number = self.numbered(QUARANTINE)?.last().map_or(0, |(number, _)| *number) + 1;
        let place = self.path.join(format!("{QUARANTINE}{number}"));
        fs::rename(database, &place)?;
        sync_directory(&self.path)?;
        let quarantines = self.numbered(QUARANTINE)?;
        for (_, name) in quarantines.iter().rev().skip(QUARANTINES_KEPT) {
            fs::remove_dir_all(self.path.join(name))?;
        }
        Ok(place)
    }

    /// Creates the ballast file if it does not exist.
    pub(crate) fn create_ballast(&self, bytes: u64) -> io::Result<()> {
        let path = self.path.join("ballast");
        if bytes == 0 || fs::metadata(&path).is_ok_and(|found| found.len() == bytes) {
            return Ok(());
        }
        let file = File::create(&path)?;
        let allocated = rustix::fs::fallocate(&file, FallocateFlags::empty(), 0, bytes);
        allocated.map_err(io::Error::from).inspect_err(|_| {
            // Frees the space of an incomplete ballast file.
            let _ = fs::remove_file(&path);
        })
    }

    /// Removes the ballast file. Returns whether there was one.
    pub(crate) fn remove_ballast(&self) -> bool {
        fs::remove_file(self.path.join("ballast")).is_ok()
    }

    /// The entries named `prefix` and a number, sorted by number.
    fn numbered(&self, prefix: &str) -> io::Result<Vec<(u64, String)>> {
        let mut found = Vec::new();
        for entry in fs::read_dir(&self.path)? {
            let name = entry?.file_name().to_string_lossy().into_owned();
            let number = name.strip_prefix(prefix).and_then(|number| number.parse().ok());
            found.extend(number.map(|number| (number, name)));
        }
        found.sort();
        Ok(found)
    }
}
