//! The verdicts that a change of policy changes, in the form that the API and the command line show.
//!
//! This format is released, and compares endpoints without the facts about their hosts. So it has a search of its own, which must
//! stay private: all other code uses [`crate::access`], and thus agrees with the plans that people see.
//!
//! `changed_verdicts` finds the changes for each endpoint and IP version, on the `paths` through it, and `stand_ins` gives addresses to
//! DNS names. This file writes the changes as networks and ports, and joins equal ones.
//! What a host forwards only for its NAT depends on its network, so those changes come from the cells of [`crate::access`].
//!
//! A *cell* is a set of packets that all rules treat alike.

#[cfg(test)]
mod agreement;
mod changed_verdicts;
mod paths;
#[cfg(test)]
mod search_tests;
mod stand_ins;

use std::collections::{BTreeMap, BTreeSet};
use std::net::IpAddr;

use appliance_resources::compact::CompactSort;
use appliance_resources::packet::{ECHO_REQUEST, ICMP, Packet};
use appliance_resources::protection::endpoint_key;
use appliance_resources::rule::cidr::net_text;
use appliance_resources::rule::verdict::Verdict;
use appliance_resources::{Kind, PolicyType, ProtocolName, ResourceKey};
use ipnet::IpNet;
use serde::{Deserialize, Serialize};

use self::changed_verdicts::{Budget, ChangedVerdict, in_cluster};
use self::stand_ins::StandIns;
use crate::access::{Addresses, Found, Group, HostSearch, Ports, Way, search_hosts};
use crate::evaluator::{Area, Dimension, Reason};
use crate::tracer::{Comparison, PreparedPolicy};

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

/// For each change: its endpoints, each with the IP version if the change has only one there.
type EndpointsByChange = BTreeMap<VerdictChange, BTreeMap<String, Option<u8>>>;

impl RuleImpact {
    /// Compares two states of a cluster. There is no result if `may_continue` returns false.
    pub fn new(
        before: &PreparedPolicy,
        after: &PreparedPolicy,
        may_continue: &dyn Fn() -> bool,
    ) -> Option<RuleImpact> {
        let mut impact = RuleImpact::default();
        let mut budget = Budget::new(may_continue);
        let mut changes = EndpointsByChange::new();

        for changed in in_cluster(before, after, &mut budget).take_while(|_| may_continue()) {
            let packets = changed.packets();
            impact.record(&mut changes, &changed, &packets, VerdictChange::new(&changed, &packets));
        }

        // A second search, with addresses in place of the DNS names, finds the changes for these names.
        if let Some(names) = StandIns::of(before, after) {
            let (before, after) = (names.replace_in(before), names.replace_in(after));
            for changed in in_cluster(&before, &after, &mut budget).take_while(|_| may_continue()) {
                let packets = changed.packets();
                if let Some(change) = VerdictChange::by_name(&changed, &packets, &names) {
                    impact.record(&mut changes, &changed, &packets, change);
                }
            }
        }

        // The endpoints with the same change and the same IP versions share an entry.
        for (change, versions) in changes {
            for ip_version in versions.values().copied().collect::<BTreeSet<_>>() {
                let endpoints = versions.iter().filter(|(_, version)| **version == ip_version);
                let endpoints = endpoints.map(|(name, _)| name.clone()).collect();
                impact.verdicts.push(VerdictChange { endpoints, ip_version, ..change.clone() });
            }
        }
        impact.add_forwarding_for_nat(before, after, may_continue);
        impact.verdicts.compact_sort_by_key(|change| change.verdict == Verdict::Allow);
        impact.incomplete.extend(budget.incomplete.iter().map(ResourceKey::full_name));
        may_continue().then_some(impact)
    }

