//! The write side of a store: it applies committed log entries, makes them durable, and restores snapshots. The raft thread owns the
//! [`Store`], and all others use a [`Reader`].
//!
//! An entry of the history is *superseded* when its key is written again or deleted. After a compaction, the store *purges* such entries,
//! which deletes their rows, a few with each batch.
//!
//! After a [`Fatal`], every later call returns the same failure.

use std::io::Read;
use std::path::{Path, PathBuf};
use std::sync::Arc;

use crate::apply::batch::Batch;
use crate::apply::command::{Command, Edit, Op};
use crate::apply::outcome::Outcome;
use crate::apply::requests::Requests;
use crate::compaction::purge_queue::PurgeQueue;
use crate::database::directory::Directory;
use crate::error::{Fatal, OpenError, SnapshotError};
use crate::key::Key;
use crate::mvcc::chains::Chains;
use crate::mvcc::history::purge_rows;
use crate::mvcc::state::Counters;
use crate::mvcc::state::State;
use crate::mvcc::verify::CheckedHistory;
use crate::options::{ClusterId, StoreOptions};
use crate::reader::Reader;
use crate::revision::Revision;
use crate::shared::{Core, Shared};
use crate::snapshot_file::inspect;
use crate::snapshot_file::write::Snapshot;
use crate::startup::build::build;
use crate::startup::load::Loaded;
use crate::startup::open::{self, Opened, Repair};
use crate::watch_cache::{Progress, WatchCache};

/// Maximum number of superseded entries that `purge` deletes in one call.
const PURGE_IDLE_MAX: usize = 256;
/// Superseded entries that are deleted with each batch, in addition to two for each command. So purging keeps up with
/// writing, and no batch waits for thousands of deletions.
const PURGE_PER_BATCH: usize = 4;

/// A revisioned store. Opening it locks its directory, and dropping it ends all watches.
#[derive(Debug)]
pub struct Store {
    shared: Arc<Shared>,
    /// The outcomes of recent requests, for retries.
    requests: Requests,
    /// The earlier entries that the values with deltas need.
    chains: Chains,
    /// The entries that compaction deletes.
    purge_queue: PurgeQueue,
    directory: Directory,
    options: StoreOptions,
    repair: Option<Repair>,
}

impl Store {
    /// Opens the store in `dir`, or creates one there. A damaged store is moved to `quarantine-<n>` and rebuilt from
    /// the newest valid exported snapshot; see [`Store::repair`].
    pub fn open(dir: &Path, options: StoreOptions) -> Result<Store, OpenError> {
        let Opened { directory, exports, db, loaded, repair } = open::open(dir, &options)?;
        let Loaded { cluster, state, history, requests } = loaded;
        let CheckedHistory { index, superseded, chains, sizes, .. } = history;
        let watch_cache = WatchCache::new(progress(&state), options.watch_cache_events);
        let core = Core::new(db, state, index, sizes, cluster);
        let shared = Arc::new(Shared::new(core, watch_cache, exports, &options));
        let purge_queue = PurgeQueue::new(superseded);
        Ok(Store { shared, requests, chains, purge_queue, directory, options, repair })
    }

    /// The damage that `open` repaired, if any.
    pub fn repair(&self) -> Option<&Repair> {
        self.repair.as_ref()
    }

    /// The file of the database, if it was deleted, moved or replaced. The store still works with the open file, but the
    /// next start will not find it.
    pub fn lost_file(&self) -> Option<PathBuf> {
        self.shared.read().db.lost_file()
    }

    /// The cluster to which the store belongs.
    pub fn cluster(&self) -> Option<ClusterId> {
        self.shared.read().cluster
    }

    /// The last applied log entry; 0 if there is none. It may not be durable yet.
    pub fn applied_index(&self) -> u64 {
        self.shared.read().state.applied
    }

    /// A reader of the store.
    pub fn reader(&self) -> Reader {
        Reader { shared: self.shared.clone() }
    }

