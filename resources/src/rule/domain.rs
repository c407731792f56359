//! The DNS names in rules: an exact name such as `deb.example.org`, or a pattern such as `*.example.org`.
//!
//! A rule keeps a name as its author wrote it. All other functions here expect the form that [`canonical`] returns.

use serde::{Deserialize, Serialize};

/// Upper limit for the names in one rule of a policy. A command with more names writes several rules.
pub const PATTERNS_MAX: usize = 256;

/// The limits of DNS, in characters.
const NAME_MAX: usize = 253;
const LABEL_MAX: usize = 63;

/// The beginning of a pattern. It stands for one or more labels.
const WILDCARD: &str = "*.";

/// The DNS names by which hosts know the addresses of a packet.
#[derive(Clone, Debug, Default, PartialEq, Eq, Hash, Serialize, Deserialize)]
#[serde(default)]
pub struct AddressNames {
    /// The names in ingress rules that the server has looked up, and that resolve to the address of the client.
    pub source: Vec<String>,
    /// The names whose DNS responses have given the client the address of the server. If the client's host has forgotten the exact name,
    /// the entry is the pattern that matched it.
    pub destination: Vec<String>,
}

/// The name in lower case, and without the dot of the root.
pub fn canonical(text: &str) -> String {
    text.strip_suffix('.').unwrap_or(text).to_ascii_lowercase()
}

/// Checks a name or a pattern as a user has written it.
pub fn check(text: &str) -> Result<(), String> {
    let pattern = canonical(text);
    let name = pattern.strip_prefix(WILDCARD).unwrap_or(&pattern);
    let last_label = name.rsplit('.').next().unwrap_or_default();

    let why = if !name.is_ascii() {
        "has letters outside of ASCII; write the form with xn--, which the command idn2 prints"
    } else if name.contains('*') {
        "can have a star only as its first label, as in *.example.org"
    } else if crate::parse_net(name).is_some() {
        "is an address, not a name"
    } else if name.contains([':', '/']) {
        "must be only the name, without a scheme, a port or a path"
    } else if name.starts_with('.') {
        "begins with a dot; for all names in a domain, write a star before it, as in *.example.org"
    } else if name.len() > NAME_MAX || !name.split('.').all(is_label) {
        "must be labels of 1 to 63 letters, digits, - and _, with dots between them and 253 characters at most"
    } else if !pattern.contains('.') {
        "must be a complete name, as in deb.example.org; the search domains of a host do not apply"
    } else if last_label.starts_with(|first: char| first.is_ascii_digit()) {
        "has a last label that begins with a digit, which no name has"
    } else {
        return Ok(());
    };
    Err(why.to_owned())
}

/// Whether a text is an exact name in the canonical form. Such a text is safe in a terminal and in a command.
pub fn is_name(text: &str) -> bool {
    check(text).is_ok() && !is_wildcard(text) && canonical(text) == text
}

/// Whether a text can be a part of a name between two dots.
pub fn is_label(label: &str) -> bool {
    (1..=LABEL_MAX).contains(&label.len())
        && label.bytes().all(|byte| byte.is_ascii_alphanumeric() || matches!(byte, b'-' | b'_'))
}

/// Whether a pattern stands for many names.
pub fn is_wildcard(pattern: &str) -> bool {
    pattern.starts_with(WILDCARD)
}

/// Whether a name has this pattern. If `name` is a pattern too: whether all of its names have.
pub fn matches(pattern: &str, name: &str) -> bool {
    match pattern.strip_prefix('*') {
        Some(suffix) => name.ends_with(suffix),
        None => pattern == name,
    }
}

/// Whether one of the names has one of the patterns.
pub fn matches_any(patterns: &[String], names: &[String]) -> bool {
    names.iter().any(|name| patterns.iter().any(|pattern| matches(pattern, name)))
}

/// All patterns that match a name: the name itself, and a wildcard for each domain above it.
pub fn patterns_of(name: &str) -> impl Iterator<Item = String> {
    let wildcards = name.match_indices('.').map(|(dot, _)| format!("*{}", &name[dot..]));
    [name.to_owned()].into_iter().chain(wildcards)
}

/// Whether the list `wide` of one rule admits each address that the list `narrow` of another admits. An empty list is no condition.
pub fn covers(wide: &[String], narrow: &[String]) -> bool {
    let wide: Vec<String> = wide.iter().map(|text| canonical(text)).collect();
    wide.is_empty()
        || (!narrow.is_empty() && narrow.iter().all(|text| matches_any(&wide, &[canonical(text)])))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn wildcard_stands_for_one_or_more_labels() {
        for (name, expected) in [
            ("www.example.org", true),
            ("a.b.example.org", true),
            ("*.b.example.org", true),
            ("example.org", false),
            ("badexample.org", false),
            ("www.example.org.example.net", false),
        ] {
            assert_eq!(matches("*.example.org", name), expected, "{name}");
            assert_eq!(patterns_of(name).any(|pattern| pattern == "*.example.org"), expected, "{name}");
        }
        assert!(!matches("www.example.org", "*.example.org"));
    }

    #[test]
    fn errors_say_what_to_write() {
        for valid in
            ["Deb.Example.ORG.", "*.lan", "_http._tcp.example.org", "1password.example", "xn--bro-hoa.de"]
        {
            assert_eq!(check(valid), Ok(()), "{valid}");
        }
        for (text, expected) in [
            ("büro.example", "xn--"),
            ("*", "first label"),
            ("www.*.com", "first label"),
            ("*example.org", "first label"),
            ("192.0.2.1", "is an address"),
            ("2001:db8::1", "is an address"),
            ("https://example.org/", "without a scheme"),
            ("example.org:443", "without a scheme"),
            ("", "must be labels"),
            (".example.org", "as in *.example.org"),
            ("example.org ", "must be labels"),
            ("example.org..", "must be labels"),
            ("intranet", "complete name"),
            ("10.0.0.256", "begins with a digit"),
            ("192.168.1.1O", "begins with a digit"),
        ] {
            assert!(check(text).is_err_and(|why| why.contains(expected)), "{text}: {:?}", check(text));
        }
    }
}
