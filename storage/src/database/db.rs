//! The database: reads see committed rows at once, and a background thread writes them to sled.
//!
//! A *row* is one key and value in one of sled's trees. A *blob* is a longer value that `chunk` has split into several rows. This folder
//! does not know what they mean.

use std::{
    fs::File,
    io,
    ops::Bound,
    path::{Path, PathBuf},
    sync::{
        Arc,
        atomic::{AtomicU64, Ordering},
    },
};

use sled::IVec;

use crate::{
    database::{
        chunk::{self, BlobReader},
        compression::decompress,
        large_write,
        layout::{Row, Tree, UNFINISHED_KEY},
        rewrite,
        sled_guard::SledGuard,
        writer::Writer,
    },
    error::Fatal,
};

/// A scan reads one row again after this many bytes, so that sled's page cache stays within its limit.
///
/// sled 0.34.7 counts pages against its cache only after 64 accesses to one of 256 groups of pages, and an iterator makes one
/// access for each page. Without the second read a scan keeps 16,384 pages in memory. Measured with 100,000 records of
/// 1 KB: 180 MB after a start without it, 90 MB with it.
const CACHE_TOUCH_BYTES: usize = 2 * 1024;

/// An open database.
#[derive(Debug)]
pub(crate) struct Db {
    /// The background thread. It is the first field, so that it is dropped and stops before sled is closed.
    writer: Writer,
    sled: Arc<SledGuard>,
    /// The last log entry whose effect is on the disk. 0 until the first sync, because the data may have been read from the
    /// page cache.
    durable: AtomicU64,
    /// Keeps other processes out until sled has closed its files.
    _lock: Arc<File>,
}

impl Db {
    /// Opens the database in `path`, or creates it there. `lock` keeps other processes out of it.
    pub(crate) fn open(path: &Path, lock: Arc<File>) -> Result<Db, Fatal> {
        rewrite::remove_copy(path)?;
        let sled = Arc::new(SledGuard::open(path)?);
        let writer = Writer::start(sled.clone());
        let writer = writer.map_err(|error| Fatal::io("start a thread for", path, &error))?;
        Ok(Db { writer, sled, durable: AtomicU64::new(0), _lock: lock })
    }

    /// Reads one row.
    pub(crate) fn get(&self, tree: Tree, key: &[u8]) -> Result<Option<IVec>, Fatal> {
        self.failure()?;
        // A row leaves the buffer only after it is in sled.
        let buffered = self.writer.read_buffer(|buffer| buffer.get(tree, key).cloned());
        match buffered {
            // A buffered `None` is a deletion.
            Some(row) => Ok(row),
            None => self.sled.call(|| Ok(self.sled.tree(tree).get(key)?.map(|row| decompress(tree, row)))),
        }
    }

    /// Reads a blob from all of its rows. `None` if its first row does not exist.
    pub(crate) fn get_blob(&self, tree: Tree, prefix: &[u8]) -> Result<Option<Vec<u8>>, Fatal> {
        let damaged = |text: String| self.fail(Fatal::Damaged(text));
        let mut rows = BlobReader::default();
        for part in 0.. {
            let key = chunk::part_key(prefix, part);
            let Some(value) = self.get(tree, &key)? else { break };
            if let Some((_, blob)) = rows.push(&key, &value).map_err(damaged)? {
                return Ok(Some(blob.into_owned()));
            }
        }
        rows.finish().map_err(damaged)?;
        Ok(None)
    }

