//! The connections of a host that pass without a rule.
//!
//! This file knows which packets are worth a try, and what they are for. The evaluator decides whether they pass.
//! A *candidate* is one such packet, for example a DNS query over TCP to a resolver. The candidates that pass are grouped by their purpose.

use std::collections::{BTreeMap, BTreeSet};
use std::net::{IpAddr, SocketAddr};

use appliance_resources::PolicyType;
use appliance_resources::address::Family;
use appliance_resources::compact::CollectMap;
use appliance_resources::name_list::{NAMED_MAX, first_names};
use appliance_resources::network::HostNetwork;
use appliance_resources::packet::always_open::DHCP;
use appliance_resources::packet::{
    CLIENT_PORT, ICMP_V6, IGMP, IcmpMessage, Path, TCP, TransportMessage, UDP,
};
use appliance_resources::protection::{BRIDGE_SERVICES, DNS_PORT};
use appliance_resources::rule::cidr::net_text;
use appliance_resources::rule::interface;
use appliance_resources::services::{port_text, protocol_text};
use serde::{Deserialize, Serialize};

use crate::default_forwarding::UNNAMED_PROTOCOL;
use crate::evaluator::Evaluator;

/// The message that stands for all of neighbour discovery.
const NEIGHBOUR_SOLICITATION: IcmpMessage = IcmpMessage { r#type: 135, code: 0 };

/// What passes without a rule, apart from the incoming failsafe ports and the host's own ports of the cluster.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
#[serde(default)]
pub struct Exemptions {
    /// The connections to the host.
    pub incoming: Vec<Exemption>,
    /// The connections of the host.
    pub outgoing: Vec<Exemption>,
}

/// Some connections that pass without a rule.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
#[serde(default)]
pub struct Exemption {
    /// What the host needs them for.
    pub purpose: Purpose,
    /// The destination ports such as `53/udp`, a protocol without ports, or `any`.
    pub ports: Vec<String>,
    /// The addresses or networks of the other end, or `members`. An empty list stands for all.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub peers: Vec<String>,
    /// The interfaces, or patterns of them. An empty list stands for all.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub interfaces: Vec<String>,
    /// The same in a few words.
    pub text: String,
}

/// Why some connections need no rule.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub enum Purpose {
    /// They go to an outgoing failsafe port.
    Failsafe,
    /// They ask the DNS servers of the host.
    Resolvers,
    /// They go to the members of the cluster.
    Cluster,
    /// They belong to the DHCP client of the host.
    DhcpClient,
    /// They belong to neighbour discovery or multicast listener discovery of IPv6.
    NeighbourDiscovery,
    /// They keep the host in its multicast groups of IPv4.
    Igmp,
    /// Guests ask the DNS and DHCP servers of the host.
    GuestServices,
    /// The DHCP server of the host responds to guests.
    GuestDhcp,
    /// The host connects to its containers. Of all exemptions, a rule can deny only this one.
    Containers,
    /// A node of a newer version knows the purpose.
    #[default]
    #[serde(other)]
    Other,
}

/// Collects the exemptions of one direction.
struct Collector<'a> {
    evaluator: &'a Evaluator,
    direction: PolicyType,
    /// One interface of each endpoint.
    interfaces: Vec<&'a str>,
    found: Vec<Exemption>,
}

/// One packet that may pass without a rule.
struct Candidate<'a> {
    purpose: Purpose,
    message: TransportMessage,
    peer: IpAddr,
    /// The peers for which `peer` stands. `None` for all.
    peers: Option<String>,
    /// The interface, or a pattern. `None` for all.
    interface: Option<&'a str>,
}

impl Exemptions {
    /// Without the network of the host, its guests are not known.
    pub(super) fn new(evaluator: &Evaluator, network: Option<&HostNetwork>) -> Exemptions {
        let names = network.into_iter().flat_map(|network| network.interfaces.keys()).map(String::as_str);
        let is_protected = evaluator.scope().is_some();
        let bridges: Vec<&str> =
            names.filter(|name| is_protected && evaluator.leads_to_guests(name)).collect();

        let mut incoming = Collector::new(evaluator, PolicyType::Ingress);
        incoming.add_link_protocols();
        incoming.add_guest_services(&bridges);

        let mut outgoing = Collector::new(evaluator, PolicyType::Egress);
        outgoing.add_failsafe_ports();
        outgoing.add_resolvers();
        outgoing.add_members();
        outgoing.add_link_protocols();
        outgoing.add_packets_to_guests(&bridges);

        Exemptions { incoming: incoming.finish(), outgoing: outgoing.finish() }
    }

