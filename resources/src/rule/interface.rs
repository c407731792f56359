//! Matches and compares the interface *patterns* of rules and failsafe ports. A pattern is a name such as `eth1`, or a prefix with a star
//! such as `wg*`.

/// The pattern for all interfaces. A packet that has no interface on that side does not match it.
pub const ANY: &str = "*";

/// Upper limit for the patterns in one list. Each needs a rule in the kernel.
pub const PATTERNS_MAX: usize = 16;

/// Whether the interface `name` matches the pattern. If `name` is a pattern too: whether all interfaces that it stands for match.
pub fn matches(pattern: &str, name: &str) -> bool {
    match pattern.strip_suffix('*') {
        Some(prefix) => name.starts_with(prefix),
        None => pattern == name,
    }
}

/// Whether a list admits the interface of a packet. An empty list is no condition.
pub fn admits(patterns: &[String], name: Option<&str>) -> bool {
    patterns.is_empty() || name.is_some_and(|name| patterns.iter().any(|pattern| matches(pattern, name)))
}

/// Whether `wide` admits each packet that `narrow` admits.
pub fn covers(wide: &[String], narrow: &[String]) -> bool {
    wide.is_empty() || (!narrow.is_empty() && narrow.iter().all(|pattern| admits(wide, Some(pattern))))
}

/// Whether both lists can admit the same packet.
pub fn overlap(one: &[String], other: &[String]) -> bool {
    one.is_empty()
        || other.iter().any(|pattern| admits(one, Some(pattern)))
        || one.iter().any(|pattern| admits(other, Some(pattern)))
}

#[cfg(test)]
mod tests {
    use super::*;

    fn list(text: &str) -> Vec<String> {
        text.split_whitespace().map(str::to_owned).collect()
    }

    #[test]
    fn star_needs_an_interface() {
        assert!(admits(&list("*"), Some("eth0")) && admits(&[], None));
        assert!(!admits(&list("*"), None) && !admits(&list("eth1"), Some("eth10")));
    }

    #[test]
    fn lists_are_compared_by_their_interfaces() {
        for (wide, narrow, is_covered, has_overlap) in [
            ("wg*", "wg0 wg1*", true, true),
            ("wg0", "wg*", false, true),
            ("wg*", "eth0", false, false),
            ("", "eth0", true, true),
            ("*", "", false, true),
        ] {
            let (wide, narrow) = (list(wide), list(narrow));
            assert_eq!(
                (covers(&wide, &narrow), overlap(&wide, &narrow)),
                (is_covered, has_overlap),
                "{wide:?} {narrow:?}"
            );
        }
    }
}
