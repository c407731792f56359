//! Lists the ways on which the operator can reach a server in the cluster, for the check against a lock-out in `fleet_logins`.
//!
//! A *way* is a source address, the first host that gets the packet, and the destinations that the operator *dials*, which are those before
//! NAT. For example, the operator can reach SSH on a database host directly, at port 2222 of a gateway that forwards it, or from the host
//! of their session as a jump host.
//!
//! The node sees only the operator's present session. For another server, it ranks the possible ways by the networks of the hosts. The most
//! likely ways that work before a change count as the operator's, so closing a way that nobody needs causes no warning.

use std::collections::BTreeSet;
use std::net::{IpAddr, SocketAddr};

use appliance_analysis::tracer::{Peer, PreparedPolicy};
use appliance_resources::address::Family;
use appliance_resources::compact::CompactSort;
use appliance_resources::host::sites::Visibility;
use appliance_resources::is_visible_to_others;
use appliance_resources::nat::{Nat, PortForward};
use appliance_resources::network::{HostNetwork, Published, is_public};
use appliance_resources::rule::domain::AddressNames;

use super::tunnel::any_client;

/// The operator, as the client of a connection.
#[derive(Clone)]
pub(super) struct Client {
    pub(super) address: IpAddr,
    /// The DNS names by which this host knows the address.
    pub(super) names: AddressNames,
    /// The outer address of their tunnel.
    pub(super) outer: Option<IpAddr>,
    /// The host of their session, from which they can log in to others.
    pub(super) jump_host: Option<Peer>,
    /// Whether both ends of their session have addresses in the internet.
    pub(super) uses_internet: bool,
}

/// An SSH server or a VPN server. It is enough to reach it at one address and one port.
#[derive(Clone)]
pub(super) struct Server<'a> {
    /// `None` for a machine that is no member, such as a guest.
    pub(super) host: Option<&'a str>,
    pub(super) addresses: Vec<IpAddr>,
    pub(super) protocol: u8,
    pub(super) ports: BTreeSet<u16>,
}

/// One way from the operator to a server.
pub(super) struct Way<'a> {
    pub(super) rank: Rank,
    pub(super) from: Peer,
    /// The first host that receives the packet.
    pub(super) via: Option<&'a str>,
    /// The destinations before NAT, of which one must work.
    pub(super) dialed: Vec<SocketAddr>,
}

/// How likely it is that the operator uses a way. The most likely rank is the first.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum Rank {
    /// The client is on a link of the server.
    SameLink,
    /// Another member routes or forwards the connection.
    Gateway,
    /// The server sees the address of the operator's site, or the outer address of their tunnel.
    Outside,
    /// The server has a route to the client.
    Routed,
    /// The host of the server redirects another port.
    Redirect,
    /// The operator logs in from the host of their session.
    Jump,
    /// The operator probably has no route to the server.
    Unrouted,
}

/// Finds ways in the networks of the cluster before a change.
pub(super) struct Ways<'a> {
    policy: &'a PreparedPolicy,
    gateways: Vec<Gateway<'a>>,
}

/// A member that can route or forward connections.
struct Gateway<'a> {
    host: &'a str,
    network: &'a HostNetwork,
    /// The ports that the DNAT rules of other programs publish.
    published: Vec<Published>,
}

impl Client {
    /// A client that has no other address.
    pub(super) fn at(address: IpAddr) -> Client {
        Client { address, names: AddressNames::default(), outer: None, jump_host: None, uses_internet: false }
    }
}

