//! The verdicts that a change of policy changes, in the form that the API and the command line show.
//!
//! The evaluator finds them for each endpoint and IP version. This file writes them as networks and ports, and joins equal ones.

use std::collections::{BTreeMap, BTreeSet};
use std::net::IpAddr;

use appliance_resources::rule::verdict::Verdict;
use appliance_resources::{Kind, PolicyType, ProtocolName, ResourceKey};
use ipnet::IpNet;
use serde::{Deserialize, Serialize};

use crate::evaluator::{Area, Budget, ChangedVerdict, Dimension};
use crate::stand_ins::StandIns;
use crate::tracer::{Comparison, Tracer};

/// Maximum number of changes in an answer.
const CHANGES_MAX: usize = 1_000;

/// Maximum number of ranges for one field of a change. The others are counted.
const RANGES_MAX: usize = 32;

/// What a change of policy means for new connections.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
#[serde(default)]
pub struct RuleImpact {
    /// The endpoints at which a verdict changes.
    pub endpoints: BTreeSet<String>,
    /// The changes, first those to `Deny`.
    pub verdicts: Vec<VerdictChange>,
    /// The endpoints that can have more changes than `verdicts` lists.
    pub incomplete: BTreeSet<String>,
}

/// Connections that get another verdict at some endpoints. An empty list stands for all values, and `!22` for all except 22.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub struct VerdictChange {
    /// The verdict after the change.
    pub verdict: Verdict,
    /// The names of the endpoints. Those of workloads begin with their namespace.
    pub endpoints: BTreeSet<String>,
    /// The direction, seen from the endpoints.
    pub direction: PolicyType,
    /// The connections that are meant.
    pub traffic: Traffic,
    /// 4 or 6. `None` for both.
    pub ip_version: Option<u8>,
    /// Names of protocols, and ranges of numbers.
    pub protocols: Vec<String>,
    /// The ports of the server, or ICMP types.
    pub ports: Vec<String>,
    /// The ports of the client, or ICMP codes.
    pub source_ports: Vec<String>,
    /// The addresses of the client, or its DNS names.
    pub from: Vec<String>,
    /// The addresses of the server, or its DNS names.
    pub to: Vec<String>,
}

/// A part of the connections at an endpoint.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub enum Traffic {
    /// Those of the host, or of the workload.
    Own,
    /// Those that the host of a HostEndpoint forwards.
    Forwarded,
    /// Those between a workload and its host.
    WithHost,
}

impl RuleImpact {
    /// Compares two states of a cluster. There is no result if `may_continue` returns false.
    pub fn new(before: &Tracer, after: &Tracer, may_continue: &dyn Fn() -> bool) -> Option<RuleImpact> {
        let (mut impact, mut budget) = (RuleImpact::default(), Budget::new(may_continue));
        // For each change: its endpoints, each with the IP version if the change has only one.
        let mut changes: BTreeMap<VerdictChange, BTreeMap<String, Option<u8>>> = BTreeMap::new();
        let mut add = |changed: &ChangedVerdict, packets: &Area, change: VerdictChange| {
            if packets.has_only_icmp_answers() {
                return;
            }
            let interface = changed.interface.as_ref().map(|name| format!(" ({name})")).unwrap_or_default();
            let endpoint = changed.endpoint.full_name() + &interface;
            impact.endpoints.insert(endpoint.clone());
            if changes.len() == CHANGES_MAX && !changes.contains_key(&change) {
                impact.incomplete.insert(endpoint);
                return;
            }
            let version = Some(packets.family.version());
            let known = changes.entry(change).or_default().entry(endpoint).or_insert(version);
            *known = known.filter(|_| *known == version);
        };
        for changed in
            Comparison::new(before, after).changed_verdicts(&mut budget).take_while(|_| may_continue())
        {
            let packets = changed.packets();
            add(&changed, &packets, VerdictChange::new(&changed, &packets));
        }
        if let Some(names) = StandIns::of(before, after) {
            let (before, after) = (names.replace_in(before), names.replace_in(after));
            for changed in
                Comparison::new(&before, &after).changed_verdicts(&mut budget).take_while(|_| may_continue())
            {
                let packets = changed.packets();
                if let Some(change) = VerdictChange::by_name(&changed, &packets, &names) {
                    add(&changed, &packets, change);
                }
            }
        }
        for (change, versions) in changes {
            for ip_version in versions.values().copied().collect::<BTreeSet<_>>() {
                let endpoints = versions.iter().filter(|(_, version)| **version == ip_version);
                let endpoints = endpoints.map(|(name, _)| name.clone()).collect();
                impact.verdicts.push(VerdictChange { endpoints, ip_version, ..change.clone() });
            }
        }
        impact.verdicts.sort_by_key(|change| change.verdict == Verdict::Allow);
        impact.incomplete.extend(budget.incomplete.iter().map(ResourceKey::full_name));
        may_continue().then_some(impact)
    }
}

