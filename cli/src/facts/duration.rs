//! Formats a length of time for people, rounded to one unit.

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
