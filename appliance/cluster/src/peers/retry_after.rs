//! Parses the HTTP header `Retry-After` of RFC 9110, with which a proxy or the server of an address list asks for a pause.

use std::time::{Duration, SystemTime};

/// Upper limit for the pause. A longer one is probably a mistake.
const PAUSE_MAX: Duration = Duration::from_secs(7 * 24 * 60 * 60);

/// The pause that `value` asks for, either in seconds or as the date of its end. `date` is the header `Date` of the same response. If it is
/// present, it is used as the current time, because the clock of this host can be wrong.
pub fn parse(value: &str, date: Option<&str>) -> Option<Duration> {
    let value = value.trim();
    let pause = if value.bytes().all(|byte| byte.is_ascii_digit()) && !value.is_empty() {
        Duration::from_secs(value.parse().unwrap_or(u64::MAX))
    } else {
        let now =
            date.and_then(|date| httpdate::parse_http_date(date.trim()).ok()).unwrap_or_else(SystemTime::now);
        httpdate::parse_http_date(value).ok()?.duration_since(now).ok()?
    };
    Some(pause.min(PAUSE_MAX))
}

#[test]
fn pause_is_in_seconds_or_until_a_date() {
    let seconds = |value| parse(value, Some("Fri, 01 Jan 2027 12:00:00 GMT")).map(|pause| pause.as_secs());

    assert_eq!([" 120", "Fri, 01 Jan 2027 13:00:00 GMT"].map(seconds), [Some(120), Some(3_600)]);
    assert_eq!(seconds("99999999999999999999999"), Some(PAUSE_MAX.as_secs()));
    assert_eq!(["", "soon", "-1", "Fri, 01 Jan 2027 11:00:00 GMT"].map(seconds), [None; 4]);
}