impl VerdictChange {
    /// The change without its endpoint and its IP version.
    fn new(changed: &ChangedVerdict, area: &Area) -> VerdictChange {
        let addresses =
            |first, last| networks(area.family.address(first), area.family.address(last), last - first);
        VerdictChange {
            verdict: changed.verdict,
            endpoints: BTreeSet::new(),
            direction: changed.direction,
            traffic: match (changed.endpoint.kind, changed.is_forwarded) {
                (Kind::HostEndpoint, true) => Traffic::Forwarded,
                (Kind::WorkloadEndpoint, false) => Traffic::WithHost,
                _ => Traffic::Own,
            },
            ip_version: None,
            protocols: texts(area, Dimension::Protocol, protocols),
            ports: texts(area, Dimension::Port, numbers),
            source_ports: texts(area, Dimension::SourcePort, numbers),
            from: texts(area, Dimension::Source, addresses),
            to: texts(area, Dimension::Destination, addresses),
        }
    }

    /// The same with the DNS names of the other end. `None` if the change does not depend on them.
    fn by_name(changed: &ChangedVerdict, area: &Area, stand_ins: &StandIns) -> Option<VerdictChange> {
        let is_incoming = changed.direction == PolicyType::Ingress;
        let mut names =
            stand_ins.names_in(area, if is_incoming { Dimension::Source } else { Dimension::Destination });
        if names.is_empty() {
            return None;
        }
        if names.len() > RANGES_MAX {
            let omitted = names.drain(RANGES_MAX..).count();
            names.push(format!("{omitted} more"));
        }
        let change = VerdictChange::new(changed, area);
        Some(if is_incoming {
            VerdictChange { from: names, ..change }
        } else {
            VerdictChange { to: names, ..change }
        })
    }
}

/// The ranges of one field. If the other values are fewer ranges, the list has those, each with `!` before it.
fn texts(area: &Area, dimension: Dimension, write: impl Fn(u128, u128) -> String) -> Vec<String> {
    let ranges = area.ranges(dimension).unwrap_or_default();
    let gaps = area.gaps(dimension);
    let size = |ranges: &[(u128, u128)]| {
        (ranges.len(), ranges.iter().map(|(first, last)| last - first).sum::<u128>())
    };
    let (sign, ranges) =
        if !gaps.is_empty() && size(&gaps) < size(ranges) { ("!", &gaps[..]) } else { ("", ranges) };
    let listed =
        ranges.iter().take(RANGES_MAX).map(|(first, last)| format!("{sign}{}", write(*first, *last)));
    listed.chain((ranges.len() > RANGES_MAX).then(|| format!("{} more", ranges.len() - RANGES_MAX))).collect()
}

pub(crate) fn numbers(first: u128, last: u128) -> String {
    if first == last { first.to_string() } else { format!("{first}-{last}") }
}

pub(crate) fn protocols(first: u128, last: u128) -> String {
    let known = ProtocolName::ALL.iter().find(|known| first == last && u128::from(known.number()) == first);
    known.map_or_else(|| numbers(first, last), |known| known.as_str().to_lowercase())
}

/// An address, a network, or a range. `distance` is the difference of the two addresses.
pub(crate) fn networks(first: IpAddr, last: IpAddr, distance: u128) -> String {
    let host_bits = u8::try_from(distance.count_ones()).unwrap_or(u8::MAX);
    match IpNet::new(first, IpNet::from(first).max_prefix_len().saturating_sub(host_bits)) {
        _ if first == last => first.to_string(),
        Ok(net) if (net.network(), net.broadcast()) == (first, last) => net.to_string(),
        _ => format!("{first}-{last}"),
    }
}
