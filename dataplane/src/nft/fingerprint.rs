//! A hash of each rule, stored in its comment.
//!
//! nft does not list a rule as it was loaded, so the text cannot be compared. After a restart, the fingerprints in the
//! listing are compared with those of the wanted rules. If a new version writes a rule differently, its fingerprint
//! changes and the chain is written again, which no packet notices.

use std::fmt;

use sha2::{Digest, Sha256};

use crate::nft::rule_label::{LABEL_BYTES, RuleLabel};
use crate::nft::rule_text;
use crate::nft::ruleset::Rule;

/// Hexadecimal digits in the comment. With 64 bits, two different rules never have the same hash in practice.
const DIGITS: usize = 16;

// The kernel stores 128 bytes of comment, including the zero at the end.
const _: () = assert!(DIGITS + 1 + LABEL_BYTES < 128);

/// The hash of one rule.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct Fingerprint(u64);

impl Fingerprint {
    /// Hashes the text and the label of `rule`.
    pub fn of(rule: &Rule) -> Fingerprint {
        let digest = Sha256::new()
            .chain_update(rule_text::exprs(&rule.exprs))
            .chain_update([0])
            .chain_update(rule.label())
            .finalize();
        let mut head = [0; 8];
        head.copy_from_slice(&digest[..8]);
        Fingerprint(u64::from_be_bytes(head))
    }

    /// Parses the beginning of a comment; `None` if it is no fingerprint.
    pub fn parse(comment: &str) -> Option<Fingerprint> {
        let digits = comment.get(..DIGITS)?;
        let ends = matches!(comment.as_bytes().get(DIGITS), None | Some(b' '));
        let plain = digits.bytes().all(|digit| matches!(digit, b'0'..=b'9' | b'a'..=b'f'));
        (ends && plain).then(|| u64::from_str_radix(digits, 16).ok().map(Fingerprint)).flatten()
    }
}

/// The comment of `rule` in the kernel: its fingerprint, then its label.
pub fn comment(rule: &Rule) -> String {
    format!("{} {}", Fingerprint::of(rule), rule.label()).trim_end().to_owned()
}

/// The label of the rule in a line of a listing or a script. `None` unless this program has written the rule.
pub(crate) fn label_in_line(line: &str) -> Option<RuleLabel> {
    let (_, quoted) = line.rsplit_once(" comment \"")?;
    let (fingerprint, label) = quoted.split('"').next()?.split_once(' ')?;

    Fingerprint::parse(fingerprint).and(label.parse().ok())
}

impl fmt::Display for Fingerprint {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{:016x}", self.0)
    }
}

impl fmt::Debug for Fingerprint {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        fmt::Display::fmt(self, f)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::nft::ruleset::Expr;

    #[test]
    fn fingerprint_can_be_parsed_from_the_comment() {
        let rule = Rule::new("x".repeat(300), vec![Expr::Counter, Expr::drop()]);
        let comment = comment(&rule);
        assert!(comment.len() <= 127, "{}", comment.len());
        assert_eq!(Fingerprint::parse(&comment), Some(Fingerprint::of(&rule)));
        let other = Rule::new(rule.label().to_owned(), vec![Expr::Counter, Expr::accept()]);
        assert_ne!(Fingerprint::of(&rule), Fingerprint::of(&other));
    }

    #[test]
    fn other_comments_are_no_fingerprints() {
        for comment in
            ["", "allow ssh", "0123456789abcdefx", "0123456789ABCDEF", "0123456789abcdé", "+123456789abcdef"]
        {
            assert_eq!(Fingerprint::parse(comment), None, "{comment}");
        }
    }
}
