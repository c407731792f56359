//! Slows down a node that the cluster keeps rejecting, for example after a restore.
//!
//! Each attempt costs a TLS handshake, and a device on a metered link may stay rejected for weeks. All tasks that connect to the cluster
//! take their pause from here. It grows with the time since the first rejection, so a short problem causes only a short delay.

use std::time::{Duration, SystemTime};

use tokio::sync::watch;
use tokio::time::{Instant, sleep, timeout_at};

/// A rejection can be part of a recovery or a restart, so the usual pace continues for this time.
const GRACE: Duration = Duration::from_secs(20);

/// The longest pause. A device follows the cluster again within this time after the cause is repaired.
const PAUSE_MAX: Duration = Duration::from_secs(30 * 60);

/// How often a pause compares the wall clock with the monotonic clock.
const CLOCK_CHECK_INTERVAL: Duration = Duration::from_secs(2);

/// A larger step of the wall clock ends a pause, because certificates may be valid at the new time.
const CLOCK_STEP_MIN: Duration = Duration::from_secs(60);

/// A rejection that comes later than this after the end of a pause begins a new series.
const SERIES_GAP: Duration = Duration::from_secs(2 * 60);

/// The pause after the rejections since the last accepted connection. Each task that pauses subscribes to the channel.
#[derive(Default)]
pub(crate) struct RejectionBackoff(watch::Sender<Option<Series>>);

/// Rejections that have followed each other.
#[derive(Clone, Copy)]
struct Series {
    first: Instant,
    /// The end of the pause after the last rejection. Attempts that reach nobody do not move it, so an outage causes no pause.
    next_attempt: Instant,
}

impl RejectionBackoff {
    /// Notes a rejection that another attempt will not change.
    pub(crate) fn note(&self) {
        let now = Instant::now();

        self.0.send_modify(|series| {
            let continued = series.filter(|series| now < series.next_attempt + SERIES_GAP);
            let first = continued.map_or(now, |series| series.first);

            *series = Some(Series { first, next_attempt: now + pause_after(now - first) });
        });
    }

    /// Ends all pauses, because a member has accepted this node.
    pub(crate) fn clear(&self) {
        self.0.send_if_modified(|series| series.take().is_some());
    }

    /// Waits until the next attempt is due. Returns at once unless this node is rejected.
    pub(crate) async fn pause(&self) {
        let mut series = self.0.subscribe();
        let Some(Series { next_attempt, .. }) = *series.borrow() else { return };

        let ends_early = async {
            tokio::select! {
                _ = series.wait_for(Option::is_none) => {}
                () = clock_step() => self.clear(),
            }
        };
        let _ = timeout_at(next_attempt, ends_early).await;
    }
}

fn pause_after(rejected_for: Duration) -> Duration {
    if rejected_for < GRACE { Duration::ZERO } else { (2 * rejected_for).min(PAUSE_MAX) }
}

/// Returns when somebody has set the wall clock.
async fn clock_step() {
    loop {
        let before = SystemTime::now();
        sleep(CLOCK_CHECK_INTERVAL).await;

        if before.elapsed().unwrap_or_else(|backwards| backwards.duration()) > CLOCK_STEP_MIN {
            return;
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test(start_paused = true)]
    async fn rejected_node_makes_few_attempts_in_a_day() {
        let rejected = RejectionBackoff::default();
        let start = Instant::now();

        let mut minutes = Vec::new();
        while start.elapsed() < Duration::from_secs(24 * 3_600) {
            rejected.note();
            minutes.push(start.elapsed().as_secs() / 60);
            sleep(Duration::from_secs(5)).await;
            rejected.pause().await;
        }

        assert_eq!(minutes[..10], [0, 0, 0, 0, 0, 1, 3, 9, 27, 57][..]);
        assert!(minutes.len() < 60, "{minutes:?}");
    }

    #[tokio::test(start_paused = true)]
    async fn outage_after_a_rejection_causes_no_pause() {
        let rejected = RejectionBackoff::default();
        rejected.note();
        sleep(PAUSE_MAX).await;

        let start = Instant::now();
        rejected.pause().await;
        rejected.note();
        rejected.pause().await;

        assert_eq!(start.elapsed(), Duration::ZERO);
    }

    #[tokio::test(start_paused = true)]
    async fn connection_ends_the_pause_of_other_tasks() {
        let rejected = RejectionBackoff::default();
        rejected.note();
        sleep(SERIES_GAP / 2).await;
        rejected.note();

        let start = Instant::now();
        let connect = async {
            sleep(GRACE).await;
            rejected.clear();
        };
        tokio::join!(rejected.pause(), connect);
        rejected.pause().await;

        assert_eq!(start.elapsed(), GRACE);
    }
}
