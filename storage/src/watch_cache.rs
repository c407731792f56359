//! Keeps the newest changes of the store in memory for the watchers, and wakes them when there are new ones. A `Change` has all events of
//! one revision.
//!
//! Each watcher has its own position, and reads the changes after it from here or from the history. So a slow watcher
//! needs no queue, and all watchers share one copy of each event.

use std::{
    collections::VecDeque,
    sync::{Arc, PoisonError, RwLock},
};

use tokio::sync::watch;

use crate::{event::Change, revision::Revision};

/// Maximum size of the events in memory.
const BYTES_MAX: usize = 4 * 1024 * 1024;

/// Maximum number of changes in one read, so that a watcher that lags does not hold the lock for long.
const CHANGES_PER_PAGE: usize = 128;

/// The progress of the store. Watchers wait for it to change.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct Progress {
    pub(crate) applied: u64,
    pub(crate) revision: Revision,
    /// The store is closed.
    pub(crate) stopped: bool,
}

/// The cache that all watchers of a store share.
#[derive(Debug)]
pub(crate) struct WatchCache {
    recent: RwLock<Changes>,
    progress: watch::Sender<Progress>,
}

/// The newest changes, without gaps. The last one has revision `newest`.
#[derive(Debug)]
struct Changes {
    changes: VecDeque<Arc<Change>>,
    newest: Revision,
    events: usize,
    bytes: usize,
    events_max: usize,
    /// The newest revision at the last call of [`WatchCache::release_large_change`].
    newest_at_release: Revision,
}

/// The changes after a revision.
pub(crate) enum EventsAfter {
    /// There are none yet.
    UpToDate,
    /// The next changes in order.
    Cached(Vec<Arc<Change>>),
    /// The next changes are no longer in memory. The cache has the changes after revision `until`.
    NotCached { until: Revision },
}

impl WatchCache {
    pub(crate) fn new(progress: Progress, events_max: usize) -> WatchCache {
        let changes = VecDeque::new();
        let recent = Changes {
            changes,
            newest: progress.revision,
            events: 0,
            bytes: 0,
            events_max,
            newest_at_release: progress.revision,
        };
        WatchCache { recent: RwLock::new(recent), progress: watch::Sender::new(progress) }
    }

    /// Subscribes to the progress.
    pub(crate) fn subscribe(&self) -> watch::Receiver<Progress> {
        self.progress.subscribe()
    }

    /// Adds the changes of an applied batch.
    pub(crate) fn add(&self, changes: Vec<Arc<Change>>) {
        let mut recent = self.recent.write().unwrap_or_else(PoisonError::into_inner);
        changes.into_iter().for_each(|change| recent.push(change));
    }

    /// Removes the newest change if it alone exceeds the limits, and was already there at the last call. The store calls this about once a
    /// second, so the watchers have had time to take it.
    pub(crate) fn release_large_change(&self) {
        let mut recent = self.recent.write().unwrap_or_else(PoisonError::into_inner);
        if recent.newest_at_release == recent.newest {
            recent.shrink_to(0);
        }
        recent.newest_at_release = recent.newest;
    }

    /// Notifies all watchers of the changes that were added.
    pub(crate) fn publish(&self, applied: u64) {
        let revision = self.newest();
        self.progress.send_modify(|progress| *progress = Progress { applied, revision, ..*progress });
    }

    /// Empties the cache after the state was replaced by a snapshot, and notifies the watchers.
    pub(crate) fn reset(&self, progress: Progress) {
        {
            let mut recent = self.recent.write().unwrap_or_else(PoisonError::into_inner);
            recent.changes.clear();
            (recent.events, recent.bytes, recent.newest) = (0, 0, progress.revision);
        }
        self.progress.send_replace(progress);
    }

    /// Notifies all watchers that the store is closed.
    pub(crate) fn stop(&self) {
        self.progress.send_modify(|progress| progress.stopped = true);
    }

    /// Returns the changes after a revision.
    pub(crate) fn after(&self, revision: Revision) -> EventsAfter {
        let recent = self.recent.read().unwrap_or_else(PoisonError::into_inner);
        if revision >= recent.newest {
            return EventsAfter::UpToDate;
        }
        let until = recent.changes.front().map_or(recent.newest, |change| change.revision.previous());
        if revision < until {
            return EventsAfter::NotCached { until };
        }
        let skip = (revision.0 - until.0) as usize;
        EventsAfter::Cached(recent.changes.iter().skip(skip).take(CHANGES_PER_PAGE).cloned().collect())
    }

    /// Whether the cache has all changes after a revision, and their total size is at most `bytes_max`.
    pub(crate) fn has_few_changes(&self, after: Revision, bytes_max: usize) -> bool {
        let recent = self.recent.read().unwrap_or_else(PoisonError::into_inner);
        let count = recent.newest.0.saturating_sub(after.0) as usize;
        let changes = recent.changes.iter().rev().take(count);
        count <= recent.changes.len() && changes.map(|change| change.bytes()).sum::<usize>() <= bytes_max
    }

    /// The revision of the last change that was added.
    pub(crate) fn newest(&self) -> Revision {
        self.recent.read().unwrap_or_else(PoisonError::into_inner).newest
    }
}

impl Changes {
    fn push(&mut self, change: Arc<Change>) {
        self.newest = change.revision;
        self.events += change.events.len();
        self.bytes += change.bytes();
        self.changes.push_back(change);

        // The newest change stays for a moment however large it is. Otherwise each watcher would build its own copy from the disk.
        self.shrink_to(1);
    }

    /// Removes the oldest changes while the cache exceeds its limits, and has more than `changes_min`.
    fn shrink_to(&mut self, changes_min: usize) {
        while (self.events > self.events_max || self.bytes > BYTES_MAX) && self.changes.len() > changes_min {
            let Some(oldest) = self.changes.pop_front() else { break };
            self.events -= oldest.events.len();
            self.bytes -= oldest.bytes();
        }
    }
}