    /// Applies committed log entries, all or none, and returns one outcome for each. They are not durable yet: after a
    /// crash, the log is replayed from `applied_index() + 1`. The indices must have no gap; only the first entry of an
    /// empty store may have any index. `None` is one of raft's own entries.
    pub fn apply(&mut self, batch: &[(u64, Option<Command>)]) -> Result<Vec<Outcome>, Fatal> {
        if batch.is_empty() {
            return Ok(Vec::new());
        }
        self.commit(batch).inspect_err(|_| self.shared.watch_cache.stop())
    }

    fn commit(&mut self, batch: &[(u64, Option<Command>)]) -> Result<Vec<Outcome>, Fatal> {
        let _writing = self.shared.writing();
        let core = self.shared.read();

        // Purge in the same commit, because each sled transaction costs two extra writes.
        let limit = PURGE_PER_BATCH + 2 * batch.len();
        let purge = self.purge_queue.take(core.state.compacted, core.pins.purge_limits(), limit);
        let removal = purge_rows(&core.db, &purge)?;

        let mut applied_batch =
            Batch::new(&core.db, &core.index, &core.state, &mut self.requests, &mut self.chains);
        let outcomes: Result<Vec<Outcome>, Fatal> =
            batch.iter().map(|(index, command)| applied_batch.apply(*index, command.as_ref())).collect();
        let outcomes = outcomes?;

        let mut rows = applied_batch.finish();
        rows.extend(removal);
        let Batch { state, writes, changes, superseded, sizes, .. } = applied_batch;
        let purges = !purge.is_empty();
        self.shared.commit(&core.db, rows, purges)?;
        drop(core);

        // Nothing can fail from here on. Readers see the batch before watchers are notified.
        let applied = state.applied;
        {
            let mut core = self.shared.write();
            for (key, written) in writes {
                match written {
                    Some(current) if (self.options.is_cached)(&key) => {
                        core.index.put(&current.record, current.at, current.footprint)
                    }
                    Some(current) => core.index.put_without_value(
                        key,
                        Counters::of(&current.record, current.at),
                        current.footprint,
                    ),
                    None => core.index.remove(&key),
                }
            }
            for (revision, bytes) in sizes {
                core.sizes.add(revision, bytes);
            }
            core.sizes.compact(state.first_retained());
            core.state = state;
            // A reader that sees the new revision must find its changes, or it would search the whole index for them.
            self.shared.watch_cache.add(changes);
        }
        self.purge_queue.extend(superseded);
        self.shared.watch_cache.publish(applied);
        Ok(outcomes)
    }

    /// Purges some entries of the compacted history. Returns whether there are more. `apply` purges as well; this is
    /// for times without writes. It also starts writing the buffered rows to sled, so that a killed process finds
    /// nearly everything in its store, releases the events of a large write, and rewrites a database whose file has grown much larger than
    /// its data.
    pub fn purge(&mut self) -> Result<bool, Fatal> {
        self.purge_some().inspect_err(|_| self.shared.watch_cache.stop())
    }

    fn purge_some(&mut self) -> Result<bool, Fatal> {
        let _writing = self.shared.writing();
        let core = self.shared.read();
        // An export on another thread may have found that the disk fails.
        core.db.failure()?;
        let compacted = core.state.compacted;
        let purge = self.purge_queue.take(compacted, core.pins.purge_limits(), PURGE_IDLE_MAX);
        let purges = !purge.is_empty();
        if purges {
            self.shared.commit(&core.db, purge_rows(&core.db, &purge)?, purges)?;
        }
        self.shared.watch_cache.release_large_change();
        core.db.request_flush();
        core.db.rewrite_if_due(|| core.index.bytes + core.sizes.since(Revision::ZERO));
        Ok(self.purge_queue.is_due(compacted, core.pins.purge_limits()))
    }

