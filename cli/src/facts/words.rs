//! Formats durations and counts for all views, such as `2:00` or `1,669 hosts`.

/// `40 s`, `5 min`, `3 h` or `2 d`, as on the web page.
pub(crate) fn duration(seconds: u64) -> String {
    let rounded = |unit: u64| seconds.saturating_add(unit / 2) / unit;

    // 3,570 s is 59.5 min, which would be rounded to `60 min`. Days begin at 48 h.
    match seconds {
        0..60 => format!("{seconds} s"),
        60..3_570 => format!("{} min", rounded(60)),
        3_570..172_800 => format!("{} h", rounded(3_600)),
        _ => format!("{} d", rounded(86_400)),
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
}
