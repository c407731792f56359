//! The interfaces in rules and failsafe ports: a name such as `eth1`, or a prefix with a star such as `wg*`.

use crate::validate::name;

/// The pattern for all interfaces. A packet that has no interface on that side does not match it.
pub const ANY: &str = "*";

/// Upper limit for the patterns in one list. Each needs a rule in the kernel.
pub const PATTERNS_MAX: usize = 16;

/// Whether an interface has this pattern. If `name` is a pattern too: whether all of its interfaces have.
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

/// Checks a pattern. The error has the right form of what `ip link` prints and what iptables takes.
pub fn check(pattern: &str) -> Result<(), String> {
    if pattern == ANY {
        return Ok(());
    }
    if let Some(prefix) = pattern.strip_suffix('+') {
        return Err(format!("a prefix is written with a star: '{prefix}*'"));
    }
    if pattern.parse::<std::net::IpAddr>().is_ok() {
        return Err(
            "must be the name of an interface, not its address; `ip -br address` lists them".to_owned()
        );
    }
    if let Some((name, _)) = pattern.split_once(['@', ':']) {
        return Err(format!("packets have only the name of the interface itself: {name}"));
    }
    // nft counts the star as a character of the name.
    let name = pattern.strip_suffix('*').map_or(pattern.to_owned(), |prefix| format!("{prefix}0"));
    name::interface(&name).map_err(|why| format!("{why}; the last one can be '*'"))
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

    #[test]
    fn error_has_the_right_form() {
        for (pattern, expected) in [
            ("wg+", "'wg*'"),
            ("eth0.7@eth0", "itself: eth0.7"),
            ("eth0:1", "itself: eth0"),
            ("10.0.0.1", "not its address"),
            ("w*g", "the last one can be '*'"),
            ("fifteen-letters*", "1 to 15"),
            ("", "1 to 15"),
        ] {
            assert!(check(pattern).unwrap_err().contains(expected), "{pattern}");
        }
    }
}
