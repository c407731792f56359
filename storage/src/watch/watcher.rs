//! A watcher delivers all events after a revision: complete revisions in order, without gaps or repetitions.
//!
//! A watcher reads recent events from the watch cache, and older ones from disk. A new watcher may take any time to catch up. Once it has
//! caught up, it is closed if it lags by more than `watch_lag_revisions`. The client can then resume after the last delivered revision.

use std::collections::BTreeMap;
use std::sync::Arc;

use tokio::sync::watch;

use crate::error::Fatal;
use crate::event::{Change, Event};
use crate::key::Key;
use crate::mvcc::history::read_change;
use crate::record::Record;
use crate::revision::Revision;
use crate::shared::Shared;
use crate::watch_cache::{EventsAfter, Progress};

/// Revisions in one read from disk. It takes some milliseconds; then other tasks can run.
const DISK_PAGE_REVISIONS: u64 = 128;
/// A page ends at this size, because a single revision can have megabytes.
const DISK_PAGE_BYTES: usize = 4 * 1024 * 1024;

/// The requested events were compacted. The client has to list again, and to watch from there.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
#[error(
    "history before revision {compacted} has been compacted; events after revision {after} were asked for"
)]
pub struct Compacted {
    /// The requested revision.
    pub after: Revision,
    /// The first revision whose events are retained.
    pub compacted: Revision,
}

