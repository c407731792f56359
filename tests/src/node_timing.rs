//! The nodes of tests have long election timers, so that a busy machine does not fail a test. The nodes of benchmarks have the defaults.

use std::sync::atomic::{AtomicBool, Ordering};

/// The setting for the heartbeat. The election timeout is ten times as long.
pub const HEARTBEAT_VARIABLE: &str = "APPLIANCE_HEARTBEAT_INTERVAL";

/// Three times the default. No election begins while the leader waits up to three seconds for the CPU.
pub const SLOW_HEARTBEAT: &str = "300ms";

static IS_BENCHMARK: AtomicBool = AtomicBool::new(false);

/// Gives all later nodes of this program the timers that they have in production, and all later namespaces the kernel's default tables.
pub fn as_in_production() {
    IS_BENCHMARK.store(true, Ordering::Relaxed);
}

pub(crate) fn is_as_in_production() -> bool {
    IS_BENCHMARK.load(Ordering::Relaxed)
}
