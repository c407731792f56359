//! Finds out who can reach each service of a host, and whether the policy lets a tunnel, a routing protocol, or a DHCP or TFTP server send.
//!
//! This file chooses the clients and the destinations that matter for a service. `Excerpts` then evaluates the *cells* between them, which
//! are groups of packets that all rules treat alike. A *side* is one interface with one IP version, and *guests* are the containers and
//! virtual machines of the host. A service with port 0 is a protocol without ports, such as OSPF.

use std::collections::BTreeSet;
use std::net::{IpAddr, Ipv4Addr, Ipv6Addr, SocketAddr};

use appliance_resources::address::{Family, Range, Ranges, range_of};
use appliance_resources::host::listener::Listener;
use appliance_resources::host::nat::NatRule;
use appliance_resources::network::RouteKind;
use appliance_resources::packet::always_open::DHCP;
use appliance_resources::packet::{Packet, UDP};
use appliance_resources::parse_net;
use ipnet::IpNet;

use super::service::{Audience, OpenInterface, Service};
use crate::access::{Excerpts, Inventory, LINK_LOCAL, PortExcerpts, Side, Summary, Way, stranger};

/// The multicast group of all DHCPv6 servers and relays on a link.
const DHCP_SERVERS_V6: IpAddr = IpAddr::V6(Ipv6Addr::new(0xff02, 0, 0, 0, 0, 0, 1, 2));

const BROADCAST: IpAddr = IpAddr::V4(Ipv4Addr::BROADCAST);

/// Stands for the ports that a TFTP client and its server choose for a transfer.
const TFTP_CLIENT_PORT: u16 = 50_000;

/// One service under examination.
struct Reach<'a> {
    excerpts: &'a Excerpts<'a>,
    inventory: &'a Inventory,
    sides: &'a [Side<'a>],
    service: &'a Service,
    listeners: Vec<&'a Listener>,
    /// The cells of the connections to its port.
    arriving: &'a PortExcerpts<'a>,
    /// Whether a DNAT rule of the host names no destination.
    translates_any_address: bool,
}

/// The protocols and ports whose cells [`examine`] reads for these services.
pub(super) fn ports(services: &[Service]) -> impl Iterator<Item = (u8, u16)> {
    let of_dhcp_clients = services.iter().filter_map(|service| Some((UDP, service.dhcp_client_port()?)));
    let of_tftp_clients = services.iter().any(Service::is_tftp_server).then_some((UDP, TFTP_CLIENT_PORT));

    services
        .iter()
        .map(|service| (service.protocol, service.port))
        .chain(of_dhcp_clients)
        .chain(of_tftp_clients)
}