    /// Whether the host can ask some DNS server without a rule.
    pub fn has_outgoing_dns(&self) -> bool {
        let port = port_text(UDP, DNS_PORT);
        self.outgoing.iter().any(|exemption| exemption.ports.contains(&port))
    }
}

impl Exemption {
    /// The connections in a few words.
    pub fn describe(&self) -> String {
        let ports = self.ports.join(",");
        let peers =
            if self.peers.is_empty() { "anywhere".to_owned() } else { first_names(&self.peers, NAMED_MAX) };
        let place = if self.interfaces.is_empty() {
            String::new()
        } else {
            format!(" on {}", first_names(&self.interfaces, NAMED_MAX))
        };

        match self.purpose {
            Purpose::Failsafe => format!("{ports} to {peers}{place}"),
            Purpose::Resolvers => format!("{ports} to {peers}{place} (resolvers)"),
            Purpose::Cluster => format!("{ports} to {peers}"),
            Purpose::DhcpClient => "DHCP client".to_owned(),
            Purpose::NeighbourDiscovery => "neighbour discovery".to_owned(),
            Purpose::Igmp => "IGMP".to_owned(),
            Purpose::GuestServices => format!("DNS and DHCP for guests{place}"),
            Purpose::GuestDhcp => format!("DHCP for guests{place}"),
            Purpose::Containers => format!("containers{place}"),
            Purpose::Other => self.text.clone(),
        }
    }
}

