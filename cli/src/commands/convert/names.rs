//! Turns the names in calicoctl's old `v1` manifests into valid current names, for `convert`. The old format allowed more characters: the
//! node `Web_1` becomes `web-1`.

use ring::digest::{SHA1_FOR_LEGACY_USE_ONLY, digest};

/// Hex digits of the hash that is appended to a changed name.
const HASH_DIGITS: usize = 8;

/// The name of a node. It must stay readable, so it gets no hash.
pub(super) fn node(old: &str) -> String {
    let mut legal = String::new();
    for character in old.to_lowercase().chars() {
        match character {
            'a'..='z' | '0'..='9' | '.' | '-' => legal.push(character),
            '/' => legal.push('.'),
            // Mark an invalid character. Each run of marks becomes one dash below.
            _ => legal.push('\0'),
        }
    }
    let parts = legal.split('\0').enumerate().filter(|(index, part)| *index == 0 || !part.is_empty());
    let legal = parts.map(|(_, part)| part).collect::<Vec<_>>().join("-");
    join_words(&legal)
}

/// Tidies the separators of a name: a run of dots and dashes becomes one dot if it contains a dot. Those at both ends are removed.
fn join_words(name: &str) -> String {
    let is_separator = |character: char| matches!(character, '.' | '-');
    let mut joined = String::new();
    let mut rest = name.trim_matches(is_separator);
    while let Some(start) = rest.find(is_separator) {
        let (word, after) = rest.split_at(start);
        let next = after.trim_start_matches(is_separator);
        let separators = &after[..after.len() - next.len()];
        joined += word;
        joined += if separators.contains('.') { "." } else { separators };
        rest = next;
    }
    joined + rest
}

/// The name of an object. A changed name ends with a hash of the old one, so that two names stay different.
pub(super) fn object(old: &str) -> String {
    with_hash(old, node(old))
}

/// The name of a policy, which has no dots.
pub(super) fn policy(old: &str) -> String {
    with_hash(old, node(old).replace('.', "-"))
}

/// The name of a profile. For a Kubernetes namespace, the old prefix `k8s_ns.` becomes `kns.`.
pub(super) fn profile(old: &str) -> String {
    match old.strip_prefix("k8s_ns.") {
        Some(namespace) => object(&format!("kns.{namespace}")),
        None => object(old),
    }
}

fn with_hash(old: &str, new: String) -> String {
    if old == new {
        return new;
    }
    let hash = digest(&SHA1_FOR_LEGACY_USE_ONLY, old.as_bytes());
    let digits: String = hash.as_ref().iter().map(|byte| format!("{byte:02x}")).collect();
    format!("{new}-{}", &digits[..HASH_DIGITS])
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn names_become_valid_and_stay_different() {
        for (old, new) in [
            ("abc---def", "abc---def"),
            ("abc/def", "abc.def"),
            ("abc$!$def", "abc-def"),
            ("abc-.-def", "abc.def"),
            (".abc.def-", "abc.def"),
            ("$ABC/DeF-123.-456!", "abc.def-123.456"),
        ] {
            assert_eq!(node(old), new);
            let name = object(old);
            let expected = if old == new { new.len() } else { new.len() + 1 + HASH_DIGITS };
            assert!(name.starts_with(new) && name.len() == expected, "{old}: {name}");
        }
        assert_ne!(object("Web"), object("WEB"));
        assert_eq!(object("Abc"), "abc-915858af", "sha1sum prints the same digits");
        assert_eq!(profile("k8s_ns.default"), "kns.default");
        assert!(policy("a.b").starts_with("a-b-"));
    }
}
