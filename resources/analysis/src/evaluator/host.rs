//! The host whose policy is evaluated: its interfaces, the connections that it always accepts, and its settings.

use std::collections::{BTreeMap, BTreeSet};
use std::net::IpAddr;

use appliance_resources::kinds::felix_configuration::ProtoPort;
use appliance_resources::packet::always_open::AlwaysOpen;
use appliance_resources::protection::{FoundBridge, HostSettings, Scope, SshLimits};
use appliance_resources::rule::interface;
use appliance_resources::{Links, parse_net};
use ipnet::IpNet;
use regex_lite::Regex;

use super::address_set::{AddressSet, AddressUnion};
use super::kernel_forwarding::KernelForwarding;

/// A host, as far as policy depends on it.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Host {
    /// The name of the node. Endpoints have it in `spec.node`.
    pub name: String,
    /// The interfaces with their addresses.
    pub interfaces: BTreeMap<String, Vec<IpAddr>>,
    /// The same addresses with their networks, as far as these are known.
    pub links: Links,
    /// The names of the HostEndpoints that keep an interface although it has another name or address now, by interface.
    pub protected: BTreeMap<String, String>,
    /// The bridges that the host has recognised by facts.
    pub found_bridges: BTreeMap<String, FoundBridge>,
    /// What policy cannot close.
    pub always_open: AlwaysOpen,
    /// What the host forwards without our NAT. If that is not known, it counts as forwarding everything.
    pub forwarding: Option<KernelForwarding>,
}

/// The settings of the FelixConfigurations for the host.
#[derive(Clone, PartialEq)]
pub(super) struct Settings {
    pub(super) failsafe_inbound: Vec<Failsafe>,
    pub(super) failsafe_outbound: Vec<Failsafe>,
    /// The same ports in groups. `protect` can write thousands, which differ only in their clients.
    pub(super) inbound_groups: Vec<FailsafeGroup>,
    pub(super) outbound_groups: Vec<FailsafeGroup>,
    pub(super) ssh: SshLimits,
    /// Whether the host drops the packets that a workload sends to it, even if the workload's policy allows them.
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
#[derive(Clone, PartialEq, Eq, PartialOrd, Ord)]
pub(super) struct Failsafe {
    pub(super) protocol: u8,
    pub(super) port: u16,
    pub(super) net: Option<IpNet>,
    pub(super) interface: Option<String>,
}

/// The failsafe ports that differ only in their remote ranges.
#[derive(Clone, PartialEq)]
pub(super) struct FailsafeGroup {
    pub(super) protocol: u8,
    pub(super) port: u16,
    /// `None` for all addresses.
    pub(super) remote: Option<AddressUnion>,
    pub(super) interface: Option<String>,
}

/// An interface that never gets an endpoint of its own.
#[derive(Clone)]
enum Exclusion {
    Name(String),
    Pattern(Regex),
}

impl Host {
    pub(super) fn has_address(&self, address: IpAddr) -> bool {
        self.interfaces.values().flatten().any(|own| *own == address)
    }
}

impl Settings {
    /// The merged configuration of the host has a value for each setting.
    pub(super) fn new(HostSettings { configuration, ssh, .. }: HostSettings) -> Settings {
        let spec = &configuration.spec;
        let has_value = |setting: &Option<String>, value: &str| {
            setting.as_ref().is_some_and(|setting| setting.eq_ignore_ascii_case(value))
        };
        let action = &spec.default_endpoint_to_host_action;
        let failsafe_inbound = failsafes(&spec.failsafe_inbound_host_ports);
        let failsafe_outbound = failsafes(&spec.failsafe_outbound_host_ports);

        Settings {
            inbound_groups: FailsafeGroup::all(&failsafe_inbound),
            outbound_groups: FailsafeGroup::all(&failsafe_outbound),
            failsafe_inbound,
            failsafe_outbound,
            ssh,
            drops_workload_to_host: !has_value(action, "Accept") && !has_value(action, "Return"),
            accepts_invalid: spec.disable_conntrack_invalid_check == Some(true),
            applies_to_ipv6: spec.ipv6_support != Some(false),
            blocked_vxlan_port: spec
                .vxlan_port
                .filter(|_| spec.allow_vxlan_packets_from_workloads != Some(true)),
            blocks_ip_in_ip: spec.allow_ipip_packets_from_workloads != Some(true),
            allows_spoofing: has_value(&spec.workload_source_spoofing, "Any"),
            workload_prefixes: list(&spec.interface_prefix).map(str::to_owned).collect(),
            excluded: list(&spec.interface_exclude).filter_map(Exclusion::new).collect(),
        }
    }

    /// The settings of a protected host, whose failsafe port for DNS becomes one for each resolver. `None` if it has no such port.
    pub(super) fn with_resolvers(&self, scope: &Scope, resolvers: &BTreeSet<IpAddr>) -> Option<Settings> {
        let is_limited = |open: &Failsafe| scope.limits_to_resolvers(open.protocol, open.port, open.net);
        let (limited, mut ports): (Vec<_>, Vec<_>) =
            self.failsafe_outbound.iter().cloned().partition(is_limited);
        if limited.is_empty() {
            return None;
        }

        for open in limited {
            ports.extend(
                resolvers.iter().map(|server| Failsafe { net: Some((*server).into()), ..open.clone() }),
            );
        }
        Some(Settings {
            outbound_groups: FailsafeGroup::all(&ports),
            failsafe_outbound: ports,
            ..self.clone()
        })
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

impl FailsafeGroup {
    fn all(failsafes: &[Failsafe]) -> Vec<FailsafeGroup> {
        let mut ranges: BTreeMap<_, Vec<Option<IpNet>>> = BTreeMap::new();
        for open in failsafes {
            ranges.entry((open.protocol, open.port, &open.interface)).or_default().push(open.net);
        }

        // Groups with the same ranges share a set, because each set is work for a search.
        let mut sets: BTreeMap<Vec<Option<IpNet>>, Option<AddressUnion>> = BTreeMap::new();
        let mut groups = Vec::new();
        for ((protocol, port, interface), nets) in ranges {
            let remote = sets.entry(nets).or_insert_with_key(|nets| {
                // One port without a range is open to all addresses, and makes the result `None`.
                nets.iter().copied().collect::<Option<AddressSet>>().map(AddressUnion::from)
            });
            groups.push(FailsafeGroup {
                protocol,
                port,
                remote: remote.clone(),
                interface: interface.clone(),
            });
        }
        groups
    }

    pub(super) fn matches(&self, protocol: u8, port: u16, remote: IpAddr, at: Option<&str>) -> bool {
        self.protocol == protocol
            && self.port == port
            && self.remote.as_ref().is_none_or(|addresses| addresses.contains(remote))
            && interface::admits(self.interface.as_slice(), at)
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
        Some(Failsafe {
            protocol: port.protocol.number(),
            port: port.port,
            net,
            interface: port.interface.clone(),
        })
    };
    ports.filter_map(parse).collect()
}