    /// Calls `each` for every row of a tree in key order, starting at `from`, until it returns false. Memory stays near the
    /// limit of the cache, however long the tree is.
    pub(crate) fn scan<E: From<Fatal>>(
        &self,
        tree: Tree,
        from: &[u8],
        mut each: impl FnMut(&[u8], &[u8]) -> Result<bool, E>,
    ) -> Result<(), E> {
        // Merges the rows of the buffer and of sled; those in the buffer are newer. The buffer is read first. Then a row
        // that moves to sled in between is found twice, and not missed.
        let mut buffered = self.writer.read_buffer(|buffer| buffer.range(tree, from)).into_iter().peekable();
        let range = (Bound::Included(from.to_vec()), Bound::<Vec<u8>>::Unbounded);
        let mut rows = self.sled.call(|| Ok(self.sled.tree(tree).range(range)))?;

        let mut untouched_bytes = 0;
        loop {
            let stored = self.sled.call(|| rows.next().transpose())?;
            let precedes_stored =
                |key: &Vec<u8>| stored.as_ref().is_none_or(|(next, _)| key.as_slice() < next.as_ref());

            // First come the buffered rows that sort before the next row of sled. A value of `None` is a deletion.
            while let Some((key, value)) = buffered.next_if(|(key, _)| precedes_stored(key)) {
                if let Some(value) = value
                    && !each(&key, &value)?
                {
                    return Ok(());
                }
            }

            let Some((key, value)) = stored else { return Ok(()) };
            let value = match buffered.next_if(|(newer, _)| newer.as_slice() == key.as_ref()) {
                Some((_, newer)) => newer,
                None => Some(decompress(tree, value)),
            };
            let Some(value) = value else { continue };
            if !each(&key, &value)? {
                return Ok(());
            }

            // See `CACHE_TOUCH_BYTES`.
            untouched_bytes += value.len();
            if untouched_bytes >= CACHE_TOUCH_BYTES {
                untouched_bytes = 0;
                self.sled.call(|| self.sled.tree(tree).get(&key))?;
            }
        }
    }

    /// Calls `each` for every blob of a tree whose key has this prefix, in key order.
    pub(crate) fn scan_blobs<E: From<Fatal> + From<String>>(
        &self,
        tree: Tree,
        prefix: &[u8],
        mut each: impl FnMut(&[u8]) -> Result<(), E>,
    ) -> Result<(), E> {
        let mut blobs = BlobReader::default();
        self.scan::<E>(tree, prefix, |key, value| {
            if !key.starts_with(prefix) {
                return Ok(false);
            }
            if let Some((_, blob)) = blobs.push(key, value)? {
                each(&blob)?;
            }
            Ok(true)
        })?;
        Ok(blobs.finish()?)
    }

    /// Commits all rows or none. Readers see them at once. They are not durable yet: after a crash the database has the
    /// state after some earlier commit. If sled cannot write them, a later call returns the failure.
    pub(crate) fn commit(&self, rows: Vec<Row>) -> Result<(), Fatal> {
        self.failure()?;
        self.writer.add(rows);
        self.failure()
    }

    /// Deletes the rows of a [large write](large_write) that a crash has interrupted. A start calls this before it reads or writes the
    /// history.
    pub(crate) fn discard_unfinished_write(&self) -> Result<(), Fatal> {
        let Some(first) = self.get_blob(Tree::Meta, UNFINISHED_KEY)? else { return Ok(()) };

        let mut keys = Vec::new();
        self.scan::<Fatal>(Tree::Rev, &first, |key, _| {
            keys.push(key.to_vec());
            Ok(true)
        })?;

        tracing::info!("discarding {} rows of an interrupted write; the raft log repeats it", keys.len());
        large_write::discard(&self.sled, &keys)?;
        self.sync()
    }

    /// Lets the database fail after this number of further writes to sled.
    #[cfg(test)]
    pub(crate) fn cut_power_after(&self, writes: usize) {
        self.sled.writes_left.store(writes, Ordering::Relaxed);
    }

    /// Starts writing all committed rows to sled, without waiting.
    pub(crate) fn request_flush(&self) {
        self.writer.request_flush();
    }

    /// Starts a [`rewrite`] in the background if the file is much larger than the keys and values, with their history.
    pub(crate) fn rewrite_if_due(&self, data_bytes: impl FnOnce() -> u64) {
        let file_bytes = self.sled.file_bytes();
        // The first comparison avoids measuring the data of a small file.
        if file_bytes > rewrite::threshold(0) && file_bytes > rewrite::threshold(data_bytes()) {
            self.writer.request_rewrite(file_bytes);
        }
    }

