//! Stops tokio's clock, so that no time limit of the product ends while a test waits for a socket, a disk or another thread.
//!
//! `tokio::time::pause` alone is not enough, because a paused clock jumps to the next timer whenever all tasks wait.
//! The tests of the server include this file too.

use std::{sync::mpsc, time::Duration};

/// After this real time, the clock begins to jump. A test that hangs then reaches its time limits and fails.
const STOPPED_MAX: Duration = Duration::from_secs(300);

/// While this exists, only `tokio::time::advance` moves the clock. It needs a runtime with one thread.
pub(crate) struct StoppedClock {
    _stopped: mpsc::Sender<()>,
}

impl StoppedClock {
    pub(crate) fn new() -> StoppedClock {
        let (stopped, dropped) = mpsc::channel();

        tokio::time::pause();
        // A paused clock does not jump while a blocking task runs.
        tokio::task::spawn_blocking(move || dropped.recv_timeout(STOPPED_MAX));
        StoppedClock { _stopped: stopped }
    }
}

impl Drop for StoppedClock {
    fn drop(&mut self) {
        tokio::time::resume();
    }
}
