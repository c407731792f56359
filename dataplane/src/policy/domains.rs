//! The DNS names that one policy rule matches, such as `*.example.com`, in a canonical form and with a stable id for their sets in the
//! kernel.

use appliance_resources::rule::domain;
use sha2::{Digest as _, Sha256};

/// Sorted patterns in the canonical form. Rules with the same patterns share their sets in the kernel.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct Domains {
    id: u64,
    patterns: Box<[String]>,
}

impl Domains {
    /// Takes valid patterns as a user has written them.
    pub(crate) fn new(written: &[String]) -> Domains {
        let mut patterns: Vec<String> = written.iter().map(|text| domain::canonical(text)).collect();
        patterns.sort_unstable();
        patterns.dedup();
        let id = Sha256::digest(patterns.join(",")).first_chunk().copied().map_or(0, u64::from_be_bytes);
        Domains { id, patterns: patterns.into() }
    }

    /// A hash of the patterns. It is the same in all versions, so that the sets keep their members over an upgrade.
    pub(crate) fn id(&self) -> u64 {
        self.id
    }

    pub(crate) fn patterns(&self) -> &[String] {
        &self.patterns
    }
}
