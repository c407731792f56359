//! Exponential backoff with jitter, for the attempts to connect to a peer.

use std::time::Duration;

/// A wait time that doubles with each attempt, from `min` to `max`. Each wait is shortened by a random part of up to one half, so that
/// members that lost the same peer do not reconnect at the same moment.
#[derive(Clone, Debug)]
pub(crate) struct Backoff {
    min: Duration,
    max: Duration,
    next: Duration,
}

impl Backoff {
    pub(crate) fn new(min: Duration, max: Duration) -> Backoff {
        Backoff { min, max, next: min }
    }

    /// The time to wait now; `random` is a number from 0 to 1.
    pub(crate) fn next(&mut self, random: f64) -> Duration {
        let longest = self.next;
        self.next = (longest * 2).min(self.max);
        longest / 2 + (longest / 2).mul_f64(random)
    }

    /// Starts again with the shortest time, after a success.
    pub(crate) fn reset(&mut self) {
        self.next = self.min;
    }
}

/// A random number from 0 to 1, to spread pauses that many nodes begin at the same time. It is 0.5 if the system has no random numbers.
pub fn random_fraction() -> f64 {
    f64::from(getrandom::u32().unwrap_or(u32::MAX / 2)) / f64::from(u32::MAX)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn waits_double_up_to_the_maximum_and_start_again_after_a_success() {
        let (min, max) = (Duration::from_millis(100), Duration::from_secs(2));
        let mut backoff = Backoff::new(min, max);
        let longest: Vec<_> = (0..7).map(|_| backoff.next(1.0).as_millis()).collect();
        assert_eq!(longest, [100, 200, 400, 800, 1_600, 2_000, 2_000]);
        assert_eq!(backoff.next(0.0), max / 2, "at most half of it is random");
        backoff.reset();
        assert_eq!(backoff.next(0.0), min / 2);
    }
}
