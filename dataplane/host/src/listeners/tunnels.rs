//! Reads the kernel's tunnel interfaces (WireGuard, VXLAN, Geneve, GRE and IP in IP) by netlink.
//!
//! A tunnel wraps its traffic in *outer packets*, such as UDP to port 51820, and a firewall must let those pass too. `Tunnels` lists them
//! for the whole host, and `Link` finds them for one client.

use std::collections::{BTreeMap, BTreeSet};
use std::io;
use std::net::{IpAddr, SocketAddr};

use appliance_resources::address::Family;
use appliance_resources::host::listener::Listener;
use appliance_resources::packet::{IP_IN_IP, UDP};
use ipnet::IpNet;
use rustix::net::netlink::GENERIC;

use crate::netlink::Socket;
use crate::netlink::wire::{Message, NLM_F_DUMP, Writer, attribute, attributes, ip_address, text};
use crate::routes::Routes;
use crate::sockets::connections::TcpConnection;

/// `RTM_GETLINK`.
const GET_LINK: u16 = 18;
/// `struct ifinfomsg`, and the position of its flags.
const LINK_BYTES: usize = 16;
const FLAGS_POSITION: usize = 8;
const IFF_UP: u32 = 1;
const LINK_NAME: u16 = 3;
const LINK_INFO: u16 = 18;
/// In `LINK_INFO`.
const INFO_KIND: u16 = 1;
const INFO_DATA: u16 = 2;
/// In `INFO_DATA`, depending on the kind.
const GRE_REMOTE: u16 = 7;
const GRE_ENCAPSULATION: u16 = 14;
const IP_REMOTE: u16 = 3;
const IP_PROTOCOL: u16 = 9;
const IP_ENCAPSULATION: u16 = 15;
const VXLAN_PORT: u16 = 15;
const GENEVE_PORT: u16 = 5;
/// The attributes for the remote address: the first for IPv4, the second for IPv6.
const VXLAN_REMOTE: [u16; 2] = [2, 16];
const GENEVE_REMOTE: [u16; 2] = [2, 7];

/// The controller of generic netlink, the `struct genlmsghdr` of its request for a family, and two attributes.
const CONTROLLER: u16 = 16;
const GET_FAMILY: [u8; 4] = [3, 1, 0, 0];
const FAMILY_ID: u16 = 1;
const FAMILY_NAME: u16 = 2;
/// The `struct genlmsghdr` of WireGuard's request for a device, and the attributes of a device.
const GET_DEVICE: [u8; 4] = [0, 1, 0, 0];
const DEVICE_NAME: u16 = 2;
const DEVICE_PORT: u16 = 6;
const DEVICE_PEERS: u16 = 8;
/// The attributes of each peer in `DEVICE_PEERS`.
const PEER_KEY: u16 = 1;
const PEER_ENDPOINT: u16 = 4;
const PEER_NETWORKS: u16 = 9;
/// The attributes of each network in `PEER_NETWORKS`.
const NETWORK_ADDRESS: u16 = 2;
const NETWORK_PREFIX: u16 = 3;
/// `struct sockaddr_in`.
const IPV4_ENDPOINT_BYTES: usize = 16;

const WIREGUARD: &str = "wireguard";
const IPV6_IN_IP: u8 = 41;
const GRE: u8 = 47;

/// The tunnels of this host.
#[derive(Debug, Default, PartialEq, Eq)]
pub struct Tunnels {
    /// The tunnels with an IP protocol of their own, such as GRE.
    pub without_socket: Vec<Listener>,
    /// The kind of each tunnel over UDP, such as `vxlan`, by its port.
    pub udp_ports: BTreeMap<u16, String>,
}

/// A virtual interface that is up. A physical one has no kind, and is not a `Link`.
pub struct Link {
    /// Its name.
    pub name: String,
    kind: String,
    /// The attributes that depend on the kind.
    data: Vec<u8>,
}

