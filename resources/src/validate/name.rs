//! The rules for names of resources, labels, ports and interfaces. Each returns the reason if a name is invalid.

/// Maximum length of the name of a resource.
const NAME_BYTES_MAX: usize = 253;
/// Maximum length of a DNS label, and of the name part of a label key.
const LABEL_BYTES_MAX: usize = 63;
/// Maximum length of an interface name in the kernel.
const INTERFACE_BYTES_MAX: usize = 15;
/// Maximum length of a port name, as in Kubernetes.
const PORT_NAME_BYTES_MAX: usize = 15;

const LABEL_REGEX: &str = "[a-z0-9]([-a-z0-9]*[a-z0-9])?";

/// DNS labels with dots between them, for network sets, nodes and configurations.
pub fn subdomain(text: &str) -> Result<(), String> {
    within("name", text, NAME_BYTES_MAX)?;
    if !text.split('.').all(is_dns_label) {
        return Err(format!(
            "name must consist of lower case alphanumeric characters, '-' or '.' (regex: {LABEL_REGEX}(\\.{LABEL_REGEX})*)"
        ));
    }
    Ok(())
}

/// A DNS label, for tiers and namespaces.
pub fn dns_label(text: &str) -> Result<(), String> {
    within("name", text, LABEL_BYTES_MAX)?;
    if !is_dns_label(text) {
        return Err(format!(
            "name must consist of lower case alphanumeric characters or '-' (regex: {LABEL_REGEX})"
        ));
    }
    Ok(())
}

/// One DNS label, or two with a dot between them, for global policies. The first may be the tier.
pub fn policy(text: &str) -> Result<(), String> {
    within("name", text, NAME_BYTES_MAX)?;
    if text.split('.').count() > 2 || !text.split('.').all(is_dns_label) {
        return Err(format!(
            "name must consist of lower case alphanumeric characters or '-', with at most one '.' (regex: \
             {LABEL_REGEX}(\\.{LABEL_REGEX})?)"
        ));
    }
    Ok(())
}

/// Letters in any case, digits, `.`, `_` and `-`, starting with a letter or digit, for endpoints and profiles. This
/// allows more than the current Calico, because its older documents use names like `PROF` and `my_host-eth0`.
pub fn endpoint(text: &str) -> Result<(), String> {
    within("name", text, NAME_BYTES_MAX)?;
    let begins = text.starts_with(|first: char| first.is_ascii_alphanumeric());
    if !begins || !text.bytes().all(is_qualified_byte) {
        return Err(
            "name must consist of alphanumeric characters, '-', '_' or '.', and begin with an alphanumeric \
                    character (regex: [a-zA-Z0-9][a-zA-Z0-9_.-]*)"
                .to_owned(),
        );
    }
    Ok(())
}

/// `[a-zA-Z0-9]([-a-zA-Z0-9]*[a-zA-Z0-9])?`, for containers.
pub fn container(text: &str) -> Result<(), String> {
    let has_legal_bytes = text.bytes().all(|byte| byte.is_ascii_alphanumeric() || byte == b'-');
    if !has_legal_bytes || !has_alphanumeric_ends(text) {
        return Err(
            "must consist of alphanumeric characters or '-', with an alphanumeric character at each end"
                .to_owned(),
        );
    }
    within("container id", text, NAME_BYTES_MAX)
}

/// An interface name that the kernel accepts.
pub fn interface(text: &str) -> Result<(), String> {
    if text.is_empty() || text.len() > INTERFACE_BYTES_MAX || !text.bytes().all(is_qualified_byte) {
        return Err(format!(
            "must be an interface name: 1 to {INTERFACE_BYTES_MAX} letters, digits, '_', '.' or '-'"
        ));
    }
    Ok(())
}

