//! Calculates what the network sets of a cluster cost a node, so that the API can refuse a change that needs too much.
//!
//! The unit is the time and memory for one network in a kernel set. For example, if three selectors match a set of 100 networks, each
//! gets a copy. The overhead is then 203: two extra copies, and one for each match. `shared_sets` decides what is copied.
//!
//! The calculation assumes a node to which all policies apply. [`cost`] evaluates all selectors, and [`Totals`] gives quick upper bounds.
//!
//! A *group* has the network sets with the same labels. A *class* has the groups that the same selectors match.

use std::collections::BTreeMap;
use std::sync::Arc;

use appliance_resources::{AnyResource, Labels, Selector};

use crate::policy::desired::SetId;
use crate::policy::effective_labels::{labels_of, profiles_of};
use crate::policy::ip_sets::{addresses_of, is_network_set};
use crate::policy::label_index::{ItemLabels, LabelIndex};
use crate::policy::parsed::{Policy, Prepared, prepare_profile};
use crate::policy::rule_scanner::SetSpec;
use crate::policy::shared_sets::{self, Group, LOOKUP_COST};

/// What one object contributes to the cost.
#[derive(Debug, Default, PartialEq)]
pub struct SetUse {
    /// The networks of a network set.
    networks: Option<usize>,
    /// The networks of a block, which no selector matches.
    blocked: usize,
    /// The labels of a network set, or those that a profile passes on.
    labels: Labels,
    /// The profiles whose labels a network set inherits.
    parents: Vec<String>,
    /// The name of a profile.
    profile: Option<String>,
    /// The selectors in the rules of a policy or profile, each with its number of uses.
    selectors: Vec<(SetId, Selector, usize)>,
}

impl SetUse {
    /// Objects other than network sets, policies and profiles contribute nothing.
    pub fn of(resource: &AnyResource) -> SetUse {
        if let AnyResource::Profile(profile) = resource {
            let (labels, name) = (profile.spec.labels_to_apply.clone(), profile.metadata.name.clone());
            SetUse { labels, profile: Some(name), ..SetUse::of_rules(&prepare_profile(profile)) }
        } else if let Some(spec) = resource.policy() {
            SetUse::of_rules(Policy::new(&resource.key(), Arc::default(), spec, None).prepared())
        } else if let Some(block) = resource.block() {
            SetUse { blocked: block.spec.nets.len(), ..SetUse::default() }
        } else if is_network_set(resource) {
            let (labels, parents) = (labels_of(resource), profiles_of(resource));
            SetUse { networks: Some(addresses_of(resource).len()), labels, parents, ..SetUse::default() }
        } else {
            SetUse::default()
        }
    }

    /// Whether it is a profile.
    pub fn is_profile(&self) -> bool {
        self.profile.is_some()
    }

    fn of_rules(prepared: &Prepared) -> SetUse {
        let Prepared::Ready { rules, sets } = prepared else { return SetUse::default() };
        let mut uses: BTreeMap<&SetId, usize> = BTreeMap::new();
        rules.address_sets().for_each(|id| *uses.entry(id).or_default() += 1);
        let selector =
            |(id, spec): &(SetId, Arc<SetSpec>)| Some((id.clone(), spec.selector().clone(), *uses.get(id)?));
        SetUse { selectors: sets.iter().filter_map(selector).collect(), ..SetUse::default() }
    }
}

/// Sums over all objects. A change can update them without reading the other objects.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Totals {
    /// The networks in all network sets.
    pub networks: usize,
    /// Those that are not in blocks.
    selectable: usize,
    sets: usize,
    selectors: usize,
    uses: usize,
}

impl Totals {
    /// The sums of these objects.
    pub fn of(objects: &[Arc<SetUse>]) -> Totals {
        objects.iter().fold(Totals::default(), |totals, object| totals.replace(None, object))
    }

    /// The sums after `new` has replaced `old`, which must be among the objects.
    #[must_use]
    pub fn replace(self, old: Option<&SetUse>, new: &SetUse) -> Totals {
        let sum = |before: usize, of: fn(&SetUse) -> usize| before + of(new) - old.map_or(0, of);
        Totals {
            networks: sum(self.networks, |object| object.networks.unwrap_or(object.blocked)),
            selectable: sum(self.selectable, |object| object.networks.unwrap_or(0)),
            sets: sum(self.sets, |object| usize::from(object.networks.is_some())),
            selectors: sum(self.selectors, |object| object.selectors.len()),
            uses: sum(self.uses, |object| object.selectors.iter().map(|(.., uses)| uses).sum()),
        }
    }