    /// Notes that the endpoint of `changed` has this change. If `changes` has no room for it, the endpoint counts as incomplete.
    fn record(
        &mut self,
        changes: &mut EndpointsByChange,
        changed: &ChangedVerdict,
        packets: &Area,
        change: VerdictChange,
    ) {
        if packets.has_only_icmp_answers() {
            return;
        }

        let interface = changed.interface.as_ref().map(|name| format!(" ({name})")).unwrap_or_default();
        let endpoint = changed.endpoint.full_name() + &interface;
        self.endpoints.insert(endpoint.clone());
        if changes.len() == CHANGES_MAX && !changes.contains_key(&change) {
            self.incomplete.insert(endpoint);
            return;
        }

        // An endpoint that has the change in the other IP version too gets `None`, which stands for both.
        let version = Some(packets.family.version());
        let known = changes.entry(change).or_default().entry(endpoint).or_insert(version);
        if *known != version {
            *known = None;
        }
    }

    /// Adds the connections that the policy allows in both states, and that a host forwards in only one.
    fn add_forwarding_for_nat(
        &mut self,
        before: &PreparedPolicy,
        after: &PreparedPolicy,
        may_continue: &dyn Fn() -> bool,
    ) {
        let has_other_nat = |host: &&str| before.own_nat_of(host) != after.own_nat_of(host);
        let hosts = Vec::from_iter(Comparison::new(before, after).hosts().filter(has_other_nat));
        // No author expects an effect of some policy here, so only the differences count.
        let is_stated = |_: &ResourceKey| false;
        let results = search_hosts(&[before, after], &hosts, &is_stated, may_continue, |search| {
            search.find(&|way, packets| Vec::from_iter(verdict_by_forwarding(search, way, packets)))
        });

        for (hosts, rows) in results {
            // A host without protection has no endpoint.
            let name =
                |host: String| after.object(&endpoint_key(&host)).map_or(host, |own| own.meta().name.clone());
            let names = Vec::from_iter(hosts.into_iter().map(name));
            let Some(rows) = rows else {
                self.incomplete.extend(names);
                continue;
            };

            for change in rows.iter().flat_map(|row| VerdictChange::of_forwarded(row, &names)) {
                self.endpoints.extend(change.endpoints.iter().cloned());
                if self.verdicts.len() < CHANGES_MAX {
                    self.verdicts.push(change);
                } else {
                    self.incomplete.extend(change.endpoints);
                }
            }
        }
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

    /// The changes for forwarded connections at the endpoints with these names. NAT switches on only the forwarding of IPv4.
    fn of_forwarded(row: &Found<Verdict>, names: &[String]) -> Vec<VerdictChange> {
        let interfaces = |names: &[String]| if names.is_empty() { "*".to_owned() } else { names.join(",") };

        let mut changes = Vec::new();
        for clients in &row.peers.0 {
            let path = format!("from {} to {}", interfaces(&clients.on), interfaces(&row.out_on));
            changes.extend(row.ports.iter().flat_map(port_fields).map(|(protocols, ports)| {
                VerdictChange {
                    verdict: row.result,
                    endpoints: names.iter().map(|name| format!("{name} ({path})")).collect(),
                    direction: PolicyType::Ingress,
                    traffic: Traffic::Forwarded,
                    ip_version: Some(4),
                    protocols,
                    ports,
                    source_ports: clients
                        .source_ports
                        .iter()
                        .map(|(first, last)| numbers((*first).into(), (*last).into()))
                        .collect(),
                    from: address_field(&clients.addresses),
                    to: address_field(&row.at),
                }
            }));
        }
        changes
    }

    /// The same as [`VerdictChange::new`] with the DNS names of the other end. `None` if the change does not depend on them.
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

/// The new verdict of a cell, if it changes only because the host begins or ceases to forward it.
fn verdict_by_forwarding(search: &HostSearch<'_>, way: Way, packets: &[Packet]) -> Option<Verdict> {
    let [before, after] = [0, 1].map(|state| search.evaluator(state).explain(&packets[state]));
    let is_lost = [before.reason, after.reason]
        .iter()
        .any(|reason| matches!(reason, Reason::OnlyForNat | Reason::NotForwarded));

    (way == Way::Forwarded && is_lost && before.verdict != after.verdict).then_some(after.verdict)
}

/// The protocols and the ports of each change that is needed for these ports of a row.
///
/// A change has one list of each, so "all except 22/tcp" needs two changes: the protocols `!tcp` with all ports, and the protocol `tcp`
/// with the ports `!22`.
fn port_fields(ports: &Ports) -> Vec<(Vec<String>, Vec<String>)> {
    let Ports::AllOthers { except } = ports else {
        return Vec::from_iter(
            protocol_and_ports(ports).map(|(protocol, range)| (vec![protocol], Vec::from_iter(range))),
        );
    };

    let mut excluded: BTreeMap<String, Vec<String>> = BTreeMap::new();
    for (protocol, range) in except.iter().filter_map(protocol_and_ports) {
        excluded.entry(protocol).or_default().extend(range.map(|range| format!("!{range}")));
    }

    let mut fields = vec![(excluded.keys().map(|protocol| format!("!{protocol}")).collect(), Vec::new())];
    excluded.retain(|_, ranges| !ranges.is_empty());
    fields.extend(excluded.into_iter().map(|(protocol, ranges)| (vec![protocol], ranges)));
    fields
}

/// `None` unless the ports belong to one protocol of IPv4.
fn protocol_and_ports(ports: &Ports) -> Option<(String, Option<String>)> {
    let name = |protocol: u8| protocols(protocol.into(), protocol.into());

    match *ports {
        Ports::Range { protocol, first, last } => {
            Some((name(protocol), Some(numbers(first.into(), last.into()))))
        }
        Ports::Ping => Some((name(ICMP), Some(ECHO_REQUEST.to_string()))),
        Ports::Icmp { protocol: ICMP, message } => Some((name(ICMP), Some(message.to_string()))),
        Ports::Protocol { protocol } => Some((name(protocol), None)),
        Ports::Icmp { .. } | Ports::AllOthers { .. } | Ports::Other => None,
    }
}

fn address_field(addresses: &Addresses) -> Vec<String> {
    let items = |group: &Group| {
        let nets = group.nets.iter().filter(|net| net.addr().is_ipv4() && net.prefix_len() > 0);
        let mut items = Vec::from_iter(nets.map(net_text));
        if group.has_more {
            items.push("more".to_owned());
        }
        items
    };

    let exceptions = addresses.except.iter().flat_map(items).map(|item| format!("!{item}"));
    addresses.only.iter().flat_map(items).chain(exceptions).collect()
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

#[cfg(test)]
mod tests {
    use appliance_resources::ReportedAddresses;
    use serde_json::json;

    use super::*;
    use crate::evaluator::tests::objects;
    use crate::tracer::Member;

    #[test]
    fn masquerading_changes_what_a_host_without_forwarding_lets_through() {
        let route = |to, interface| json!({"table": 254, "to": to, "interfaces": [interface]});
        let network = json!({
            "interfaces": {"eth0": {"addresses": ["203.0.113.1/24"]}, "lan0": {"addresses": ["10.1.0.1/24"]}},
            "routing": {"routes": [route("10.1.0.0/24", "lan0"), route("0.0.0.0/0", "eth0")]},
        });
        let member = Member {
            name: "h1".to_owned(),
            network: serde_json::from_value(network).unwrap(),
            ..Member::default()
        };
        let without =
            PreparedPolicy::new(objects("Node | name: h1 | "), &ReportedAddresses::default(), vec![member]);

        let nat =
            objects("NatPolicy | name: out | selector: all(), 'on': [lan0], masquerade: {outOn: [eth0]}");
        let with = without.with_changes(nat.into_iter().map(|object| (object.key(), Some(object))).collect());

        for (before, after, verdict) in [(&with, &without, Verdict::Deny), (&without, &with, Verdict::Allow)]
        {
            let impact = RuleImpact::new(before, after, &|| true).unwrap();
            assert_eq!(Vec::from_iter(impact.endpoints), ["h1 (from lan0 to eth0)"]);
            assert_eq!(Vec::from_iter(impact.verdicts.iter().map(|change| change.verdict)), [verdict]);
        }
    }
}
