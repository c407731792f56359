//! Sets up the log of the node. It goes to standard error, with one line per event and RFC 3339 times in UTC.

use std::io::{IsTerminal, stderr};

use tracing_subscriber::filter::Targets;
use tracing_subscriber::fmt;
use tracing_subscriber::fmt::time::SystemTime;
use tracing_subscriber::layer::SubscriberExt;
use tracing_subscriber::registry::Registry;
use tracing_subscriber::util::SubscriberInitExt;

/// Starts logging with this filter.
pub(crate) fn start(filter: Targets) {
    // `SystemTime` prints RFC 3339 with microseconds in UTC.
    let lines = fmt::layer()
        .with_writer(stderr)
        .with_ansi(stderr().is_terminal())
        .with_timer(SystemTime)
        .with_target(true);
    // Fails only in tests, which start several nodes in one process. The first subscriber stays.
    let _ = Registry::default().with(lines).with(filter).try_init();
}
