//! Finds the VPN tunnels that carry the operator's SSH sessions, and the packets with which these tunnels would connect again. A change
//! that denies such a packet can lock the operator out, even if it leaves SSH open.
//!
//! An *opening* is such a first packet, for example `51820/udp from 192.0.2.7` for WireGuard. It is an *outer* packet: one that carries the
//! tunnel, and does not pass through it.
//!
//! The kernel or `ctl` names the ports of a tunnel. Conntrack has its outer addresses, and knows which end has opened it. Only a tunnel of
//! the kernel tells which of its peers has the session, so all peers of a tun device count. All calls block.

use std::collections::{BTreeMap, BTreeSet};
use std::fmt;
use std::net::{IpAddr, Ipv4Addr, Ipv6Addr, SocketAddr};

use appliance_dataplane::connections::{Connection, Connections};
use appliance_host::listeners::tunnels::{Link, OuterPackets};
use appliance_host::network;
use appliance_host::sockets::connections::TcpConnection;
use appliance_host::sockets::tun::TunPorts;
use appliance_resources::is_visible_to_others;
use appliance_resources::network::HostNetwork;
use appliance_resources::packet::{CLIENT_PORT, Packet, Path, TCP};
use appliance_resources::services::protocol_text;

/// Upper limit for the flows of one tunnel.
const FLOWS_MAX: usize = 1_024;

/// A first packet of a tunnel.
pub struct Opening {
    /// The name of the tunnel's interface.
    pub tunnel: String,
    pub packet: Packet,
    /// The outer address of the other end. `None` if the packet is that of a client anywhere.
    pub peer: Option<IpAddr>,
    /// Whether the packet comes from the peer, although this host has opened the present flow. In a protocol without a handshake, the end
    /// that happens to send first opens the flow, so the next time it can be the peer.
    pub is_reversed: bool,
}

#[derive(PartialEq)]
struct Tunnel {
    name: String,
    outer: OuterPackets,
}

/// The first packets of all tunnels that carry these sessions.
pub fn openings(sessions: &[TcpConnection], tun_ports: &TunPorts, network: &HostNetwork) -> Vec<Opening> {
    let tunnels = Tunnel::of_sessions(sessions, tun_ports);
    tunnels.iter().flat_map(|tunnel| tunnel.openings(network)).collect()
}

/// The outer addresses whose block can cut off these sessions, each with the name of its tunnel.
pub fn peers(sessions: &[TcpConnection], tun_ports: &TunPorts) -> BTreeMap<IpAddr, String> {
    let mut peers = BTreeMap::new();
    for tunnel in Tunnel::of_sessions(sessions, tun_ports) {
        let addresses = match tunnel.outer.peer {
            Some(peer) => BTreeSet::from([peer.ip()]),
            None => clients(&tunnel.openings(&network::read().unwrap_or_default())),
        };
        peers.extend(addresses.into_iter().map(|address| (address, tunnel.name.clone())));
    }
    peers
}

/// The peers whose block would stop a tunnel: those that open it. A block lets replies pass, so the servers that a program such as
/// tailscaled contacts do not count. The only peer of a tunnel always counts, because either end can open it the next time.
fn clients(openings: &[Opening]) -> BTreeSet<IpAddr> {
    let all: BTreeSet<IpAddr> = openings.iter().filter_map(|opening| opening.peer).collect();
    let incoming = openings.iter().filter(|opening| !opening.packet.path.begins_here());
    incoming
        .filter(|opening| !opening.is_reversed || all.len() == 1)
        .filter_map(|opening| opening.peer)
        .collect()
}

/// Stands for a client anywhere that connects to this address (RFC 5737, RFC 3849).
pub(super) fn any_client(server: IpAddr) -> IpAddr {
    match server {
        IpAddr::V4(_) => Ipv4Addr::new(192, 0, 2, 1).into(),
        IpAddr::V6(_) => Ipv6Addr::new(0x2001, 0xdb8, 0, 0, 0, 0, 0, 1).into(),
    }
}