    /// Ends a running rewrite of the database file, so that the caller can remove the directory.
    pub(crate) fn end_rewrite(&self) {
        self.writer.flush();
    }

    /// Makes all committed rows durable: sled's flush writes them to the file, and fdatasync to the disk.
    pub(crate) fn sync(&self) -> Result<(), Fatal> {
        self.writer.flush();
        self.sled.flush()?;
        self.sled.sync_main()?;
        self.check_blobs()
    }

    /// Makes the state durable. All log entries up to `applied` must be committed.
    pub(crate) fn sync_state(&self, applied: u64) -> Result<(), Fatal> {
        // Sync once before the flush. sled's flush blocks its readers and writers while it waits for the disk, and this leaves little to
        // wait for.
        self.sled.sync_main()?;
        self.sync()?;
        self.durable.fetch_max(applied, Ordering::AcqRel);
        Ok(())
    }

    /// The last log entry whose effect is known to be on the disk.
    pub(crate) fn durable(&self) -> u64 {
        self.durable.load(Ordering::Acquire)
    }

    /// Checks that sled has put nothing into `blobs/`. sled never syncs the files there, and our rows are too small for it.
    fn check_blobs(&self) -> Result<(), Fatal> {
        let blobs = self.sled.path().join("blobs");
        let empty = match std::fs::read_dir(&blobs) {
            Ok(mut files) => files.next().is_none(),
            Err(error) if error.kind() == io::ErrorKind::NotFound => true,
            Err(error) => return Err(self.fail(Fatal::io("list", &blobs, &error))),
        };
        if empty { Ok(()) } else { Err(self.fail(Fatal::UnsyncedFiles(blobs))) }
    }

    /// The file of the database, if it was deleted, moved or replaced.
    pub(crate) fn lost_file(&self) -> Option<PathBuf> {
        self.sled.lost_file()
    }

    /// The failure that stopped this database, if any.
    pub(crate) fn failure(&self) -> Result<(), Fatal> {
        self.sled.failure()
    }

    /// Stops this database: every later call returns the first failure. Returns that failure.
    pub(crate) fn fail(&self, fatal: Fatal) -> Fatal {
        self.sled.fail(fatal)
    }
}

impl Drop for Db {
    /// Writes all rows to sled, so that the next start replays no log. A database that failed is left as it is.
    fn drop(&mut self) {
        if self.failure().is_ok() {
            self.writer.flush();
        }
    }
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeMap;

    use proptest::prelude::*;

    use super::*;

    fn open(path: &Path) -> Db {
        let lock = Arc::new(File::open(path).expect("the folder"));
        Db::open(&path.join("sled"), lock).expect("opened")
    }

    fn scanned(db: &Db, from: &[u8]) -> Vec<(Vec<u8>, Vec<u8>)> {
        let mut rows = Vec::new();
        db.scan::<Fatal>(Tree::Rev, from, |key, value| {
            rows.push((key.to_vec(), value.to_vec()));
            Ok(true)
        })
        .expect("scanned");
        rows
    }

    proptest! {
        #![proptest_config(ProptestConfig::with_cases(24))]

        #[test]
        fn reads_do_not_depend_on_what_is_in_sled_already(
            writes in prop::collection::vec((0u8..40, prop::option::of(0u8..255), prop::bool::weighted(0.1)), 1..160),
            from in 0u8..40,
        ) {
            let folder = tempfile::tempdir().expect("a folder");
            let mut db = open(folder.path());
            let mut model = BTreeMap::new();
            for (key, value, synced) in writes {
                let row = Row { tree: Tree::Rev, key: vec![key], value: value.map(|value| vec![value; 3]) };
                match &row.value {
                    Some(value) => model.insert(row.key.clone(), value.clone()),
                    None => model.remove(&row.key),
                };
                db.commit(vec![row]).expect("committed");
                if synced {
                    db.sync().expect("synced");
                }
                let found = db.get(Tree::Rev, &[key]).expect("read").map(|value| value.to_vec());
                prop_assert_eq!(found.as_ref(), model.get(&vec![key]));
            }
            let wanted = |from: &[u8]| model.range(from.to_vec()..).map(|(key, value)| (key.clone(), value.clone())).collect::<Vec<_>>();
            prop_assert_eq!(scanned(&db, &[]), wanted(&[]));
            prop_assert_eq!(scanned(&db, &[from]), wanted(&[from]));
            drop(db);
            db = open(folder.path());
            prop_assert_eq!(scanned(&db, &[]), wanted(&[]), "all rows exist after a restart");
        }
    }

