//! Finds all connections that get another verdict at a host after a change of policy.
//!
//! Each condition of a rule is true in an [`Area`]. Packets that are in the same areas have the same verdict, so one of them is
//! enough. The search divides the packets into such cells, one field after the other, and omits those outside of the rules
//! that differ.

use std::collections::{BTreeMap, BTreeSet};

use super::{
    Evaluator,
    area::{Area, Dimension},
    difference::{self, Difference},
    packet::{ICMP, ICMP_V6, IP_IN_IP, Path, TCP, UDP, UNPOLICED, WITH_PORTS},
    policies::Profile,
    trace::Verdict,
};
use crate::{Kind, PolicyType, ResourceKey, parse_net};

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
pub(crate) struct ChangedVerdict {
    /// The endpoint.
    pub(crate) endpoint: ResourceKey,
    /// Its interface, if the change moves the endpoint from one to another.
    pub(crate) interface: Option<String>,
    /// The direction, seen from the endpoint.
    pub(crate) direction: PolicyType,
    /// Whether the host forwards the packets. Otherwise a process of the host is one end.
    pub(crate) is_forwarded: bool,
    /// The verdict after the change.
    pub(crate) verdict: Verdict,
    /// The first packets of the connections.
    pub(crate) packets: Area,
}

/// The work that the searches for one change have done.
#[derive(Default)]
pub(crate) struct Budget {
    comparisons: usize,
    /// The endpoints whose search has reached a limit.
    pub(crate) incomplete: BTreeSet<ResourceKey>,
}

/// Packets with their verdict after the change.
type Found = Vec<(Verdict, Area)>;

/// The search for one path through the host.
struct Search<'a> {
    before: &'a Evaluator,
    after: &'a Evaluator,
    path: Path,
    /// The work for the evaluation of a cell.
    cell_cost: usize,
    cells: usize,
    comparisons: &'a mut usize,
}

/// An area, and whether verdicts can change in it.
type Condition = (Area, bool);

