//! The host whose policy is evaluated: its interfaces, the connections that it always accepts, and its settings.

use std::{
    collections::{BTreeMap, BTreeSet},
    net::{IpAddr, SocketAddr},
    sync::Arc,
};

use ipnet::IpNet;
use regex_lite::Regex;

use crate::{
    kinds::felix_configuration::{FelixConfigurationSpec, ProtoPort},
    parse_net,
};

/// A host, as far as policy depends on it.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Host {
    /// The name of the node. Endpoints have it in `spec.node`.
    pub name: String,
    /// The interfaces with their addresses.
    pub interfaces: BTreeMap<String, Vec<IpAddr>>,
    /// The names of the HostEndpoints that keep an interface although it has another name or address now, by interface.
    pub protected: BTreeMap<String, String>,
    /// What policy cannot close.
    pub always_open: AlwaysOpen,
}

/// The ICMPv6 types of neighbour discovery, and of multicast listener discovery, without which a switch stops forwarding it.
pub const NEIGHBOUR_DISCOVERY: &[u8] = &[130, 131, 132, 133, 134, 135, 136, 143];

/// The UDP packets with which a host gets and renews its addresses.
pub const DHCP: [Dhcp; 4] = [
    Dhcp { is_ipv4: true, is_ingress: false, source: Some(68), destination: 67 },
    Dhcp { is_ipv4: true, is_ingress: true, source: Some(67), destination: 68 },
    Dhcp { is_ipv4: false, is_ingress: false, source: Some(546), destination: 547 },
    // A server can answer from any port (RFC 8415, section 7.2).
    Dhcp { is_ipv4: false, is_ingress: true, source: None, destination: 546 },
];

/// The packets of a DHCP client in one direction. Connection tracking does not relate an answer to its broadcast request.
#[derive(Clone, Copy, Debug)]
pub struct Dhcp {
    /// DHCP, or else DHCPv6.
    pub is_ipv4: bool,
    /// An answer to this host, or else its request.
    pub is_ingress: bool,
    /// The source port, if it is fixed.
    pub source: Option<u16>,
    /// The destination port.
    pub destination: u16,
}

/// What is open in addition to the failsafe ports. Calico has no such exceptions.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct AlwaysOpen {
    /// [`NEIGHBOUR_DISCOVERY`] and [`DHCP`]. Without them, the host loses its addresses and its neighbours.
    pub neighbour_discovery: bool,
    /// Invalid packets that are forwarded through an endpoint without policy for them. A router may see only one direction of a connection.
    pub forwarded_without_policy: bool,
    /// TCP ports of this host that other members of the cluster use.
    pub inbound: BTreeSet<u16>,
    /// TCP addresses of the other members. All hosts of a cluster can share the set.
    pub outbound: Arc<BTreeSet<SocketAddr>>,
    /// Workload interfaces without an endpoint, as long as the cluster has no workload endpoint at all.
    pub workloads_without_endpoints: bool,
}

impl AlwaysOpen {
    /// What a running node of a cluster needs.
    pub fn for_node(inbound: BTreeSet<u16>, outbound: BTreeSet<SocketAddr>) -> AlwaysOpen {
        AlwaysOpen {
            neighbour_discovery: true,
            forwarded_without_policy: true,
            inbound,
            outbound: Arc::new(outbound),
            workloads_without_endpoints: true,
        }
    }
}

/// The settings of the FelixConfigurations for the host.
#[derive(PartialEq)]
pub(super) struct Settings {
    pub(super) failsafe_inbound: Vec<Failsafe>,
    pub(super) failsafe_outbound: Vec<Failsafe>,
    /// What happens to packets from a workload to the host that its policy allows.
    pub(super) drops_workload_to_host: bool,
    pub(super) accepts_invalid: bool,
    pub(super) applies_to_ipv6: bool,
    /// The UDP port of VXLAN, if workloads may not use it.
    pub(super) blocked_vxlan_port: Option<u16>,
    pub(super) blocks_ip_in_ip: bool,
    pub(super) allows_spoofing: bool,
    workload_prefixes: Vec<String>,
    excluded: Vec<Exclusion>,
}