    /// Whether a command only writes and deletes short-lived records, as [`StoreOptions::is_short_lived`] defines them.
    pub fn is_short_lived(&self, command: &Command) -> bool {
        let reader = self.reader();
        let is_short_lived = self.options.is_short_lived;

        // Whether the key has no record, or a short-lived one.
        let replaces_no_other = |key: &Key| {
            reader.get(key).is_ok_and(|stored| stored.is_none_or(|stored| is_short_lived(key, &stored.value)))
        };
        let has_short_effect = |op: &Op| match op {
            Op::Put { key, value } => is_short_lived(key, value) && replaces_no_other(key),
            Op::Delete { key } => reader.contains(key) && replaces_no_other(key),
            Op::Get { .. } => true,
        };

        match command {
            Command::Txn { then, otherwise, .. } => then.iter().chain(otherwise).all(has_short_effect),
            Command::Bulk { ops, .. } => ops.iter().all(has_short_effect),
            Command::Write { then, otherwise, .. } => {
                then.iter().all(|edit| matches!(edit, Edit::Op(op) if has_short_effect(op)))
                    && otherwise.iter().all(has_short_effect)
            }
            Command::Compact { .. } | Command::Activate { .. } => false,
        }
    }

    /// Makes everything that was applied durable. Returns the last durable log entry.
    pub fn checkpoint(&mut self) -> Result<u64, Fatal> {
        let (db, applied) = {
            let core = self.shared.read();
            (core.db.clone(), core.state.applied)
        };
        db.sync_state(applied).inspect_err(|_| self.shared.watch_cache.stop())?;
        Ok(applied)
    }

    /// The last log entry that is no longer needed, because it is durable in the database and in two exported
    /// snapshots. 0 if there are fewer exports.
    pub fn log_may_be_compacted_to(&self) -> u64 {
        self.shared.read().db.durable().min(self.shared.exports.covered_by_all())
    }

    /// Takes a snapshot of the current state. It can be written on another thread.
    pub fn snapshot(&self) -> Result<Snapshot, Fatal> {
        self.shared.snapshot()
    }

    /// Durably writes a snapshot file into `<dir>/snapshots`, which keeps the newest two.
    pub fn export(&self) -> Result<PathBuf, SnapshotError> {
        self.snapshot()?.export()
    }

    /// Replaces the whole state by that of a snapshot file, durably. The new database is built and verified first, and
    /// then a rename makes it the current one. So an error changes nothing, and a crash leaves the old state or the new
    /// one. The store links the file into its own exports if possible. So the file may be removed afterwards, but must
    /// not be changed.
    pub fn restore_from(&mut self, file: &Path) -> Result<(), SnapshotError> {
        self.replace_state(inspect::open(file)?)?;
        // Without this export, a single member cannot repair its store, and the log keeps more entries.
        if let Err(error) = self.shared.exports.link(self.applied_index(), file) {
            tracing::info!(%error, "cannot add the restored snapshot to the exports");
        }
        Ok(())
    }

    fn replace_state(&mut self, stream: impl Read) -> Result<(), SnapshotError> {
        let cluster = self.options.cluster.or(self.cluster());
        let options = StoreOptions { cluster, ..self.options.clone() };

        self.shared.read().db.end_rewrite();
        let (db, loaded) = build(&self.directory, stream, &options, self.applied_index())?;
        let Loaded { cluster, state, history, requests } = loaded;
        let CheckedHistory { index, superseded, chains, sizes, .. } = history;
        let progress = progress(&state);
        {
            let _writing = self.shared.writing();
            let mut core = self.shared.write();
            let restores = core.restores + 1;
            *core = Core { restores, ..Core::new(Arc::new(db), state, index, sizes, cluster) };
            // A reader that sees the new state must not find the changes of the old one.
            self.shared.watch_cache.reset(progress);
        }
        (self.requests, self.chains, self.purge_queue) = (requests, chains, PurgeQueue::new(superseded));
        Ok(())
    }
}

impl Drop for Store {
    fn drop(&mut self) {
        self.shared.watch_cache.stop();
    }
}

fn progress(state: &State) -> Progress {
    Progress { applied: state.applied, revision: state.revision, stopped: false }
}

