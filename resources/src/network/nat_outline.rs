//! Reduces the DNAT rules of a host to a size that every member can store. A Kubernetes node, for example, can have thousands.
//!
//! An *outline* is one rule that stands for many. It covers their addresses and ports with a few ranges, and has no target. For example,
//! the rules of all ClusterIPs may become "TCP to 10.96.0.0/12 may be translated". An outline does not change when a pod is replaced, and
//! it makes the result unknown only for the packets in its ranges.

use std::collections::btree_map::Entry;
use std::collections::{BTreeMap, BTreeSet};

use ipnet::IpNet;

use super::host::HostNetwork;
use crate::address::{Family, Range, Ranges, range_of};
use crate::compact::CompactSort;
use crate::host::nat::{NatCondition, NatRule};

/// Upper limit for the values in the stored DNAT rules of a host. A port that Docker publishes has about eight.
const STORED_VALUES_MAX: usize = 6_144;

/// The same for a node of Kubernetes, where each replaced pod changes the rules of all nodes.
const KUBERNETES_VALUES_MAX: usize = 512;

/// The same for the rules about the host's own connections, which mostly repeat the others.
const OUTPUT_VALUES_MAX: usize = 256;

/// Upper limit for the networks of an outline, and for its ranges of ports.
const RANGES_MAX: usize = 16;

/// The destination addresses that a rule translates: only those of the host, only others, or possibly both.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
enum Dialled {
    Host,
    Others,
    Any,
}

/// What the rules of one outline have in common: the table, the IP version, and the kind of destination.
type Group<'a> = (&'a str, Option<Family>, Dialled);

impl HostNetwork {
    /// The DNAT rules for arriving packets, as the cluster stores them.
    pub fn stored_nat(&self) -> Vec<NatRule> {
        self.reduced(
            &self.nat,
            if self.has_kubernetes_rules { KUBERNETES_VALUES_MAX } else { STORED_VALUES_MAX },
        )
    }

    /// The same for the connections of the host itself.
    pub fn stored_output_nat(&self) -> Vec<NatRule> {
        self.reduced(&self.output_nat, OUTPUT_VALUES_MAX)
    }

    /// Reduces the rules to at most `limit` values. The first attempt keeps the rules for the host's own addresses, such as NodePorts. The
    /// second replaces all rules by outlines, and the last resort is one unknown rule.
    fn reduced(&self, rules: &[NatRule], limit: usize) -> Vec<NatRule> {
        let fits = |rules: &[NatRule]| rules.iter().map(NatRule::size).sum::<usize>() <= limit;
        if fits(rules) {
            return rules.to_vec();
        }

        let mut attempts =
            [Some(Dialled::Host), None].into_iter().map(|kept| self.with_outlines(rules, kept));
        attempts.find(|rules| fits(rules)).unwrap_or_else(|| vec![NatRule::unknown("(too many rules)")])
    }

    /// Replaces each group of rules by its outline, except for the rules whose kind of destination is `kept`. An outline takes the position
    /// of its first rule, so that no later rule seems certain to apply.
    fn with_outlines(&self, rules: &[NatRule], kept: Option<Dialled>) -> Vec<NatRule> {
        let mut reduced = Vec::new();
        let mut groups: BTreeMap<Group<'_>, (usize, Vec<&NatRule>)> = BTreeMap::new();

        for rule in rules {
            let dialled = self.dialled(rule);
            match groups.entry((&rule.table, family(rule), dialled)) {
                _ if Some(dialled) == kept => reduced.push(rule.clone()),
                Entry::Occupied(group) => group.into_mut().1.push(rule),
                Entry::Vacant(group) => {
                    group.insert((reduced.len(), vec![rule]));
                    // The outline replaces this placeholder below.
                    reduced.push(NatRule::default());
                }
            }
        }

        for (group, (position, members)) in groups {
            reduced[position] = outline(group, &members);
        }
        reduced
    }