/// The packets in which a tunnel carries the traffic of one client.
#[derive(Debug, Default, PartialEq, Eq)]
pub struct OuterPackets {
    /// The protocol numbers, each with the port on this host. A protocol without ports has the port 0.
    pub ports: BTreeSet<(u8, u16)>,
    /// The other end, if the kernel knows it.
    pub peer: Option<SocketAddr>,
}

impl Tunnels {
    /// Lists the tunnels in the network namespace of the calling thread.
    pub fn list() -> io::Result<Tunnels> {
        let mut tunnels = Tunnels::default();
        let request = |request: &mut Writer| request.raw(&[0; LINK_BYTES]);
        Socket::open(None)?.ask(GET_LINK, NLM_F_DUMP, request, |answer| {
            tunnels.add(answer.payload);
        })?;
        Ok(tunnels)
    }

    /// Adds the interface in a netlink message, if it is a tunnel that is up. The `Option` only allows `?`.
    fn add(&mut self, link: &[u8]) -> Option<()> {
        let link = Link::parse(link)?;
        self.without_socket.extend(listeners(&link.name, &link.kind, &link.data));

        let (port, _peer) = match link.kind.as_str() {
            WIREGUARD => wireguard_device(&link.name, None)?,
            _ => link.overlay()?,
        };
        self.udp_ports.insert(port, link.kind);
        Some(())
    }
}

impl Link {
    /// The interface at which a connection to this host arrives.
    pub fn of_connection(connection: &TcpConnection) -> Option<Link> {
        let mut routes = Routes::open().ok()?;
        let (arriving, _) = routes.interfaces(connection.remote.ip(), connection.local.ip()).ok()?;
        let name = arriving?;

        let request = |request: &mut Writer| {
            request.raw(&[0; LINK_BYTES]);
            request.text(LINK_NAME, &name);
        };
        let mut link = None;
        Socket::open(None)
            .ok()?
            .ask(GET_LINK, 0, request, |answer| link = Link::parse(answer.payload))
            .ok()?;
        link
    }

    fn parse(link: &[u8]) -> Option<Link> {
        let flags = u32::from_ne_bytes(*link.get(FLAGS_POSITION..)?.first_chunk()?);
        if flags & IFF_UP == 0 {
            return None;
        }

        let attributes = link.get(LINK_BYTES..)?;
        let info = attribute(attributes, LINK_INFO)?;
        Some(Link {
            name: text(attribute(attributes, LINK_NAME)?),
            kind: text(attribute(info, INFO_KIND)?),
            data: attribute(info, INFO_DATA).unwrap_or_default().to_vec(),
        })
    }

    /// Whether it is a tun or tap device, whose packets a program carries.
    pub fn is_tun(&self) -> bool {
        self.kind == "tun"
    }

    /// How the kernel carries the packets of a client. The result has no ports if this is no tunnel of the kernel.
    pub fn outer_packets(&self, client: IpAddr) -> OuterPackets {
        let in_udp = match self.kind.as_str() {
            WIREGUARD => wireguard_device(&self.name, Some(client)),
            _ => self.overlay(),
        };
        if let Some((port, peer)) = in_udp {
            return OuterPackets { ports: [(UDP, port)].into(), peer };
        }

        let listeners = listeners(&self.name, &self.kind, &self.data);
        OuterPackets {
            ports: listeners.iter().map(|listener| (listener.protocol, 0)).collect(),
            peer: listeners.iter().find_map(|listener| listener.peer).map(|peer| SocketAddr::new(peer, 0)),
        }
    }