/// An interface name, or a prefix with a star. For the notations of iptables (`wg+`) and of `ip link` (`eth0@if5`), the error shows the
/// right form.
pub fn interface_pattern(pattern: &str) -> Result<(), String> {
    if pattern == crate::rule::interface::ANY {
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
    interface(&name).map_err(|why| format!("{why}; the last one can be '*'"))
}

/// A port name, as in Kubernetes.
pub fn port(text: &str) -> Result<(), String> {
    let has_legal_bytes =
        text.bytes().all(|byte| byte.is_ascii_lowercase() || byte.is_ascii_digit() || byte == b'-');
    let has_letter = text.bytes().any(|byte| byte.is_ascii_lowercase());
    let has_misplaced_dash = text.starts_with('-') || text.ends_with('-') || text.contains("--");
    if text.len() > PORT_NAME_BYTES_MAX || !has_legal_bytes || !has_letter || has_misplaced_dash {
        return Err(format!(
            "must be a port name: 1 to {PORT_NAME_BYTES_MAX} lower case letters, digits or '-', at least one letter, no \
             '-' at an end or next to another"
        ));
    }
    Ok(())
}

/// A label key: an optional prefix, which is a subdomain, and a name.
pub fn label_key(text: &str) -> Result<(), String> {
    let name = match text.split_once('/') {
        Some((prefix, name)) => {
            subdomain(prefix).map_err(|reason| format!("prefix of the key: {reason}"))?;
            name
        }
        None => text,
    };
    if name.is_empty() {
        return Err("a label key needs a name".to_owned());
    }
    qualified("name part of the key", name)
}

/// A label value.
pub fn label_value(text: &str) -> Result<(), String> {
    if text.is_empty() { Ok(()) } else { qualified("value", text) }
}

/// Up to 63 letters, digits, `_`, `.` and `-`, with a letter or digit at both ends.
fn qualified(what: &str, text: &str) -> Result<(), String> {
    within(what, text, LABEL_BYTES_MAX)?;
    if !text.bytes().all(is_qualified_byte) || !has_alphanumeric_ends(text) {
        return Err(format!(
            "{what} must consist of alphanumeric characters, '-', '_' or '.', with an alphanumeric character at each end"
        ));
    }
    Ok(())
}

fn within(what: &str, text: &str, limit: usize) -> Result<(), String> {
    match text.len().checked_sub(limit) {
        Some(excess @ 1..) => Err(format!("{what} is too long by {excess} bytes, the limit is {limit}")),
        _ => Ok(()),
    }
}

fn is_dns_label(text: &str) -> bool {
    let legal = |byte: u8| byte.is_ascii_lowercase() || byte.is_ascii_digit() || byte == b'-';
    !text.is_empty() && text.bytes().all(legal) && !text.starts_with('-') && !text.ends_with('-')
}

fn has_alphanumeric_ends(text: &str) -> bool {
    let is_alphanumeric = |letter: char| letter.is_ascii_alphanumeric();
    text.starts_with(is_alphanumeric) && text.ends_with(is_alphanumeric)
}

fn is_qualified_byte(byte: u8) -> bool {
    byte.is_ascii_alphanumeric() || matches!(byte, b'_' | b'.' | b'-')
}

#[cfg(test)]
mod tests {
    use super::*;

    /// A rule, valid names, and invalid names.
    type Row<'a> = (fn(&str) -> Result<(), String>, &'a [&'a str], &'a [&'a str]);

    #[test]
    fn rules_accept_valid_names_only() {
        let long = "a".repeat(64);
        let rows: &[Row<'_>] = &[
            (subdomain, &["a", "a.b.c", "0-9"], &["", "A", "a_b", "-a", "a-", "a..b", ".a", "a."]),
            (dns_label, &["a", "a-b", &long[..63]], &["", "a.b", "A", &long]),
            (
                policy,
                &["a", "a.b", "allow-ssh", "default.web"],
                &["", "a.b.c", "A", "a_b", "-a", "a-", "a..b"],
            ),
            (
                endpoint,
                &["PROF", "WEB", "my_host-eth0", "some.name", "a-", "9"],
                &["", "-a", ".", "..", "a/b", "a b", "é"],
            ),
            (container, &["0d01b3", "A-b"], &["", "-a", "a_", "a.b"]),
            (interface, &["eth0", "br-lan.10", "wg_0"], &["", "eth*", "eth 0", "a/b", "abcdefghijklmnop"]),
            (
                port,
                &["http", "http-2", "0a"],
                &["", "!", "80", "-a", "a-", "a--b", "HTTP", "abcdefghijklmnop"],
            ),
            (
                label_key,
                &["a", "A.b_c", "x.y/Z", &long[..63]],
                &["", "/a", "X/a", "a/", "a/b/c", "-a", "a b", &long],
            ),
            (label_value, &["", "a", "A.b_c", &long[..63]], &["-a", "a-", "a b", &long]),
        ];
        for (rule, good, bad) in rows {
            for text in *good {
                assert_eq!(rule(text), Ok(()), "{text:?}");
            }
            for text in *bad {
                assert!(rule(text).is_err(), "{text:?}");
            }
        }
    }

    #[test]
    fn too_long_name_has_its_excess_length() {
        assert_eq!(
            subdomain(&"a".repeat(256)),
            Err("name is too long by 3 bytes, the limit is 253".to_owned())
        );
    }

    #[test]
    fn error_for_an_interface_has_the_right_form() {
        for (pattern, expected) in [
            ("wg+", "'wg*'"),
            ("eth0.7@eth0", "itself: eth0.7"),
            ("eth0:1", "itself: eth0"),
            ("10.0.0.1", "not its address"),
            ("w*g", "the last one can be '*'"),
            ("fifteen-letters*", "1 to 15"),
            ("", "1 to 15"),
        ] {
            assert!(interface_pattern(pattern).unwrap_err().contains(expected), "{pattern}");
        }
    }
}
