//! [`HostNetwork`] describes the interfaces, routes and NAT rules of one host. Its methods calculate where a packet arrives, how it is
//! translated, and where it leaves, before any policy applies.
//!
//! An *uplink* is an interface with a default route. The other files of this folder add further methods to the type.

use std::collections::{BTreeMap, BTreeSet};
use std::net::{IpAddr, Ipv4Addr, SocketAddr};

use ipnet::IpNet;
use serde::{Deserialize, Serialize};

use super::forward_policy::ForwardPolicy;
use super::routing::{Route, RouteKind, Routing, interfaces_of};
use super::translation::{Arrival, Translation};
use crate::address::Family;
use crate::compact::CollectMap;
use crate::host::nat::{NatRule, NatTarget};
use crate::host::source_nat::SourceRule;
use crate::nat::Nat;
use crate::packet::{LOOPBACK, Packet, Path, TransportMessage};
use crate::protection::FoundBridge;
use crate::{Links, is_link_local_v6, is_visible_to_others};

/// The kinds of interfaces whose peers reach each other only through a host.
const VPN_KINDS: [&str; 2] = ["wireguard", "tun"];

/// Everything that determines the path of a packet through a host.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default, rename_all = "camelCase")]
pub struct HostNetwork {
    /// The interfaces by name, also those that are down or have no address.
    pub interfaces: BTreeMap<String, Interface>,
    /// Whether the host has too many interfaces to list them all.
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    pub omits_interfaces: bool,
    /// The routes.
    pub routing: Routing,
    /// Whether any interface forwards IPv4, apart from those that the node has switched on for NAT.
    pub forwards_ipv4: bool,
    /// The interfaces that forward IPv4 although `ip_forward` is off.
    #[serde(skip_serializing_if = "BTreeSet::is_empty")]
    pub forwards_ipv4_only_at: BTreeSet<String>,
    /// Whether the host forwards IPv6.
    pub forwards_ipv6: bool,
    /// The DNAT rules of other programs, in their order.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub nat: Vec<NatRule>,
    /// The same for the connections of the host itself.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub output_nat: Vec<NatRule>,
    /// The rules of other programs that change the source, in their order.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub source_nat: Vec<SourceRule>,
    /// Our own NAT, after [`HostNetwork::with_own_nat`].
    #[serde(skip)]
    pub own_nat: Vec<Nat>,
    /// The DNS servers that the host or its local cache asks.
    pub resolvers: BTreeSet<IpAddr>,
    /// The firewalls beside ours that can drop packets, such as `ufw` or `table inet filter`.
    #[serde(skip_serializing_if = "BTreeSet::is_empty")]
    pub other_firewalls: BTreeSet<String>,
    /// The programs that drop forwarded packets which are not for their own guests: Docker and libvirt.
    #[serde(skip_serializing_if = "BTreeSet::is_empty")]
    pub forward_filters: BTreeSet<String>,
    /// The chains of other tables whose policy drops forwarded packets.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub forward_policies: Vec<ForwardPolicy>,
    /// The networks of all pods of a Kubernetes cluster, if the rules of kube-proxy or of the pod network name them.
    #[serde(skip_serializing_if = "BTreeSet::is_empty")]
    pub pod_networks: BTreeSet<IpNet>,
    /// Whether kube-proxy or a kubelet has rules on this host.
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    pub has_kubernetes_rules: bool,
    /// Whether the kernel lacks nfqueue, with which it holds DNS responses until the node has learnt their addresses.
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    pub lacks_queue: bool,
}

/// One interface.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default, rename_all = "camelCase")]
pub struct Interface {
    /// The addresses with the prefix lengths of their links, the primary one first.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub addresses: Vec<IpNet>,
    /// The type in `ip link`, such as `bridge` or `wireguard`. A card has none.
    #[serde(skip_serializing_if = "String::is_empty")]
    pub kind: String,
    /// The bridge, bond or VRF at which its packets arrive.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub port_of: Option<String>,
    /// For a macvlan and the like: the interface from which it takes packets.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub on_top_of: Option<String>,
    /// Its names before a rename, and its alternative names. Packets have none of these.
    #[serde(skip_serializing_if = "BTreeSet::is_empty")]
    pub former_names: BTreeSet<String>,
    /// For a bridge without a well-known name: what the host has found behind it (`bridges.rs`).
    #[serde(skip_serializing_if = "Option::is_none")]
    pub found: Option<FoundBridge>,
    /// For a bridge: whether the packets between its ports meet the rules.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub bridge_filter: Option<BridgeFilter>,
}

