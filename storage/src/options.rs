//! The options of a store, with the reason for each default.

use std::time::Duration;

use crate::key::Key;

/// The id of a cluster: 16 random bytes that never change.
#[derive(Clone, Copy, PartialEq, Eq, bincode::Encode, bincode::Decode)]
pub struct ClusterId(pub [u8; 16]);

impl std::fmt::Display for ClusterId {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        write!(f, "{:032x}", u128::from_be_bytes(self.0))
    }
}

impl std::fmt::Debug for ClusterId {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        write!(f, "{self}")
    }
}

/// The options of `Store::open`. The product uses the defaults, and small caches on a restricted host.
#[derive(Clone, Debug)]
pub struct StoreOptions {
    /// The cluster to which the store must belong. A new store is created for it. `None` accepts any cluster.
    pub cluster: Option<ClusterId>,
    /// The size of the current values in memory.
    pub value_cache_bytes: usize,
    /// Whether the value of a key stays in memory after it was written. It lets the caller exclude values that are numerous and read only
    /// once, which would displace all others.
    pub is_cached: fn(&Key) -> bool,
    /// Whether a key and its value are a record that expires soon, such as a timed ban. See [`crate::Store::is_short_lived`].
    pub is_short_lived: fn(&Key, &[u8]) -> bool,
    /// The number of recent events in memory. A watcher that needs older events reads them from disk.
    pub watch_cache_events: usize,
    /// The number of revisions by which a watcher may lag. Then it is closed, because a new list is cheaper for the client
    /// than reading more revisions from disk.
    pub watch_lag_revisions: u64,
    /// How much history a compaction keeps.
    pub history: HistoryBounds,
    /// The size of the ballast file; 0 for no file. It is removed if a full disk prevents sled from opening.
    pub ballast_bytes: u64,
}

impl Default for StoreOptions {
    fn default() -> StoreOptions {
        StoreOptions {
            cluster: None,
            // Enough for thousands of policies, and small compared with the limit of 40 MB for the whole process.
            value_cache_bytes: 8 * 1024 * 1024,
            is_cached: |_| true,
            is_short_lived: |_, _| false,
            watch_cache_events: 4_096,
            watch_lag_revisions: 10_000,
            history: HistoryBounds::default(),
            // Two sled segments, and the writes that sled's recovery needs.
            ballast_bytes: 17 * 1024 * 1024,
        }
    }
}

impl StoreOptions {
    /// The options for a host that has little memory and serves few requests. It reads a value from disk when it needs it again.
    pub fn with_small_caches() -> StoreOptions {
        StoreOptions { value_cache_bytes: 64 * 1024, watch_cache_events: 256, ..StoreOptions::default() }
    }
}

/// How much history a compaction keeps.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct HistoryBounds {
    /// Revisions younger than this are kept, up to `revisions_max`. A client can resume a watch after that time.
    pub age: Duration,
    /// The newest revisions that are kept whatever their age.
    pub revisions: u64,
    /// The maximum number of revisions that are kept. It limits the disk space and the time of a start.
    pub revisions_max: u64,
}

impl Default for HistoryBounds {
    fn default() -> HistoryBounds {
        // On a quiet store, 10,000 revisions are weeks of changes.
        HistoryBounds { age: Duration::from_secs(60 * 60), revisions: 10_000, revisions_max: 100_000 }
    }
}