    fn dialled(&self, rule: &NatRule) -> Dialled {
        let is_own = |net: &IpNet| net.prefix_len() == net.max_prefix_len() && self.is_own(net.addr());
        let has_own = |net: &IpNet| is_own(net) || self.links().any(|(_, own)| net.contains(&own.addr()));

        match destinations(rule) {
            _ if rule.conditions.contains(&NatCondition::Local) => Dialled::Host,
            Some(nets) if nets.iter().all(is_own) => Dialled::Host,
            Some(nets) if !nets.iter().any(has_own) => Dialled::Others,
            _ => Dialled::Any,
        }
    }
}

fn outline((table, family, dialled): Group<'_>, rules: &[&NatRule]) -> NatRule {
    let mut conditions = Vec::from_iter(family.map(NatCondition::Family));
    match dialled {
        Dialled::Host => conditions.push(NatCondition::Local),
        Dialled::Others => conditions.push(NatCondition::Local.negated()),
        Dialled::Any => {}
    }

    if let Some(nets) = of_all(rules, destinations)
        && dialled != Dialled::Host
    {
        let wider = Family::ALL.into_iter().flat_map(|family| few_networks(family, &nets));
        conditions.push(NatCondition::Destination(wider.collect()));
    }
    if let Some(numbers) = of_all(rules, protocols) {
        conditions.push(NatCondition::Protocols(BTreeSet::from_iter(numbers).into_iter().collect()));
    }
    if let Some(ranges) = of_all(rules, ports) {
        let wider = few_ranges(ranges.into_iter().map(|(first, last)| (first.into(), last.into())));
        conditions.push(NatCondition::Ports(
            wider.iter().map(|(first, last)| (*first as u16, *last as u16)).collect(),
        ));
    }

    NatRule { conditions, is_outline: true, ..NatRule::unknown(table) }
}

/// Concatenates the values that `values` finds in each rule. `None` if one rule has no such condition, and so matches all values.
fn of_all<T: Clone>(rules: &[&NatRule], values: fn(&NatRule) -> Option<&[T]>) -> Option<Vec<T>> {
    Some(rules.iter().map(|rule| values(rule)).collect::<Option<Vec<_>>>()?.concat())
}

fn family(rule: &NatRule) -> Option<Family> {
    let mut conditions = rule.conditions.iter();
    conditions.find_map(|one| if let NatCondition::Family(family) = one { Some(*family) } else { None })
}

/// The networks in the rule's last condition on the destination, which is usually the narrowest one.
fn destinations(rule: &NatRule) -> Option<&[IpNet]> {
    let mut last_first = rule.conditions.iter().rev();
    last_first.find_map(|one| if let NatCondition::Destination(nets) = one { Some(&nets[..]) } else { None })
}

fn protocols(rule: &NatRule) -> Option<&[u8]> {
    let mut last_first = rule.conditions.iter().rev();
    last_first.find_map(|one| if let NatCondition::Protocols(all) = one { Some(&all[..]) } else { None })
}

fn ports(rule: &NatRule) -> Option<&[(u16, u16)]> {
    let mut last_first = rule.conditions.iter().rev();
    last_first.find_map(|one| if let NatCondition::Ports(all) = one { Some(&all[..]) } else { None })
}

/// At most [`RANGES_MAX`] networks that contain those of one IP version.
fn few_networks(family: Family, nets: &[IpNet]) -> Vec<IpNet> {
    let enclosing_net = |(first, last): Range| {
        let mut net = IpNet::from(family.address(first));
        while range_of(&net).1 < last
            && let Some(larger) = net.supernet()
        {
            net = larger;
        }
        net
    };

    let ranges = few_ranges(nets.iter().filter_map(|net| family.range(net)));
    IpNet::aggregate(&ranges.into_iter().map(enclosing_net).collect())
}

/// Closes the smallest gaps until only [`RANGES_MAX`] ranges are left.
fn few_ranges(ranges: impl Iterator<Item = Range>) -> Vec<Range> {
    let ranges = Ranges::new(ranges);
    let mut gaps = Vec::from_iter(ranges.as_slice().windows(2).map(|pair| (pair[0].1 + 1, pair[1].0 - 1)));
    gaps.compact_sort_by_key(|(first, last)| last - first);
    gaps.truncate(gaps.len().saturating_sub(RANGES_MAX - 1));

    Ranges::new(ranges.iter().chain(gaps)).iter().collect()
}
