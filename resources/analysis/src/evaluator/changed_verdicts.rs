//! Finds all connections that get another verdict at a host after a change of policy.
//!
//! Each condition of a rule is true in a [`Region`]. Packets that are in the same regions have the same verdict, so one of them is
//! enough. The search divides the packets into such cells, one field after the other, and omits those outside of the rules
//! that differ. Its areas have the numbers of [`AddressClasses`] instead of addresses, so large sets cost no more than small ones.
//!
//! An [`Inquiry`] can ask more about each cell than its verdict, for example which rule has changed it.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use appliance_resources::address::{Family, Range, Ranges, partition};
use appliance_resources::packet::stage::Stage;
use appliance_resources::packet::{ICMP, ICMP_V6, IGMP, IP_IN_IP, Packet, Path, TCP, UDP, WITH_PORTS};
use appliance_resources::protection::{BRIDGE_SERVICES, DHCP_SERVER_PORTS, DNS_PORT};
use appliance_resources::rule::verdict::Verdict;
use appliance_resources::{Kind, PolicyType, ResourceKey, parse_net};

use super::Evaluator;
use super::address_classes::AddressClasses;
use super::address_set::AddressSet;
use super::area::{Area, Dimension};
use super::difference::{self, Difference};
use super::paths::{Variant, paths};
use super::policies::Profile;
use super::region::{Region, SetsInUse};
use super::rule::Rule;

/// The ICMP types that connection tracking or neighbour discovery treats in a special way.
const SPECIAL_TYPES: [(u8, &[u8]); 2] =
    [(ICMP, &[8, 13, 15, 17]), (ICMP_V6, &[128, 130, 131, 132, 133, 134, 135, 136, 139, 143])];

/// The source addresses that each workload may use.
const UNASSIGNED: [&str; 3] = ["0.0.0.0/32", "::/128", "fe80::/10"];

/// Upper limit for the work on one change, in comparisons of a packet with an area. It is reached after some seconds.
const COMPARISONS_MAX: usize = 200_000_000;

/// Upper limit for the cells of one direction of an endpoint.
const CELLS_MAX: usize = 10_000;

/// The work for a range or a cell in addition to its comparisons.
const OVERHEAD: usize = 20;

/// Connections that an endpoint treats differently after a change.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct ChangedVerdict<T = Verdict> {
    /// The endpoint.
    pub(crate) endpoint: ResourceKey,
    /// Its interface, if the change moves the endpoint from one to another or concerns only some interfaces.
    pub(crate) interface: Option<String>,
    /// The direction, seen from the endpoint.
    pub(crate) direction: PolicyType,
    /// Whether the host forwards the packets. Otherwise a process of the host is one end.
    pub(crate) is_forwarded: bool,
    /// The verdict after the change, or what the judge of an [`Inquiry`] has returned.
    pub(crate) verdict: T,
    /// The first packets of the connections, with the numbers of `classes`.
    cell: Area,
    classes: Arc<AddressClasses>,
}

impl<T> ChangedVerdict<T> {
    /// The first packets of the connections. They can have as many ranges as the network sets.
    pub(crate) fn packets(&self) -> Area {
        let restricted = Dimension::ADDRESSES.into_iter().filter(|end| self.cell.ranges(*end).is_some());
        restricted.fold(self.cell.clone(), |area, end| {
            area.with(end, self.classes.ranges(|class| self.cell.contains(end, class as u128)))
        })
    }
}

/// The work that the searches for one change have done.
pub(crate) struct Budget<'a> {
    comparisons: usize,
    pub(crate) may_continue: &'a dyn Fn() -> bool,
    /// The last classes of each IP version, with their sets. Most endpoints have the same.
    classes: BTreeMap<Family, (Vec<Arc<AddressSet>>, Arc<AddressClasses>)>,
    /// The endpoints whose search has reached a limit.
    pub(crate) incomplete: BTreeSet<ResourceKey>,
}

