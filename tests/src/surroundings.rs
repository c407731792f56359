//! What keeps the nodes of tests independent of the load on the machine: long election timers, and data in memory.
//! [`crate::node_limit`] limits their number.

use std::sync::atomic::{AtomicBool, Ordering};

use tempfile::TempDir;

/// The setting for the heartbeat. The election timeout is ten times as long.
pub const HEARTBEAT_VARIABLE: &str = "APPLIANCE_HEARTBEAT_INTERVAL";

/// Three times the default. A leader then keeps its office while it waits up to three seconds for the CPU.
pub const SLOW_HEARTBEAT: &str = "300ms";

/// A tmpfs. On a busy disk, one sync can take longer than an election timeout. Tests about disks mount their own.
const MEMORY: &str = "/dev/shm";

/// In a container, that file system is often too small for the stores.
const MEMORY_FREE_MIN: u64 = 2 << 30;

static IS_BENCHMARK: AtomicBool = AtomicBool::new(false);

/// Gives all later nodes of this program the timers and the disk that they have in production, and lifts the limit on their number.
pub fn as_in_production() {
    IS_BENCHMARK.store(true, Ordering::Relaxed);
}

pub(crate) fn is_as_in_production() -> bool {
    IS_BENCHMARK.load(Ordering::Relaxed)
}

/// A new directory for the files of a node.
pub(crate) fn node_directory() -> TempDir {
    let has_room =
        rustix::fs::statvfs(MEMORY).is_ok_and(|space| space.f_bavail * space.f_frsize >= MEMORY_FREE_MIN);
    let parent = if has_room && !is_as_in_production() { MEMORY.into() } else { std::env::temp_dir() };

    TempDir::with_prefix_in("appliance-", parent).expect("a temporary directory")
}
