//! The speed of the clients. Most of a test is a wait for a timer or a process, and clients at full speed would take the CPU from the
//! nodes of all tests. So they are fast only when the test asks for that, which it does just before a failure.

use std::sync::atomic::{AtomicBool, AtomicUsize, Ordering};
use std::sync::{Condvar, Mutex};
use std::thread;
use std::time::{Duration, Instant};

use crate::eventually::within;
use crate::history::operation::Outcome;
use crate::rng::Rng;

/// The maximum pause between two requests of a client at full speed, in milliseconds.
const FAST_PAUSE_MS: u64 = 4;

/// The same at all other times.
const SLOW_PAUSE_MS: u64 = 1_200;

/// The clients stay fast for this time, so that the next step of the test meets requests in progress.
const FAST_AFTERWARDS: Duration = Duration::from_millis(100);

/// The writes that [`Load::wait_for_writes`] waits for. The clients need about 40 requests for them.
const WRITES: usize = 8;

/// The time limit for a number of requests or writes.
const TIMEOUT: Duration = Duration::from_secs(180);

/// Sets the speed of the clients, and counts their requests.
#[derive(Default)]
pub struct Load {
    is_fast: AtomicBool,
    fast_until: Mutex<Option<Instant>>,
    became_fast: Condvar,
    requests: AtomicUsize,
    writes: AtomicUsize,
}

impl Load {
    /// Runs the clients at full speed until the nodes have acknowledged some more writes.
    pub fn wait_for_writes(&self) {
        self.wait_for("acknowledged writes", &self.writes, WRITES);
    }

    /// Runs the clients at full speed for this number of requests, whatever their outcomes are.
    pub fn wait_for_requests(&self, count: usize) {
        self.wait_for("requests", &self.requests, count);
    }

    /// Runs the clients at full speed during `f`.
    pub fn at_full_speed<T>(&self, f: impl FnOnce() -> T) -> T {
        self.is_fast.store(true, Ordering::SeqCst);
        self.became_fast.notify_all();

        let result = f();

        *self.fast_until.lock().expect("the lock") = Some(Instant::now() + FAST_AFTERWARDS);
        self.is_fast.store(false, Ordering::SeqCst);
        result
    }

    /// Counts a request of a client, and returns when the client may send the next one.
    pub(super) fn pause_after(&self, outcome: &Outcome, rng: &mut Rng) {
        self.requests.fetch_add(1, Ordering::SeqCst);
        if matches!(outcome, Outcome::Written { .. }) {
            self.writes.fetch_add(1, Ordering::SeqCst);
        }

        thread::sleep(Duration::from_millis(rng.below(FAST_PAUSE_MS + 1)));

        let pause = Duration::from_millis(rng.below(SLOW_PAUSE_MS + 1));
        let is_slow = |fast_until: &mut Option<Instant>| {
            !self.is_fast.load(Ordering::SeqCst) && fast_until.is_none_or(|end| end < Instant::now())
        };
        drop(self.became_fast.wait_timeout_while(self.fast_until.lock().expect("the lock"), pause, is_slow));
    }

    fn wait_for(&self, what: &str, counter: &AtomicUsize, count: usize) {
        let before = counter.load(Ordering::SeqCst);
        let added = || counter.load(Ordering::SeqCst) - before;
        self.at_full_speed(|| within(TIMEOUT, &format!("{count} {what}"), added, |added| *added >= count));
    }
}
