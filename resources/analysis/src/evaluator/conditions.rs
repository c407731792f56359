//! Lists everything that can decide about a packet at a host, for the searches that divide all packets into groups with one verdict.
//!
//! Each condition is a [`Region`], the set of packets for which it is true. The rules have such conditions, and so have the built-in checks:
//! the failsafe port of SSH is the region "TCP to port 22". A check in `visit.rs` that has no region here is invisible to the searches.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use appliance_resources::address::{Family, Ranges};
use appliance_resources::kinds::host_endpoint::ANY_INTERFACE;
use appliance_resources::packet::always_open::DHCP;
use appliance_resources::packet::stage::{HookPoint, InterfaceSide, Stage};
use appliance_resources::packet::{ICMP, ICMP_V6, IGMP, IP_IN_IP, TCP, UDP, WITH_PORTS};
use appliance_resources::protection::{BRIDGE_SERVICES, DHCP_SERVER_PORTS, DNS_PORT};
use appliance_resources::{Kind, PolicyType, ResourceKey, parse_net};
use ipnet::IpNet;

use super::Evaluator;
use super::address_set::{AddressSet, AddressUnion};
use super::area::{Area, Dimension};
use super::endpoint::Endpoint;
use super::region::Region;
use super::rule::Rule;

/// The ICMP types that connection tracking or neighbour discovery treats in a special way.
const SPECIAL_TYPES: [(u8, &[u8]); 2] =
    [(ICMP, &[8, 13, 15, 17]), (ICMP_V6, &[128, 130, 131, 132, 133, 134, 135, 136, 139, 143])];

/// The source addresses that each workload may use.
const UNASSIGNED: [&str; 3] = ["0.0.0.0/32", "::/128", "fe80::/10"];

/// A rule with its policy, and its position there.
#[derive(Clone, Copy)]
pub(crate) struct PlacedRule<'a> {
    pub(crate) policy: &'a ResourceKey,
    pub(crate) direction: PolicyType,
    pub(crate) index: usize,
    pub(crate) rule: &'a Rule,
}