/// The IP versions in which the packets between the ports of a bridge meet the rules.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct BridgeFilter {
    /// `bridge-nf-call-iptables`, or the same option of this bridge.
    pub ipv4: bool,
    /// `bridge-nf-call-ip6tables`, or the same option of this bridge.
    pub ipv6: bool,
    /// Whether that also holds for frames with one VLAN tag, and for PPPoE. It never holds for frames with two tags.
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    pub tagged: bool,
}

/// What a host does with an arriving packet, if its policy allows it.
#[derive(Debug)]
pub struct Received<'a> {
    /// The packet with its path and its translation, once for each target and each interface at which it can leave.
    /// Empty without a route.
    pub packets: Vec<Packet>,
    /// The DNAT rule that applies.
    pub nat: Translation<'a>,
}

impl Interface {
    /// Whether this is the bridge port of a container or a virtual machine. The summary omits such ports: each start of a guest adds one, and
    /// their packets arrive at the bridge anyway.
    pub(super) fn is_port_of_guest(&self, name: &str) -> bool {
        let has_address = self.addresses.iter().any(|net| is_visible_to_others(&net.addr()));
        self.port_of.is_some() && !has_address && (name.starts_with("veth") || self.kind == "tun")
    }
}

impl HostNetwork {
    /// Whether the host has reported its interfaces. A node that must not report addresses reports only its DNAT rules.
    pub fn is_described(&self) -> bool {
        !self.interfaces.is_empty()
    }

    /// The addresses by interface.
    pub fn addresses(&self) -> BTreeMap<String, Vec<IpAddr>> {
        let addresses = |interface: &Interface| interface.addresses.iter().map(IpNet::addr).collect();
        self.interfaces.iter().map(|(name, interface)| (name.clone(), addresses(interface))).collect_map()
    }

    /// Each address with the name of its interface.
    pub fn links(&self) -> impl Iterator<Item = (&str, IpNet)> {
        self.interfaces
            .iter()
            .flat_map(|(name, interface)| interface.addresses.iter().map(|net| (name.as_str(), *net)))
    }

    /// The same as a list that does not borrow the description.
    pub fn to_links(&self) -> Links {
        self.links().map(|(name, net)| (name.to_owned(), net)).collect()
    }

    /// The interface that has this address.
    pub fn interface_with(&self, address: IpAddr) -> Option<&str> {
        self.links().find(|(_, net)| net.addr() == address).map(|(name, _)| name)
    }

    /// The first interface whose network includes this address.
    pub fn link_with(&self, address: IpAddr) -> Option<&str> {
        self.links().find(|(_, net)| net.contains(&address)).map(|(name, _)| name)
    }

    /// Whether another route than the default one leads to the address.
    pub fn has_own_route(&self, address: IpAddr) -> bool {
        self.routing.routes.iter().any(|route| !route.is_default() && route.to.contains(&address))
    }

    /// Whether the address belongs to the host.
    pub fn is_own(&self, address: IpAddr) -> bool {
        let is_local = |route: &Route| route.kind == RouteKind::Local && route.to.contains(&address);
        address.is_loopback()
            || self.interface_with(address).is_some()
            || self.routing.routes.iter().any(is_local)
    }

    /// Whether this is a multicast or broadcast address. The host receives such packets, and does not forward them.
    pub fn is_group(&self, address: IpAddr) -> bool {
        let is_broadcast_of =
            |net: IpNet| address.is_ipv4() && net.prefix_len() < 31 && net.broadcast() == address;
        address.is_multicast()
            || address == Ipv4Addr::BROADCAST
            || self.links().any(|(_, net)| is_broadcast_of(net))
    }

