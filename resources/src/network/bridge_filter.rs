//! Tells whether a connection stays within a bridge of the host, and whether our rules see its packets.
//!
//! Two virtual machines on `vmbr0` reach each other without being routed by the host. Their packets meet the rules for forwarded packets
//! only if the kernel module br_netfilter is active for that bridge. Such a bridge is *filtered*. An *uplink* is an interface with a
//! default route.
//!
//! Even a filtered bridge passes *tagged* frames, those of a VLAN or of PPPoE, unless the host has the [`TAG_SETTINGS`]. The node changes no
//! such setting, and cannot see whether a bridge carries tagged frames. So the commands name this gap wherever they speak of a denial.

use std::net::IpAddr;

use ipnet::IpNet;

use super::host::HostNetwork;
use crate::address::Family;
use crate::is_link_local_v6;
use crate::rule::interface::{self, ANY};

/// The arguments of `sysctl` with which a filtered bridge also shows its tagged frames to the rules.
pub const TAG_SETTINGS: &str =
    "net.bridge.bridge-nf-filter-vlan-tagged=1 net.bridge.bridge-nf-filter-pppoe-tagged=1";

/// The networks of the host on one bridge, in one IP version.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct BridgedNetworks {
    /// The networks, each once.
    pub nets: Vec<IpNet>,
    /// Whether the bridge has a default route.
    is_uplink: bool,
}

/// The interfaces and networks at both ends of a rule for forwarded connections. An empty list matches all.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct ForwardedEnds {
    /// The arriving interfaces.
    pub on: Vec<String>,
    /// The leaving interfaces.
    pub out_on: Vec<String>,
    /// The networks of the clients.
    pub clients: Vec<IpNet>,
    /// The networks of the servers.
    pub servers: Vec<IpNet>,
}

impl ForwardedEnds {
    /// Whether the rule has the same interface at both ends.
    pub fn names_both_ends(&self) -> bool {
        self.out_on.iter().any(|name| name != ANY && self.on.contains(name))
    }
}

impl HostNetwork {
    /// The bridges within which the connections of a rule stay, each with the IP version.
    ///
    /// That is the case if the rule names the bridge at both ends, or names machines that reach each other through it. If the bridge is the
    /// uplink, its guests reach everybody in that way.
    pub fn bridges_of(&self, ends: &ForwardedEnds) -> Vec<(&str, Family)> {
        self.bridges_for(ends).filter(|(name, family)| self.is_within_bridge(ends, name, *family)).collect()
    }

    /// The bridges that a rule admits as both its arriving and its leaving interface, each once for each IP version.
    pub fn bridges_for(&self, ends: &ForwardedEnds) -> impl Iterator<Item = (&str, Family)> {
        let admits =
            |name| interface::admits(&ends.on, Some(name)) && interface::admits(&ends.out_on, Some(name));

        self.bridges_by_family().filter(move |(name, _)| admits(name))
    }

    /// Each bridge once for each IP version.
    pub fn bridges_by_family(&self) -> impl Iterator<Item = (&str, Family)> {
        let bridges = self.interfaces.iter().filter(|(_, interface)| interface.bridge_filter.is_some());

        bridges.flat_map(|(name, _)| Family::ALL.map(|family| (name.as_str(), family)))
    }

    /// Whether a sample client and a sample server of the rule reach each other through this bridge, without routing.
    fn is_within_bridge(&self, ends: &ForwardedEnds, name: &str, family: Family) -> bool {
        // The guests can use an IP version in which the host has no address and no route.
        let networks = self.bridged_networks(name, family);
        let is_uplink = Family::ALL.iter().any(|family| self.routing.uplinks(*family).contains(&name));
        let is_for_all = ends.names_both_ends() || (is_uplink && networks.nets.len() <= 1);
        let is_behind = |address: &IpAddr| {
            ends.names_both_ends() || self.interface_to(*address).is_none_or(|found| found == name)
        };

        // The sample of one end is its first address that can be behind the bridge.
        let example = |nets: &[IpNet]| match nets {
            [] => Some(family.unspecified()),
            _ => nets.iter().filter(|net| Family::of(net) == family).map(IpNet::addr).find(is_behind),
        };
        match (example(&ends.clients), example(&ends.servers)) {
            (Some(client), Some(server)) => is_for_all || networks.connect(client, server),
            _ => false,
        }
    }

    /// Whether the packets within this bridge meet the rules. `None` for another interface.
    pub fn filters_bridge(&self, name: &str, family: Family) -> Option<bool> {
        let filter = self.interfaces.get(name)?.bridge_filter?;

        Some(family.select(filter.ipv4, filter.ipv6))
    }

    /// Whether this is a filtered bridge whose tagged frames meet no rule. The networks of Docker and Podman have no such frames.
    pub fn passes_tagged_frames(&self, name: &str, family: Family) -> bool {
        let filter = self.interfaces.get(name).and_then(|bridge| bridge.bridge_filter);

        filter.is_some_and(|filter| family.select(filter.ipv4, filter.ipv6) && !filter.tagged)
            && !self.has_containers(name)
    }

