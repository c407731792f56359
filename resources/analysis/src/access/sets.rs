//! The address sets that the rules of a host name, with their names and their classes.
//!
//! Two addresses are in one *class* if each set has both or none. The sets 10.0.0.0/8 and 10.1.0.0/16 give three classes of IPv4: the
//! addresses in both, those only in the first, and all others. A search works with the numbers of the classes, so a list with a million
//! networks costs as much as one address. The classes of IPv6 follow those of IPv4.

use std::cell::OnceCell;
use std::collections::BTreeMap;
use std::net::IpAddr;
use std::sync::Arc;

use appliance_resources::address::{ByFamily, Family, Range, Ranges, number};
use ipnet::IpNet;

use super::peers::Group;
use crate::evaluator::{AddressClasses, AddressSet, AddressUnion};

/// Upper limit for the networks that a group lists.
const NETS_MAX: usize = 256;

/// The same for a group with a name.
const NAMED_NETS_MAX: usize = 16;

/// Sets with fewer ranges than this are compared by their content, and larger ones by their pointer.
const FEW_RANGES: usize = 5;

/// The sets while they are collected.
#[derive(Default)]
pub(super) struct SetList {
    sets: Vec<Set>,
    /// The position of each set in `sets`, by its pointer.
    positions: BTreeMap<*const Arc<AddressSet>, usize>,
    /// The positions of the small sets. Many rules name the same few networks, and so share one set.
    by_content: BTreeMap<[Vec<Range>; 2], usize>,
}

/// All sets, with their classes.
pub(super) struct Sets {
    sets: Vec<Set>,
    classes: ByFamily<AddressClasses>,
    of_family: ByFamily<Ranges>,
}

pub(super) struct Set {
    addresses: AddressUnion,
    pub(super) classes: Ranges,
    /// The name of the set, as a group without networks. If that group `has_more`, the addresses only stand in for unknown ones.
    pub(super) label: Group,
    /// The states in which the name stands for these addresses. An empty list means all states.
    pub(super) states: Vec<usize>,
    group: OnceCell<Group>,
}

impl SetList {
    /// The position of a set, which is added if it is new.
    pub(super) fn add(&mut self, addresses: &AddressUnion) -> usize {
        let content = Family::ALL.map(|family| Vec::from_iter(addresses.ranges(family).take(FEW_RANGES)));
        let is_long = content.iter().any(|ranges| ranges.len() == FEW_RANGES);
        if is_long || self.positions.contains_key(&addresses.0.as_ptr()) {
            return self.add_by_identity(addresses);
        }
        if let Some(position) = self.by_content.get(&content) {
            return *position;
        }

        let position = self.add_by_identity(addresses);
        self.by_content.insert(content, position);
        position
    }

    fn add_by_identity(&mut self, addresses: &AddressUnion) -> usize {
        *self.positions.entry(addresses.0.as_ptr()).or_insert_with(|| {
            self.sets.push(Set {
                addresses: addresses.clone(),
                classes: Ranges::default(),
                label: Group::default(),
                states: Vec::new(),
                group: OnceCell::new(),
            });
            self.sets.len() - 1
        })
    }

    /// Gives a set the name that it has in one state, or in all.
    pub(super) fn name(
        &mut self,
        addresses: &AddressUnion,
        state: Option<usize>,
        label: impl FnOnce() -> Group,
    ) {
        let position = self.add_by_identity(addresses);
        let set = &mut self.sets[position];
        if set.label.name.is_none() {
            set.label = label();
        }
        if let Some(state) = state.filter(|state| !set.states.contains(state)) {
            set.states.push(state);
        }
    }

    /// Ends the collection, and calculates the classes of all sets.
    pub(super) fn with_classes(self) -> Sets {
        let mut sets = self.sets;
        let mut parts = Vec::from_iter(sets.iter().flat_map(|set| set.addresses.0.iter().cloned()));
        parts.sort_unstable_by_key(Arc::as_ptr);
        parts.dedup_by_key(|part| Arc::as_ptr(part));

        let classes = ByFamily::from_fn(|family| AddressClasses::new(&parts, family));
        let ipv4_count = classes.v4.count();
        for set in &mut sets {
            let inside = set.addresses.0.iter().flat_map(|part| {
                let position = parts.partition_point(|other| Arc::as_ptr(other) < Arc::as_ptr(part));
                let ipv6 = classes.v6.of_set(position).iter().map(|class| class + ipv4_count);
                classes.v4.of_set(position).iter().copied().chain(ipv6)
            });
            set.classes = Ranges::of(inside.map(|class| class as u128));
        }

        let of_family = ByFamily::from_fn(|family| {
            let first = family.select(0, ipv4_count as u128);
            Ranges::new([(first, first + classes.get(family).count() as u128 - 1)])
        });
        Sets { sets, classes, of_family }
    }
}

