//! Opens sled, and wraps every call to it so that the database stops at its first failure.
//!
//! sled reports much of its damage by panicking. A panic becomes a [`Fatal`], like an error. The first `Fatal` is the answer
//! to every later call.

use std::{
    fs::File,
    io,
    os::unix::fs::MetadataExt,
    panic::{AssertUnwindSafe, catch_unwind},
    path::{Path, PathBuf},
    sync::{Arc, Mutex, OnceLock, PoisonError, RwLock},
    time::Duration,
};

use sled::transaction::{ConflictableTransactionError, TransactionError, Transactional};

use crate::{
    database::{compression::compress, layout::Tree, write_buffer::RowRef},
    error::{Fatal, is_full},
};

/// sled keeps a page in its segments unless the page is larger than a quarter of a segment. A larger page goes to a file
/// that sled never syncs. With 512 KiB, pages with records of at most 6 KiB stay small enough. The size of an existing
/// database cannot be changed.
const SEGMENT_BYTES: usize = 512 * 1024;

/// sled's page cache. Current values have their own cache, and keys their index. The pages need twice this size in memory.
const CACHE_BYTES: u64 = 1024 * 1024;

/// Attempts to get sled's own lock, and the time between them: 30 seconds in total, because the thread that releases the
/// lock may first wait for a busy disk.
const LOCK_ATTEMPTS: u32 = 600;
const LOCK_PAUSE: Duration = Duration::from_millis(50);

/// An open sled database and its first failure.
#[derive(Debug)]
pub(super) struct SledGuard {
    path: PathBuf,
    opened: RwLock<Arc<Opened>>,
    failed: OnceLock<Fatal>,
    /// Locked while a rewrite exchanges the directories. The open file is not at its path during that time.
    pub(super) exchanging: Mutex<()>,
    #[cfg(test)]
    pub(super) writes_left: std::sync::atomic::AtomicUsize,
}

/// The handles of an open sled database. A [rewrite](super::rewrite) replaces them by those of a compact copy. A scan that has begun
/// continues in the old database, which has the same rows.
#[derive(Debug)]
struct Opened {
    sled: sled::Db,
    /// In the order of [`Tree`].
    trees: [sled::Tree; 3],
    /// sled's main file. sled's flush does not sync it.
    main: File,
}

impl SledGuard {
    /// Opens the database in `path`, or creates it there.
    pub(super) fn open(path: &Path) -> Result<SledGuard, Fatal> {
        remove_unfinished_snapshots(path).map_err(|error| Fatal::io("clean", path, &error))?;
        let config = sled::Config::new()
            .path(path)
            // No background flush: only a checkpoint makes data durable, and an idle node writes nothing.
            .flush_every_ms(None)
            .cache_capacity(CACHE_BYTES)
            .segment_size(SEGMENT_BYTES)
            .mode(sled::Mode::LowSpace);
        let (sled, trees) = catch(path, || {
            let sled = open_when_unlocked(&config)?;
            let trees = [sled.open_tree("meta")?, sled.open_tree("rev")?, sled.open_tree("sm")?];
            Ok((sled, trees))
        })?;

        let main = path.join("db");
        let main = File::open(&main).map_err(|error| Fatal::io("open", &main, &error))?;
        Ok(SledGuard {
            path: path.to_owned(),
            opened: RwLock::new(Arc::new(Opened { sled, trees, main })),
            failed: OnceLock::new(),
            exchanging: Mutex::new(()),
            #[cfg(test)]
            writes_left: usize::MAX.into(),
        })
    }

    /// Calls sled. Every call goes through this function.
    pub(super) fn call<T>(&self, call: impl FnOnce() -> sled::Result<T>) -> Result<T, Fatal> {
        self.failure()?;
        catch(&self.path, call).map_err(|fatal| self.fail(fatal))
    }