impl<'a> Budget<'a> {
    /// The budget is used up as soon as `may_continue` returns false.
    pub(crate) fn new(may_continue: &'a dyn Fn() -> bool) -> Budget<'a> {
        Budget { comparisons: 0, may_continue, classes: BTreeMap::new(), incomplete: BTreeSet::new() }
    }

    fn is_used_up(&self) -> bool {
        self.comparisons > COMPARISONS_MAX || !(self.may_continue)()
    }

    fn classes(&mut self, sets: &[Arc<AddressSet>], family: Family) -> Arc<AddressClasses> {
        if let Some((_, classes)) = self.classes.get(&family).filter(|(known, _)| known == sets) {
            return Arc::clone(classes);
        }
        let classes = Arc::new(AddressClasses::new(sets, family));
        self.comparisons += classes.range_count() * OVERHEAD;
        self.classes.insert(family, (sets.to_vec(), Arc::clone(&classes)));
        classes
    }
}

/// What a search asks about the packets of one host.
pub(crate) struct Inquiry<'a, T> {
    pub(crate) before: &'a Evaluator,
    pub(crate) after: &'a Evaluator,
    /// The policies that a command has stated. Their packets are judged even if their rules do not differ.
    pub(crate) is_stated: &'a dyn Fn(&ResourceKey) -> bool,
    /// The state after the change, together with the stated policies that it lacks.
    pub(crate) with_stated: &'a Evaluator,
    /// Gets the first packet of a cell. Cells with the same result are joined.
    pub(crate) judge: &'a dyn Fn(&Packet) -> Vec<T>,
}

/// Packets with the result of the judge.
type Found<T> = Vec<(T, Area)>;

/// The search for one path through the host.
struct Search<'a, 'b, T> {
    judge: &'a dyn Fn(&Packet) -> Vec<T>,
    path: Path,
    /// The work for the evaluation of a cell.
    cell_cost: usize,
    cells: usize,
    classes: &'a AddressClasses,
    budget: &'a mut Budget<'b>,
}

/// An area, and whether verdicts can change in it.
type Condition = (Area, bool);

/// Compares two states of the policy of one host.
pub(crate) fn changed_verdicts(
    before: &Evaluator,
    after: &Evaluator,
    budget: &mut Budget<'_>,
) -> Vec<ChangedVerdict> {
    let judge = |packet: &Packet| {
        let verdict = after.verdict(packet);
        if verdict == before.verdict(packet) { Vec::new() } else { vec![verdict] }
    };

    search(&Inquiry { before, after, is_stated: &|_| false, with_stated: after, judge: &judge }, budget)
}