impl Evaluator {
    /// The rules of a stage that can match one of these ports: a list for each tier and each profile, in the order of evaluation.
    pub(crate) fn rule_lists(&self, stage: Stage, ports: &Ranges) -> Vec<Vec<PlacedRule<'_>>> {
        let info = stage.info();
        let direction = info.direction();
        let can_match = |placed: &PlacedRule<'_>| {
            let [arriving, leaving] = placed.rule.interfaces();
            let has_interfaces = match info.hook {
                HookPoint::Prerouting | HookPoint::Input => leaving.is_empty(),
                HookPoint::Output | HookPoint::Postrouting => arriving.is_empty(),
                HookPoint::Forward => true,
            };
            has_interfaces
                && !placed.rule.is_expired()
                && ports.within(placed.rule.port_span()).next().is_some()
        };

        let mut lists = Vec::new();
        let mut known = BTreeSet::new();
        for policies in self.endpoints.values().flat_map(|endpoint| endpoint.policy_lists(stage)) {
            // Many workloads have the same policies.
            if !known.insert(Vec::from_iter(policies.iter().copied().map(std::ptr::from_ref))) {
                continue;
            }
            let rules = policies.into_iter().flat_map(|rules| {
                let numbered = rules.of(direction).iter().enumerate();
                numbered.map(|(index, rule)| PlacedRule { policy: &rules.key, direction, index, rule })
            });
            lists.push(rules.filter(can_match).collect());
        }
        lists
    }

    /// The interfaces and patterns that endpoints, rules and failsafe ports name.
    pub(crate) fn named_interfaces(&self) -> BTreeSet<&str> {
        let mut names = BTreeSet::from_iter(self.interfaces.own.keys());
        for rule in self.all_rules() {
            names.extend(rule.rule.interfaces().into_iter().flatten());
        }

        let failsafes = self.settings.inbound_groups.iter().chain(&self.settings.outbound_groups);
        names.extend(failsafes.flat_map(|open| &open.interface));
        names.into_iter().map(String::as_str).collect()
    }

    /// A key that is equal for two interfaces if the built-in checks treat them alike, unless an endpoint or a rule names them.
    pub(crate) fn role_of(&self, interface: &str) -> impl Ord + use<> {
        let in_forwarding = (self.forwards_from(interface), self.is_open_bridge(interface));

        (
            self.bridge(interface),
            self.is_named_bridge(interface),
            self.settings.is_workload(interface),
            in_forwarding,
        )
    }

    /// The rules of all stages. A rule can occur several times.
    pub(crate) fn all_rules(&self) -> impl Iterator<Item = PlacedRule<'_>> {
        // These stages repeat the policies of others.
        let stages = Stage::ALL
            .into_iter()
            .filter(|stage| !matches!(stage, Stage::Published | Stage::OutputTranslated));

        stages.flat_map(|stage| self.rule_lists(stage, &Ranges::all())).flatten()
    }

    /// The workload behind an interface, and its addresses.
    pub(crate) fn workload_at(&self, interface: &str) -> Option<(&ResourceKey, &AddressUnion)> {
        let endpoint = self.endpoints.get(self.interfaces.own.get(interface)?)?;
        (endpoint.key.kind == Kind::WorkloadEndpoint).then_some((&endpoint.key, &endpoint.sources))
    }

    /// Whether rules also decide about the reply to a first packet.
    pub(crate) fn filters_replies(&self) -> bool {
        self.has_untracked_policy
    }

    /// Whether one of the [`Evaluator::built_in_regions`] can decide about a forwarded packet.
    pub(crate) fn checks_forwarded_packets(&self) -> bool {
        let has_checks = |endpoint: &Endpoint| {
            endpoint.key.kind == Kind::WorkloadEndpoint || endpoint.has_policy(Stage::PreDnat)
        };
        self.has_untracked_policy || !self.blocks.is_empty() || self.endpoints.values().any(has_checks)
    }

    /// Each block with its addresses, and all blocked addresses.
    pub(crate) fn block_sets(&self) -> (&[(ResourceKey, Arc<AddressSet>)], &AddressUnion) {
        (&self.blocks.each, &self.blocks.all)
    }

    /// The conditions for the source addresses of all workloads.
    pub(crate) fn workload_regions(&self, family: Family) -> impl Iterator<Item = Region> {
        self.endpoints.values().flat_map(move |endpoint| endpoint.source_regions(family))
    }

    /// The conditions that the stages check before the rules, apart from the [`Evaluator::member_regions`].
    pub(crate) fn built_in_regions(&self, family: Family) -> Vec<Region> {
        let protocol = |number| protocol_region(family, number);
        let port = |number, port| port_region(family, number, port);
        let from_port =
            |region: Region, port| region.map(|area| area.with_value(Dimension::SourcePort, port));
        let settings = &self.settings;
        let open = &self.host.always_open;

        // Protocols, ICMP types and tunnels.
        let mut regions =
            Vec::from_iter(WITH_PORTS.into_iter().chain([ICMP, ICMP_V6, IGMP, IP_IN_IP]).map(protocol));
        for (number, types) in SPECIAL_TYPES {
            regions.extend(types.iter().map(|message| port(number, (*message).into())));
        }
        regions.extend(settings.blocked_vxlan_port.map(|number| port(UDP, number)));

        // The failsafe ports and DHCP. The remote end is the source of an inbound packet, and the destination of an outbound one.
        let failsafes = [&settings.inbound_groups, &settings.outbound_groups];
        for (groups, remote) in failsafes.into_iter().zip(Dimension::ADDRESSES) {
            for group in groups {
                regions.push(port(group.protocol, group.port).with_addresses(remote, group.remote.as_ref()));
            }
        }
        for dhcp in DHCP.iter().filter(|dhcp| open.neighbour_discovery && dhcp.family == family) {
            regions.push(from_port(port(UDP, dhcp.destination), dhcp.source));
        }

        // The ports of the cluster, for all clients and for those that the ClusterAccess admits.
        let admitted: Option<AddressUnion> =
            self.cluster_access.as_ref().map(|nets| nets.iter().copied().collect());
        for number in &open.inbound {
            regions.push(port(TCP, *number));
            regions.push(port(TCP, *number).with_addresses(Dimension::Source, admitted.as_ref()));
        }

        // A protected host also has checks for its resolvers, and for the services that it offers to its guests.
        let is_protected = self.scope().is_some();
        if is_protected {
            let resolvers = open.resolvers.iter().copied().map(IpNet::from).collect();
            regions.push(port(TCP, DNS_PORT).with_addresses(Dimension::Destination, Some(&resolvers)));
            for group in settings.outbound_groups.iter().filter(|group| group.port == DNS_PORT) {
                regions
                    .push(port(TCP, DNS_PORT).with_addresses(Dimension::Destination, group.remote.as_ref()));
            }
            regions.extend(BRIDGE_SERVICES.map(|(protocol, number)| port(protocol, number)));
            regions.extend(DHCP_SERVER_PORTS.map(|number| from_port(protocol(UDP), Some(number))));
        }

        // A rule for many ports treats those of SSH differently, and so does a ban.
        for number in &settings.ssh.ports {
            regions.push(port(TCP, *number));
            if !self.blocks.is_empty() {
                let trusted = settings.ssh.trusted.iter().copied().collect();
                for clients in [trusted, self.blocks.addresses_by_hand()] {
                    regions.push(port(TCP, *number).with_addresses(Dimension::Source, Some(&clients)));
                }
            }
        }
        if let Some(number) = settings.ssh.spared_tunnel_port()
            && !self.blocks.is_empty()
        {
            regions.push(port(UDP, number));
            regions.push(
                port(UDP, number).with_addresses(Dimension::Source, Some(&self.blocks.addresses_by_hand())),
            );
        }

        if !self.blocks.is_empty() {
            regions.push(
                Region::from(Area::all(family)).with_addresses(Dimension::Source, Some(&self.blocks.all)),
            );
        }
        regions
    }

    /// The conditions for the addresses of the members, in both IP versions.
    pub(crate) fn member_regions(&self) -> Vec<Region> {
        let open = &self.host.always_open;
        let mut sets: Vec<(u16, Dimension, AddressUnion)> = Vec::new();
        if self.cluster_access.is_some() {
            let clients: AddressUnion = open.sources.iter().copied().map(IpNet::from).collect();
            sets.extend(open.inbound.iter().map(|port| (*port, Dimension::Source, clients.clone())));
        }

        let mut servers: BTreeMap<u16, Vec<IpNet>> = BTreeMap::new();
        for member in open.outbound.iter() {
            servers.entry(member.port()).or_default().push(member.ip().into());
        }
        sets.extend(
            servers
                .into_iter()
                .map(|(port, nets)| (port, Dimension::Destination, AddressUnion::from_iter(nets))),
        );

        let regions = sets.iter().flat_map(|(port, end, addresses)| {
            Family::ALL.map(|family| port_region(family, TCP, *port).with_addresses(*end, Some(addresses)))
        });
        regions.collect()
    }
}