impl Tunnel {
    fn of_sessions(sessions: &[TcpConnection], tun_ports: &TunPorts) -> Vec<Tunnel> {
        let mut tunnels = Vec::new();
        for session in sessions {
            let Some(link) = Link::of_connection(session) else { continue };
            let outer = if link.is_tun() {
                OuterPackets { ports: tun_ports.of_device(&link.name), peer: None }
            } else {
                link.outer_packets(session.remote.ip())
            };

            let tunnel = Tunnel { name: link.name, outer };
            if !tunnel.outer.ports.is_empty() && !tunnels.contains(&tunnel) {
                tunnels.push(tunnel);
            }
        }
        tunnels
    }

    /// The openings of the tunnel's flows in conntrack, or assumed ones if it has no flow.
    fn openings(&self, network: &HostNetwork) -> Vec<Opening> {
        let mut openings = Vec::new();
        let listed = Connections::open().and_then(|mut kernel| {
            kernel.for_each(|connection, progress| {
                // A port scan has a flow too, but gets no reply.
                if progress.is_open && progress.is_answered && openings.len() < FLOWS_MAX {
                    openings.extend(self.openings_of_flow(&connection, network));
                }
            })
        });
        if let Err(error) = listed {
            tracing::debug!("cannot list the flows of the tunnel {}: {error}", self.name);
        }

        if openings.is_empty() { self.assumed_openings(network) } else { openings }
    }

    /// The openings of one flow in conntrack. The result is empty if the flow does not belong to this tunnel.
    fn openings_of_flow(&self, flow: &Connection, network: &HostNetwork) -> Vec<Opening> {
        let Connection { client, server, final_server, .. } = *flow;
        let protocol = flow.message().protocol;
        let is_tunnel_flow = |own: SocketAddr, other: SocketAddr| {
            self.outer.ports.contains(&(protocol, own.port()))
                && self.outer.peer.is_none_or(|peer| peer.ip() == other.ip())
                && network.interface_with(own.ip()).is_some_and(|owner| owner != self.name)
                && !network.is_own(other.ip())
        };

        let mut openings = Vec::new();
        if is_tunnel_flow(final_server, client) {
            // The peer has opened the flow.
            let mut opening = self.incoming(network, protocol, client, server);
            opening.packet.translated_to = (final_server != server).then_some(final_server);
            openings.push(opening);
        } else if is_tunnel_flow(client, final_server) {
            // This host has opened the flow.
            openings.push(self.outgoing(network, protocol, client, final_server));
            if protocol != TCP {
                openings.push(Opening {
                    is_reversed: true,
                    ..self.incoming(network, protocol, final_server, client)
                });
            }
        }
        openings
    }

    /// The openings of a tunnel that has no flow in conntrack. With a known peer, the tunnel needs both directions, as VXLAN does, whose
    /// packets are never replies. Without one, this host counts as the server of any client.
    fn assumed_openings(&self, network: &HostNetwork) -> Vec<Opening> {
        let mut openings = Vec::new();
        for (owner, address) in network.links() {
            let address = address.addr();
            let other = self.outer.peer.unwrap_or(SocketAddr::new(any_client(address), CLIENT_PORT));
            let faces_other = owner != self.name
                && is_visible_to_others(&address)
                && address.is_ipv4() == other.is_ipv4()
                && self.outer_interface(network, address, other.ip()) == owner;
            if !faces_other {
                continue;
            }

            for (protocol, port) in self.outer.ports.iter().copied() {
                let own = SocketAddr::new(address, port);
                let incoming = self.incoming(network, protocol, other, own);
                if self.outer.peer.is_some() {
                    openings.extend([incoming, self.outgoing(network, protocol, own, other)]);
                } else {
                    openings.push(Opening { peer: None, ..incoming });
                }
            }
        }
        openings
    }

    fn incoming(&self, network: &HostNetwork, protocol: u8, peer: SocketAddr, own: SocketAddr) -> Opening {
        let from = self.outer_interface(network, own.ip(), peer.ip()).to_owned();
        let packet = Packet::new(Path::In { from }, protocol, peer, own);
        Opening { tunnel: self.name.clone(), packet, peer: Some(peer.ip()), is_reversed: false }
    }

    fn outgoing(&self, network: &HostNetwork, protocol: u8, own: SocketAddr, peer: SocketAddr) -> Opening {
        let to = self.outer_interface(network, own.ip(), peer.ip()).to_owned();
        let packet = Packet::new(Path::Out { to }, protocol, own, peer);
        Opening { tunnel: self.name.clone(), packet, peer: Some(peer.ip()), is_reversed: false }
    }