impl<'a> Ways<'a> {
    pub(super) fn new(policy: &'a PreparedPolicy) -> Ways<'a> {
        let gateways = policy.gateways().map(|(host, network)| Gateway {
            host,
            network,
            published: network.without_own_nat().published().collect(),
        });
        Ways { policy, gateways: gateways.collect() }
    }

    /// All ways, sorted by rank.
    pub(super) fn between(&self, client: &Client, server: &Server<'a>) -> Vec<Way<'a>> {
        let network = server.host.and_then(|host| self.policy.network(host));
        let direct = |rank, source| Way {
            rank,
            from: Peer::Address(source),
            via: server.host,
            dialed: server.at(&facing(network, &server.addresses, source)),
        };
        let mut ways = vec![direct(direct_rank(network, client, server), client.address)];

        // A server without a route to the operator's private address sees another address, such as that of their site's NAT.
        let sees_client_address =
            is_public(client.address) || network.is_some_and(|network| network.has_own_route(client.address));
        let outside = if sees_client_address { Vec::new() } else { self.outside_addresses(client, server) };
        ways.extend(outside.iter().map(|source| direct(Rank::Outside, *source)));

        for gateway in &self.gateways {
            ways.extend(gateway.route(client.address, server));
            for source in outside.iter().chain([&client.address]) {
                ways.extend(gateway.forwards(*source, server, network));
            }
        }
        if let Some(from) = client.jump_host.clone() {
            ways.push(Way { rank: Rank::Jump, from, via: server.host, dialed: server.at(&server.addresses) });
        }

        ways.compact_sort_by_key(|way| way.rank);
        ways
    }

    /// The addresses that a server outside of the operator's private network sees.
    fn outside_addresses(&self, client: &Client, server: &Server<'_>) -> Vec<IpAddr> {
        if let Some(outer) = client.outer {
            return vec![outer];
        }
        let (Some(Peer::Node(own)), Some(host)) = (&client.jump_host, server.host) else { return Vec::new() };

        // Without a tunnel, the operator is assumed to be behind the same NAT as the host of their session.
        let site = self.policy.visibility(own);
        let is_behind_nat = matches!(site, Visibility::Translated(_));
        let is_seen_translated = is_behind_nat && !site.is_known_to(&self.policy.visibility(host));
        if is_seen_translated { site.addresses() } else { Vec::new() }
    }
}

impl<'a> Gateway<'a> {
    /// The way through this gateway, if the client and the server are on its links, or if it masquerades the client.
    fn route(&self, client: IpAddr, server: &Server<'_>) -> Option<Way<'a>> {
        let arriving = self.network.link_with(client)?;
        if server.host == Some(self.host) || self.network.is_own(client) {
            return None;
        }

        let mut addresses = facing(None, &server.addresses, client);
        addresses.retain(|address| {
            let is_attached = self.network.link_with(*address).is_some_and(|leaving| leaving != arriving);
            let is_masqueraded = self.network.interface_to(*address).is_some_and(|leaving| {
                leaving != arriving
                    && self.network.own_nat.iter().any(|nat| nat.masquerades(arriving, leaving, client))
            });
            (is_attached && self.network.forwards(client)) || is_masqueraded
        });
        Some(Way {
            rank: Rank::Gateway,
            from: Peer::Address(client),
            via: Some(self.host),
            dialed: server.at(&addresses),
        })
    }

    /// The ways through the port forwards and published ports of this gateway: one for each address and port that can lead to the server.
    /// It is not known which of them the operator dials. For the gateway 203.0.113.1 and the server 10.0.0.5:22, there are three cases:
    ///
    /// ```text
    /// published port          203.0.113.1:2222 -> 10.0.0.5:22                    by a DNAT rule of another program
    /// own forward             203.0.113.1:2222 -> 10.0.0.5:22                    by our NAT
    /// forward, then redirect  203.0.113.1:2222 -> 10.0.0.5:2200 -> 10.0.0.5:22   by our NAT on both hosts
    /// ```
    fn forwards(
        &self,
        client: IpAddr,
        server: &Server<'_>,
        server_network: Option<&HostNetwork>,
    ) -> Vec<Way<'a>> {
        let is_server = server.host == Some(self.host);
        let rank = if is_server { Rank::Redirect } else { Rank::Gateway };
        // A rule without a target address leads to the gateway itself.
        let is_target =
            |target: Option<IpAddr>| target.map_or(is_server, |to| server.addresses.contains(&to));

        // Published ports.
        let mut ways = Vec::new();
        for published in self.published.iter().filter(|published| is_target(published.target)) {
            if published.protocol == server.protocol && server.ports.contains(&published.target_port) {
                ways.extend(self.ways_at(rank, client, published.at.map(|net| net.addr()), published.port));
            }
        }

        // A server on another host can redirect the connection once more, from any of its addresses. `entry_ports` are the ports that it
        // redirects to its service: 2200 in the example.
        let next_host = if is_server { None } else { server_network };
        let redirects = next_host.iter().flat_map(|network| &network.own_nat).filter_map(Nat::forward);
        let entry_ports =
            BTreeSet::from_iter(redirects.flat_map(|redirect| redirect.ports_to(&server.ports)));

        // Own forwards, to the service itself or to one of the entry ports.
        for nat in &self.network.own_nat {
            let Some(forward) = nat.forward().filter(|forward| forward.protocols.contains(&server.protocol))
            else {
                continue;
            };
            let mut ports =
                if is_target(forward.address) { forward.ports_to(&server.ports) } else { BTreeSet::new() };
            if let Some(network) = next_host
                && let Some(to) = forward.address
                && network.is_own(to)
            {
                ports.extend(forward.ports_to(&entry_ports));
            }

            for port in ports {
                ways.extend(self.ways_at(rank, client, forward.public, port));
                // If the client is an address of this gateway, this forward may have hidden the operator behind it. The ways of the
                // hidden clients get the best rank, so that the direct way from the gateway's address does not displace them.
                for hidden in self.hidden_clients(nat, forward, client) {
                    ways.extend(self.ways_at(Rank::SameLink, hidden, forward.public, port));
                }
            }
        }
        ways
    }

    /// The ways to a port of this gateway: at the address `only`, or without one at each address that the client would dial.
    fn ways_at(&self, rank: Rank, client: IpAddr, only: Option<IpAddr>, port: u16) -> Vec<Way<'a>> {
        let addresses = match only {
            Some(address) => vec![address],
            None => self.network.links().map(|(_, net)| net.addr()).collect(),
        };

        let way = |address| Way {
            rank,
            from: Peer::Address(client),
            via: Some(self.host),
            dialed: vec![SocketAddr::new(address, port)],
        };
        facing(Some(self.network), &addresses, client).into_iter().map(way).collect()
    }

    /// Sample addresses for an operator whose real address is unknown, because a forward has replaced it. `seen` is the source address that
    /// the server sees. The result is empty unless that is an address of this gateway.
    ///
    /// The operator can be in any network that the forward admits. The samples are the first and the last address of each network, because
    /// a change that narrows the network excludes at least one of them.
    fn hidden_clients(&self, nat: &Nat, forward: &PortForward, seen: IpAddr) -> BTreeSet<IpAddr> {
        let Some(leaving) = self.network.interface_with(seen) else { return BTreeSet::new() };

        let mut clients = BTreeSet::new();
        for net in nat.clients(Family::of_address(seen)) {
            if net.prefix_len() > 0 {
                clients.extend(net.hosts().next().into_iter().chain(net.hosts().next_back()));
            } else {
                // With `--on`, the clients can be behind another interface than the uplink.
                clients.insert(any_client(seen));
                let links = self
                    .network
                    .links()
                    .filter(|(name, own)| !nat.on.is_empty() && nat.has_client(Some(name), own.addr()));
                clients.extend(links.filter_map(|(_, own)| own.hosts().rfind(|other| *other != own.addr())));
            }
        }

        clients.retain(|client| {
            let arriving = self.network.interface_to(*client);
            client.is_ipv4() == seen.is_ipv4()
                && !self.network.is_own(*client)
                && forward.hides_client(arriving, leaving)
        });
        clients
    }
}

impl Server<'_> {
    pub(super) fn has(&self, destination: SocketAddr) -> bool {
        self.addresses.contains(&destination.ip()) && self.ports.contains(&destination.port())
    }