#[cfg(test)]
mod power_cut_tests;

#[cfg(test)]
mod tests {
    use super::*;
    use crate::database::identity;
    use crate::{
        apply::command::Op,
        author::Author,
        database::layout::{Row, Tree},
        key::Key,
        mvcc::entry::Location,
    };

    fn put(value: u64) -> Option<Command> {
        let then = vec![Op::Put { key: Key::from("a"), value: value.to_string().into_bytes() }];
        Some(Command::Txn { author: Author::default(), compare: vec![], then, otherwise: vec![] })
    }

    #[test]
    fn database_of_a_lower_format_gets_the_current_one_when_it_is_opened() {
        let folder = tempfile::tempdir().unwrap();
        let open = || {
            Store::open(folder.path(), StoreOptions { ballast_bytes: 0, ..StoreOptions::default() }).unwrap()
        };

        for format in 1..identity::DATABASE_FORMAT {
            open().shared.read().db.commit(vec![identity::format_row(format)]).unwrap();
            assert_eq!(
                identity::read_format(&open().shared.read().db).unwrap(),
                Some(identity::DATABASE_FORMAT)
            );
        }
    }

    #[test]
    fn file_that_is_much_larger_than_its_data_is_rewritten() {
        let folder = tempfile::tempdir().unwrap();
        let options = StoreOptions { ballast_bytes: 0, ..StoreOptions::default() };
        let mut store = Store::open(folder.path(), options.clone()).unwrap();
        store.apply(&[(1, put(1))]).unwrap();
        store.checkpoint().unwrap();
        let file = folder.path().join("db-1/db");
        let file_bytes = || std::fs::metadata(&file).unwrap().len();
        // Writes would need a minute to leave as many unused segments.
        std::fs::File::options().write(true).open(&file).unwrap().set_len(40 << 20).unwrap();
        for _ in 0..3_000 {
            if file_bytes() < 4 << 20 {
                break;
            }
            store.purge().unwrap();
            std::thread::sleep(std::time::Duration::from_millis(10));
        }
        assert!(file_bytes() < 4 << 20);
        store.apply(&[(2, put(2))]).unwrap();
        store.checkpoint().unwrap();
        drop(store);
        let store = Store::open(folder.path(), options).unwrap();
        assert_eq!((store.repair(), store.applied_index()), (None, 2));
    }

    #[test]
    fn log_is_kept_if_the_database_has_lost_a_row() {
        let folder = tempfile::tempdir().unwrap();
        let options = StoreOptions { ballast_bytes: 0, ..StoreOptions::default() };
        let mut store = Store::open(folder.path(), options.clone()).unwrap();
        for index in 1..=6 {
            store.apply(&[(index, put(index))]).unwrap();
            if index <= 2 {
                store.export().unwrap();
            }
        }
        store.checkpoint().unwrap();
        assert_eq!(store.log_may_be_compacted_to(), 1);

        let mut key = Location { revision: Revision(4), sub: 0 }.prefix().to_vec();
        key.extend([0, 0]);
        let lost = Row { tree: Tree::Rev, key, value: None };
        store.shared.read().db.commit(vec![lost]).unwrap();

        let refused = store.export().unwrap_err();
        assert!(matches!(refused, SnapshotError::Fatal(Fatal::Damaged(_))), "{refused}");
        assert_eq!(store.log_may_be_compacted_to(), 1, "only the exports from before the damage count");
        assert!(matches!(store.purge(), Err(Fatal::Damaged(_))), "purge returns the failure too");
        assert!(
            matches!(store.apply(&[(7, put(7))]), Err(Fatal::Damaged(_))),
            "the damaged store has stopped"
        );
        drop(store);
        let mut store = Store::open(folder.path(), options).unwrap();
        assert_eq!(store.repair().unwrap().snapshot_index, Some(2));
        for index in 3..=7 {
            store.apply(&[(index, put(index))]).unwrap();
        }
        store.export().unwrap();
    }
}