/// Judges all packets of one host whose rules differ or are stated.
pub(crate) fn search<T: Clone + Ord>(
    inquiry: &Inquiry<'_, T>,
    budget: &mut Budget<'_>,
) -> Vec<ChangedVerdict<T>> {
    let Inquiry { before, after, with_stated, judge, .. } = *inquiry;
    let states = [before, with_stated];

    let mut changed = Vec::new();
    for interface in difference::interfaces(before, after) {
        let ([own, any], [earlier_own, earlier_any]) =
            (after.endpoints_at(interface), before.endpoints_at(interface));
        let Some(endpoint) = own.or(earlier_own).or(any).or(earlier_any).map(|found| &found.key) else {
            continue;
        };
        let mut named = before.interfaces.own.iter().chain(&after.interfaces.own);
        let has_moved = named.any(|(name, key)| key == endpoint && name != interface);
        let mut difference = Difference::at(before, after, [interface]);
        if let Some(rules) = &mut difference.rules {
            rules.extend(stated_rules(inquiry, interface).map(|rule| [None, Some(rule)]));
        }

        for family in Family::ALL.into_iter().filter(|_| !difference.is_empty()) {
            if budget.is_used_up() {
                budget.incomplete.insert(endpoint.clone());
                break;
            }
            let (conditions, classes) = conditions(states, interface, &difference, family, budget);
            let conditions: Vec<&Condition> = conditions.iter().collect();
            for (path, direction) in paths(interface, endpoint.kind) {
                let is_forwarded = matches!(path, Path::Through { .. });
                let variants = Variant::all(states, interface, &path, direction);
                let cell_cost = conditions.len() + OVERHEAD;
                let mut search = Search { judge, path, cell_cost, cells: 0, classes: &classes, budget };
                for (variant, verdict, cell) in search.variants(variants, family, &conditions) {
                    // This is the work of `ChangedVerdict::packets`.
                    search.budget.comparisons += classes.range_count();
                    if search.budget.comparisons > 2 * COMPARISONS_MAX {
                        break;
                    }
                    changed.push(ChangedVerdict {
                        endpoint: endpoint.clone(),
                        interface: variant.text().or_else(|| has_moved.then(|| interface.to_owned())),
                        direction,
                        is_forwarded,
                        verdict,
                        cell,
                        classes: Arc::clone(&classes),
                    });
                }
                if search.is_at_limit() {
                    budget.incomplete.insert(endpoint.clone());
                }
            }
        }
    }
    changed
}

fn stated_rules<'a, T>(
    inquiry: &Inquiry<'a, T>,
    interface: &str,
) -> impl Iterator<Item = &'a Rule> + use<'a, T> {
    let is_stated = inquiry.is_stated;
    let endpoints = inquiry.with_stated.endpoints_at(interface).into_iter().flatten();
    let policies = endpoints.flat_map(|endpoint| Stage::ALL.map(|stage| endpoint.rules(stage))).flatten();

    // A policy can apply in several stages.
    let stated: BTreeMap<_, _> =
        policies.filter(|policy| is_stated(&policy.key)).map(|policy| (&policy.key, policy)).collect();
    stated.into_values().flat_map(|policy| policy.ingress.iter().chain(&policy.egress))
}

