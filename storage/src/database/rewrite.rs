//! Shrinks the file of sled: copies all rows into a new database, which then takes the place of the old one.
//!
//! sled never frees some segments of its file, so the file grows with each write although the data does not
//! (`docs/design/store.md`). The [writer](super::writer) makes the copy, so no row changes in sled meanwhile. New commits wait in
//! its buffer, and readers go on. One rename exchanges the two directories, so a crash leaves one complete database.

use std::{
    fs, io,
    path::{Path, PathBuf},
};

use rustix::fs::{CWD, RenameFlags, renameat_with, statvfs};

use crate::{
    database::{
        durable_file::{sync_directory, sync_files},
        layout::Tree,
        sled_guard::SledGuard,
    },
    error::Fatal,
};

/// A file is rewritten if it is larger than this, plus [`BYTES_PER_DATA_BYTE`] for each byte of data. A new file has about half that size.
const BASE_BYTES: u64 = 32 * 1024 * 1024;
const BYTES_PER_DATA_BYTE: u64 = 4;

/// The rows that are copied between two calls of `may_continue`.
const ROWS_PER_STEP: usize = 128;

/// The size from which the file for this much data is rewritten.
pub(super) fn threshold(data_bytes: u64) -> u64 {
    BASE_BYTES + BYTES_PER_DATA_BYTE * data_bytes
}

/// Rewrites the database. Returns false if it has changed nothing, because `may_continue` has ended it, or the disk has too little space.
/// After an error, the old database is still in use, unless it has failed.
pub(super) fn run(old: &SledGuard, may_continue: &dyn Fn() -> bool) -> Result<bool, Fatal> {
    let space = statvfs(old.path()).map_err(|error| Fatal::io("measure", old.path(), &error.into()))?;
    // The log must not find the disk full.
    if space.f_bavail.saturating_mul(space.f_frsize) < 2 * old.file_bytes() {
        return Ok(false);
    }
    remove_copy(old.path())?;
    let result = copy_and_exchange(old, may_continue);
    // If the exchange is not known to be durable, a crash can bring the old directory back.
    if old.failure().is_ok() {
        remove_copy(old.path())?;
    }
    result
}

/// Removes an incomplete copy of a database, or the database that its copy has replaced.
pub(super) fn remove_copy(database: &Path) -> Result<(), Fatal> {
    let copy = copy_path(database);
    match fs::remove_dir_all(&copy) {
        Err(error) if error.kind() != io::ErrorKind::NotFound => Err(Fatal::io("remove", &copy, &error)),
        _ => Ok(()),
    }
}

/// Builds the copy, makes it durable, and puts it in the place of the old database. Returns false if `may_continue` has ended it.
fn copy_and_exchange(old: &SledGuard, may_continue: &dyn Fn() -> bool) -> Result<bool, Fatal> {
    let path = copy_path(old.path());
    let new = SledGuard::open(&path)?;
    for tree in [Tree::Meta, Tree::Rev, Tree::Sm] {
        if !copy_tree(old, &new, tree, may_continue)? {
            return Ok(false);
        }
    }
    new.flush()?;
    let failed = |what, error| Fatal::io(what, &path, &error);
    sync_files(&path).map_err(|error| failed("sync", error))?;

    let _exchanging = old.exchanging.lock();
    renameat_with(CWD, &path, CWD, old.path(), RenameFlags::EXCHANGE)
        .map_err(|error| failed("rename", error.into()))?;
    // A flush of the new database must not count as durable before the exchange is.
    let store = path.parent().unwrap_or(&path);
    let synced = sync_directory(store).map_err(|error| old.fail(Fatal::io("sync", store, &error)));
    old.replace(new);
    synced.map(|()| true)
}

/// Copies all rows of one tree. Returns false if `may_continue` has ended it.
fn copy_tree(
    old: &SledGuard,
    new: &SledGuard,
    tree: Tree,
    may_continue: &dyn Fn() -> bool,
) -> Result<bool, Fatal> {
    let (from, to) = (old.tree(tree), new.tree(tree));
    let mut rows = old.call(|| Ok(from.iter()))?;
    while may_continue() {
        for _ in 0..ROWS_PER_STEP {
            let Some((key, value)) = old.call(|| rows.next().transpose())? else { return Ok(true) };
            // As in a scan, the second access keeps the page cache within its limit.
            old.call(|| from.get(&key))?;
            new.call(|| to.insert(key, value))?;
        }
    }
    Ok(false)
}

/// The directory in which the copy is built.
fn copy_path(database: &Path) -> PathBuf {
    database.with_file_name("rewrite")
}