    /// An upper bound for [`Cost::overhead`] that evaluates no selector.
    pub fn overhead_at_most(self) -> usize {
        let Totals { networks: _, selectable, sets, selectors, uses } = self;
        let lookups = sets.saturating_mul(shared_sets::overhead_max(LOOKUP_COST * uses));
        selectable.saturating_mul(selectors).min(lookups).saturating_add(sets.saturating_mul(selectors))
    }

    /// An upper bound for the part of [`Cost::if_copied`] that is due to one of the objects.
    pub fn share_at_most(self, object: &SetUse) -> usize {
        // Labels that a profile passes on can change the matches of all sets.
        let has_labels = object.profile.is_some() && !object.labels.is_empty();
        let selectors = if has_labels { self.selectors } else { object.selectors.len() };
        let as_set = object.networks.map_or(0, |networks| self.selectors.saturating_mul(networks + 1));
        selectors.saturating_mul(self.selectable + self.sets).saturating_add(as_set)
    }
}

/// What selectors cost, counted in networks. That a selector matches a network set counts as one.
#[derive(Clone, Copy, Debug)]
pub struct Cost {
    /// What they cost in addition to one copy of each network.
    pub overhead: usize,
    /// What they would cost with a copy of all their networks for each. This is never less, and it is a sum over the matches.
    pub if_copied: usize,
}

/// Calculates the cost of these objects. It stops early if `may_continue` returns false, and the result is then too low.
pub fn cost(objects: &[Arc<SetUse>], may_continue: &dyn Fn() -> bool) -> Cost {
    let mut index: LabelIndex<SetId, usize> = LabelIndex::default();
    let mut uses: BTreeMap<&SetId, usize> = BTreeMap::new();
    // The sizes of the network sets, by their own labels and their profiles.
    let mut sizes: BTreeMap<(&Labels, &[String]), Vec<usize>> = BTreeMap::new();
    for object in objects {
        if let Some(name) = &object.profile {
            index.set_parent(name, object.labels.clone());
        }
        for (id, selector, count) in &object.selectors {
            index.set_selector(id.clone(), selector.clone());
            *uses.entry(id).or_default() += count;
        }
        if let Some(networks) = object.networks {
            sizes.entry((&object.labels, &object.parents)).or_default().push(networks);
        }
    }

    // Find the selectors of each group of network sets, as a bit set. The index holds one item at a time, because the matches of all
    // items may not fit into memory.
    let positions: BTreeMap<&SetId, usize> = uses.keys().copied().zip(0..).collect();
    let mut classes: BTreeMap<Vec<u64>, BTreeMap<Labels, usize>> = BTreeMap::new();
    let (mut matches, mut copies) = (0, 0);
    let only_item = 0;
    for ((own, parents), sets) in sizes.into_iter().take_while(|_| may_continue()) {
        let networks: usize = sets.iter().sum();
        index.set_item(only_item, own.clone(), parents.to_vec());
        let mut matched = vec![0; uses.len().div_ceil(64)];
        for position in index.matched_by(&only_item).filter_map(|id| positions.get(id)) {
            matched[position / 64] |= 1 << (position % 64);
            matches += sets.len();
            copies += networks;
        }
        let labels = index.labels(&only_item).map(ItemLabels::to_map).unwrap_or_default();
        *classes.entry(matched).or_default().entry(labels).or_default() += networks;
    }

    // A class has the groups that the same selectors match.
    let of_class = |(matched, groups): (&Vec<u64>, &BTreeMap<Labels, usize>)| -> usize {
        let used = uses.values().enumerate().filter(|(at, _)| matched[at / 64] >> (at % 64) & 1 == 1);
        let groups = groups.iter().map(|(labels, networks)| Group { labels, networks: *networks });
        let parts = shared_sets::parts(groups.collect(), &used.map(|(_, uses)| *uses).collect::<Vec<_>>());
        parts.iter().map(|part| part.overhead).sum()
    };
    let of_classes: usize = classes.iter().take_while(|_| may_continue()).map(of_class).sum();
    Cost { overhead: matches + of_classes, if_copied: matches + copies }
}
