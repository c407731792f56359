//! Chooses how the YAML writer writes a string: plain, in single quotes, in double quotes, or as a block.
//!
//! The result is that of Go's YAML package, which Calico's tools use. It uses double quotes if a reader of YAML 1.1 or
//! 1.2 would take the text for another type, and single quotes if a character has a special meaning.

use serde_json::Value;

/// How a string is written.
#[derive(Debug, PartialEq, Eq)]
pub(super) enum Style {
    Plain,
    Single,
    Double,
    /// A literal block, for text of several lines.
    Block,
}

pub(super) fn style(text: &str) -> Style {
    if text.chars().any(needs_escape) {
        return Style::Double;
    }
    if text.contains('\n') {
        return if fits_in_block(text) { Style::Block } else { Style::Double };
    }
    if reads_as_another_type(text) {
        return Style::Double;
    }
    if has_special_meaning(text) { Style::Single } else { Style::Plain }
}

/// Whether the character can be written only in double quotes.
fn needs_escape(letter: char) -> bool {
    let line_break = matches!(letter, '\u{85}' | '\u{2028}' | '\u{2029}');
    (letter.is_control() && letter != '\n') || line_break || letter == '\u{feff}'
}

/// Whether a block preserves the text. No line may look like indentation, or end with a space.
fn fits_in_block(text: &str) -> bool {
    !text.starts_with([' ', '\n']) && !text.ends_with("\n\n") && !text.lines().any(|line| line.ends_with(' '))
}

fn reads_as_another_type(text: &str) -> bool {
    const WORDS: &[&str] =
        &["", "~", "null", "true", "false", "yes", "no", "on", "off", "y", "n", "<<", "=", ".inf", ".nan"];
    let bare = text.trim_start_matches(['+', '-']);
    WORDS.contains(&text.to_ascii_lowercase().as_str())
        || bare.eq_ignore_ascii_case(".inf")
        || is_number(bare)
        || is_timestamp(text)
}

/// Any notation of a number in YAML 1.1 or 1.2: decimal, hexadecimal, octal, binary, base 60, with underscores.
fn is_number(text: &str) -> bool {
    let digits = text.replace('_', "");
    for (prefix, radix) in [("0x", 16), ("0X", 16), ("0o", 8), ("0O", 8), ("0b", 2), ("0B", 2)] {
        if let Some(rest) = digits.strip_prefix(prefix) {
            return !rest.is_empty() && rest.chars().all(|digit| digit.is_digit(radix));
        }
    }
    let begins_with_digit = digits.trim_start_matches('.').starts_with(|first: char| first.is_ascii_digit());
    begins_with_digit && (is_base_60(&digits) || digits.parse::<f64>().is_ok())
}

/// A number such as `1:30`, which is 90 in YAML 1.1. `80:90` is text, because 90 is not a digit in base 60.
fn is_base_60(text: &str) -> bool {
    let (whole, _fraction) = text.split_once('.').unwrap_or((text, ""));
    let Some((first, rest)) = whole.split_once(':') else { return false };
    let is_digit = |part: &str| part.len() <= 2 && part.parse::<u8>().is_ok_and(|value| value < 60);
    first.bytes().all(|byte| byte.is_ascii_digit()) && rest.split(':').all(is_digit)
}

/// A date such as `2026-01-02`, with or without a time.
fn is_timestamp(text: &str) -> bool {
    let date: Vec<&str> = text.splitn(3, '-').collect();
    let [year, month, rest] = date.as_slice() else { return false };
    let digits = |text: &str| !text.is_empty() && text.bytes().all(|byte| byte.is_ascii_digit());
    let day = rest.split(['T', 't', ' ']).next().unwrap_or_default();
    year.len() == 4 && digits(year) && digits(month) && month.len() <= 2 && digits(day) && day.len() <= 2
}

/// Whether YAML gives a part of the plain text another meaning, such as a comment.
fn has_special_meaning(text: &str) -> bool {
    let mut letters = text.chars();
    let first = letters.next().unwrap_or_default();
    let second = letters.next();
    let begins_with_indicator = match first {
        '#' | ',' | '[' | ']' | '{' | '}' | '&' | '*' | '!' | '|' | '>' | '\'' | '"' | '%' | '@' | '`' => {
            true
        }
        '-' | '?' | ':' => second.is_none_or(|second| second == ' '),
        _ => false,
    };
    begins_with_indicator
        || text.starts_with([' '])
        || text.ends_with([' ', ':'])
        || text.starts_with("---")
        || text.starts_with("...")
        || text.contains(": ")
        || text.contains(" #")
}

/// The text in double quotes, as in JSON. YAML has more characters that need an escape sequence.
pub(super) fn double_quoted(text: &str) -> String {
    let escape = |letter: char| match needs_escape(letter) {
        true => format!("\\u{:04x}", u32::from(letter)),
        false => letter.to_string(),
    };
    Value::from(text).to_string().chars().map(escape).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn strings_are_quoted_only_if_necessary() {
        for (text, expected) in [
            ("role == 'web'", Style::Plain),
            ("all()", Style::Plain),
            ("10.0.0.1", Style::Plain),
            ("10.0.0.0/8", Style::Plain),
            ("fd00::1", Style::Plain),
            ("::1", Style::Plain),
            ("80:90", Style::Plain),
            ("8000:8080", Style::Plain),
            ("20:30", Style::Double),
            ("a:b", Style::Plain),
            ("*", Style::Single),
            ("fd00::", Style::Single),
            ("a: b", Style::Single),
            ("a #b", Style::Single),
            ("- a", Style::Single),
            ("!has(a)", Style::Single),
            ("'x'", Style::Single),
            ("42", Style::Double),
            ("-1.5", Style::Double),
            ("1e3", Style::Double),
            ("1_000", Style::Double),
            ("0x1f", Style::Double),
            ("", Style::Double),
            ("yes", Style::Double),
            ("Null", Style::Double),
            ("2026-01-01T00:00:00Z", Style::Double),
            ("2026-01-01", Style::Double),
            ("a\tb", Style::Double),
            ("a\nb\n", Style::Block),
            ("a \nb", Style::Double),
            ("5f0c7f7e-1111-4222-8333-444455556666", Style::Plain),
        ] {
            assert_eq!(style(text), expected, "{text:?}");
        }
    }
}
