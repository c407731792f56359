//! Chooses the keys of rules, and turns them into the few matches that lead into a part of a long list (`index`).
//!
//! A *key* is one condition that every packet of a rule meets. A rule for TCP port 443 from 10.0.0.0/8 has two possible keys: the port
//! and the source. If most rules of its section are for port 443, the source excludes more packets, so it becomes the key.
//!
//! A *section* is a stretch of a long list, with about 400 policies or rules. A *part* is a chain with about 40 of them.

use std::collections::{BTreeMap, BTreeSet, HashMap};
use std::sync::Arc;

use ipnet::IpNet;

use crate::nft::filters::covering;
use crate::nft::ruleset::Union;
use crate::nft::{Element, Expr, Family, Op, PortRange, Set, SetKind, Side};
use crate::policy::desired::{PolicyRule, SetId};
use crate::rule_renderer::rule_matches::selector_sets;
use crate::rule_renderer::{TableBuilder, link_local, names};

/// Upper limit for the single ports or the networks in one key. More ports are compared as ranges, and more networks are no key.
const MEMBERS_MAX: usize = 128;

/// The ranges of ports that are compared for one part and protocol. Further ones are joined with their nearest neighbours.
const RANGES_MAX: usize = 4;

/// The penalty for ranges and selectors, which can let many other packets into a part. Such a key counts as if this number of further
/// rules had it.
const INEXACT_RULES: usize = 32;

/// The ports of a rule without port numbers.
const ALL_PORTS: PortRange = PortRange { min: 0, max: u16::MAX };

