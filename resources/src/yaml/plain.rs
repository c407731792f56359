//! Interprets the *plain scalars* of YAML, which are the values without quotes, as null, a boolean, a number or a string.

use serde_json::{Number, Value};

/// The value if no schema gives it a type, by the rules of YAML 1.2. Only `true` and `false` are booleans, so `enabled: yes` is a string.
pub(super) fn resolve(text: &str) -> Value {
    if is_null(text) {
        Value::Null
    } else if text.eq_ignore_ascii_case("true") || text.eq_ignore_ascii_case("false") {
        Value::Bool(text.eq_ignore_ascii_case("true"))
    } else {
        number(text).map_or_else(|| text.into(), Value::Number)
    }
}

pub(super) fn is_null(text: &str) -> bool {
    text == "~" || text.eq_ignore_ascii_case("null")
}

/// The value of a text in a boolean field. It can have the words of YAML 1.1, which Calico's tools read.
pub fn boolean(text: &str) -> Option<bool> {
    match text.to_ascii_lowercase().as_str() {
        "true" | "yes" | "y" | "on" => Some(true),
        "false" | "no" | "n" | "off" => Some(false),
        _ => None,
    }
}

/// The value of a text in a numeric field. As in YAML 1.2, leading zeros do not make a number octal.
pub fn number(text: &str) -> Option<Number> {
    let unsigned = text.strip_prefix(['+', '-']).unwrap_or(text);
    if !unsigned.starts_with(|first: char| first.is_ascii_digit() || first == '.') {
        return None;
    }

    let (radix, digits) = match unsigned.split_at_checked(2) {
        Some(("0x" | "0X", digits)) => (16, digits),
        Some(("0o" | "0O", digits)) => (8, digits),
        Some(("0b" | "0B", digits)) => (2, digits),
        _ => (10, unsigned),
    };

    // Underscores may separate groups of digits, as in `1_000`.
    let is_group = |group: &str| !group.is_empty() && group.chars().all(|digit| digit.is_digit(radix));
    if digits.split('_').all(is_group)
        && let Ok(magnitude) = i128::from_str_radix(&digits.replace('_', ""), radix)
        && let Some(integer) = Number::from_i128(if text.starts_with('-') { -magnitude } else { magnitude })
    {
        return Some(integer);
    }
    Number::from_f64(text.parse().ok()?)
}