    /// Whether the host forwards for one of its pods with this address, or for a machine on one of its bridges. An uplink does not count.
    pub fn has_inside(&self, address: IpAddr) -> bool {
        let is_inner_bridge = |name: &str| {
            self.interfaces.get(name).is_some_and(|interface| interface.kind == "bridge")
                && !self.routing.uplinks(Family::of_address(address)).contains(&name)
        };

        let is_behind_bridge = self
            .links()
            .any(|(name, net)| net.contains(&address) && net.addr() != address && is_inner_bridge(name));

        (is_behind_bridge && self.forwards(address)) || self.has_pod(address)
    }

    /// Whether the host forwards packets with the IP version of this address.
    pub fn forwards(&self, address: IpAddr) -> bool {
        if address.is_ipv4() { self.forwards_ipv4 } else { self.forwards_ipv6 }
    }

    /// The interfaces at which the packets of this one can arrive instead: its bond, its bridge, and their macvlans.
    pub fn above<'a>(&'a self, name: &'a str) -> Vec<&'a str> {
        let mut found = Vec::new();
        let mut pending = vec![name];
        while let Some(lower) = pending.pop() {
            let master = self.interfaces.get(lower).and_then(|interface| interface.port_of.as_ref());
            for (upper, interface) in &self.interfaces {
                let is_above = master == Some(upper) || interface.on_top_of.as_deref() == Some(lower);
                if is_above && !found.contains(&upper.as_str()) {
                    found.push(upper.as_str());
                    pending.push(upper);
                }
            }
        }
        found
    }

    /// The present name of an interface that no longer has this one.
    pub fn renamed_to(&self, former: &str) -> Option<&str> {
        if self.interfaces.contains_key(former) {
            return None;
        }
        let (name, _) =
            self.interfaces.iter().find(|(_, interface)| interface.former_names.contains(former))?;
        Some(name)
    }

    /// Adds the former names from an earlier description, because the kernel does not keep them.
    pub fn keep_former_names(&mut self, earlier: &HostNetwork) {
        for (name, interface) in &mut self.interfaces {
            if let Some(known) = earlier.interfaces.get(name) {
                interface.former_names.extend(known.former_names.iter().cloned());
            }
        }
    }

    /// Where a packet usually arrives: at the interface by which its reply leaves. Without such a route, as for a link-local
    /// source, this is the interface that has the destination.
    pub fn arriving(&self, source: IpAddr, destination: IpAddr) -> Vec<&str> {
        let routed = interfaces_of(self.routes_of_reply(source, destination));
        if routed.is_empty() { self.link_of(destination) } else { routed }
    }

    /// All interfaces at which a packet can arrive: those of [`Self::arriving`], and then the other uplinks if the source is in the
    /// internet.
    pub fn possible_arrivals(&self, source: IpAddr, destination: IpAddr) -> Vec<&str> {
        let mut names = self.arriving(source, destination);
        let is_from_internet =
            self.routes_of_reply(source, destination).last().is_none_or(|route| route.is_default());
        if is_from_internet {
            for uplink in self.routing.uplinks(Family::of_address(source)) {
                if !names.contains(&uplink) {
                    names.push(uplink);
                }
            }
        }
        names
    }

    /// Where a packet can arrive if no route leads to its source, as to a DHCP client without an address: at the links that have
    /// the destination in their network, or else at all links.
    pub fn links_to(&self, destination: IpAddr) -> Vec<&str> {
        let family = Family::of_address(destination);
        let mut links: Vec<(&str, IpNet)> =
            self.links().filter(|(name, net)| *name != LOOPBACK && Family::of(net) == family).collect();
        if links.iter().any(|(_, net)| net.contains(&destination)) {
            links.retain(|(_, net)| net.contains(&destination));
        }

        let mut names: Vec<&str> = links.into_iter().map(|(name, _)| name).collect();
        names.dedup();
        names
    }

    /// Whether the host forwards between two other peers of one VPN, so that their packets arrive and leave at the same interface.
    /// A VPN with a default route does not count, because the host is its client.
    pub fn connects_vpn_peers(&self, source: IpAddr, destination: IpAddr) -> bool {
        if !self.forwards(source) || self.is_own(source) || self.is_own(destination) {
            return false;
        }
        let uplinks = self.routing.uplinks(Family::of_address(source));

        self.arriving(source, destination).into_iter().any(|name| {
            self.interfaces.get(name).is_some_and(|interface| VPN_KINDS.contains(&interface.kind.as_str()))
                && !uplinks.contains(&name)
                && self.leaving(Some(name), source, destination).contains(&name)
        })
    }