    /// Writes rows to all trees in one transaction.
    pub(super) fn write(&self, rows: &[RowRef<'_>]) -> Result<(), Fatal> {
        #[cfg(test)]
        self.count_write()?;

        // Compress before the transaction begins, because it blocks all readers.
        let rows: Vec<_> = rows.iter().map(|row| (row.tree, row.key, self.stored_value(row))).collect();
        self.call(|| {
            self.opened()
                .trees
                .as_slice()
                .transaction(|trees| {
                    for (tree, key, value) in &rows {
                        let tree = &trees[*tree as usize];
                        match value {
                            Some(value) => tree.insert(*key, value.clone())?,
                            None => tree.remove(*key)?,
                        };
                    }
                    Ok::<(), ConflictableTransactionError<()>>(())
                })
                .map_err(|error| match error {
                    TransactionError::Storage(error) => error,
                    TransactionError::Abort(()) => {
                        sled::Error::ReportableBug("unexpected abort of a transaction".into())
                    }
                })
        })
    }

    /// Writes one row without a transaction.
    pub(super) fn write_row(&self, row: &RowRef<'_>) -> Result<(), Fatal> {
        #[cfg(test)]
        self.count_write()?;

        let tree = self.tree(row.tree);
        let written = match self.stored_value(row) {
            Some(value) => self.call(|| tree.insert(row.key, value)),
            None => self.call(|| tree.remove(row.key)),
        };
        written.map(drop)
    }

    fn stored_value(&self, row: &RowRef<'_>) -> Option<sled::IVec> {
        let value = row.value?;
        Some(compress(row.tree, value))
    }

    /// Stops the database when `writes_left` is used up, as a power cut would.
    #[cfg(test)]
    fn count_write(&self) -> Result<(), Fatal> {
        let counted = self.writes_left.fetch_update(
            std::sync::atomic::Ordering::Relaxed,
            std::sync::atomic::Ordering::Relaxed,
            |left| left.checked_sub(1),
        );
        counted.map(drop).map_err(|_| self.fail(Fatal::Sled("the power is cut".to_owned())))
    }

    /// Passes all written data to the kernel. This does not sync the main file.
    pub(super) fn flush(&self) -> Result<(), Fatal> {
        self.call(|| self.opened().sled.flush()).map(|_| ())
    }

    /// Makes what sled has flushed durable.
    pub(super) fn sync_main(&self) -> Result<(), Fatal> {
        let synced = self.opened().main.sync_data();
        synced.map_err(|error| self.fail(Fatal::io("fdatasync", &self.path.join("db"), &error)))
    }

    /// The size of the main file.
    pub(super) fn file_bytes(&self) -> u64 {
        self.opened().main.metadata().map_or(0, |metadata| metadata.len())
    }

    /// The path of the main file, if that path does not lead to the open file.
    pub(super) fn lost_file(&self) -> Option<PathBuf> {
        let _exchanging = self.exchanging.try_lock().ok()?;
        let path = self.path.join("db");
        match (self.opened().main.metadata(), path.metadata()) {
            (Ok(open), Ok(named)) if open.dev() == named.dev() && open.ino() == named.ino() => None,
            _ => Some(path),
        }
    }

    pub(super) fn tree(&self, tree: Tree) -> sled::Tree {
        self.opened().trees[tree as usize].clone()
    }

    /// Switches to `copy`, a database with the same rows that a rewrite has moved to this path. The move is safe, because sled uses its
    /// path only while it opens, and for large pages, which our rows never cause.
    pub(super) fn replace(&self, copy: SledGuard) {
        // Closing the old database takes time, so it happens after the lock is released.
        let _old = std::mem::replace(
            &mut *self.opened.write().unwrap_or_else(PoisonError::into_inner),
            copy.opened(),
        );
    }

    fn opened(&self) -> Arc<Opened> {
        self.opened.read().unwrap_or_else(PoisonError::into_inner).clone()
    }

    pub(super) fn path(&self) -> &Path {
        &self.path
    }

    /// The failure that stopped this database, if any.
    pub(super) fn failure(&self) -> Result<(), Fatal> {
        self.failed.get().map_or(Ok(()), |fatal| Err(fatal.clone()))
    }

    /// Stops this database. Returns the first failure.
    pub(super) fn fail(&self, fatal: Fatal) -> Fatal {
        self.failed.get_or_init(|| fatal).clone()
    }
}

/// Removes unfinished files of sled's own snapshot, which remain when an open was killed or the disk was full. sled 0.34.7
/// takes such a file for a complete one and reports corruption.
fn remove_unfinished_snapshots(path: &Path) -> io::Result<()> {
    let entries = match std::fs::read_dir(path) {
        Err(error) if error.kind() == io::ErrorKind::NotFound => return Ok(()),
        entries => entries?,
    };
    for entry in entries {
        let file = entry?.path();
        if file.extension().is_some_and(|extension| extension == "generating") {
            std::fs::remove_file(file)?;
        }
    }
    Ok(())
}

/// Opens sled, and waits for sled's own lock if necessary. No other process has it, because this process holds `LOCK`. But
/// a database that this process just closed releases it a moment later, on another thread.
fn open_when_unlocked(config: &sled::Config) -> sled::Result<sled::Db> {
    for _ in 0..LOCK_ATTEMPTS {
        match config.open() {
            Err(error) if is_locked(&error) => std::thread::sleep(LOCK_PAUSE),
            opened => return opened,
        }
    }
    config.open()
}

fn is_locked(error: &sled::Error) -> bool {
    // sled has no variant for this error.
    matches!(error, sled::Error::Io(error) if error.to_string().contains("could not acquire lock"))
}

/// Calls sled and turns its errors and panics into a `Fatal`.
fn catch<T>(path: &Path, call: impl FnOnce() -> sled::Result<T>) -> Result<T, Fatal> {
    // Unwind safety: after a panic the database is marked as failed and not used again.
    match catch_unwind(AssertUnwindSafe(call)) {
        Ok(Ok(value)) => Ok(value),
        Ok(Err(sled::Error::Io(error))) if is_full(&error) => Err(Fatal::StorageFull(path.to_owned())),
        Ok(Err(sled::Error::Io(error))) if is_system_error(&error) => Err(Fatal::io("sled in", path, &error)),
        Ok(Err(error)) => Err(Fatal::Sled(error.to_string())),
        Err(panic) => Err(Fatal::Sled(format!("panic: {}", panic_text(&*panic)))),
    }
}

/// Whether an I/O error comes from the operating system. sled also returns I/O errors for damaged content.
fn is_system_error(error: &io::Error) -> bool {
    error.raw_os_error().is_some()
}

fn panic_text(panic: &(dyn std::any::Any + Send)) -> &str {
    let text = panic.downcast_ref::<&str>().copied();
    text.or_else(|| panic.downcast_ref::<String>().map(String::as_str)).unwrap_or("without a message")
}
