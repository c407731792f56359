//! Watches: events in the order of their revisions, without a gap.
//!
//! The [`cache`](crate::watch_cache) holds the newest events in memory, and wakes the watchers. A [`watcher`] reads the events after its own
//! position from the cache, or from the history if the cache no longer has them.

pub(crate) mod watcher;
