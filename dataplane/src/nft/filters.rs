//! The sets that let a packet skip the parts of a long list which cannot match it (`rule_renderer::index`).
//!
//! Such a set is a *filter*. For example, it has the ports of 40 policies, and a packet to another port skips them all. An unnecessary
//! member changes no verdict, but a missing one does. So `plan` adds members to filters before all other changes, and removes them
//! after all others.
//!
//! A *union* is a filter with the addresses of other sets, its *sources*: those of the selectors in these policies.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use appliance_resources::compact::CollectMap;
use ipnet::{IpNet, Ipv4Net, Ipv6Net};

use crate::nft::actual::Actual;
use crate::nft::ruleset::{Element, Elements, Family, Ruleset, Set, SetKind};

/// The beginning of the name of a filter. A listing of the table tells nothing else about the purpose of a set.
pub(crate) const FILTER: &str = "keys_";

/// The beginning of the name of a union.
pub(crate) const UNION: &str = "keys_selected";

/// The members of one union, and of all together. A union that would exceed them has all addresses instead.
const UNION_MEMBERS_MAX: usize = 8_192;
const ALL_MEMBERS_MAX: usize = 200_000;

pub(super) fn is_filter(set: &str) -> bool {
    without_prefix(set).starts_with(FILTER)
}

/// The sources of the unions that a change creates, deletes, copies or gives other sources.
///
/// Such a union has only the old members of its sources, or only the new ones. So these sources must change at the same moment as the
/// rules. The value is `None` if the sources of the unions in the kernel are not known.
pub(super) struct SwitchedSources<'a>(Option<BTreeSet<&'a str>>);

impl<'a> SwitchedSources<'a> {
    pub(super) fn new(
        actual: &'a Actual,
        wanted: &'a Ruleset,
        copied: &BTreeSet<&str>,
    ) -> SwitchedSources<'a> {
        let mut present = actual.sets.keys().filter(|name| without_prefix(name).starts_with(UNION));
        let are_known = present.all(|name| actual.unions.contains_key(name));
        let is_switched =
            |name: &str| copied.contains(name) || actual.unions.get(name) != wanted.unions.get(name);
        let switched = actual.unions.iter().chain(&wanted.unions).filter(|(name, _)| is_switched(name));
        // A trial can use a set of the stored policy in place of its own.
        let sources = switched.flat_map(|(_, union)| union.sources.iter()).map(|name| without_prefix(name));
        SwitchedSources(are_known.then(|| sources.collect()))
    }

    /// Whether `set` may be one of these. `kept` is the number of members that it has both before and after the change. A set that
    /// keeps very many is never one of them, because its unions have all addresses anyway.
    pub(super) fn may_contain(&self, set: &str, kept: usize) -> bool {
        kept <= UNION_MEMBERS_MAX
            && self.0.as_ref().is_none_or(|sources| sources.contains(without_prefix(set)))
    }
}

/// The name of a set without a prefix such as `trial/`.
fn without_prefix(set: &str) -> &str {
    set.rsplit_once('/').map_or(set, |(_, name)| name)
}

/// The last members of the unions of a table, so that only those with a changed source are calculated again.
#[derive(Default)]
pub(crate) struct UnionCache {
    /// The sets that can be sources, as they were at the last call.
    sets: BTreeMap<String, Set>,
    unions: BTreeMap<String, Calculated>,
}

struct Calculated {
    sources: Arc<BTreeSet<String>>,
    /// The sum of the sizes of the sources.
    size: usize,
    /// `None` as long as the union has exceeded a limit, so that it has had all addresses.
    members: Option<Elements>,
}

impl UnionCache {
    /// Gives each union of the table the current members of its sources.
    pub(crate) fn fill(&mut self, ruleset: &mut Ruleset) {
        let mut earlier = std::mem::take(self);
        if ruleset.unions.is_empty() {
            return;
        }

        self.sets = ruleset
            .sets
            .iter()
            .filter(|(name, _)| !is_filter(name))
            .map(|(name, set)| (name.clone(), set.clone()))
            .collect_map();
        let changed = self.sets.iter().filter(|(name, set)| earlier.sets.get(*name) != Some(set));
        let changed: BTreeSet<String> = changed.map(|(name, _)| name.clone()).collect();

        let mut room = ALL_MEMBERS_MAX;
        for (name, union) in &ruleset.unions {
            let sources =
                || union.sources.iter().filter_map(|source| self.sets.get(source)).map(|set| &set.elements);

            // The last result is still right if the sources are the same, and none of them has changed.
            let known = earlier
                .unions
                .remove(name)
                .filter(|known| known.sources == union.sources && known.sources.is_disjoint(&changed));
            let (size, mut members) = match known {
                Some(known) => (known.size, known.members),
                None => (sources().map(Elements::len).sum(), None),
            };

            let elements = if size <= UNION_MEMBERS_MAX.min(room) {
                room -= size;
                members
                    .get_or_insert_with(|| {
                        covering(sources().flat_map(Elements::iter).filter_map(Element::net).collect())
                    })
                    .clone()
            } else {
                all_addresses(union.family)
            };

            ruleset.sets.insert(name.clone(), Set::new(SetKind::Nets(union.family), elements));
            self.unions
                .insert(name.clone(), Calculated { sources: Arc::clone(&union.sources), size, members });
        }
    }
}

/// The members of an interval set for networks that may overlap.
pub(crate) fn covering(mut nets: Vec<IpNet>) -> Elements {
    nets.sort_unstable();
    nets.dedup_by(|next, kept| kept.contains(&*next));
    nets.into_iter().map(Element::Net).collect()
}

fn all_addresses(family: Family) -> Elements {
    covering(vec![match family {
        Family::V4 => Ipv4Net::default().into(),
        Family::V6 => Ipv6Net::default().into(),
    }])
}
