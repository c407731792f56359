//! Recognises the node names that older releases have misread in the configuration file.
//!
//! Their YAML reader took `node-name: 007` for the number 7.0, and `node-name: no` for false. A data directory can belong to a node with
//! such a name. The node must keep that name, because its endpoints have it in `spec.node`.

use serde_json::Value;

/// The name that an older release has made of this text in the configuration file. `None` if that is the text itself.
pub(crate) fn misread_name(typed: &str) -> Option<String> {
    let lower = typed.to_ascii_lowercase();
    let (prefix, digits) = lower.split_at_checked(2).unwrap_or_default();
    let integer = |digits: &str, radix| {
        let is_plain = digits.split('_').all(|part| !part.is_empty() && !part.starts_with('+'));
        u64::from_str_radix(&digits.replace('_', ""), radix).ok().filter(|_| is_plain).map(Value::from)
    };
    let value = match (lower.as_str(), prefix) {
        ("y" | "yes" | "on" | "true", _) => Some(true.into()),
        ("n" | "no" | "off" | "false", _) => Some(false.into()),
        (_, "0x") => integer(digits, 16),
        (_, "0o") => integer(digits, 8),
        (_, "0b") => integer(digits, 2),
        _ => integer(&lower, 10).filter(|_| !lower.starts_with('0') || lower == "0"),
    };
    let float = || lower.parse::<f64>().ok().filter(|number| number.is_finite()).map(Value::from);
    value.or_else(float).map(|value| value.to_string()).filter(|misread| misread != typed)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn names_are_misread_as_by_the_reader_of_earlier_versions() {
        let mut texts = vec![String::new()];
        for _ in 0..4 {
            texts.extend(
                texts
                    .clone()
                    .iter()
                    .flat_map(|text| "018xXobeE._-".chars().map(move |next| format!("{text}{next}"))),
            );
            texts.sort();
            texts.dedup();
        }
        texts.extend(
            "y N No oFF TRUE yes inf nan null 1e400 1e21 18446744073709551616 10.0.0.1"
                .split(' ')
                .map(str::to_owned),
        );
        // No node name begins with another character.
        for typed in texts.iter().filter(|text| text.starts_with(|first: char| first.is_ascii_alphanumeric()))
        {
            let old = serde_saphyr::from_str::<Value>(typed)
                .ok()
                .filter(|value| value.is_boolean() || value.is_number());
            assert_eq!(
                misread_name(typed),
                old.map(|value| value.to_string()).filter(|old| old != typed),
                "{typed}"
            );
        }
    }
}
