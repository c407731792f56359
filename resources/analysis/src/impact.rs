//! The verdicts that a change of policy changes, in the form that the API and the command line show.
//!
//! The evaluator finds them for each endpoint and IP version. This file writes them as networks and ports, and joins equal ones.

use std::collections::{BTreeMap, BTreeSet};
use std::net::IpAddr;

use appliance_resources::rule::verdict::Verdict;
use appliance_resources::rule_text::{RuleText, selector_text};
use appliance_resources::{Kind, PolicyType, ProtocolName, ResourceKey};
use ipnet::IpNet;
use serde::{Deserialize, Serialize};

use crate::evaluator::{Area, Budget, ChangedVerdict, Dimension};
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
    /// The rules by DNS name that end (-) or begin (+). Their addresses change, so `verdicts` omits them.
    #[serde(rename = "byName", skip_serializing_if = "Vec::is_empty")]
    pub by_name: Vec<String>,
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
    /// The addresses of the client.
    pub from: Vec<String>,
    /// The addresses of the server.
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
        for changed in
            Comparison::new(before, after).changed_verdicts(&mut budget).take_while(|_| may_continue())
        {
            let packets = changed.packets();
            if packets.has_only_icmp_answers() {
                continue;
            }
            let interface = changed.interface.as_ref().map(|name| format!(" ({name})")).unwrap_or_default();
            let (change, endpoint) =
                (VerdictChange::new(&changed, &packets), changed.endpoint.full_name() + &interface);
            impact.endpoints.insert(endpoint.clone());
            if changes.len() == CHANGES_MAX && !changes.contains_key(&change) {
                impact.incomplete.insert(endpoint);
                continue;
            }
            let version = Some(if packets.is_ipv4 { 4 } else { 6 });
            let known = changes.entry(change).or_default().entry(endpoint).or_insert(version);
            *known = known.filter(|_| *known == version);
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
        let (old, new) = (rules_by_name(before), rules_by_name(after));
        let ended = old.difference(&new).map(|rule| format!("- {rule}"));
        impact.by_name =
            ended.chain(new.difference(&old).map(|rule| format!("+ {rule}"))).take(CHANGES_MAX).collect();
        may_continue().then_some(impact)
    }
}

/// Each with the hosts that its policy selects.
fn rules_by_name(tracer: &Tracer) -> BTreeSet<String> {
    let mut rules = BTreeSet::new();
    for spec in tracer.of_kind(Kind::GlobalNetworkPolicy).filter_map(|policy| policy.policy()) {
        let hosts =
            if spec.selector.is_empty() { "all endpoints".to_owned() } else { selector_text(&spec.selector) };
        let by_name = spec.ingress.iter().chain(&spec.egress).filter(|rule| rule.has_domains());
        rules.extend(by_name.map(|rule| format!("{}, at {hosts}", RuleText::of(rule))));
    }
    rules
}

impl VerdictChange {
    /// The change without its endpoint and its IP version.
    fn new(changed: &ChangedVerdict, area: &Area) -> VerdictChange {
        let addresses = |first, last| networks(area.address(first), area.address(last), last - first);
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

fn numbers(first: u128, last: u128) -> String {
    if first == last { first.to_string() } else { format!("{first}-{last}") }
}

fn protocols(first: u128, last: u128) -> String {
    let known = ProtocolName::ALL.iter().find(|known| first == last && u128::from(known.number()) == first);
    known.map_or_else(|| numbers(first, last), |known| known.as_str().to_lowercase())
}

/// An address, a network, or a range. `distance` is the difference of the two addresses.
fn networks(first: IpAddr, last: IpAddr, distance: u128) -> String {
    let host_bits = u8::try_from(distance.count_ones()).unwrap_or(u8::MAX);
    match IpNet::new(first, IpNet::from(first).max_prefix_len().saturating_sub(host_bits)) {
        _ if first == last => first.to_string(),
        Ok(net) if (net.network(), net.broadcast()) == (first, last) => net.to_string(),
        _ => format!("{first}-{last}"),
    }
}