impl<T: Clone + Ord> Search<'_, '_, T> {
    /// Finds the changes on the path, and those of each variant that has other changes than the more general ones.
    fn variants<'v>(
        &mut self,
        variants: Vec<Variant<'v>>,
        family: Family,
        conditions: &[&Condition],
    ) -> Vec<(Variant<'v>, T, Area)> {
        let (general, mut known, mut changes) = (self.path.clone(), BTreeMap::new(), Vec::new());
        for variant in variants {
            self.path = variant.of(&general);
            let found = self.divide(&Area::all(family), &Dimension::ALL, conditions);
            if variant.more_general().iter().all(|other| known.get(other) != Some(&found)) {
                changes.extend(found.iter().map(|(verdict, cell)| (variant, verdict.clone(), cell.clone())));
            }
            known.insert(variant, found);
        }
        changes
    }

    /// Finds the changes in a cell, which all `conditions` overlap. The result has values only for the remaining `dimensions`.
    fn divide(&mut self, cell: &Area, dimensions: &[Dimension], conditions: &[&Condition]) -> Found<T> {
        let Some((&dimension, rest)) = dimensions.split_first() else { return self.evaluate(cell) };
        let limits = match Dimension::ADDRESSES.contains(&dimension) {
            true => (0, self.classes.count() as u128 - 1),
            false => cell.limits(dimension),
        };
        let mut values: BTreeMap<(T, Area), Vec<Range>> = BTreeMap::new();
        for (overlapping, ranges) in self.parts(dimension, limits, conditions) {
            let conditions: Vec<&Condition> =
                overlapping.into_iter().map(|index| conditions[index]).collect();
            for found in
                self.divide(&cell.clone().with(dimension, ranges.first().copied()), rest, &conditions)
            {
                values.entry(found).or_default().extend(&ranges);
            }
        }
        let restrict = |((verdict, area), ranges): ((T, Area), Vec<Range>)| {
            let restricted = area.clone().with(dimension, ranges);
            (verdict, if restricted.ranges(dimension) == Some(&[limits]) { area } else { restricted })
        };
        values.into_iter().map(restrict).collect()
    }

    /// The values of a field where verdicts can change, by the positions of the conditions that contain them.
    fn parts(
        &mut self,
        dimension: Dimension,
        limits: Range,
        conditions: &[&Condition],
    ) -> BTreeMap<Vec<usize>, Vec<Range>> {
        let mut parts: BTreeMap<_, Vec<_>> = BTreeMap::new();
        if self.is_at_limit() {
            return parts;
        }
        let ranges = conditions.iter().filter_map(|(area, _)| area.ranges(dimension)).flatten();
        let changed: Vec<&Area> =
            conditions.iter().filter_map(|(area, is_changed)| is_changed.then_some(area)).collect();
        for (first, last) in partition(limits, ranges.copied()) {
            self.budget.comparisons += changed.len() + OVERHEAD;
            if !self.is_at_limit() && changed.iter().any(|area| area.contains(dimension, first)) {
                self.budget.comparisons += conditions.len();
                let overlapping =
                    (0..conditions.len()).filter(|index| conditions[*index].0.contains(dimension, first));
                parts.entry(overlapping.collect()).or_default().push((first, last));
            }
        }
        parts
    }

    fn evaluate(&mut self, cell: &Area) -> Found<T> {
        self.cells += 1;
        self.budget.comparisons += self.cell_cost;
        if self.is_at_limit() {
            return Found::new();
        }
        let with_address =
            |area: Area, end| area.with_value(end, Some(self.classes.first_address(cell.first(end))));
        let packet =
            Dimension::ADDRESSES.into_iter().fold(cell.clone(), with_address).first_packet(&self.path);
        (self.judge)(&packet).into_iter().map(|result| (result, Area::all(cell.family))).collect()
    }

    fn is_at_limit(&self) -> bool {
        self.cells > CELLS_MAX || self.budget.is_used_up()
    }
}

/// Everything that decides about packets at an interface, before or after the change.
fn conditions(
    states: [&Evaluator; 2],
    interface: &str,
    difference: &Difference<'_>,
    family: Family,
    budget: &mut Budget<'_>,
) -> (Vec<Condition>, Arc<AddressClasses>) {
    let changed: Vec<Region> = match &difference.rules {
        Some(rules) => {
            rules.iter().flatten().flatten().filter_map(|rule| rule.outer_region(family)).collect()
        }
        None => vec![Area::all(family).into()],
    };

    // A rule for other ports cannot divide the cells that are judged. Leaving it out saves most of the work of a long policy.
    let ports = match &difference.rules {
        Some(rules) if !difference.concerns_replies => {
            Ranges::new(rules.iter().flatten().flatten().map(|rule| rule.port_span()))
        }
        _ => Ranges::all(),
    };
    let all = states
        .into_iter()
        .flat_map(|host| [built_in_regions(host, family), rule_regions(host, interface, family, &ports)]);
    let all: Vec<Region> = all.flatten().collect();
    let used = SetsInUse::of(all.iter().chain(&changed));
    let classes = budget.classes(&used.sets, family);
    let mut conditions: BTreeSet<Condition> =
        all.iter().map(|region| (used.area(region, &classes), false)).collect();
    conditions.extend(changed.iter().map(|region| (used.area(region, &classes), true)));
    if difference.concerns_replies {
        for (area, is_changed) in conditions.clone() {
            conditions.extend(area.requests().map(|area| (area, is_changed)));
        }
    }
    (conditions.into_iter().collect(), classes)
}