/// A failsafe port, for one remote range or for all.
#[derive(PartialEq)]
pub(super) struct Failsafe {
    pub(super) protocol: u8,
    pub(super) port: u16,
    pub(super) net: Option<IpNet>,
}

/// An interface that never gets an endpoint of its own.
enum Exclusion {
    Name(String),
    Pattern(Regex),
}

impl Settings {
    /// From the merged configuration of the host, which has a value for each setting.
    pub(super) fn new(spec: &FelixConfigurationSpec) -> Settings {
        let is = |setting: &Option<String>, value: &str| {
            setting.as_ref().is_some_and(|setting| setting.eq_ignore_ascii_case(value))
        };
        let action = &spec.default_endpoint_to_host_action;
        Settings {
            failsafe_inbound: failsafes(&spec.failsafe_inbound_host_ports),
            failsafe_outbound: failsafes(&spec.failsafe_outbound_host_ports),
            drops_workload_to_host: !is(action, "Accept") && !is(action, "Return"),
            accepts_invalid: spec.disable_conntrack_invalid_check == Some(true),
            applies_to_ipv6: spec.ipv6_support != Some(false),
            blocked_vxlan_port: spec
                .vxlan_port
                .filter(|_| spec.allow_vxlan_packets_from_workloads != Some(true)),
            blocks_ip_in_ip: spec.allow_ipip_packets_from_workloads != Some(true),
            allows_spoofing: is(&spec.workload_source_spoofing, "Any"),
            workload_prefixes: list(&spec.interface_prefix).map(str::to_owned).collect(),
            excluded: list(&spec.interface_exclude).filter_map(Exclusion::new).collect(),
        }
    }

    /// Whether the interface leads to a workload.
    pub(super) fn is_workload(&self, interface: &str) -> bool {
        self.workload_prefixes.iter().any(|prefix| interface.starts_with(prefix.as_str()))
    }

    /// Whether the interface can have a HostEndpoint of its own.
    pub(super) fn can_have_endpoint(&self, interface: &str) -> bool {
        let is_excluded = |exclusion: &Exclusion| match exclusion {
            Exclusion::Name(name) => name == interface,
            Exclusion::Pattern(pattern) => pattern.is_match(interface),
        };
        !self.is_workload(interface) && !self.excluded.iter().any(is_excluded)
    }
}

impl Failsafe {
    pub(super) fn matches(&self, protocol: u8, port: u16, remote: IpAddr) -> bool {
        self.protocol == protocol && self.port == port && self.net.is_none_or(|net| net.contains(&remote))
    }
}

impl Exclusion {
    fn new(word: &str) -> Option<Exclusion> {
        match word.strip_prefix('/').and_then(|rest| rest.strip_suffix('/')) {
            Some(pattern) => Regex::new(pattern).ok().map(Exclusion::Pattern),
            None => Some(Exclusion::Name(word.to_owned())),
        }
    }
}

impl PartialEq for Exclusion {
    fn eq(&self, other: &Exclusion) -> bool {
        match (self, other) {
            (Exclusion::Name(one), Exclusion::Name(other)) => one == other,
            (Exclusion::Pattern(one), Exclusion::Pattern(other)) => one.as_str() == other.as_str(),
            _ => false,
        }
    }
}

/// The items of a setting that are separated by commas.
fn list(setting: &Option<String>) -> impl Iterator<Item = &str> {
    setting.as_deref().unwrap_or_default().split(',').map(str::trim).filter(|item| !item.is_empty())
}

fn failsafes(setting: &Option<Vec<ProtoPort>>) -> Vec<Failsafe> {
    let ports = setting.iter().flatten();
    let parse = |port: &ProtoPort| {
        let net = match port.net.as_deref() {
            None | Some("") => None,
            // A range that cannot be parsed opens nothing.
            Some(net) => Some(parse_net(net)?),
        };
        Some(Failsafe { protocol: port.protocol.number(), port: port.port, net })
    };
    ports.filter_map(parse).collect()
}