    /// The port of VXLAN or Geneve, and the other end if there is only one.
    fn overlay(&self) -> Option<(u16, Option<SocketAddr>)> {
        let (port, remote) = match self.kind.as_str() {
            "vxlan" => (VXLAN_PORT, VXLAN_REMOTE),
            "geneve" => (GENEVE_PORT, GENEVE_REMOTE),
            _ => return None,
        };

        let port = u16::from_be_bytes(*attribute(&self.data, port)?.first_chunk()?);
        let remote = remote.into_iter().find_map(|kind| attribute(&self.data, kind)).and_then(ip_address);
        let peer = remote.filter(|peer| !peer.is_unspecified() && !peer.is_multicast());
        Some((port, peer.map(|peer| SocketAddr::new(peer, port))))
    }
}

/// The port of a WireGuard interface, and the endpoint of the peer that has the address of `client`. The answer also has the keys
/// of the interface, which are not read.
fn wireguard_device(interface: &str, client: Option<IpAddr>) -> Option<(u16, Option<SocketAddr>)> {
    let mut socket = Socket::open(Some(GENERIC)).ok()?;
    let number =
        |answer: Message<'_>, kind| Some(u16::from_ne_bytes(*answer.attribute(kind)?.first_chunk()?));

    // Generic netlink assigns the number of WireGuard's family at run time, so the controller is asked for it first.
    let mut family = None;
    let request = |request: &mut Writer| {
        request.raw(&GET_FAMILY);
        request.text(FAMILY_NAME, WIREGUARD);
    };
    socket.ask(CONTROLLER, 0, request, |answer| family = number(answer, FAMILY_ID)).ok()?;

    // The device can come in several replies.
    let mut port = None;
    let mut search = client.map(PeerSearch::new);
    let request = |request: &mut Writer| {
        request.raw(&GET_DEVICE);
        request.text(DEVICE_NAME, interface);
    };
    let read = |answer: Message<'_>| {
        port = port.or(number(answer, DEVICE_PORT));
        if let (Some(search), Some(peers)) = (&mut search, answer.attribute(DEVICE_PEERS)) {
            search.add(peers);
        }
    };
    socket.ask(family?, NLM_F_DUMP, request, read).ok()?;

    let endpoint = search.and_then(|search| search.longest).and_then(|(_prefix_length, endpoint)| endpoint);
    Some((port?, endpoint))
}

/// Finds the WireGuard peer that has the address of a client.
///
/// If the networks of a peer do not fit into one reply, the next reply continues them, and repeats only the public key of the peer.
struct PeerSearch {
    client: IpAddr,
    /// The public key and the endpoint of the last peer.
    last: (Vec<u8>, Option<SocketAddr>),
    /// The longest prefix that contains the client, and the endpoint of its peer.
    longest: Option<(u8, Option<SocketAddr>)>,
}

impl PeerSearch {
    fn new(client: IpAddr) -> PeerSearch {
        PeerSearch { client, last: (Vec::new(), None), longest: None }
    }

    /// Reads the peers of one reply.
    fn add(&mut self, peers: &[u8]) {
        for (_, peer) in attributes(peers) {
            let key = attribute(peer, PEER_KEY).unwrap_or_default();
            let (last_key, last_endpoint) = &self.last;
            let earlier = if last_key == key { *last_endpoint } else { None };
            let endpoint = attribute(peer, PEER_ENDPOINT).and_then(socket_address).or(earlier);
            self.last = (key.to_vec(), endpoint);

            let networks = attributes(attribute(peer, PEER_NETWORKS).unwrap_or_default());
            for network in networks.filter_map(|(_, network)| wireguard_network(network)) {
                if network.contains(&self.client) {
                    self.longest = self.longest.max(Some((network.prefix_len(), endpoint)));
                }
            }
        }
    }
}

fn wireguard_network(network: &[u8]) -> Option<IpNet> {
    let address = ip_address(attribute(network, NETWORK_ADDRESS)?)?;
    IpNet::new(address, *attribute(network, NETWORK_PREFIX)?.first()?).ok()
}