    /// Where a packet leaves. `arriving` is `None` for a packet of the host itself.
    pub fn leaving(&self, arriving: Option<&str>, source: IpAddr, destination: IpAddr) -> Vec<&str> {
        if destination.is_multicast() || destination == Ipv4Addr::BROADCAST || is_link_local_v6(&destination)
        {
            return self.link_of(source);
        }
        interfaces_of(self.routing.find(arriving.unwrap_or(LOOPBACK), source, destination))
    }

    /// Translates and routes the first packet of a connection. The caller checks whether the host [`forwards`](Self::forwards).
    pub fn receive(
        &self,
        interface: &str,
        message: TransportMessage,
        source: IpAddr,
        destination: IpAddr,
    ) -> Received<'_> {
        let nat = self.arrival(interface, message, source, destination).translate(&self.nat);
        let targets = nat.outcomes().map(|outcome| outcome.map(|(_, target)| target));
        let packets =
            targets.flat_map(|target| self.route_to(target, interface, message, source, destination));

        Received { packets: packets.collect(), nat }
    }

    /// The first packet of a connection, as the DNAT rules see it.
    pub fn arrival<'a>(
        &self,
        interface: &'a str,
        message: TransportMessage,
        source: IpAddr,
        destination: IpAddr,
    ) -> Arrival<'a> {
        Arrival {
            interface: Some(interface),
            protocol: message.protocol,
            source,
            destination: SocketAddr::new(destination, message.port),
            is_local: self.is_own(destination),
        }
    }

    /// Routes the first packet of a connection, which DNAT sends to this target. It can leave at several interfaces, or at none.
    pub fn route_to(
        &self,
        target: Option<&NatTarget>,
        interface: &str,
        message: TransportMessage,
        source: IpAddr,
        destination: IpAddr,
    ) -> Vec<Packet> {
        let destination = SocketAddr::new(destination, message.port);
        let translated_to = target.map(|target| self.translated(target, interface, destination));
        let packet = |path| Packet { translated_to, ..message.first_packet(path, source, destination) };

        let after_nat = translated_to.unwrap_or(destination).ip();
        if self.is_own(after_nat) || self.is_group(after_nat) {
            return vec![packet(Path::In { from: interface.to_owned() })];
        }

        let through = |to: &str| packet(Path::Through { from: interface.to_owned(), to: to.to_owned() });
        self.leaving(Some(interface), source, after_nat).into_iter().map(through).collect()
    }

    /// The new destination of a packet. A redirection leads to the primary address of the arriving interface.
    pub fn translated(&self, target: &NatTarget, arriving: &str, destination: SocketAddr) -> SocketAddr {
        let mut addresses = self.links().filter(|(name, _)| *name == arriving).map(|(_, net)| net.addr());
        let primary =
            addresses.find(|own| own.is_ipv4() == destination.is_ipv4() && is_visible_to_others(own));
        target.apply(SocketAddr::new(primary.unwrap_or(destination.ip()), destination.port()))
    }

    /// The routes that the reply to a packet from `source` to `destination` can take.
    fn routes_of_reply(&self, source: IpAddr, destination: IpAddr) -> Vec<&Route> {
        if is_link_local_v6(&source) {
            return Vec::new();
        }

        // Routing rules can depend on the arriving interface. The reply of another machine arrives where the packet has left.
        let mut reply_arrives = LOOPBACK;
        if !self.routing.rules.is_empty() && !self.is_own(destination) {
            reply_arrives = self.leaving(None, source, destination).first().copied().unwrap_or(LOOPBACK);
        }
        self.routing.find(reply_arrives, destination, source)
    }

    /// The interfaces that have this address, without the loopback interface.
    fn link_of(&self, own: IpAddr) -> Vec<&str> {
        self.links()
            .filter(|(name, net)| net.addr() == own && *name != LOOPBACK)
            .map(|(name, _)| name)
            .collect()
    }
}