impl Sets {
    pub(super) fn get(&self, position: usize) -> &Set {
        &self.sets[position]
    }

    /// All classes of an IP version.
    pub(super) fn of_family(&self, family: Family) -> &Ranges {
        self.of_family.get(family)
    }

    pub(super) fn class_of(&self, address: IpAddr) -> u128 {
        let family = Family::of_address(address);
        self.first_class(family) + self.classes.get(family).class_of(number(address)) as u128
    }

    /// The lowest address in some classes of one IP version.
    pub(super) fn first_address(&self, classes: &Ranges, family: Family) -> Option<IpAddr> {
        let class = classes.bounds()?.0 - self.first_class(family);
        Some(family.address(self.classes.get(family).first_address(class as usize)))
    }

    /// One address of each class in these ranges.
    pub(super) fn samples(&self, ranges: &[Range], family: Family) -> Samples {
        let mut samples = BTreeMap::new();
        for (first, last) in ranges {
            for address in
                self.classes.get(family).one_of_each(*first, *last).map(|found| family.address(found))
            {
                samples.entry(self.class_of(address)).or_insert(address);
            }
        }
        Samples(samples)
    }

    /// The networks of some classes, without a name.
    pub(super) fn group_of(&self, classes: &Ranges) -> Group {
        with_nets(Group::default(), |family| {
            let is_wanted = |class: usize| classes.has(self.first_class(family) + class as u128);
            beginning(self.classes.get(family).ranges(is_wanted))
        })
    }

    fn first_class(&self, family: Family) -> u128 {
        family.select(0, self.classes.v4.count() as u128)
    }
}

impl Set {
    /// The name and the first networks of the set, as a row shows them.
    pub(super) fn group(&self) -> &Group {
        if self.label.has_more {
            return &self.label;
        }

        let first_ranges = |family| Ranges::new(self.addresses.ranges(family).take(NETS_MAX + 1));
        self.group.get_or_init(|| {
            let mut group = with_nets(self.label.clone(), first_ranges);
            group.has_more |=
                Family::ALL.into_iter().any(|family| self.addresses.ranges(family).nth(NETS_MAX).is_some());
            group
        })
    }
}

/// Some addresses, at most one of each class.
#[derive(Clone, Default)]
pub(super) struct Samples(BTreeMap<u128, IpAddr>);

impl Samples {
    pub(super) fn has_classes_of(&self, other: &Samples) -> bool {
        self.0.keys().eq(other.0.keys())
    }

    pub(super) fn classes(&self) -> impl Iterator<Item = u128> {
        self.0.keys().copied()
    }

    /// An address in one of these classes.
    pub(super) fn among(&self, classes: &Ranges) -> Option<IpAddr> {
        classes
            .iter()
            .find_map(|(first, last)| self.0.range(first..=last).next())
            .map(|(_, address)| *address)
    }
}

/// The beginning of some ascending ranges: one more than a group can list, so that [`with_nets`] notices that there are more. Ranges that
/// touch count as one, because they become one.
fn beginning(ranges: impl Iterator<Item = (u128, u128)>) -> Ranges {
    let mut merged: Vec<(u128, u128)> = Vec::new();

    for (first, last) in ranges {
        let is_full = merged.len() > NETS_MAX;
        match merged.last_mut() {
            Some((_, end)) if end.checked_add(1) == Some(first) => *end = last,
            _ if is_full => break,
            _ => merged.push((first, last)),
        }
    }
    Ranges::new(merged)
}

/// Adds the networks of these ranges to a group, up to the limit.
fn with_nets(mut group: Group, ranges: impl Fn(Family) -> Ranges) -> Group {
    let limit = if group.name.is_some() { NAMED_NETS_MAX } else { NETS_MAX };
    let nets_of = |family: Family| {
        let ranges = Vec::from_iter(ranges(family).iter());
        ranges.into_iter().flat_map(move |range| family.nets(&Ranges::new([range])))
    };

    for net in Family::ALL.into_iter().flat_map(nets_of).take(limit + 1) {
        // Two neighbouring addresses are seldom meant as a network.
        if net.prefix_len() + 1 == net.max_prefix_len() {
            group.nets.extend([net.network(), net.broadcast()].map(IpNet::from));
        } else {
            group.nets.push(net);
        }
    }

    group.has_more = group.nets.len() > limit;
    group.nets.truncate(limit);
    group
}
