//! Limits the log lines that unauthenticated clients can cause.

use std::sync::{Mutex, PoisonError};
use std::time::{Duration, Instant};

/// Lines in one [`PERIOD`].
const LINES_MAX: u32 = 60;

const PERIOD: Duration = Duration::from_secs(60);

/// Counts the lines of one kind. It holds the start of the current period, and the number of lines since.
#[derive(Debug)]
pub struct LogLimit(Mutex<(Instant, u32)>);

impl Default for LogLimit {
    fn default() -> LogLimit {
        LogLimit(Mutex::new((Instant::now(), 0)))
    }
}

impl LogLimit {
    /// Counts a line and returns whether it may be logged.
    pub fn allows(&self) -> bool {
        self.allows_at(Instant::now())
    }

    fn allows_at(&self, now: Instant) -> bool {
        let (start, lines) = &mut *self.0.lock().unwrap_or_else(PoisonError::into_inner);
        if now.saturating_duration_since(*start) > PERIOD {
            (*start, *lines) = (now, 0);
        }

        *lines = lines.saturating_add(1);
        *lines <= LINES_MAX
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn lines_are_limited_for_each_period() {
        let limit = LogLimit::default();
        let allowed = |at| (0..100).filter(|_| limit.allows_at(at)).count();
        let now = Instant::now();
        assert_eq!((allowed(now), allowed(now + PERIOD / 2)), (60, 0));
        assert_eq!(allowed(now + 2 * PERIOD), 60);
    }
}
