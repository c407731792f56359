//! Formats times and counts for all views, such as `5 min ago` or `1,669 hosts`.

use appliance_resources::expiry::{EARLIEST, Time};

pub(crate) use crate::facts::duration::duration;

/// Ages below this are "now".
const NOW_SECONDS: u64 = 5;

/// `now`, or `5 min`.
pub(crate) fn age(seconds: u64) -> String {
    if seconds < NOW_SECONDS { "now".to_owned() } else { duration(seconds) }
}

/// `now`, or `5 min ago`.
pub(crate) fn ago(seconds: u64) -> String {
    if seconds < NOW_SECONDS { "now".to_owned() } else { format!("{} ago", duration(seconds)) }
}

/// How long ago a time in RFC 3339 was. If that time or the clock of this machine is obviously wrong, the result is the time itself.
pub(crate) fn since(time: &str, now: Time) -> String {
    match time.parse::<Time>() {
        Ok(then) if is_set(then) && then.0 <= now.0.saturating_add(NOW_SECONDS) => {
            ago(now.0.saturating_sub(then.0))
        }
        _ => time.to_owned(),
    }
}

/// The time that is left until `end`. `None` if the clock of this machine is not set, or if the end has passed.
pub(crate) fn left(end: Time, now: Time) -> Option<String> {
    (is_set(now) && now < end).then(|| duration(end.0 - now.0))
}

/// `ends in 2 h`.
pub(crate) fn ending(end: Time, now: Time) -> String {
    match left(end, now) {
        Some(left) => format!("ends in {left}"),
        None if is_set(now) => "has ended".to_owned(),
        None => format!("ends at {end}"),
    }
}

/// `2:00`.
pub(crate) fn countdown(seconds: u64) -> String {
    format!("{}:{:02}", seconds / 60, seconds % 60)
}

/// `1 host` or `1,669 hosts`.
pub(crate) fn many(count: impl TryInto<u64>, one: &str, several: &str) -> String {
    let count: u64 = count.try_into().unwrap_or(u64::MAX);
    format!("{} {}", number(count), if count == 1 { one } else { several })
}

/// `1,669`.
pub(crate) fn number(value: u64) -> String {
    if value < 1_000 { value.to_string() } else { format!("{},{:03}", number(value / 1_000), value % 1_000) }
}

/// Whether a time can come from a clock that is set, because it is not before the release of this program.
fn is_set(time: Time) -> bool {
    time >= EARLIEST.into()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn durations_have_one_rounded_unit() {
        assert_eq!(
            [59, 89, 90, 3_599, 7_100, 200_000].map(duration),
            ["59 s", "1 min", "2 min", "1 h", "2 h", "2 d"]
        );
    }

    #[test]
    fn wrong_clock_gives_no_relative_time() {
        let time = |text: &str| text.parse::<Time>().unwrap();
        let now = time("2027-01-01T12:00:00Z");
        let without_clock = time("1970-01-01T00:01:00Z");

        assert_eq!(since("2027-01-01T11:55:00Z", now), "5 min ago");
        assert_eq!(since("1970-01-01T00:00:30Z", now), "1970-01-01T00:00:30Z");
        assert_eq!(since("2027-01-01T11:55:00Z", without_clock), "2027-01-01T11:55:00Z");
        assert_eq!(ending(now, without_clock), "ends at 2027-01-01T12:00:00Z");
    }
}
