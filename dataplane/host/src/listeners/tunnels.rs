//! The tunnel interfaces that are up, and the packets in which they carry their traffic.

use std::collections::BTreeMap;
use std::io;

use appliance_resources::address::Family;
use appliance_resources::host::listener::Listener;
use appliance_resources::packet::IP_IN_IP;
use rustix::net::netlink::GENERIC;

use crate::netlink::Socket;
use crate::netlink::wire::{Message, NLM_F_DUMP, Writer, attribute, ip_address, text};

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

/// The controller of generic netlink, the `struct genlmsghdr` of its request for a family, and two attributes.
const CONTROLLER: u16 = 16;
const GET_FAMILY: [u8; 4] = [3, 1, 0, 0];
const FAMILY_ID: u16 = 1;
const FAMILY_NAME: u16 = 2;
/// The same for WireGuard's request for a device.
const GET_DEVICE: [u8; 4] = [0, 1, 0, 0];
const DEVICE_NAME: u16 = 2;
const DEVICE_PORT: u16 = 6;

const WIREGUARD: &str = "wireguard";
const IPV6_IN_IP: u8 = 41;
const GRE: u8 = 47;

/// The tunnels of this host.
#[derive(Debug, Default, PartialEq, Eq)]
pub struct Tunnels {
    /// Those with a protocol of their own.
    pub without_socket: Vec<Listener>,
    /// The kinds of those that use UDP, by port.
    pub udp_ports: BTreeMap<u16, String>,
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

    /// Returns `None` if the interface is no tunnel, or is down.
    fn add(&mut self, link: &[u8]) -> Option<()> {
        if u32::from_ne_bytes(*link.get(FLAGS_POSITION..)?.first_chunk()?) & IFF_UP == 0 {
            return None;
        }
        let attributes = link.get(LINK_BYTES..)?;
        let info = attribute(attributes, LINK_INFO)?;
        let kind = text(attribute(info, INFO_KIND)?);
        let data = attribute(info, INFO_DATA).unwrap_or_default();
        let name = text(attribute(attributes, LINK_NAME)?);
        match kind.as_str() {
            WIREGUARD => {
                self.udp_ports.insert(wireguard_port(&name)?, kind);
            }
            "vxlan" | "geneve" => {
                let port = attribute(data, if kind == "vxlan" { VXLAN_PORT } else { GENEVE_PORT })?;
                self.udp_ports.insert(u16::from_be_bytes(*port.first_chunk()?), kind);
            }
            _ => self.without_socket.extend(listeners(&name, &kind, data)),
        }
        Some(())
    }
}

/// The answer also has the keys of the interface, which are not read.
fn wireguard_port(interface: &str) -> Option<u16> {
    let mut socket = Socket::open(Some(GENERIC)).ok()?;
    let number =
        |answer: Message<'_>, kind| Some(u16::from_ne_bytes(*answer.attribute(kind)?.first_chunk()?));
    let mut family = None;
    let request = |request: &mut Writer| {
        request.raw(&GET_FAMILY);
        request.text(FAMILY_NAME, WIREGUARD);
    };
    socket.ask(CONTROLLER, 0, request, |answer| family = number(answer, FAMILY_ID)).ok()?;
    let mut port = None;
    let request = |request: &mut Writer| {
        request.raw(&GET_DEVICE);
        request.text(DEVICE_NAME, interface);
    };
    socket.ask(family?, NLM_F_DUMP, request, |answer| port = port.or(number(answer, DEVICE_PORT))).ok()?;
    port
}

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
}
