//! Remembers for which names in rules another name is the target of a CNAME record.
//!
//! A cache such as systemd-resolved keeps the alias for longer than its addresses, and then asks only for the target. That response
//! does not mention the name in the rule.

use std::sync::Arc;

use crate::dns::recency::Recency;

/// Upper limit for the pairs of a target and a name. The one that responses have not had for the longest time gives way.
const PAIRS_MAX: usize = 1_024;

/// Upper limit for the names that one response is taken for. Held responses wait meanwhile.
const NAMES_MAX: usize = 16;

/// The end of each pair of a target and a name.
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
