//! What the enforcer knows about the table in the kernel, so that a change needs no listing.

use std::collections::BTreeMap;

use crate::nft::actual::{Actual, ActualRule, Difference};

/// The table in the kernel, as far as it is known.
#[derive(Default)]
pub(super) enum TableCache {
    /// The next step lists the table.
    #[default]
    Empty,
    Valid(Box<Actual>),
    /// Another process may have changed the table. The next step lists it and compares it with the cache.
    Stale(Box<Actual>),
}

impl TableCache {
    /// The table as this process has last known it, even if it is stale.
    pub(super) fn last_known(&self) -> Option<&Actual> {
        match self {
            TableCache::Empty => None,
            TableCache::Valid(cached) | TableCache::Stale(cached) => Some(cached),
        }
    }

    pub(super) fn mark_stale(&mut self) {
        if let TableCache::Valid(cached) | TableCache::Stale(cached) = std::mem::take(self) {
            *self = TableCache::Stale(cached);
        }
    }

    /// Becomes valid with a listing, and returns how that differs from the cache.
    pub(super) fn adopt(&mut self, listed: Actual, was_dormant: bool) -> Vec<Difference> {
        let (TableCache::Valid(mut cached) | TableCache::Stale(mut cached)) = std::mem::take(self) else {
            *self = TableCache::Valid(Box::new(listed));
            return Vec::new();
        };

        let differences = cached.differences(&listed);
        if !differences.is_empty() {
            cached.adopt(listed);
        }
        *self = TableCache::Valid(cached);

        let dormant = was_dormant.then(|| Difference("the table was set dormant".to_owned()));
        dormant.into_iter().chain(differences).collect()
    }
}

/// Marks the rules of the chains with another hash than the saved one as unknown, and returns the differences.
pub(super) fn forget_other_rules(actual: &mut Actual, saved: &BTreeMap<String, u64>) -> Vec<Difference> {
    let mut found = Vec::new();
    if saved.is_empty() {
        return found;
    }
    for (name, digest) in actual.digests() {
        if let Some(chain) =
            actual.chains.get_mut(&name).filter(|_| saved.get(&name).is_some_and(|saved| *saved != digest))
        {
            chain.rules.fill(ActualRule::Unknown);
            found.push(Difference(format!("chain {name} was changed while the node was stopped")));
        }
    }
    found
}