    #[test]
    fn few_rows_stay_in_the_buffer_and_many_are_written() {
        let folder = tempfile::tempdir().expect("a folder");
        let db = open(folder.path());
        let row = |key: u16| Row { tree: Tree::Sm, key: key.to_be_bytes().to_vec(), value: Some(vec![1]) };
        db.commit(vec![row(1)]).expect("committed");
        assert!(db.sled.tree(Tree::Sm).is_empty(), "one row stays in the buffer");
        db.request_flush();
        while db.sled.tree(Tree::Sm).is_empty() {
            std::thread::yield_now();
        }
        for turn in 0..100 {
            db.commit((0..100).map(|key| row(100 * turn + key)).collect::<Vec<_>>()).expect("committed");
        }
        // The buffer holds fewer rows, so this ends only if the thread writes them.
        while db.sled.tree(Tree::Sm).len() < 1_000 {
            std::thread::yield_now();
        }
        db.sync().expect("synced");
        assert_eq!(db.sled.tree(Tree::Sm).len(), 10_000);
        assert!(db.writer.read_buffer(|buffer| buffer.range(Tree::Sm, &[])).is_empty());
    }

    #[test]
    fn rewrite_keeps_all_rows_for_scans_commits_and_restarts() {
        let folder = tempfile::tempdir().expect("a folder");
        let db = open(folder.path());
        let row = |key: u16, value: u8| Row {
            tree: Tree::Rev,
            key: key.to_be_bytes().to_vec(),
            value: Some(vec![value; 500]),
        };
        for value in 0..20 {
            db.commit((0..1_000).map(|key| row(key, value)).collect::<Vec<_>>()).expect("committed");
            db.sync().expect("synced");
        }
        let (mut expected, file) = (scanned(&db, &[]), folder.path().join("sled/db"));
        let inode = || std::os::unix::fs::MetadataExt::ino(&std::fs::metadata(&file).expect("the file"));
        let old = inode();
        assert_eq!(rewrite::run(&db.sled, &|| false), Ok(false));
        assert_eq!((inode(), folder.path().join("rewrite").exists()), (old, false));

        let mut seen = 0;
        db.scan::<Fatal>(Tree::Rev, &[], |_, _| {
            seen += 1;
            if seen == 500 {
                db.commit(vec![row(1_000, 1)])?;
                assert_eq!(rewrite::run(&db.sled, &|| true), Ok(true));
            }
            Ok(true)
        })
        .expect("scanned");
        assert_eq!(seen, 1_000);
        assert!(inode() != old && !folder.path().join("rewrite").exists());
        db.sync().expect("synced");
        drop(db);
        expected.push((1_000_u16.to_be_bytes().to_vec(), vec![1; 500]));
        assert!(scanned(&open(folder.path()), &[]) == expected);
    }

    #[test]
    fn failure_of_sled_is_returned_by_every_later_call() {
        let folder = tempfile::tempdir().expect("a folder");
        let db = open(folder.path());
        let row = |key: u16| Row { tree: Tree::Sm, key: key.to_be_bytes().to_vec(), value: Some(vec![1]) };
        db.commit(vec![row(1)]).expect("committed");
        db.fail(Fatal::Sled("disk failure".to_owned()));
        assert_eq!(db.commit((0..2_000).map(row).collect::<Vec<_>>()), db.failure());
        assert_eq!(db.sync(), db.failure());
        assert_eq!(db.get(Tree::Sm, &[0, 1]), Err(Fatal::Sled("disk failure".to_owned())));
    }
}