    /// The bridges within which connections of a rule can pass in tagged frames. A bridge with a network card can carry any address in a
    /// VLAN, except the addresses on the other links of the host.
    pub fn tagged_bridges_of(&self, ends: &ForwardedEnds) -> impl Iterator<Item = &str> {
        let may_be_in_vlan = move |name: &str, family: Family| {
            let is_elsewhere = |net: &IpNet| {
                let is_on_other_link = |(other, link): (&str, IpNet)| other != name && link.contains(net);
                Family::of(net) != family || self.links().any(is_on_other_link)
            };
            let fits = |nets: &Vec<IpNet>| nets.is_empty() || !nets.iter().all(is_elsewhere);

            self.bridges_with_card().any(|other| other == name) && fits(&ends.clients) && fits(&ends.servers)
        };
        let is_missed = move |&(name, family): &(&str, Family)| {
            self.passes_tagged_frames(name, family)
                && (self.is_within_bridge(ends, name, family) || may_be_in_vlan(name, family))
        };

        self.bridges_for(ends).filter(is_missed).map(|(name, _)| name)
    }

    /// Whether a machine can reach the guests at a filtered bridge with tagged frames, even if it is blocked. The host has no route to
    /// the addresses in a VLAN, so any machine can be behind the network card of a bridge.
    pub fn may_pass_with_tags(&self, machine: IpAddr) -> bool {
        let family = Family::of_address(machine);
        let arriving = self.possible_arrivals(machine, family.unspecified());

        self.bridges_with_card().chain(arriving).any(|name| self.passes_tagged_frames(name, family))
    }

    /// The interfaces that have a port which leads to no guest.
    fn bridges_with_card(&self) -> impl Iterator<Item = &str> {
        let cards = self.interfaces.iter().filter(|(name, port)| !port.is_port_of_guest(name));

        cards.filter_map(|(_, port)| port.port_of.as_deref())
    }

    /// The bridges whose packets meet the rules.
    pub fn filtered_bridges(&self, family: Family) -> impl Iterator<Item = &str> {
        let names = self.interfaces.keys().map(String::as_str);

        names.filter(move |name| self.filters_bridge(name, family) == Some(true))
    }

    /// The bridges whose packets are known to meet no rule.
    pub fn unfiltered_bridges(&self, family: Family) -> impl Iterator<Item = &str> {
        let names = self.interfaces.keys().map(String::as_str);

        names.filter(move |name| self.filters_bridge(name, family) == Some(false))
    }

    /// Whether the packets within this bridge meet the rules, but no route tells who is behind it. Its guests can have any address.
    pub fn filters_unrouted_bridge(&self, name: &str, family: Family) -> bool {
        let is_filtered = |family| self.filters_bridge(name, family) == Some(true);
        let routes =
            self.routing.routes.iter().filter(|route| route.interfaces.iter().any(|one| one == name));
        let mut nets = routes.map(|route| route.to);
        let locates_guests = |net: IpNet| {
            is_filtered(Family::of(&net)) && !is_link_local_v6(&net.addr()) && !net.addr().is_multicast()
        };

        is_filtered(family) && !nets.any(locates_guests)
    }

    /// Whether a machine is at a bridge whose packets meet no rule. It then reaches the guests there even if it is blocked.
    pub fn is_at_unfiltered_bridge(&self, machine: IpAddr) -> bool {
        let family = Family::of_address(machine);
        let arriving = self.possible_arrivals(machine, family.unspecified());

        // Without an address on a bridge, the host cannot tell who is behind its network card.
        let is_open_to_all = |name: &str| {
            let has_card = self.interfaces.values().any(|port| port.port_of.as_deref() == Some(name));
            has_card && self.bridged_networks(name, family).nets.is_empty()
        };

        self.unfiltered_bridges(family).any(|name| arriving.contains(&name) || is_open_to_all(name))
    }

    /// The networks of the host on a bridge.
    pub fn bridged_networks(&self, name: &str, family: Family) -> BridgedNetworks {
        let addresses = self.interfaces.get(name).into_iter().flat_map(|bridge| &bridge.addresses);
        let mut nets = Vec::from_iter(addresses.map(IpNet::trunc));
        nets.retain(|net| Family::of(net) == family && !is_link_local_v6(&net.addr()));
        nets.sort_unstable();
        nets.dedup();

        BridgedNetworks { nets, is_uplink: self.routing.uplinks(family).contains(&name) }
    }

    /// Whether a connection between two other machines can pass a bridge of the host without being routed.
    pub fn may_bridge(&self, client: IpAddr, server: IpAddr) -> bool {
        let family = Family::of_address(client);
        let mut bridges = self.interfaces.keys().filter(|name| self.filters_bridge(name, family).is_some());

        bridges.any(|name| self.bridged_networks(name, family).connect(client, server))
    }
}

impl BridgedNetworks {
    /// Whether these two machines reach each other through the bridge, without the host as their router.
    ///
    /// Usually both must be in the same network. If the bridge is an uplink with a single network, one of them is enough, because the
    /// external router is in that network too. With several networks, the host itself may be the router of its guests.
    pub fn connect(&self, client: IpAddr, server: IpAddr) -> bool {
        match &self.nets[..] {
            [] => false,
            [only] if self.is_uplink => only.contains(&client) || only.contains(&server),
            nets => nets.iter().any(|net| net.contains(&client) && net.contains(&server)),
        }
    }
}