fn rule_regions(host: &Evaluator, interface: &str, family: Family, ports: &Ranges) -> Vec<Region> {
    let (all, mut regions) = (Region::from(Area::all(family)), Vec::new());
    for endpoint in host.endpoints_at(interface).into_iter().flatten() {
        let policies =
            endpoint.tiers.values().flatten().flat_map(|tier| &tier.policies).map(|policy| &**policy);
        let profiles = endpoint.profiles.iter().filter_map(|profile| match profile {
            Profile::Found(rules) => Some(rules),
            Profile::Missing(_) => None,
        });
        let distinct: BTreeMap<_, _> = policies.chain(profiles).map(|rules| (&rules.key, rules)).collect();
        let rules = distinct.into_values().flat_map(|rules| rules.ingress.iter().chain(&rules.egress));
        let rules = rules.filter(|rule| ports.within(rule.port_span()).next().is_some());
        regions.extend(rules.flat_map(|rule| rule.regions(family)));
        if endpoint.key.kind == Kind::WorkloadEndpoint {
            // The source of a workload is checked in its answers, too.
            for end in Dimension::ADDRESSES {
                regions.push(all.clone().with_addresses(end, Some(&endpoint.sources)));
                regions.extend(UNASSIGNED.map(|net| all.clone().with_net(end, parse_net(net))));
            }
        }
    }
    regions
}

/// The conditions that `visit` checks before the rules.
fn built_in_regions(host: &Evaluator, family: Family) -> Vec<Region> {
    let protocol = |number: u8| Region::from(Area::all(family).with_value(Dimension::Protocol, Some(number)));
    let port =
        |number: u8, port: u16| protocol(number).map(|area| area.with_value(Dimension::Port, Some(port)));
    let (settings, open) = (&host.settings, &host.host.always_open);
    let mut regions: Vec<Region> =
        WITH_PORTS.into_iter().chain([ICMP, ICMP_V6, IGMP, IP_IN_IP]).map(protocol).collect();
    for (number, types) in SPECIAL_TYPES {
        regions.extend(types.iter().map(|message| port(number, (*message).into())));
    }
    for (failsafes, remote) in
        [(&settings.inbound_groups, Dimension::Source), (&settings.outbound_groups, Dimension::Destination)]
    {
        regions.extend(
            failsafes
                .iter()
                .map(|open| port(open.protocol, open.port).with_addresses(remote, open.remote.as_ref())),
        );
    }
    for dhcp in appliance_resources::packet::always_open::DHCP
        .iter()
        .filter(|dhcp| open.neighbour_discovery && dhcp.family == family)
    {
        regions.push(
            port(UDP, dhcp.destination).map(|area| area.with_value(Dimension::SourcePort, dhcp.source)),
        );
    }
    regions.extend(settings.blocked_vxlan_port.map(|number| port(UDP, number)));
    regions.extend(open.inbound.iter().map(|number| port(TCP, *number)));
    if host.scope().is_some() {
        regions.extend(BRIDGE_SERVICES.map(|(protocol, number)| port(protocol, number)));
        regions
            .extend(DHCP_SERVER_PORTS.map(|number| {
                protocol(UDP).map(|area| area.with_value(Dimension::SourcePort, Some(number)))
            }));
        regions.extend(
            open.resolvers
                .iter()
                .map(|server| port(TCP, DNS_PORT).with_net(Dimension::Destination, Some((*server).into()))),
        );
    }
    if !host.blocks.is_empty() {
        regions
            .push(Region::from(Area::all(family)).with_addresses(Dimension::Source, Some(&host.blocks.all)));
    }
    if let Some(nets) = &host.cluster_access {
        let admitted = nets.iter().copied().chain(open.sources.iter().map(|source| (*source).into()));
        regions.extend(admitted.map(|net| protocol(TCP).with_net(Dimension::Source, Some(net))));
    }
    regions.extend(
        open.outbound.iter().map(|member| {
            port(TCP, member.port()).with_net(Dimension::Destination, Some(member.ip().into()))
        }),
    );
    regions
}