impl<'a> Collector<'a> {
    fn new(evaluator: &'a Evaluator, direction: PolicyType) -> Collector<'a> {
        let interfaces = evaluator.open_ports().map(|open| open.interface()).collect();
        Collector { evaluator, direction, interfaces, found: Vec::new() }
    }

    fn add_failsafe_ports(&mut self) {
        let evaluator = self.evaluator;
        for (protocol, port, net, interface) in evaluator.outgoing_failsafe_ports() {
            let mut candidate = Candidate::new(Purpose::Failsafe, to_port(protocol, port));
            candidate.interface = interface.as_deref();
            if let Some(net) = net {
                candidate.peer = net.addr();
                candidate.peers = Some(net_text(&net));

                let mut resolvers = evaluator.always_open().resolvers.iter();
                if port == DNS_PORT && resolvers.any(|server| net == (*server).into()) {
                    candidate.purpose = Purpose::Resolvers;
                }
            }
            self.add(&candidate);
        }
    }

    /// A resolver can be open only at the interface that a failsafe port names.
    fn add_resolvers(&mut self) {
        let evaluator = self.evaluator;
        let named: BTreeSet<String> =
            evaluator.outgoing_failsafe_ports().filter_map(|(_, _, _, interface)| interface).collect();

        for resolver in evaluator.always_open().resolvers.iter().filter(|address| !address.is_loopback()) {
            let mut candidate = Candidate::new(Purpose::Resolvers, to_port(TCP, DNS_PORT));
            candidate.peer = *resolver;
            candidate.peers = Some(resolver.to_string());
            if self.passes(&candidate) {
                self.add(&candidate);
                continue;
            }

            for name in &named {
                candidate.interface = Some(name.as_str());
                self.add(&candidate);
            }
        }
    }

    /// One member stands for all that have the same port.
    fn add_members(&mut self) {
        let members = self.evaluator.always_open().outbound.iter();
        let by_port: BTreeMap<u16, IpAddr> = members.map(|member| (member.port(), member.ip())).collect_map();

        for (port, member) in by_port {
            let mut candidate = Candidate::new(Purpose::Cluster, to_port(TCP, port));
            candidate.peer = member;
            candidate.peers = Some("members".to_owned());
            self.add(&candidate);
        }
    }

    /// Adds the protocols with which the host keeps its addresses, its neighbours and its multicast groups.
    fn add_link_protocols(&mut self) {
        let is_ingress = self.direction == PolicyType::Ingress;
        for dhcp in DHCP.into_iter().filter(|dhcp| dhcp.is_ingress == is_ingress) {
            let source_port = dhcp.source.unwrap_or(CLIENT_PORT);
            let message = TransportMessage { source_port, ..to_port(UDP, dhcp.destination) };
            self.add(&Candidate {
                peer: dhcp.family.unspecified(),
                ..Candidate::new(Purpose::DhcpClient, message)
            });
        }

        let solicitation = TransportMessage { icmp: Some(NEIGHBOUR_SOLICITATION), ..without_ports(ICMP_V6) };
        let mut discovery = Candidate::new(Purpose::NeighbourDiscovery, solicitation);
        discovery.peer = Family::V6.unspecified();
        self.add(&discovery);

        self.add(&Candidate::new(Purpose::Igmp, without_ports(IGMP)));
    }

    fn add_guest_services(&mut self, bridges: &[&str]) {
        for bridge in bridges.iter().copied() {
            for (protocol, port) in BRIDGE_SERVICES {
                let mut candidate = Candidate::new(Purpose::GuestServices, to_port(protocol, port));
                candidate.interface = Some(bridge);
                self.add(&candidate);
            }
        }
    }

    fn add_packets_to_guests(&mut self, bridges: &[&str]) {
        for bridge in bridges.iter().copied() {
            for request in DHCP.into_iter().filter(|dhcp| !dhcp.is_ingress) {
                let client_port = request.source.unwrap_or(CLIENT_PORT);
                let response =
                    TransportMessage { source_port: request.destination, ..to_port(UDP, client_port) };

                let mut candidate = Candidate::new(Purpose::GuestDhcp, response);
                candidate.peer = request.family.unspecified();
                candidate.interface = Some(bridge);
                self.add(&candidate);
            }

            let mut candidate = Candidate::new(Purpose::Containers, without_ports(UNNAMED_PROTOCOL));
            candidate.interface = Some(bridge);
            self.add(&candidate);
        }
    }

    /// Adds a candidate that passes to the exemption with its purpose.
    fn add(&mut self, candidate: &Candidate<'_>) {
        if !self.passes(candidate) {
            return;
        }

        let position = match self.found.iter().position(|exemption| candidate.belongs_to(exemption)) {
            Some(known) => known,
            None => {
                self.found.push(Exemption { purpose: candidate.purpose, ..Exemption::default() });
                self.found.len() - 1
            }
        };

        let exemption = &mut self.found[position];
        add_once(&mut exemption.ports, Some(candidate.port()));
        add_once(&mut exemption.peers, candidate.peers.clone());
        add_once(&mut exemption.interfaces, candidate.interface.map(str::to_owned));
    }

    /// Whether the packet passes without a rule at one of the endpoints.
    fn passes(&self, candidate: &Candidate<'_>) -> bool {
        let own = Family::of_address(candidate.peer).unspecified();
        let (client, server) = match self.direction {
            PolicyType::Ingress => (candidate.peer, own),
            PolicyType::Egress => (own, candidate.peer),
        };
        let server = SocketAddr::new(server, candidate.message.port);

        let names = self.interfaces.iter().copied().chain(candidate.interface);
        let mut names =
            names.filter(|name| candidate.interface.is_none_or(|pattern| interface::matches(pattern, name)));
        names.any(|name| {
            let path = match self.direction {
                PolicyType::Ingress => Path::In { from: name.to_owned() },
                PolicyType::Egress => Path::Out { to: name.to_owned() },
            };
            self.evaluator.passes_without_rule(&candidate.message.first_packet(path, client, server))
        })
    }

    fn finish(mut self) -> Vec<Exemption> {
        for exemption in &mut self.found {
            exemption.text = exemption.describe().to_string();
        }
        self.found
    }
}

impl<'a> Candidate<'a> {
    /// A packet over IPv4 that stands for all peers and interfaces.
    fn new(purpose: Purpose, message: TransportMessage) -> Candidate<'a> {
        Candidate { purpose, message, peer: Family::V4.unspecified(), peers: None, interface: None }
    }

    /// Each failsafe port can have other peers and another interface, so only those with the same share an exemption.
    fn belongs_to(&self, exemption: &Exemption) -> bool {
        let has_same_ends = exemption.peers.first() == self.peers.as_ref()
            && exemption.interfaces.first().map(String::as_str) == self.interface;

        exemption.purpose == self.purpose && (self.purpose != Purpose::Failsafe || has_same_ends)
    }

    fn port(&self) -> String {
        match (self.message.protocol, self.message.port) {
            (UNNAMED_PROTOCOL, _) => "any".to_owned(),
            (ICMP_V6, _) => "icmpv6".to_owned(),
            (protocol, 0) => protocol_text(protocol),
            (protocol, port) => port_text(protocol, port),
        }
    }
}

fn to_port(protocol: u8, port: u16) -> TransportMessage {
    TransportMessage { protocol, source_port: CLIENT_PORT, port, icmp: None }
}

fn without_ports(protocol: u8) -> TransportMessage {
    TransportMessage { protocol, source_port: 0, port: 0, icmp: None }
}

fn add_once(list: &mut Vec<String>, item: Option<String>) {
    if let Some(item) = item
        && !list.contains(&item)
    {
        list.push(item);
    }
}