    /// The interface that the outer packets pass. The default route can lead into the tunnel, which its own packets avoid.
    fn outer_interface<'a>(&self, network: &'a HostNetwork, own: IpAddr, peer: IpAddr) -> &'a str {
        let owner = network.interface_with(own).unwrap_or_default();
        let mut possible = network.possible_arrivals(peer, own);
        possible.retain(|name| *name != self.name);

        if possible.contains(&owner) { owner } else { possible.first().copied().unwrap_or(owner) }
    }
}

/// Writes the packet in the words of `allow`: `51820/udp from 192.0.2.7`.
impl fmt::Display for Opening {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        let service = match (self.packet.final_destination().port(), self.packet.protocol) {
            (0, protocol) => protocol_text(protocol),
            (port, TCP) => format!("{port}/tcp"),
            (port, _) => format!("{port}/udp"),
        };
        let direction = if self.packet.path.begins_here() { "to" } else { "from" };

        match self.peer {
            Some(peer) => write!(formatter, "{service} {direction} {peer}"),
            None => write!(formatter, "{service} {direction} anywhere"),
        }
    }
}

#[cfg(test)]
mod tests {
    use appliance_resources::packet::UDP;
    use appliance_resources::packet::live_trace::Flow;
    use serde_json::json;

    use super::*;

    fn network() -> HostNetwork {
        let interfaces = json!({"eth0": {"addresses": ["10.9.0.1/24", "fd09::1/64"]}, "wg0": {"addresses": ["10.6.0.1/24"]}});
        serde_json::from_value(json!({"interfaces": interfaces})).unwrap()
    }

    fn tunnel(peer: Option<&str>) -> Tunnel {
        let peer = peer.map(|peer| peer.parse().unwrap());
        Tunnel { name: "wg0".to_owned(), outer: OuterPackets { ports: [(UDP, 51820)].into(), peer } }
    }

    fn of_flow(tunnel: &Tunnel, source: &str, destination: &str) -> Vec<Opening> {
        let flow = Flow {
            source: source.parse().unwrap(),
            destination: destination.parse().unwrap(),
            protocol: UDP,
            icmp_type: None,
        };
        tunnel.openings_of_flow(&Connection::of_flow(&flow), &network())
    }

    fn text(openings: &[Opening]) -> String {
        openings.iter().map(Opening::to_string).collect::<Vec<_>>().join(", ")
    }

    #[test]
    fn flow_gives_the_peer_and_the_direction() {
        for (source, destination, expected) in [
            ("10.9.0.3:4000", "10.9.0.1:51820", "51820/udp from 10.9.0.3"),
            ("[fd09::3]:4000", "[fd09::1]:51820", "51820/udp from fd09::3"),
            ("10.9.0.1:51820", "10.9.0.3:1194", "1194/udp to 10.9.0.3, 51820/udp from 10.9.0.3"),
            ("10.9.0.3:4000", "10.9.0.1:53", ""),
            ("10.9.0.3:4000", "10.9.0.4:51820", ""),
            ("10.6.0.3:4000", "10.6.0.1:51820", ""),
        ] {
            assert_eq!(
                text(&of_flow(&tunnel(None), source, destination)),
                expected,
                "{source} {destination}"
            );
        }

        assert!(of_flow(&tunnel(Some("10.9.0.7:4000")), "10.9.0.3:4000", "10.9.0.1:51820").is_empty());
    }

    #[test]
    fn tunnel_without_a_flow_needs_its_peer_or_any_client() {
        let assumed = |peer| text(&tunnel(peer).assumed_openings(&network()));

        assert_eq!(assumed(Some("10.9.0.3:4000")), "51820/udp from 10.9.0.3, 4000/udp to 10.9.0.3");
        assert_eq!(assumed(None), "51820/udp from anywhere, 51820/udp from anywhere");
    }

    #[test]
    fn server_that_the_tunnel_contacts_can_be_blocked_unless_it_is_the_only_peer() {
        let mut openings = of_flow(&tunnel(None), "10.9.0.1:51820", "10.9.0.4:3478");
        assert_eq!(format!("{:?}", clients(&openings)), "{10.9.0.4}");

        openings.extend(of_flow(&tunnel(None), "10.9.0.3:4000", "10.9.0.1:51820"));
        assert_eq!(format!("{:?}", clients(&openings)), "{10.9.0.3}");
    }
}
