//! Parses the durations on the command line (`90s`, `1h30m`, `500ms`, `30d`), and formats durations for tables.

use std::time::Duration;

use appliance_resources::parse_duration;

const DAY: Duration = Duration::from_secs(24 * 60 * 60);

/// Parses a Go duration. Days can stand before it: `30d`, `1d12h`.
pub(crate) fn parse(text: &str) -> Result<Duration, String> {
    let (days, rest) = match text.split_once('d') {
        Some((days, "")) => (days, "0"),
        Some(parts) => parts,
        None => ("0", text),
    };
    let days = days.parse().ok().and_then(|days| DAY.checked_mul(days));
    let total = days.zip(parse_duration(rest)).and_then(|(days, rest)| days.checked_add(rest));
    total.ok_or_else(|| "not a duration; examples are 90s, 15m, 1h30m and 30d".to_string())
}

/// Parses `--timeout`: a duration up to one day. A number without a unit means seconds.
pub(crate) fn parse_timeout(text: &str) -> Result<Duration, String> {
    let timeout = text.parse().map(Duration::from_secs).or_else(|_| parse(text));
    let timeout = timeout.ok().filter(|timeout| *timeout <= DAY);
    timeout.ok_or_else(|| "must be a duration of at most 24h; examples are 90s and 5m".to_string())
}

/// Formats a duration in one unit, for tables: `40ms`, `119s`, `2m`.
pub(crate) fn humanize(milliseconds: u64) -> String {
    let seconds = milliseconds / 1_000;
    match seconds {
        0 => format!("{milliseconds}ms"),
        1..=119 => format!("{seconds}s"),
        120..=7_199 => format!("{}m", seconds / 60),
        7_200..=172_799 => format!("{}h", seconds / 3_600),
        _ => format!("{}d", seconds / 86_400),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn durations_are_go_durations_with_days() {
        let cases = [
            ("10s", 10_000),
            ("1h30m", 5_400_000),
            ("500ms", 500),
            ("2d", 172_800_000),
            ("1d12h", 129_600_000),
        ];
        for (text, milliseconds) in cases {
            assert_eq!(parse(text), Ok(Duration::from_millis(milliseconds)), "{text}");
        }
        for text in ["", "10", "s", "d", "-1s", "1x", "99999999999999999999s", "99999999999d"] {
            parse(text).unwrap_err();
        }
    }

    #[test]
    fn timeout_is_limited_to_one_day() {
        for (text, seconds) in [("90", 90), ("1m", 60), ("0", 0), ("24h", 86_400)] {
            assert_eq!(parse_timeout(text), Ok(Duration::from_secs(seconds)), "{text}");
        }
        for text in ["86401", "25h", "99999999999999999999", "soon"] {
            let error = parse_timeout(text).unwrap_err();
            assert!(error.contains("at most 24h"), "{text}: {error}");
        }
    }

    #[test]
    fn humanize_uses_one_unit() {
        let cases = [(40, "40ms"), (1_900, "1s"), (119_000, "119s"), (120_000, "2m"), (7_200_000, "2h")];
        for (milliseconds, expected) in cases {
            assert_eq!(humanize(milliseconds), expected);
        }
        assert_eq!(humanize(90 * 86_400_000), "90d");
    }
}
