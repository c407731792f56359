//! Remembers the CNAME records that lead from a name in a rule to another name, its *target*.
//!
//! For example, a rule allows `www.example.com`, which is an alias of `cdn.example.net`. A cache such as systemd-resolved keeps the
//! alias for longer than the addresses, and then asks only for `cdn.example.net`. That response must count for the rule too.

use std::sync::Arc;

use crate::dns::recency::Recency;

/// Upper limit for the pairs of a target and a name. Beyond it, the least recently seen pair is removed.
const PAIRS_MAX: usize = 1_024;

/// Upper limit for the names for which one response counts. It bounds the time for which other responses wait.
const NAMES_MAX: usize = 16;

/// The time at which each pair of a target and a name expires.
#[derive(Default)]
pub(super) struct Aliases(Recency<(Arc<str>, Arc<str>), u32>);

impl Aliases {
    pub(super) fn add(&mut self, target: &str, name: &Arc<str>, end: u32) {
        self.0.insert((Arc::from(target), Arc::clone(name)), end);
        if self.0.len() > PAIRS_MAX {
            self.0.remove_oldest();
        }
    }

    /// The names that lead to this target now, with the end of each.
    pub(super) fn names_of(&self, target: &Arc<str>, now: u32) -> Vec<(Arc<str>, u32)> {
        let pairs = self.0.from((Arc::clone(target), Arc::from("")));
        let current = pairs.take_while(|((other, _), _)| other == target).filter(|(_, end)| **end > now);
        current.take(NAMES_MAX).map(|((_, name), end)| (Arc::clone(name), *end)).collect()
    }
}
