//! Repeats a check until it succeeds or a time limit is reached. Tests wait only in this way.

use std::fmt::Debug;
use std::thread;
use std::time::{Duration, Instant};

/// The time limit only ends a test that would hang, so it is long enough for an overloaded machine. A healthy system needs milliseconds.
pub const TIMEOUT: Duration = Duration::from_secs(60);

/// The time between two attempts is a quarter of the wait so far, within these limits. Many attempts start a process, and would
/// otherwise take the CPU from the other tests.
const PAUSE_MIN: Duration = Duration::from_millis(25);
const PAUSE_MAX: Duration = Duration::from_millis(400);

/// Repeats `ask` until `accept` returns true, and returns the answer.
///
/// # Panics
/// After [`TIMEOUT`]. The message has `what` and the last answer.
pub fn eventually<T: Debug>(what: &str, ask: impl FnMut() -> T, accept: impl Fn(&T) -> bool) -> T {
    within(TIMEOUT, what, ask, accept)
}

/// The same with another time limit, for work that takes seconds.
///
/// # Panics
/// After `timeout`.
pub fn within<T: Debug>(
    timeout: Duration,
    what: &str,
    mut ask: impl FnMut() -> T,
    accept: impl Fn(&T) -> bool,
) -> T {
    let start = Instant::now();
    loop {
        // The last attempt begins after the time limit, so that one slow attempt cannot use up the time.
        let is_last = start.elapsed() >= timeout;
        let answer = ask();
        if accept(&answer) {
            return answer;
        }

        assert!(!is_last, "waited {timeout:?} for {what}; the last answer was {answer:#?}");
        pause(start);
    }
}

/// Sleeps between two attempts of a wait that began at `start`.
pub(crate) fn pause(start: Instant) {
    thread::sleep((start.elapsed() / 4).clamp(PAUSE_MIN, PAUSE_MAX));
}

/// Repeats `ask` until it returns true.
///
/// # Panics
/// After [`TIMEOUT`].
pub fn eventually_true(what: &str, ask: impl FnMut() -> bool) {
    eventually(what, ask, |yes| *yes);
}