impl Endpoint {
    /// The regions for the addresses that a workload may send from. Its replies are checked too, so there are regions for both ends.
    pub(super) fn source_regions(&self, family: Family) -> Vec<Region> {
        if self.key.kind != Kind::WorkloadEndpoint {
            return Vec::new();
        }

        let unassigned = UNASSIGNED.into_iter().filter_map(parse_net).collect();
        let at_both_ends = |addresses| {
            Dimension::ADDRESSES
                .map(|end| Region::from(Area::all(family)).with_addresses(end, Some(addresses)))
        };
        [&self.sources, &unassigned].into_iter().flat_map(at_both_ends).collect()
    }
}

/// The interfaces on one side that the endpoints at `interface` treat differently from others. A pattern matches itself, so it
/// can stand for its interfaces.
pub(crate) fn interfaces_at_side<'a>(
    states: [&'a Evaluator; 2],
    interface: &str,
    direction: PolicyType,
    side: InterfaceSide,
) -> BTreeSet<&'a str> {
    let mut names = BTreeSet::new();
    let stages = Stage::ALL.into_iter().filter(|stage| stage.info().direction() == direction);
    for host in states {
        for endpoint in host.endpoints_at(interface).into_iter().flatten() {
            for rule in
                stages.clone().flat_map(|stage| endpoint.rules(stage)).flat_map(|rules| rules.of(direction))
            {
                let [arriving, leaving] = rule.interfaces();
                let patterns = if side == InterfaceSide::Arriving { arriving } else { leaving };
                names.extend(patterns.iter().map(String::as_str));
            }
        }
        let failsafes = if side == InterfaceSide::Arriving {
            &host.settings.inbound_groups
        } else {
            &host.settings.outbound_groups
        };
        names.extend(failsafes.iter().filter_map(|open| open.interface.as_deref()));
    }

    // A host can have hundreds of guest bridges, so one stands for all of its kind.
    let mut bridges = BTreeMap::new();
    for name in states.iter().flat_map(|host| host.host.interfaces.keys()) {
        bridges
            .entry(states.map(|host| (host.bridge(name), host.is_named_bridge(name))))
            .or_insert(name.as_str());
    }

    let no_bridge_in_both_states = [(None, false); 2];
    bridges.remove(&no_bridge_in_both_states);
    names.extend(bridges.into_values());
    names.remove(ANY_INTERFACE);
    names
}

fn protocol_region(family: Family, protocol: u8) -> Region {
    Area::all(family).with_value(Dimension::Protocol, Some(protocol)).into()
}

fn port_region(family: Family, protocol: u8, port: u16) -> Region {
    protocol_region(family, protocol).map(|area| area.with_value(Dimension::Port, Some(port)))
}
