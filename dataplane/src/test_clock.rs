//! Lets an end-to-end test move a timer of this node forward, so that the test need not race against a short period.
//!
//! The variable `TEST_CLOCK_DIR` names a folder with one file for each timer, which holds the skipped seconds. Only builds with debug
//! assertions read it. A jump of the whole monotonic clock would also end each request and each connection.

use std::path::Path;
use std::time::Duration;
use std::{env, fs};

/// The time that a test has added to a timer. The timer of a trial has the name of that trial.
pub fn skipped(timer: &str) -> Duration {
    let seconds = if cfg!(debug_assertions) { read_seconds(timer) } else { None };
    Duration::from_secs(seconds.unwrap_or(0).into())
}

#[expect(clippy::disallowed_methods, reason = "this is no setting, and a release does not read it")]
fn read_seconds(timer: &str) -> Option<u32> {
    let folder = env::var_os("TEST_CLOCK_DIR")?;
    fs::read_to_string(Path::new(&folder).join(timer)).ok()?.parse().ok()
}
