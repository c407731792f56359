//! The clients behind each interface of a host, by its routes.

use std::collections::BTreeSet;
use std::net::IpAddr;

use appliance_resources::host::listener::any_address;
use appliance_resources::network::HostNetwork;
use appliance_resources::packet::LOOPBACK;
use appliance_resources::parse_net;
use ipnet::IpNet;

use super::inventory::Inventory;
use crate::evaluator::{Evaluator, address, number};

/// No routed client has such an address.
const NO_CLIENTS: [&str; 6] = ["0.0.0.0/8", "127.0.0.0/8", "224.0.0.0/3", "::/16", "fe80::/10", "ff00::/8"];

/// The neighbours in fe80::/64.
pub(super) const LINK_LOCAL: Range = ((0xfe80 << 112) + 1, (0xfe80 << 112) + u64::MAX as u128);

/// The first and the last address, as numbers.
pub(super) type Range = (u128, u128);

/// One interface with one IP version.
pub(super) struct Side<'a> {
    pub(super) interface: &'a str,
    pub(super) is_ipv4: bool,
    pub(super) has_guests: bool,
    /// The primary address of the host here, or the unspecified one.
    pub(super) own: IpAddr,
    /// The addresses to which a route leads through the interface.
    pub(super) routed: Vec<Range>,
    /// The other clients whose packets can arrive here: link-local ones, and those to which the host has no route.
    pub(super) unrouted: Vec<Range>,
}

impl<'a> Side<'a> {
    /// All sides that have clients.
    pub(super) fn all(inventory: &'a Inventory, evaluator: &Evaluator) -> Vec<Side<'a>> {
        let network = &inventory.network;
        let mut sides = Vec::new();
        for is_ipv4 in [true, false] {
            let ranges = client_ranges(network, is_ipv4);
            let uplinks = network.routing.uplinks(is_ipv4);
            for (name, interface) in network.interfaces.iter().filter(|(name, _)| *name != LOOPBACK) {
                let own = interface.addresses.iter().map(IpNet::addr).find(|own| own.is_ipv4() == is_ipv4);
                let mut side = Side {
                    interface: name,
                    is_ipv4,
                    has_guests: evaluator.leads_to_guests(name) && !uplinks.contains(&name.as_str()),
                    own: own.unwrap_or(any_address(is_ipv4)),
                    routed: Vec::new(),
                    unrouted: Vec::new(),
                };
                side.add_clients(network, &ranges);
                if !is_ipv4 && interface.port_of.is_none() && inventory.link_local.contains_key(name) {
                    side.unrouted.push(LINK_LOCAL);
                }
                if !side.routed.is_empty() || !side.unrouted.is_empty() {
                    sides.push(side);
                }
            }
        }
        sides.sort_by_key(|side| side.interface);
        sides
    }

    pub(super) fn ip_version(&self) -> u8 {
        if self.is_ipv4 { 4 } else { 6 }
    }

    fn add_clients(&mut self, network: &HostNetwork, ranges: &[Range]) {
        let routes = network.routing.routes.iter();
        let routes: Vec<_> =
            routes.filter(|route| route.interfaces.iter().any(|name| name == self.interface)).collect();
        let takes_unrouted =
            !self.has_guests && !routes.is_empty() && network.routing.uplinks(self.is_ipv4).is_empty();
        for range in ranges {
            let client = address(range.0, self.is_ipv4);
            let is_routed = routes.iter().any(|route| route.to.contains(&client));
            // The routes of a VRF are in a table that no known rule chooses.
            let is_neighbour =
                || network.links().any(|(name, net)| name == self.interface && net.contains(&client));
            if (is_routed || takes_unrouted)
                && (network.possible_arrivals(client, self.own).contains(&self.interface) || is_neighbour())
            {
                let clients = if is_routed { &mut self.routed } else { &mut self.unrouted };
                clients.push(*range);
            }
        }
    }
}

/// The addresses of all possible clients, divided so that each range has the same routes.
fn client_ranges(network: &HostNetwork, is_ipv4: bool) -> Vec<Range> {
    let excluded: Vec<IpNet> = NO_CLIENTS.into_iter().filter_map(parse_net).collect();
    let mut nets = excluded.clone();
    nets.extend(network.routing.routes.iter().map(|route| route.to));
    nets.extend(network.routing.rules.iter().map(|rule| rule.to));
    nets.extend(network.links().map(|(_, own)| IpNet::from(own.addr())));
    let mut starts = BTreeSet::new();
    for (first, last) in nets.into_iter().filter(|net| net.addr().is_ipv4() == is_ipv4).map(range_of) {
        starts.extend([first, last.saturating_add(1)]);
    }
    let is_client = |range: &Range| {
        let first = address(range.0, is_ipv4);
        !network.is_own(first) && !excluded.iter().any(|net| net.contains(&first))
    };
    starts
        .iter()
        .zip(starts.iter().skip(1))
        .map(|(first, next)| (*first, next - 1))
        .filter(is_client)
        .collect()
}

pub(super) fn range_of(net: IpNet) -> Range {
    (number(net.network()), number(net.broadcast()))
}

/// The addresses that are in both lists.
pub(super) fn intersection(one: &[Range], other: &[Range]) -> Vec<Range> {
    let common =
        one.iter().flat_map(|one| other.iter().map(|other| (one.0.max(other.0), one.1.min(other.1))));
    common.filter(|(first, last)| first <= last).collect()
}
