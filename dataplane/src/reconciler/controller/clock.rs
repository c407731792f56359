//! The time as the controller receives it.
//!
//! A trial must end on time even if the host sleeps in between, but [`Instant`] and the timers of the kernel's sets stop during a
//! suspend. So each reading also says how long the host has been suspended.

use std::time::Duration;

use tokio::time::Instant;

/// Two clocks cannot be read at the same moment, so a shorter difference between them is no suspend.
const SUSPEND_MIN: Duration = Duration::from_secs(1);

/// One reading of the clocks.
#[derive(Clone, Copy)]
pub(crate) struct Now {
    instant: Instant,
    /// How long the host was suspended since its boot.
    suspended: Duration,
    /// What an end-to-end test has added to the timer of the running trial.
    skipped: Duration,
}

/// A point in time, for which the time in suspend counts.
#[derive(Clone, Copy)]
pub(super) struct Deadline {
    at: Instant,
    /// [`Now::suspended`] when the deadline was set.
    suspended: Duration,
}

impl Now {
    pub(crate) fn new(instant: Instant, suspended: Duration, skipped: Duration) -> Now {
        Now { instant, suspended, skipped }
    }

    pub(super) fn instant(self) -> Instant {
        self.instant
    }

    pub(super) fn after(self, duration: Duration) -> Deadline {
        Deadline { at: self.instant + duration, suspended: self.suspended }
    }

    pub(super) fn until(self, deadline: Deadline) -> Duration {
        let suspended = self.suspended.saturating_sub(deadline.suspended);
        let suspended = if suspended < SUSPEND_MIN { Duration::ZERO } else { suspended };

        deadline.at.saturating_duration_since(self.instant).saturating_sub(suspended + self.skipped)
    }

    /// Whether a timer of the kernel that was set to this deadline has expired.
    pub(super) fn has_kernel_reached(self, deadline: Deadline) -> bool {
        deadline.at <= self.instant
    }
}