/// A condition that every packet of a rule meets. The `u8` is the protocol.
#[derive(Clone, Copy, PartialEq, Eq, Hash)]
enum Key<'a> {
    /// Few enough destination ports to put each into a set.
    Ports(u8, &'a [PortRange]),
    /// More destination ports than that.
    Ranges(u8, &'a [PortRange]),
    Nets(Side, &'a [IpNet]),
    Selector(Side, &'a SetId),
    Protocol(u8),
}

impl<'a> Key<'a> {
    /// The possible keys of a rule.
    fn all_of(rule: &'a PolicyRule) -> impl Iterator<Item = Key<'a>> {
        let ports = rule.protocol.map(|protocol| match port_numbers(rule) {
            [] => Key::Protocol(protocol),
            ports if single_ports(ports).nth(MEMBERS_MAX).is_none() => Key::Ports(protocol, ports),
            ranges => Key::Ranges(protocol, ranges),
        });

        let addresses =
            [(Side::Source, &rule.source), (Side::Destination, &rule.destination)].map(|(side, entity)| {
                let is_original_destination = side == Side::Destination && rule.is_before_nat;
                let is_key = (1..=MEMBERS_MAX).contains(&entity.nets.len())
                    && !is_original_destination
                    && entity.nets.iter().all(|net| net.prefix_len() > 0);
                [
                    is_key.then_some(Key::Nets(side, &entity.nets)),
                    entity.set.as_ref().map(|set| Key::Selector(side, set)),
                ]
            });
        ports.into_iter().chain(addresses.into_iter().flatten().flatten())
    }

    /// Splits the key into one for each port, range or network, so that overlapping keys can be counted.
    fn members(self) -> Vec<Key<'a>> {
        match self {
            Key::Ports(protocol, ports) | Key::Ranges(protocol, ports) => {
                ports.chunks(1).map(|one| Key::Ports(protocol, one)).collect()
            }
            Key::Nets(side, nets) => nets.chunks(1).map(|one| Key::Nets(side, one)).collect(),
            Key::Selector(..) | Key::Protocol(_) => vec![self],
        }
    }
}

/// The destination ports of a rule. Empty if it can match others too, as after NAT.
fn port_numbers(rule: &PolicyRule) -> &[PortRange] {
    if rule.destination.named_ports.is_empty() && !rule.is_before_nat { &rule.destination.ports } else { &[] }
}

fn single_ports(ports: &[PortRange]) -> impl Iterator<Item = u16> {
    ports.iter().flat_map(|range| range.min..=range.max)
}

/// How many rules of a section have each member of a key.
pub(super) struct Frequencies<'a>(HashMap<Key<'a>, usize>);

impl<'a> Frequencies<'a> {
    pub(super) fn new(rules: impl Iterator<Item = &'a PolicyRule>) -> Frequencies<'a> {
        let mut counts = HashMap::new();
        for member in rules.flat_map(Key::all_of).flat_map(Key::members) {
            *counts.entry(member).or_default() += 1;
        }
        Frequencies(counts)
    }

    /// For each of these rules, the key that the fewest others have. `None` if one has no key.
    pub(super) fn rarest(&self, rules: &'a [PolicyRule]) -> Option<Keys<'a>> {
        let count = |key: &Key<'a>| {
            key.members().iter().filter_map(|member| self.0.get(member)).copied().max().unwrap_or(0)
        };
        let cost = |key: &Key<'a>| match key {
            Key::Ports(..) | Key::Nets(..) => count(key),
            Key::Ranges(..) | Key::Selector(..) => count(key) + INEXACT_RULES,
            Key::Protocol(_) => usize::MAX,
        };
        rules
            .iter()
            .map(|rule| Some((Key::all_of(rule).min_by_key(cost)?, rule)))
            .collect::<Option<_>>()
            .map(Keys)
    }
}

/// Some rules, each with its key.
#[derive(Default)]
pub(super) struct Keys<'a>(Vec<(Key<'a>, &'a PolicyRule)>);

impl<'a> Keys<'a> {
    pub(super) fn append(&mut self, more: Keys<'a>) {
        self.0.extend(more.0);
    }

    /// One letter for each rule, which says which of its possible keys was chosen. The name of a shared part depends on these letters.
    pub(super) fn kinds(&self) -> String {
        let letter = |(key, _): &(Key<'_>, _)| match key {
            Key::Ports(..) | Key::Ranges(..) | Key::Protocol(_) => 'p',
            Key::Nets(Side::Source, _) => 'n',
            Key::Nets(Side::Destination, _) => 'N',
            Key::Selector(Side::Source, _) => 's',
            Key::Selector(Side::Destination, _) => 'S',
        };
        self.0.iter().map(letter).collect()
    }

    /// The number of members that the keys add to sets. The addresses of selectors do not count, because they have a limit of their
    /// own.
    pub(super) fn members(&self) -> usize {
        let members = |(key, _): &(Key<'_>, _)| match key {
            Key::Ports(_, ports) => single_ports(ports).count(),
            Key::Nets(_, nets) => nets.len(),
            Key::Ranges(..) | Key::Selector(..) | Key::Protocol(_) => 1,
        };
        self.0.iter().map(members).sum()
    }

    /// Adds the sets for the chain `part`, and returns alternative matches. A packet that has any of the keys meets at least one of
    /// them.
    pub(super) fn matches(&self, table: &mut TableBuilder<'_>, part: &str) -> Vec<Vec<Expr>> {
        // Collect the keys by kind, because each kind needs a match of its own.
        let mut ports = Vec::new();
        let mut ranges = BTreeMap::<u8, Vec<PortRange>>::new();
        let mut nets = BTreeMap::<(Side, Family), Vec<IpNet>>::new();
        let mut selectors = BTreeMap::<Side, (BTreeSet<&SetId>, Vec<&PolicyRule>)>::new();
        for (key, rule) in self.0.iter().copied() {
            match key {
                Key::Ports(protocol, own) => {
                    ports.extend(single_ports(own).map(|port| Element::ProtocolPort { protocol, port }))
                }
                Key::Ranges(protocol, own) => ranges.entry(protocol).or_default().extend(own),
                Key::Protocol(protocol) => ranges.entry(protocol).or_default().push(ALL_PORTS),
                Key::Nets(side, own) => {
                    own.iter().for_each(|net| nets.entry((side, Family::of(net))).or_default().push(*net))
                }
                Key::Selector(side, set) => {
                    let (sets, rules) = selectors.entry(side).or_default();
                    sets.insert(set);
                    rules.push(rule);
                }
            }
        }

        let mut matches = Vec::new();
        if !ports.is_empty() {
            let set = names::ports_of(part);
            table.add_set(&set, Set::new(SetKind::ProtocolPorts, ports.into_iter().collect()));
            matches.push(vec![Expr::ProtocolPortSet { side: Side::Destination, set }]);
        }
        for (protocol, ranges) in ranges {
            matches.extend(joined(ranges, RANGES_MAX).into_iter().map(|range| to_ports(protocol, range)));
        }
        for ((side, family), nets) in nets {
            let set = names::nets_of(part, side, family);
            table.add_set(&set, Set::new(SetKind::Nets(family), covering(nets)));
            matches.push(in_set(side, family, set));
        }
        for (side, (sets, rules)) in selectors {
            // The union of large selectors has all addresses. The ports of their rules still keep other packets out.
            let ports = common_ports(&rules).unwrap_or_default();
            matches.extend(
                Family::ALL
                    .map(|family| [ports.clone(), in_union(table, part, side, family, &sets)].concat()),
            );
            if sets.iter().any(|id| table.structure.link_local.contains_key(*id)) {
                matches.push([ports, link_local::any_address(side)].concat());
            }
        }
        matches
    }
}

/// Adds a set with the addresses of all these selectors (`nft::filters`), and returns the match for it.
fn in_union(
    table: &mut TableBuilder<'_>,
    part: &str,
    side: Side,
    family: Family,
    selectors: &BTreeSet<&SetId>,
) -> Vec<Expr> {
    let set = names::selected_of(part, side, family);
    let sources = Arc::new(selectors.iter().flat_map(|id| selector_sets(table, id, family)).collect());
    table.ruleset.unions.insert(set.clone(), Union { family, sources });
    in_set(side, family, set)
}

fn in_set(side: Side, family: Family, set: String) -> Vec<Expr> {
    vec![Expr::NfProto(family), Expr::AddressSet { side, op: Op::Eq, family, set }]
}

fn to_ports(protocol: u8, range: PortRange) -> Vec<Expr> {
    // Not all protocols and fragments have ports.
    let ports =
        (range != ALL_PORTS).then(|| Expr::Port { side: Side::Destination, op: Op::Eq, ports: vec![range] });
    [Expr::L4Proto { op: Op::Eq, protocol }].into_iter().chain(ports).collect()
}

/// The match for the protocol of all these rules, and for one range with all their ports.
fn common_ports(rules: &[&PolicyRule]) -> Option<Vec<Expr>> {
    let protocol =
        rules.first()?.protocol.filter(|first| rules.iter().all(|rule| rule.protocol == Some(*first)))?;
    let ports = rules
        .iter()
        .map(|rule| port_numbers(rule))
        .flat_map(|ports| if ports.is_empty() { &[ALL_PORTS] } else { ports });
    Some(to_ports(protocol, joined(ports.copied().collect(), 1).pop()?))
}

/// At most `count` ranges that include these, and leave out the widest gaps between them.
fn joined(mut ranges: Vec<PortRange>, count: usize) -> Vec<PortRange> {
    PortRange::join(&mut ranges, 1);
    let mut gaps: Vec<u16> = ranges.windows(2).map(|pair| pair[1].min - pair[0].max).collect();
    gaps.sort_unstable();
    if let Some(gap) = gaps.iter().nth_back(count - 1) {
        PortRange::join(&mut ranges, *gap);
    }
    ranges
}

#[test]
fn joined_ranges_leave_out_the_widest_gaps() {
    let ranges =
        |pairs: &[(u16, u16)]| Vec::from_iter(pairs.iter().map(|&(min, max)| PortRange { min, max }));
    let all = ranges(&[(900, 65_535), (1, 50), (5, 9), (51, 60), (70, 80)]);
    assert_eq!(joined(all.clone(), 3), ranges(&[(1, 60), (70, 80), (900, 65_535)]));
    assert_eq!(joined(all.clone(), 2), ranges(&[(1, 80), (900, 65_535)]));
    assert_eq!(joined(all, 1), ranges(&[(1, 65_535)]));
}