/// Why a watch has ended. All events up to `delivered` were delivered, and none after it.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum WatchClosed {
    /// The watcher lagged too far behind. The client can resume after `delivered`.
    #[error("watcher fell too far behind; delivered up to revision {delivered}")]
    TooSlow {
        /// The last delivered revision.
        delivered: Revision,
    },
    /// The next events were compacted. The client has to list again.
    #[error("history before revision {compacted} has been compacted; delivered up to revision {delivered}")]
    Compacted {
        /// The last delivered revision.
        delivered: Revision,
        /// The first revision whose events are retained.
        compacted: Revision,
    },
    /// The store was closed.
    #[error("the store has stopped; delivered up to revision {delivered}")]
    Shutdown {
        /// The last delivered revision.
        delivered: Revision,
    },
    /// The store has failed.
    #[error(transparent)]
    Fatal(#[from] Fatal),
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Phase {
    /// It has not delivered all events yet, and may lag.
    CatchingUp,
    /// It has delivered all events once, and may lag only by `watch_lag_revisions`.
    Live,
}

/// A watch of all records under a prefix.
#[derive(Debug)]
pub struct Watcher {
    shared: Arc<Shared>,
    progress: watch::Receiver<Progress>,
    prefix: Key,
    delivered: Revision,
    phase: Phase,
}

impl Watcher {
    pub(crate) fn new(shared: Arc<Shared>, prefix: Key, after: Revision) -> Watcher {
        let progress = shared.watch_cache.subscribe();
        Watcher { shared, progress, prefix, delivered: after, phase: Phase::CatchingUp }
    }

    /// Waits for the next events, and returns complete revisions in order. The future may be dropped while it waits. It
    /// may read from disk for some milliseconds before it yields.
    pub async fn next(&mut self) -> Result<Vec<Arc<Event>>, WatchClosed> {
        loop {
            // Read the progress before the changes. Then a change that is published in between ends the wait below.
            let progress = *self.progress.borrow_and_update();
            match self.next_page()? {
                Some(events) if !events.is_empty() => return Ok(events),
                // The page had no event under the prefix. A watcher that is still behind lets other tasks run.
                Some(_) if self.delivered >= progress.revision => {}
                Some(_) => tokio::task::yield_now().await,
                None if progress.stopped => return Err(WatchClosed::Shutdown { delivered: self.delivered }),
                None => {
                    self.phase = Phase::Live;
                    // `shared` owns the sender, so the channel cannot be closed.
                    let _ = self.progress.changed().await;
                }
            }
        }
    }

    /// Waits until a record under the prefix may have changed, for a caller that then reads the current records. Unlike `next`, this never
    /// reads the history, which can have 100,000 new revisions after a snapshot. It waits forever after the store has stopped. The future
    /// may be dropped while it waits.
    pub async fn changed(&mut self) {
        loop {
            self.progress.mark_unchanged();
            let is_changed = match self.shared.watch_cache.after(self.delivered) {
                EventsAfter::UpToDate => {
                    let _ = self.progress.changed().await;
                    false
                }
                EventsAfter::Cached(changes) => !self.deliver(&changes).is_empty(),
                EventsAfter::NotCached { .. } => true,
            };
            if is_changed {
                self.delivered = self.shared.watch_cache.newest();
                return;
            }
        }
    }

    /// The keys that change between the start of this watch and revision `until`, and their records at the start.
    pub(crate) async fn records_before(
        mut self,
        until: Revision,
    ) -> Result<BTreeMap<Key, Option<Record>>, WatchClosed> {
        let mut records = BTreeMap::new();
        while self.delivered < until
            && let Some(events) = self.next_page()?
        {
            for event in events.iter().filter(|event| event.revision <= until) {
                records.entry(event.key.clone()).or_insert_with(|| event.before.clone());
            }
            tokio::task::yield_now().await;
        }
        Ok(records)
    }

    /// All events up to this revision were delivered. A bookmark may send it. It also advances while `next` waits, when
    /// revisions change nothing under the prefix.
    pub fn progress(&self) -> Revision {
        self.delivered
    }

    /// The matching events of the next changes; `None` if there are no changes.
    fn next_page(&mut self) -> Result<Option<Vec<Arc<Event>>>, WatchClosed> {
        let changes = match self.shared.watch_cache.after(self.delivered) {
            EventsAfter::UpToDate => return Ok(None),
            EventsAfter::Cached(changes) => changes,
            // The first revision of a store has no events.
            EventsAfter::NotCached { until } if until <= Revision::FIRST => {
                self.delivered = until;
                return Ok(Some(Vec::new()));
            }
            EventsAfter::NotCached { until } => self.read_from_disk(until)?,
        };
        Ok(Some(self.deliver(&changes)))
    }

    /// Advances the position past `changes`, and returns their events under the prefix.
    fn deliver(&mut self, changes: &[Arc<Change>]) -> Vec<Arc<Event>> {
        let last = changes.last().map(|change| change.revision);
        self.delivered = last.unwrap_or(self.delivered);
        let events = changes.iter().flat_map(|change| &change.events);
        events.filter(|event| event.key.starts_with(&self.prefix)).cloned().collect()
    }

    /// Reads the next changes from the history, up to revision `until`.
    fn read_from_disk(&self, until: Revision) -> Result<Vec<Arc<Change>>, WatchClosed> {
        let delivered = self.delivered;
        let lag = self.shared.watch_cache.newest().0.saturating_sub(delivered.0);
        if self.phase == Phase::Live && lag > self.shared.watch_lag_revisions {
            return Err(WatchClosed::TooSlow { delivered });
        }

        let (db, _pin) = {
            let core = self.shared.read();
            let compacted = core.state.compacted;
            if delivered.next() < compacted {
                return Err(WatchClosed::Compacted { delivered, compacted });
            }
            (core.db.clone(), core.pin())
        };

        let from = delivered.next().max(Revision::FIRST.next());
        let until = until.0.min(from.0.saturating_add(DISK_PAGE_REVISIONS - 1));
        let (mut changes, mut bytes) = (Vec::new(), 0);
        for revision in from.0..=until {
            let (_author, change) = read_change(&db, Revision(revision), &self.prefix)?;
            bytes += change.bytes();
            changes.push(Arc::new(change));
            if bytes >= DISK_PAGE_BYTES {
                break;
            }
        }
        Ok(changes)
    }
}
