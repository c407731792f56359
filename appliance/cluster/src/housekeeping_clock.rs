//! The time by which the leader deletes expired rules, blocks, tokens and history.
//!
//! The kernel ends a timed rule by itself, so a late deletion does no harm. An early one opens all hosts for good. So this clock
//! is never ahead of the wall clock, and advances only as fast as the monotonic clock. It follows a jump of the wall clock only
//! after the new time has lasted for a day.

use std::sync::{Arc, Mutex, PoisonError};
use std::time::{Duration, Instant};

use appliance_storage::{Reader, Revision};
use time::OffsetDateTime;

use crate::clock::{self, EARLIEST};

/// A jump of the wall clock counts as a correction after this time.
const SETTLE_TIME: Duration = Duration::from_secs(24 * 60 * 60);

/// How many of the newest revisions are searched for a jump of the clock when the node starts.
const REVISIONS_READ: usize = 256;

/// Clones share their state.
#[derive(Clone)]
pub struct HousekeepingClock {
    reader: Reader,
    state: Arc<Mutex<State>>,
}

impl HousekeepingClock {
    /// Starts at the time of the last write, because the wall clock can be wrong from the boot on.
    pub fn new(reader: Reader) -> HousekeepingClock {
        let revisions = (1..=reader.revision().0).rev().take(REVISIONS_READ);
        let authors = revisions.filter_map(|revision| reader.author(Revision(revision)).ok()?);
        let writes: Vec<OffsetDateTime> = authors.map(|author| clock::from_ms(author.time)).collect();

        let start = trusted_write(&writes).unwrap_or_else(OffsetDateTime::now_utc);
        HousekeepingClock { reader, state: Arc::new(Mutex::new(State::new(start, Instant::now()))) }
    }

    /// A time that has certainly passed, unless the wall clock has been wrong for a day.
    pub fn now(&self) -> OffsetDateTime {
        let wall = clock::for_expiry(&self.reader, OffsetDateTime::now_utc());
        self.state.lock().unwrap_or_else(PoisonError::into_inner).read(wall, Instant::now())
    }
}

/// The time of the last write that no recent jump of a clock can have changed. `writes` has the times of the writes, the newest first.
///
/// Each long pause between two writes of the last day may really be a jump, so the result is the earliest time before such a pause.
fn trusted_write(writes: &[OffsetDateTime]) -> Option<OffsetDateTime> {
    let mut possible = writes.iter().copied().filter(|time| *time >= EARLIEST);
    let newest = possible.next()?;

    let mut trusted = newest;
    let mut later = newest;
    for earlier in possible {
        if !clock::agree(earlier, later) {
            trusted = trusted.min(earlier);
        }
        if newest - earlier > SETTLE_TIME {
            break;
        }
        later = earlier;
    }
    Some(trusted)
}

struct State {
    /// A trusted time, and the reading of the monotonic clock at that time.
    anchor: (OffsetDateTime, Instant),
    /// How far the wall clock is from the trusted time, and since when.
    offset: (time::Duration, Instant),
}

impl State {
    fn new(time: OffsetDateTime, instant: Instant) -> State {
        State { anchor: (time, instant), offset: (time::Duration::ZERO, instant) }
    }

    /// Returns the earlier of the wall clock and the trusted time. The wall clock becomes the trusted time once its offset has been steady
    /// for [`SETTLE_TIME`], or if the trusted time is impossible.
    fn read(&mut self, wall: OffsetDateTime, instant: Instant) -> OffsetDateTime {
        let trusted = self.anchor.0 + (instant - self.anchor.1);
        let (offset, since) = self.offset;

        let is_steady = clock::agree(wall, trusted + offset);
        if trusted < EARLIEST || (is_steady && instant - since >= SETTLE_TIME) {
            *self = State::new(wall, instant);
            return wall;
        }
        if !is_steady {
            self.offset = (wall - trusted, instant);
        }
        wall.min(trusted)
    }
}

#[cfg(test)]
mod tests {
    use time::macros::datetime;

    use super::*;
    use crate::rng::Rng;

    const START: OffsetDateTime = datetime!(2030-01-01 0:00 UTC);
    const HOUR: Duration = Duration::from_secs(60 * 60);

    #[test]
    fn no_jump_that_is_corrected_within_a_day_makes_the_clock_early() {
        for seed in 1..=200 {
            let mut rng = Rng::new(seed);
            let boot = Instant::now();
            let mut state = State::new(START, boot);
            let mut elapsed = Duration::ZERO;

            for _ in 0..20 {
                let hours = [-9_600, -9, 1, 9, 9_600][rng.below(5) as usize];
                let wrong_readings = rng.below(24);
                for reading in 0..wrong_readings + 1 + rng.below(30) {
                    elapsed += Duration::from_secs(1 + rng.below(HOUR.as_secs()));
                    let error = time::Duration::hours(if reading < wrong_readings { hours } else { 0 });

                    let now = state.read(START + elapsed + error, boot + elapsed);

                    assert!(now <= START + elapsed, "seed {seed}: {now} is early");
                    assert!(!error.is_zero() || now == START + elapsed, "seed {seed}: {now} is late");
                }
            }
        }
    }

    #[test]
    fn jump_counts_after_a_day_and_at_once_if_the_clock_was_not_set() {
        let boot = Instant::now();
        let later = START + time::Duration::days(400);
        let mut state = State::new(START, boot);

        assert_eq!(state.read(later, boot), START);
        assert_eq!(state.read(later + 23 * HOUR, boot + 23 * HOUR), START + 23 * HOUR);
        assert_eq!(state.read(later + 24 * HOUR, boot + 24 * HOUR), later + 24 * HOUR);
        assert_eq!(State::new(OffsetDateTime::UNIX_EPOCH, boot).read(START, boot), START);
    }

    #[test]
    fn writes_after_a_recent_jump_do_not_set_the_clock() {
        let start = |minutes: &[i64]| {
            let writes: Vec<_> =
                minutes.iter().map(|minutes| START + time::Duration::minutes(*minutes)).collect();
            trusted_write(&writes).map(|time| (time - START).whole_minutes())
        };

        assert_eq!(start(&[]), None);
        assert_eq!(start(&[5, 3, 0]), Some(5));
        assert_eq!(start(&[541, 540, 3, 0]), Some(3), "a clock in local time");
        assert_eq!(start(&[576_001, 576_000, 3, 0]), Some(3));
        assert_eq!(
            start(&[578_000, 576_001, 576_000, 0]),
            Some(576_001),
            "the new time has lasted for a day"
        );
    }
}
