//! Words the times of a view: relative to now on a terminal, as in `5 min ago`, and absolute in the plain style.

use appliance_resources::expiry::{EARLIEST, Time};

use super::words::duration;

/// Ages below this are "now".
const NOW_SECONDS: u64 = 5;

#[derive(Clone, Copy, Debug)]
pub(crate) struct Clock {
    pub(crate) now: Time,
    pub(crate) is_absolute: bool,
}

impl Clock {
    pub(crate) fn relative(now: impl Into<Time>) -> Clock {
        Clock { now: now.into(), is_absolute: false }
    }

    /// The moment that lies this many seconds back. It is relative in any style if the clock of this machine is not set.
    pub(crate) fn ago(self, seconds: impl Into<u64>) -> String {
        match seconds.into() {
            seconds if self.is_absolute && is_set(self.now) => {
                Time(self.now.0.saturating_sub(seconds)).to_string()
            }
            ..NOW_SECONDS => "now".to_owned(),
            seconds => format!("{} ago", duration(seconds)),
        }
    }

    /// A past time in RFC 3339. It stays as it is if that time or the clock of this machine is obviously wrong.
    pub(crate) fn since(self, time: &str) -> String {
        match time.parse::<Time>() {
            Ok(then) if !self.is_absolute && is_set(then) && then.0 <= self.now.0 + NOW_SECONDS => {
                self.ago(self.now.0.saturating_sub(then.0))
            }
            _ => time.to_owned(),
        }
    }

    /// The time that is left until `end`. It is `None` if the caller must show `end` itself.
    pub(crate) fn left(self, end: Time) -> Option<String> {
        (!self.is_absolute && is_set(self.now) && self.now < end).then(|| duration(end.0 - self.now.0))
    }

    /// `ends in 2 h`.
    pub(crate) fn ending(self, end: Time) -> String {
        match self.left(end) {
            Some(left) => format!("ends in {left}"),
            None if is_set(self.now) && end <= self.now => "has ended".to_owned(),
            None => format!("ends at {end}"),
        }
    }
}

/// Whether a time can come from a clock that is set, because it is not before the release of this program.
fn is_set(time: Time) -> bool {
    time >= EARLIEST.into()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn times_are_relative_only_on_a_terminal_with_a_clock() {
        let [earlier, now, later] = ["10", "12", "14"].map(|hour| format!("2027-01-01T{hour}:00:00Z"));
        let texts = |clock: Clock| {
            [clock.ago(7_200_u64), clock.since(&earlier), clock.ending(later.parse().unwrap())]
        };
        let terminal = Clock::relative(now.parse::<Time>().unwrap());
        let end = format!("ends at {later}");

        assert_eq!(texts(terminal), ["2 h ago", "2 h ago", "ends in 2 h"]);
        assert_eq!(texts(Clock { is_absolute: true, ..terminal }), [&*earlier, &earlier, &end]);
        for is_absolute in [false, true] {
            assert_eq!(texts(Clock { now: Time(9_000), is_absolute }), ["2 h ago", &earlier, &end]);
        }
        assert_eq!([terminal.since(&now), terminal.since(&later)], ["now", &later]);
        assert_eq!(terminal.ending(earlier.parse().unwrap()), "has ended");
    }
}
