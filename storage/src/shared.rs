//! The state that the owner of the store shares with its readers and watchers, and the locks around it. The owner is the raft thread, which
//! applies batches of commands. It also *purges*: it deletes the rows of compacted history.

use std::sync::{Arc, Mutex, MutexGuard, PoisonError, RwLock, RwLockReadGuard, RwLockWriteGuard};

use crate::compaction::pins::{Pin, Pins};
use crate::database::db::Db;
use crate::database::layout::Row;
use crate::error::Fatal;
use crate::mvcc::entry::FirstEntry;
use crate::mvcc::history::read_first_entry;
use crate::mvcc::index::Index;
use crate::mvcc::sizes::HistorySizes;
use crate::mvcc::state::State;
use crate::options::{ClusterId, HistoryBounds, StoreOptions};
use crate::record::Record;
use crate::revision::Revision;
use crate::snapshot_file::exports::Exports;
use crate::snapshot_file::format::SnapshotHead;
use crate::snapshot_file::write::Snapshot;
use crate::watch_cache::WatchCache;

/// The current state. The owner changes it under one lock, so that readers never see half of a batch.
#[derive(Debug)]
pub(crate) struct Core {
    pub(crate) db: Arc<Db>,
    pub(crate) state: State,
    pub(crate) index: Index,
    pub(crate) sizes: HistorySizes,
    pub(crate) pins: Arc<Pins>,
    /// The cluster to which the store belongs.
    pub(crate) cluster: Option<ClusterId>,
    /// How often a snapshot has replaced the state since the store was opened.
    pub(crate) restores: u64,
}

impl Core {
    pub(crate) fn new(
        db: Arc<Db>,
        state: State,
        index: Index,
        sizes: HistorySizes,
        cluster: Option<ClusterId>,
    ) -> Core {
        Core { db, state, index, sizes, pins: Arc::default(), cluster, restores: 0 }
    }

    /// Returns a pin. While it exists, entries that are current or retained now are not purged.
    pub(crate) fn pin(&self) -> Pin {
        self.pins.pin_reader(self.state.compacted)
    }
}

/// The current state with its locks.
#[derive(Debug)]
pub(crate) struct Shared {
    core: RwLock<Core>,
    /// Locked while the owner applies or purges, and for a moment while a snapshot is taken. So the rows of a snapshot
    /// always match its state.
    writing: Mutex<()>,
    /// Locked for writing while rows are purged, because `first_entry` has no pin and may read a revision that is being
    /// purged.
    purging: RwLock<()>,
    pub(crate) exports: Arc<Exports>,
    pub(crate) watch_cache: WatchCache,
    pub(crate) history: HistoryBounds,
    pub(crate) watch_lag_revisions: u64,
}

impl Shared {
    pub(crate) fn new(
        core: Core,
        watch_cache: WatchCache,
        exports: Arc<Exports>,
        options: &StoreOptions,
    ) -> Shared {
        Shared {
            core: RwLock::new(core),
            writing: Mutex::new(()),
            purging: RwLock::new(()),
            exports,
            watch_cache,
            history: options.history,
            watch_lag_revisions: options.watch_lag_revisions,
        }
    }

    /// The owner holds this lock while it applies or purges.
    pub(crate) fn writing(&self) -> MutexGuard<'_, ()> {
        self.writing.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Takes a snapshot of the state between two batches.
    pub(crate) fn snapshot(&self) -> Result<Snapshot, Fatal> {
        let _writing = self.writing();
        let core = self.read();
        core.db.failure()?;
        let head = SnapshotHead { cluster: core.cluster, state: core.state.clone() };
        let pin = core.pins.pin_snapshot(core.state.revision);
        Snapshot::new(core.db.clone(), pin, head, self.exports.clone())
    }

    // A panic under this lock leaves at worst an index that is older than the database. The next batch detects that, so
    // poisoning would only cause more panics.
    pub(crate) fn read(&self) -> RwLockReadGuard<'_, Core> {
        self.core.read().unwrap_or_else(PoisonError::into_inner)
    }

    pub(crate) fn write(&self) -> RwLockWriteGuard<'_, Core> {
        self.core.write().unwrap_or_else(PoisonError::into_inner)
    }

    /// Keeps the value of a record in memory, which was read from `db`. It does nothing rather than wait for the lock.
    pub(crate) fn keep_value(&self, db: &Arc<Db>, record: &Record) {
        if let Ok(mut core) = self.core.try_write()
            && Arc::ptr_eq(&core.db, db)
        {
            core.index.keep_value(record);
        }
    }

    /// Commits rows. `purges` is true if some of the rows delete entries of the history.
    pub(crate) fn commit(&self, db: &Db, rows: Vec<Row>, purges: bool) -> Result<(), Fatal> {
        let _purging = purges.then(|| self.purging.write().unwrap_or_else(PoisonError::into_inner));
        db.commit(rows)
    }

    /// Reads the first entry of any revision. `None` if the revision does not exist or was purged.
    pub(crate) fn first_entry(&self, revision: Revision) -> Result<Option<FirstEntry>, Fatal> {
        let db = self.read().db.clone();
        let _not_purging = self.purging.read().unwrap_or_else(PoisonError::into_inner);
        read_first_entry(&db, revision)
    }
}