/// Reads a `struct sockaddr_in` or a `struct sockaddr_in6`.
fn socket_address(bytes: &[u8]) -> Option<SocketAddr> {
    let port = u16::from_be_bytes(*bytes.get(2..)?.first_chunk()?);
    let address = if bytes.len() == IPV4_ENDPOINT_BYTES { bytes.get(4..8)? } else { bytes.get(8..24)? };
    Some(SocketAddr::new(ip_address(address)?.to_canonical(), port))
}

/// One listener for each IP protocol that a GRE or IP-in-IP tunnel receives. Empty for other interfaces.
fn listeners(name: &str, kind: &str, data: &[u8]) -> Vec<Listener> {
    let (protocols, remote, encapsulation) = match kind {
        "gre" | "gretap" | "erspan" | "ip6gre" | "ip6gretap" | "ip6erspan" => {
            (vec![GRE], GRE_REMOTE, GRE_ENCAPSULATION)
        }
        "ipip" | "sit" | "ip6tnl" => {
            let protocols = match attribute(data, IP_PROTOCOL) {
                Some([protocol]) if *protocol != 0 => vec![*protocol],
                _ if kind == "ipip" => vec![IP_IN_IP],
                _ => vec![IP_IN_IP, IPV6_IN_IP],
            };
            (protocols, IP_REMOTE, IP_ENCAPSULATION)
        }
        _ => return Vec::new(),
    };

    // A tunnel inside UDP has a socket.
    if attribute(data, encapsulation).is_some_and(|value| value != [0, 0]) {
        return Vec::new();
    }

    let remote = attribute(data, remote).and_then(ip_address);
    let family = if kind.starts_with("ip6") { Family::V6 } else { Family::V4 };
    let listener = |protocol| Listener {
        peer: remote.filter(|peer| !peer.is_unspecified() && !peer.is_multicast()),
        name: name.to_owned(),
        is_tunnel: true,
        ..Listener::new(protocol, family.unspecified(), 0)
    };
    protocols.into_iter().map(listener).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    fn link(kind: &str, flags: u32, data: &[(u16, &[u8])]) -> Vec<u8> {
        let mut writer = Writer::default();
        writer.raw(&[[0; 4], [0; 4], flags.to_ne_bytes(), [0; 4]].concat());
        writer.text(LINK_NAME, "tun1");
        let info = writer.nest(LINK_INFO);
        writer.text(INFO_KIND, kind);
        let nested = writer.nest(INFO_DATA);
        for (kind, value) in data {
            writer.attribute(*kind, value);
        }
        writer.end(nested);
        writer.end(info);
        writer.bytes().to_vec()
    }

    #[test]
    fn tunnels_that_are_up_have_their_protocol_and_peer() {
        let mut tunnels = Tunnels::default();
        for link in [
            link("gre", IFF_UP, &[(GRE_REMOTE, &[192, 0, 2, 1]), (GRE_ENCAPSULATION, &[0, 0])]),
            link("gre", 0, &[]),
            link("ipip", IFF_UP, &[(IP_REMOTE, &[0; 4]), (IP_PROTOCOL, &[0])]),
            link("ipip", IFF_UP, &[(IP_ENCAPSULATION, &1_u16.to_ne_bytes())]),
            link("ip6tnl", IFF_UP, &[(IP_PROTOCOL, &[41])]),
            link("bridge", IFF_UP, &[]),
            link("vxlan", IFF_UP, &[(VXLAN_PORT, &4789_u16.to_be_bytes())]),
        ] {
            tunnels.add(&link);
        }
        let describe = |one: &Listener| format!("{} {} {:?}", one.protocol, one.address, one.peer);
        let found: Vec<String> = tunnels.without_socket.iter().map(describe).collect();
        assert_eq!(found, ["47 0.0.0.0 Some(192.0.2.1)", "4 0.0.0.0 None", "41 :: None"]);
        assert_eq!(tunnels.udp_ports, [(4789, "vxlan".to_owned())].into());
    }

    #[test]
    fn outer_packets_have_the_port_and_the_peer_of_the_tunnel() {
        let outer = |kind: &str, data: &[(u16, &[u8])]| {
            let link = Link::parse(&link(kind, IFF_UP, data)).unwrap();
            let OuterPackets { ports, peer } = link.outer_packets([10, 6, 0, 3].into());
            format!("{ports:?} {peer:?}")
        };

        assert_eq!(outer("gre", &[(GRE_REMOTE, &[192, 0, 2, 1])]), "{(47, 0)} Some(192.0.2.1:0)");
        assert_eq!(
            outer("vxlan", &[(VXLAN_PORT, &4789_u16.to_be_bytes()), (VXLAN_REMOTE[0], &[192, 0, 2, 1])]),
            "{(17, 4789)} Some(192.0.2.1:4789)"
        );
        assert_eq!(outer("bridge", &[]), "{} None");
    }

    #[test]
    fn wireguard_peer_of_a_client_has_the_longest_prefix() {
        let mut ipv4 = vec![2, 0, 0x03, 0xe8, 192, 0, 2, 1];
        ipv4.resize(IPV4_ENDPOINT_BYTES, 0);
        let mut ipv6 = vec![10, 0, 0x07, 0xd0, 0, 0, 0, 0, 0xfd];
        ipv6.resize(28, 0);

        let mut writer = Writer::default();
        for (endpoint, address, prefix) in [(ipv6, [10, 6, 0, 3], 32), (ipv4, [10, 0, 0, 0], 8)] {
            let peer = writer.nest(0);
            writer.attribute(PEER_ENDPOINT, &endpoint);
            let networks = writer.nest(PEER_NETWORKS);
            let network = writer.nest(0);
            writer.attribute(NETWORK_ADDRESS, &address);
            writer.attribute(NETWORK_PREFIX, &[prefix]);
            for open in [network, networks, peer] {
                writer.end(open);
            }
        }

        let route = |client: [u8; 4]| {
            let mut search = PeerSearch::new(client.into());
            search.add(writer.bytes());
            format!("{:?}", search.longest)
        };
        assert_eq!(route([10, 6, 0, 3]), "Some((32, Some([fd00::]:2000)))");
        assert_eq!(route([10, 6, 0, 4]), "Some((8, Some(192.0.2.1:1000)))");
        assert_eq!(route([11, 0, 0, 1]), "None");
    }

    #[test]
    fn wireguard_peer_keeps_its_endpoint_in_the_next_reply() {
        let reply = |key: u8, endpoint: Option<&[u8]>, address: [u8; 4]| {
            let mut writer = Writer::default();
            let peer = writer.nest(0);
            writer.attribute(PEER_KEY, &[key; 32]);
            endpoint.into_iter().for_each(|endpoint| writer.attribute(PEER_ENDPOINT, endpoint));
            let networks = writer.nest(PEER_NETWORKS);
            let network = writer.nest(0);
            writer.attribute(NETWORK_ADDRESS, &address);
            writer.attribute(NETWORK_PREFIX, &[32]);
            [network, networks, peer].into_iter().for_each(|open| writer.end(open));
            writer.bytes().to_vec()
        };
        let endpoint = [2, 0, 0x03, 0xe8, 192, 0, 2, 1, 0, 0, 0, 0, 0, 0, 0, 0];
        let replies = [
            reply(1, Some(&endpoint), [10, 6, 0, 1]),
            reply(1, None, [10, 6, 0, 2]),
            reply(1, None, [10, 6, 0, 3]),
            reply(2, None, [10, 6, 0, 4]),
        ];

        let route = |client: [u8; 4]| {
            let mut search = PeerSearch::new(client.into());
            replies.iter().for_each(|peers| search.add(peers));
            format!("{:?}", search.longest)
        };
        assert_eq!(route([10, 6, 0, 3]), "Some((32, Some(192.0.2.1:1000)))");
        assert_eq!(route([10, 6, 0, 4]), "Some((32, None))");
    }
}