/// Returns the services with their results: where each is open, where the change closes it, and whether it can send.
///
/// Consecutive services with the same port share their cells, because Kubernetes has thousands of addresses with one port.
pub(super) fn examine(
    excerpts: &Excerpts<'_>,
    inventory: &Inventory,
    sides: &[Side<'_>],
    services: &[Service],
) -> Vec<Service> {
    let key = |service: &Service| (way_of(service), service.protocol, service.port);

    let translates_any_address = inventory.network.nat.iter().any(NatRule::is_for_any_address);

    let mut examined = Vec::new();
    for similar in services.chunk_by(|one, next| key(one) == key(next)) {
        let (way, protocol, port) = key(&similar[0]);
        let arriving = &excerpts.of_port(way, protocol, port);
        let is_own = |listener: &&Listener| {
            way == Way::Incoming && (listener.protocol, listener.port) == (protocol, port)
        };

        for service in similar {
            let listeners = inventory.listeners.iter().filter(is_own).collect();
            examined.push(examine_one(&Reach {
                excerpts,
                inventory,
                sides,
                service,
                listeners,
                arriving,
                translates_any_address,
            }));
        }
    }
    examined
}

fn way_of(service: &Service) -> Way {
    if service.forwarded_at.is_some() { Way::Forwarded } else { Way::Incoming }
}

fn examine_one(reach: &Reach<'_>) -> Service {
    let Reach { sides, service, .. } = *reach;

    let mut open_on = Vec::new();
    let mut closing = Vec::new();
    for side in sides {
        let (summary, opening) = reach.clients_at(side);
        open_on.extend(opening);
        if summary.some_close {
            closing.push(side);
        }
    }

    // Guests that have only a link-local IPv6 address connect with IPv4, so closing IPv6 alone does not affect them.
    let keeps_ipv4 =
        |side: &Side<'_>| open_on.iter().any(|open| open.interface == side.interface && open.ip_version == 4);
    closing.retain(|side| {
        let has_only_link_local_guests =
            side.has_guests && side.family == Family::V6 && side.routed.is_empty();
        !(has_only_link_local_guests && keeps_ipv4(side))
    });
    let closes_on = closing.into_iter().map(|side| side.interface.to_owned()).collect();

    Service {
        is_open: !open_on.is_empty(),
        audience: audience(sides, &open_on),
        open_on,
        closes_on,
        cannot_send: reach.cannot_send() || reach.cannot_answer_dhcp() || reach.cannot_answer_tftp(),
        ..service.clone()
    }
}

/// Sums up to whom a service is open. `None` if it is closed everywhere.
fn audience(sides: &[Side<'_>], open_on: &[OpenInterface]) -> Option<Audience> {
    let is_closed = |side: &Side<'_>| {
        !side.has_guests
            && !side.routed.is_empty()
            && open_on.iter().all(|open| open.interface != side.interface)
    };
    if open_on.is_empty() {
        None
    } else if open_on.iter().all(|open| open.guests) {
        Some(Audience::Guests)
    } else if sides.iter().any(is_closed) {
        Some(Audience::Interfaces)
    } else {
        Some(Audience::Outside)
    }
}

impl Reach<'_> {
    /// What happens to all clients on this side. There is no opening if none of them reaches the service.
    fn clients_at(&self, side: &Side<'_>) -> (Summary, Option<OpenInterface>) {
        let direct = if self.service.port == 0 { self.protocol_at(side) } else { self.port_at(side) };
        let new_clients = self.new_dhcp_clients_at(side);

        let mut total = direct;
        total.add(new_clients);
        total.add(self.broadcasts_at(side));

        let opening = total.some_pass.then(|| OpenInterface {
            interface: side.interface.to_owned(),
            ip_version: side.family.version(),
            guests: side.has_guests,
            partly: total.some_fail,
            admits_strangers: total.some_fail && self.admits_stranger_at(side),
            only_broadcasts: !direct.some_pass,
            closed_for_new_clients: new_clients.is_closed(),
        });
        (total, opening)
    }

    /// What happens to the clients on this side that connect to the port of the service.
    fn port_at(&self, side: &Side<'_>) -> Summary {
        let is_served = |packet: &Packet| packet.translated_to.is_some() || self.is_received(side, packet);
        let mut destinations = self.destinations(side);
        let mut summary = self.arriving.between(side, &side.routed, &destinations, is_served);

        // Clients without a route, such as link-local ones, count only if no other client passes. So they can make a port open, but they
        // cannot make an open port "partly open".
        if !summary.some_pass {
            if side.family == Family::V6 {
                destinations.extend(self.inventory.link_local.get(side.interface).copied().map(only));
            }
            summary.add(self.arriving.between(side, &side.unrouted, &destinations, is_served));
            summary.some_pass |= self.is_open_at_other_addresses(side);
        }
        summary
    }

    /// Whether clients reach the service through an address that the host does not have.
    ///
    /// A DNAT rule without a destination also translates the packets that neighbours send to such addresses, and only the rules for
    /// forwarding see those packets. The addresses of the DNAT targets serve as examples of such addresses.
    fn is_open_at_other_addresses(&self, side: &Side<'_>) -> bool {
        let Service { protocol, port, targets, forwarded_at, .. } = self.service;
        let network = &self.inventory.network;
        if side.has_guests || targets.is_empty() || forwarded_at.is_some() || !self.translates_any_address {
            return false;
        }

        let is_beyond = |target: &IpAddr| {
            Family::of_address(*target) == side.family
                && network.interface_to(*target) != Some(side.interface)
        };
        let places = Vec::from_iter(targets.iter().map(SocketAddr::ip).filter(is_beyond).map(only));
        let is_served =
            |packet: &Packet| packet.translated_to.is_some() && network.foreign_drop(packet).is_none();

        self.excerpts
            .of_port(Way::Forwarded, *protocol, *port)
            .between(side, &side.routed, &places, is_served)
            .some_pass
    }

    /// Whether a client with an arbitrary address in the internet reaches the port on this side.
    fn admits_stranger_at(&self, side: &Side<'_>) -> bool {
        let stranger = stranger(side.family);
        let has_stranger = || side.routed.iter().any(|(first, last)| (*first..=*last).contains(&stranger));
        if self.service.port == 0 || !has_stranger() {
            return false;
        }

        let is_served = |packet: &Packet| packet.translated_to.is_some() || self.is_received(side, packet);
        self.arriving.between(side, &[(stranger, stranger)], &self.destinations(side), is_served).some_pass
    }

    /// What happens to the IPv4 broadcasts of the neighbours on this side. A UDP socket for all addresses gets them too, but a rule for an
    /// address of the host does not match them.
    fn broadcasts_at(&self, side: &Side<'_>) -> Summary {
        let network = &self.inventory.network;
        let links = network.links().filter(|(name, _)| *name == side.interface);
        let mut destinations: Vec<IpAddr> = links.map(|(_, net)| net.broadcast()).collect();
        destinations.retain(|address| address.is_ipv4() && network.is_group(*address));
        if self.service.protocol != UDP || side.family != Family::V4 || destinations.is_empty() {
            return Summary::default();
        }

        let destinations = Vec::from_iter(destinations.into_iter().chain([BROADCAST]).map(only));
        let is_received = |packet: &Packet| self.is_received(side, packet);
        self.arriving.between(side, &self.neighbours(side), &destinations, is_received)
    }

    /// What happens to the requests of DHCP clients that have no address yet. They send from 0.0.0.0 or from a link-local address, and to
    /// all servers on their link.
    fn new_dhcp_clients_at(&self, side: &Side<'_>) -> Summary {
        let Some(client_port) = self.dhcp_client_port(side) else { return Summary::default() };
        let joined = self.inventory.groups.get(side.interface);
        if side.family == Family::V6 && !joined.is_some_and(|groups| groups.contains(&DHCP_SERVERS_V6)) {
            return Summary::default();
        }

        let requests =
            self.excerpts.of_port(Way::Incoming, UDP, self.service.port).with_source_port(client_port);
        let clients = side.family.select((0, 0), LINK_LOCAL);
        let servers = side.family.select(BROADCAST, DHCP_SERVERS_V6);

        requests.between(side, &[clients], &[only(servers)], |packet| self.is_received(side, packet))
    }

    /// Whether a DHCP server gets requests from new clients, but can answer none of them. Connection tracking does not relate a
    /// response to a broadcast, so the response needs an outgoing rule. The responses to guests always pass.
    fn cannot_answer_dhcp(&self) -> bool {
        let mut total = Summary::default();
        for side in self.sides.iter().filter(|side| !side.has_guests) {
            let Some(client_port) = self.dhcp_client_port(side) else { continue };
            if !self.new_dhcp_clients_at(side).some_pass {
                continue;
            }

            let client = side.family.select(BROADCAST, Family::V6.address(LINK_LOCAL.0));
            let responses =
                self.excerpts.of_port(Way::Outgoing, UDP, client_port).with_source_port(self.service.port);
            total.add(responses.between(side, &only(client), &[only(side.own)], any_packet));
        }
        total.is_closed()
    }

    /// Whether a TFTP server gets requests, but can answer none of them. It answers from a new port, which needs an outgoing rule.
    fn cannot_answer_tftp(&self) -> bool {
        if !self.service.is_tftp_server() {
            return false;
        }

        let mut total = Summary::default();
        for side in self.sides.iter().filter(|side| self.clients_at(side).0.some_pass) {
            let responses = self
                .excerpts
                .of_port(Way::Outgoing, UDP, TFTP_CLIENT_PORT)
                .with_source_port(TFTP_CLIENT_PORT);
            total.add(responses.between(side, &side.routed, &[only(side.own)], any_packet));
        }
        total.is_closed()
    }

    /// The port of the clients, if the service is the DHCP server for the IP version of this side.
    fn dhcp_client_port(&self, side: &Side<'_>) -> Option<u16> {
        let port = self.service.dhcp_client_port()?;
        DHCP.iter().any(|dhcp| dhcp.family == side.family && dhcp.source == Some(port)).then_some(port)
    }

    /// What happens to the incoming packets of a protocol without ports. This covers the packets to its multicast groups, on which a member
    /// of a group depends, and those to the host's own addresses.
    fn protocol_at(&self, side: &Side<'_>) -> Summary {
        let groups = Vec::from_iter(self.groups(side).into_iter().map(only));
        let own = self.destinations(side);

        let mut summary = Summary::default();
        for listener in &self.listeners {
            let is_served = |packet: &Packet| self.receives(listener, side, packet);
            for (peers, destinations) in
                [(self.peers(listener, side), &groups), (unicast_peers(listener, side), &own)]
            {
                summary.add(self.arriving.between(side, &peers, destinations, is_served));
            }

            // The cells do not distinguish the link-local address of a protected host from other ones, so try each such host.
            if self.peers(listener, side) == [LINK_LOCAL] {
                for host in self.excerpts.link_local_hosts_at(side.interface) {
                    summary.add(self.arriving.between(side, &only(host), &groups, is_served));
                }
            }
        }
        summary
    }

    /// Whether the service has a tunnel, or a socket for a protocol without ports, all of whose packets to its peers the policy denies.
    fn cannot_send(&self) -> bool {
        let is_denied = |listener: &&Listener| {
            let mut total = Summary::default();
            for side in self.sides.iter().filter(|side| !side.has_guests) {
                total.add(self.send(listener, side));
            }
            total.is_closed()
        };
        self.listeners.iter().filter(|listener| listener.is_tunnel || listener.port == 0).any(is_denied)
    }

    /// What happens to the packets that a listener sends on this side. The peers of a tunnel over UDP are assumed to use the same port.
    fn send(&self, listener: &Listener, side: &Side<'_>) -> Summary {
        let mut peers = self.peers(listener, side);
        if peers.is_empty() {
            return Summary::default();
        }
        let groups = self.groups(side);
        if !groups.is_empty() {
            peers = groups.into_iter().flat_map(only).collect();
        }

        let is_bound = !listener.address.is_unspecified() && !listener.address.is_multicast();
        let source = if is_bound { listener.address } else { side.own };

        let leaving = self.excerpts.of_port(Way::Outgoing, listener.protocol, listener.port);
        leaving.with_source_port(listener.port).between(side, &peers, &[only(source)], any_packet)
    }

    /// The addresses at which clients may find the service. Linux accepts each address of the host at each interface.
    fn destinations(&self, side: &Side<'_>) -> Vec<Vec<Range>> {
        let inventory = self.inventory;
        let mut nets: Vec<IpNet> = Vec::new();
        if let Some(at) = &self.service.forwarded_at {
            nets.extend(parse_net(at));
        } else {
            nets.extend(inventory.network.links().map(|(_, own)| IpNet::from(own.addr())));
            let local =
                inventory.network.routing.routes.iter().filter(|route| route.kind == RouteKind::Local);
            nets.extend(local.map(|route| route.to));
            if self.service.protocol == UDP {
                let bound = self.service.addresses.iter().filter(|one| inventory.network.is_group(**one));
                let joined = inventory.groups.get(side.interface).into_iter().flatten();
                nets.extend(bound.chain(joined).map(|group| IpNet::from(*group)));
            }
        }
        nets.retain(|net| Family::of(net) == side.family && !net.addr().is_loopback());

        // One address is evaluated for its whole entry, so each address with a bound socket needs an entry of its own.
        let all = Ranges::new(nets.iter().map(range_of));
        let bound =
            all.and(&Ranges::of(self.service.addresses.iter().filter_map(|one| side.family.number(*one))));
        let others = all.without(&bound);
        let others = Vec::from_iter(nets.iter().flat_map(|net| others.within(range_of(net))));

        let mut destinations = vec![others];
        destinations.extend(bound.values().map(|number| vec![(number, number)]));
        destinations
    }

    /// The groups of a protocol without ports that the host has joined on this side.
    fn groups(&self, side: &Side<'_>) -> Vec<IpAddr> {
        let none = BTreeSet::new();
        let joined = self.inventory.groups.get(side.interface).unwrap_or(&none);
        joined
            .intersection(&self.service.groups)
            .copied()
            .filter(|group| Family::of_address(*group) == side.family)
            .collect()
    }

    /// The other members of a listener's groups on this side. Without a group, its unicast peers.
    fn peers(&self, listener: &Listener, side: &Side<'_>) -> Vec<Range> {
        if Family::of_address(listener.address) != side.family
            || listener.peer.is_some()
            || self.groups(side).is_empty()
        {
            unicast_peers(listener, side)
        } else if side.family == Family::V4 {
            // No router forwards the packets to these groups.
            let neighbours = self.neighbours(side);
            if neighbours.is_empty() { side.routed.clone() } else { neighbours }
        } else {
            vec![LINK_LOCAL]
        }
    }

    /// The clients on this side that share a network with the host.
    fn neighbours(&self, side: &Side<'_>) -> Vec<Range> {
        let links = self.inventory.network.links().filter(|(name, _)| *name == side.interface);
        let on_link = Ranges::new(links.filter_map(|(_, net)| side.family.range(&net)));

        side.routed.iter().flat_map(|range| on_link.within(*range)).collect()
    }

    /// Whether one of the sockets of the service gets the packet.
    fn is_received(&self, side: &Side<'_>, packet: &Packet) -> bool {
        self.listeners.iter().any(|listener| self.receives(listener, side, packet))
    }

    fn receives(&self, listener: &Listener, side: &Side<'_>, packet: &Packet) -> bool {
        let destination = packet.destination.ip();
        let has_address = listener.address == destination
            || (listener.address.is_unspecified() && Family::of_address(listener.address) == side.family);
        // A socket that is bound to a VRF gets the packets of its ports.
        let vrf = self.inventory.network.interfaces.get(side.interface).and_then(|one| one.port_of.as_ref());
        let has_interface =
            listener.interface.as_ref().is_none_or(|name| name == side.interface || Some(name) == vrf);
        has_address && has_interface
    }
}

/// The filter for a search in which each packet counts.
fn any_packet(_: &Packet) -> bool {
    true
}

/// A list of ranges that contains only this address.
fn only(address: IpAddr) -> Vec<Range> {
    vec![range_of(&address.into())]
}

/// The addresses on one side with which a listener may exchange unicast packets.
fn unicast_peers(listener: &Listener, side: &Side<'_>) -> Vec<Range> {
    if Family::of_address(listener.address) != side.family {
        Vec::new()
    } else if let Some(peer) = listener.peer {
        let clients = Ranges::new(side.routed.iter().chain(&side.unrouted).copied());
        clients.within(range_of(&peer.into())).collect()
    } else {
        side.routed.clone()
    }
}