/// Compares two states of the policy of one host.
pub(crate) fn changed_verdicts(
    before: &Evaluator,
    after: &Evaluator,
    budget: &mut Budget,
) -> Vec<ChangedVerdict> {
    let mut changed = Vec::new();
    for interface in difference::interfaces(before, after) {
        let ([own, any], [earlier_own, earlier_any]) =
            (after.endpoints_at(interface), before.endpoints_at(interface));
        let Some(endpoint) = own.or(earlier_own).or(any).or(earlier_any).map(|found| &found.key) else {
            continue;
        };
        let mut named = before.interfaces.own.iter().chain(&after.interfaces.own);
        let has_moved = named.any(|(name, key)| key == endpoint && name != interface);
        let difference = Difference::at(before, after, [interface]);
        for is_ipv4 in [true, false].into_iter().filter(|_| !difference.is_empty()) {
            let conditions = conditions([before, after], interface, &difference, is_ipv4);
            let conditions: Vec<&Condition> = conditions.iter().collect();
            for (path, direction) in paths(interface, endpoint.kind) {
                let is_forwarded = matches!(path, Path::Through { .. });
                let (cell_cost, comparisons) = (conditions.len() + OVERHEAD, &mut budget.comparisons);
                let mut search = Search { before, after, path, cell_cost, cells: 0, comparisons };
                for (verdict, packets) in search.divide(&Area::all(is_ipv4), &Dimension::ALL, &conditions) {
                    changed.push(ChangedVerdict {
                        endpoint: endpoint.clone(),
                        interface: has_moved.then(|| interface.to_owned()),
                        direction,
                        is_forwarded,
                        verdict,
                        packets,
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

/// The paths that use an interface. What arrives at the host from a workload is the egress of the workload.
pub(super) fn paths(interface: &str, endpoint: Kind) -> [(Path, PolicyType); 4] {
    let (arriving, leaving) = match endpoint {
        Kind::WorkloadEndpoint => (PolicyType::Egress, PolicyType::Ingress),
        _ => (PolicyType::Ingress, PolicyType::Egress),
    };
    [
        (Path::In { from: interface.into() }, arriving),
        (Path::Out { to: interface.into() }, leaving),
        (Path::Through { from: interface.into(), to: UNPOLICED.into() }, arriving),
        (Path::Through { from: UNPOLICED.into(), to: interface.into() }, leaving),
    ]
}

impl Search<'_> {
    /// Finds the changes in a cell, which all `conditions` overlap. The result has values only for the remaining `dimensions`.
    fn divide(&mut self, cell: &Area, dimensions: &[Dimension], conditions: &[&Condition]) -> Found {
        let Some((&dimension, rest)) = dimensions.split_first() else { return self.evaluate(cell) };
        let limits = cell.limits(dimension);
        let mut values: BTreeMap<(Verdict, Area), Vec<(u128, u128)>> = BTreeMap::new();
        for (overlapping, ranges) in self.parts(dimension, limits, conditions) {
            let conditions: Vec<&Condition> =
                overlapping.into_iter().map(|index| conditions[index]).collect();
            for found in
                self.divide(&cell.clone().with(dimension, ranges.first().copied()), rest, &conditions)
            {
                values.entry(found).or_default().extend(&ranges);
            }
        }
        let restrict = |((verdict, area), ranges): ((Verdict, Area), Vec<(u128, u128)>)| {
            let restricted = area.clone().with(dimension, ranges);
            (verdict, if restricted.ranges(dimension) == Some(&[limits]) { area } else { restricted })
        };
        values.into_iter().map(restrict).collect()
    }

    /// The values of a field where verdicts can change, by the positions of the conditions that contain them.
    fn parts(
        &mut self,
        dimension: Dimension,
        (lowest, highest): (u128, u128),
        conditions: &[&Condition],
    ) -> BTreeMap<Vec<usize>, Vec<(u128, u128)>> {
        let mut parts: BTreeMap<_, Vec<_>> = BTreeMap::new();
        if self.is_at_limit() {
            return parts;
        }
        let ranges = conditions.iter().filter_map(|(area, _)| area.ranges(dimension)).flatten();
        let edges = ranges.flat_map(|(first, last)| [*first, last.saturating_add(1)]).chain([lowest]);
        let starts: BTreeSet<u128> = edges.filter(|edge| (lowest..=highest).contains(edge)).collect();
        let ends = starts.iter().skip(1).map(|next| next - 1).chain([highest]);
        let changed: Vec<&Area> =
            conditions.iter().filter_map(|(area, is_changed)| is_changed.then_some(area)).collect();
        for (first, last) in starts.iter().copied().zip(ends) {
            *self.comparisons += changed.len() + OVERHEAD;
            if !self.is_at_limit() && changed.iter().any(|area| area.contains(dimension, first)) {
                *self.comparisons += conditions.len();
                let overlapping =
                    (0..conditions.len()).filter(|index| conditions[*index].0.contains(dimension, first));
                parts.entry(overlapping.collect()).or_default().push((first, last));
            }
        }
        parts
    }

    fn evaluate(&mut self, cell: &Area) -> Found {
        self.cells += 1;
        *self.comparisons += self.cell_cost;
        if self.is_at_limit() {
            return Found::new();
        }
        let packet = cell.first_packet(&self.path);
        let [before, after] = [self.before, self.after].map(|host| host.verdict(&packet));
        (before != after).then(|| (after, Area::all(cell.is_ipv4))).into_iter().collect()
    }

    fn is_at_limit(&self) -> bool {
        self.cells > CELLS_MAX || *self.comparisons > COMPARISONS_MAX
    }
}

/// Everything that decides about packets at an interface, before or after the change.
fn conditions(
    states: [&Evaluator; 2],
    interface: &str,
    difference: &Difference<'_>,
    is_ipv4: bool,
) -> Vec<Condition> {
    let changed: Vec<Area> = match &difference.rules {
        Some(rules) => rules.iter().flatten().flatten().filter_map(|rule| rule.outer_area(is_ipv4)).collect(),
        None => vec![Area::all(is_ipv4)],
    };
    let all = states
        .into_iter()
        .flat_map(|host| [built_in_areas(host, is_ipv4), rule_areas(host, interface, is_ipv4)]);
    let mut conditions: BTreeSet<Condition> = all.flatten().map(|area| (area, false)).collect();
    conditions.extend(changed.into_iter().map(|area| (area, true)));
    if difference.concerns_replies {
        for (area, is_changed) in conditions.clone() {
            conditions.extend(area.requests().map(|area| (area, is_changed)));
        }
    }
    conditions.into_iter().collect()
}

fn rule_areas(host: &Evaluator, interface: &str, is_ipv4: bool) -> Vec<Area> {
    let mut areas = Vec::new();
    for endpoint in host.endpoints_at(interface).into_iter().flatten() {
        let policies =
            endpoint.tiers.values().flatten().flat_map(|tier| &tier.policies).map(|policy| &**policy);
        let profiles = endpoint.profiles.iter().filter_map(|profile| match profile {
            Profile::Found(rules) => Some(rules),
            Profile::Missing(_) => None,
        });
        let distinct: BTreeMap<_, _> = policies.chain(profiles).map(|rules| (&rules.key, rules)).collect();
        let rules = distinct.into_values().flat_map(|rules| rules.ingress.iter().chain(&rules.egress));
        areas.extend(rules.flat_map(|rule| rule.areas(is_ipv4)));
        if endpoint.key.kind == Kind::WorkloadEndpoint {
            // The source of a workload is checked in its answers, too.
            for end in [Dimension::Source, Dimension::Destination] {
                areas.push(Area::all(is_ipv4).with(end, endpoint.sources.ranges(is_ipv4)));
                areas.extend(UNASSIGNED.map(|net| Area::all(is_ipv4).with_net(end, parse_net(net))));
            }
        }
    }
    areas
}

/// The conditions that `visit` checks before the rules.
fn built_in_areas(host: &Evaluator, is_ipv4: bool) -> Vec<Area> {
    let protocol = |number: u8| Area::all(is_ipv4).with_value(Dimension::Protocol, Some(number));
    let port = |number: u8, port: u16| protocol(number).with_value(Dimension::Port, Some(port));
    let (settings, open) = (&host.settings, &host.host.always_open);
    let mut areas: Vec<Area> =
        WITH_PORTS.into_iter().chain([ICMP, ICMP_V6, IP_IN_IP]).map(protocol).collect();
    for (number, types) in SPECIAL_TYPES {
        areas.extend(types.iter().map(|message| port(number, (*message).into())));
    }
    for (failsafes, remote) in [
        (&settings.failsafe_inbound, Dimension::Source),
        (&settings.failsafe_outbound, Dimension::Destination),
    ] {
        areas.extend(failsafes.iter().map(|open| port(open.protocol, open.port).with_net(remote, open.net)));
    }
    areas.extend(settings.blocked_vxlan_port.map(|number| port(UDP, number)));
    areas.extend(open.inbound.iter().map(|number| port(TCP, *number)));
    areas.extend(
        open.outbound.iter().map(|member| {
            port(TCP, member.port()).with_net(Dimension::Destination, Some(member.ip().into()))
        }),
    );
    areas
}
