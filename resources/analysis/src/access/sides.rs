//! Finds the clients behind each interface of a host, from its routes. A [`Side`] is one interface with one IP version.
//!
//! For example, a route to 10.0.0.0/24 puts these clients behind `eth1`, and the default route puts all others behind `eth0`. A *stranger* is
//! a client in the internet that no rule names.

use std::net::{IpAddr, Ipv4Addr, Ipv6Addr};

use appliance_resources::address::{Family, Range, partition};
use appliance_resources::compact::CompactSort;
use appliance_resources::network::HostNetwork;
use appliance_resources::packet::LOOPBACK;
use appliance_resources::parse_net;
use ipnet::IpNet;

use super::inventory::Inventory;
use crate::evaluator::Evaluator;

/// No routed client has such an address.
const NO_CLIENTS: [&str; 6] = ["0.0.0.0/8", "127.0.0.0/8", "224.0.0.0/3", "::/16", "fe80::/10", "ff00::/8"];

/// The neighbours in fe80::/64.
pub(crate) const LINK_LOCAL: Range = ((0xfe80 << 112) + 1, (0xfe80 << 112) + u64::MAX as u128);

/// An ordinary address in the internet for each IP version. A reserved one would not do, because lists of bogons deny those.
const STRANGER_V4: u128 = Ipv4Addr::new(44, 131, 77, 9).to_bits() as u128;
const STRANGER_V6: u128 = Ipv6Addr::new(0x2c0f, 0xe7a1, 0, 0, 0, 0, 0, 9).to_bits();

/// One interface with one IP version.
pub(crate) struct Side<'a> {
    pub(crate) interface: &'a str,
    pub(crate) family: Family,
    /// Whether the interface leads to containers or virtual machines of the host.
    pub(crate) has_guests: bool,
    /// The primary address of the host here, or the unspecified one.
    pub(crate) own: IpAddr,
    /// The addresses to which a route leads through the interface. Each range has the same routes for all of its addresses,
    /// so ranges that touch must stay apart.
    pub(crate) routed: Vec<Range>,
    /// The other clients whose packets can arrive here: link-local ones, and those to which the host has no route.
    pub(crate) unrouted: Vec<Range>,
}

impl<'a> Side<'a> {
    /// All sides that have clients.
    pub(crate) fn all(inventory: &'a Inventory, evaluator: &Evaluator) -> Vec<Side<'a>> {
        let network = &inventory.network;
        let mut sides = Vec::new();
        for family in Family::ALL {
            let ranges = client_ranges(network, family);
            let uplinks = network.routing.uplinks(family);
            for (name, interface) in network.interfaces.iter().filter(|(name, _)| *name != LOOPBACK) {
                let own = interface
                    .addresses
                    .iter()
                    .map(IpNet::addr)
                    .find(|own| Family::of_address(*own) == family);
                let mut side = Side {
                    interface: name,
                    family,
                    has_guests: evaluator.leads_to_guests(name) && !uplinks.contains(&name.as_str()),
                    own: own.unwrap_or(family.unspecified()),
                    routed: Vec::new(),
                    unrouted: Vec::new(),
                };

                side.add_clients(network, &ranges);
                let has_link_local_clients = family == Family::V6
                    && interface.port_of.is_none()
                    && inventory.link_local.contains_key(name);
                if has_link_local_clients {
                    side.unrouted.push(LINK_LOCAL);
                }
                if !side.routed.is_empty() || !side.unrouted.is_empty() {
                    sides.push(side);
                }
            }
        }

        sides.compact_sort_by_key(|side| side.interface);
        sides
    }

    /// The sides of the filtered bridges to which no route leads, so that their machines reach only each other. The bridges for the guests of
    /// a protected host are left out, because these guests may always do that.
    pub(crate) fn of_unrouted_bridges(network: &'a HostNetwork, evaluator: &Evaluator) -> Vec<Side<'a>> {
        let mut sides = Vec::new();
        for (name, family) in network.bridges_by_family() {
            if network.filters_unrouted_bridge(name, family) && !evaluator.leads_to_guests(name) {
                sides.push(Side {
                    interface: name,
                    family,
                    has_guests: false,
                    own: family.unspecified(),
                    routed: client_ranges(network, family),
                    unrouted: Vec::new(),
                });
            }
        }
        sides
    }

    /// Whether machines in the internet can be among the clients.
    pub(super) fn has_strangers(&self) -> bool {
        let stranger = stranger(self.family);
        self.routed.iter().chain(&self.unrouted).any(|(first, last)| (*first..=*last).contains(&stranger))
    }

    /// Adds those of the ranges whose packets can arrive at this side.
    fn add_clients(&mut self, network: &HostNetwork, ranges: &[Range]) {
        let routes = network.routing.routes.iter();
        let routes: Vec<_> =
            routes.filter(|route| route.interfaces.iter().any(|name| name == self.interface)).collect();

        // Without a default route, a client to which no route leads can arrive at any interface that has routes.
        let takes_unrouted =
            !self.has_guests && !routes.is_empty() && network.routing.uplinks(self.family).is_empty();

        for range in ranges {
            let client = self.family.address(range.0);
            let is_routed = routes.iter().any(|route| route.to.contains(&client));
            // The routes of a VRF are in a table that no known rule chooses.
            let is_neighbour =
                || network.links().any(|(name, net)| name == self.interface && net.contains(&client));
            let can_arrive =
                || network.possible_arrivals(client, self.own).contains(&self.interface) || is_neighbour();
            if (is_routed || takes_unrouted) && can_arrive() {
                let clients = if is_routed { &mut self.routed } else { &mut self.unrouted };
                clients.push(*range);
            }
        }
    }
}

/// The number of an address in the internet that hardly any rule names.
pub(crate) fn stranger(family: Family) -> u128 {
    family.select(STRANGER_V4, STRANGER_V6)
}

/// The addresses of all possible clients, divided so that each range has the same routes.
pub(super) fn client_ranges(network: &HostNetwork, family: Family) -> Vec<Range> {
    let excluded: Vec<IpNet> = NO_CLIENTS.into_iter().filter_map(parse_net).collect();
    let mut nets = excluded.clone();
    nets.extend(network.routing.routes.iter().map(|route| route.to));
    nets.extend(network.routing.rules.iter().map(|rule| rule.to));
    nets.extend(network.links().map(|(_, own)| IpNet::from(own.addr())));

    let mut parts = partition((0, family.highest()), nets.iter().filter_map(|net| family.range(net)));
    parts.retain(|range| {
        let first = family.address(range.0);
        !network.is_own(first) && !excluded.iter().any(|net| net.contains(&first))
    });
    parts
}