    /// Each port of the server at each of these addresses.
    fn at(&self, addresses: &[IpAddr]) -> Vec<SocketAddr> {
        addresses
            .iter()
            .flat_map(|address| self.ports.iter().map(|port| SocketAddr::new(*address, *port)))
            .collect()
    }
}

/// The rank of the way without a gateway. `network` is that of the server.
fn direct_rank(network: Option<&HostNetwork>, client: &Client, server: &Server<'_>) -> Rank {
    let addresses = facing(None, &server.addresses, client.address);
    let is_private_server_for_internet_client = client.uses_internet && !addresses.into_iter().any(is_public);

    match network {
        Some(network) if network.link_with(client.address).is_some() => Rank::SameLink,
        Some(network) if network.interface_to(client.address).is_none() => Rank::Unrouted,
        _ if is_private_server_for_internet_client => Rank::Unrouted,
        _ => Rank::Routed,
    }
}

/// The addresses of a host that a client would dial: those of its IP version, and if possible those at which its packets arrive.
fn facing(network: Option<&HostNetwork>, addresses: &[IpAddr], client: IpAddr) -> Vec<IpAddr> {
    let is_at_arrival = |address: &IpAddr| {
        network.is_some_and(|network| network.interface_with(*address) == network.interface_to(client))
    };

    let mut addresses = addresses.to_vec();
    addresses.retain(|address| address.is_ipv4() == client.is_ipv4() && is_visible_to_others(address));
    if addresses.iter().any(is_at_arrival) {
        addresses.retain(is_at_arrival);
    }
    addresses
}
