//! Finds the IPsec peers of this host, with which the kernel exchanges ESP or AH. It reads the states and policies of xfrm, and ignores
//! the keys in them.

use std::collections::BTreeSet;
use std::io;
use std::net::IpAddr;

use appliance_resources::address::Family;
use appliance_resources::host::listener::Listener;
use rustix::net::netlink::XFRM;

use crate::netlink::Socket;
use crate::netlink::wire::{Message, NLM_F_DUMP, attribute, ip_address};

const GET_STATES: u16 = 18;
const GET_POLICIES: u16 = 21;
/// `XFRMA_ENCAP`: the packets are inside UDP or TCP, for which the IKE daemon has a socket.
const ENCAPSULATION: u16 = 4;
/// `XFRMA_TMPL`.
const TEMPLATES: u16 = 5;
/// `struct xfrm_userpolicy_info`.
const POLICY_BYTES: usize = 168;
const AF_INET: u16 = 2;
/// ESP and AH.
const PROTOCOLS: [u8; 2] = [50, 51];

/// The size of a structure, and the positions of its fields.
struct Layout {
    bytes: usize,
    destination: usize,
    protocol: usize,
    source: usize,
    family: usize,
}

/// `struct xfrm_usersa_info`.
const STATE: Layout = Layout { bytes: 224, destination: 56, protocol: 76, source: 80, family: 212 };
/// `struct xfrm_user_tmpl`.
const TEMPLATE: Layout = Layout { bytes: 64, destination: 0, protocol: 20, source: 28, family: 24 };

/// One listener for each protocol and peer. A policy counts too, because its tunnel may be negotiated later. `own` has the
/// addresses of this host.
pub fn list(own: &BTreeSet<IpAddr>) -> io::Result<BTreeSet<Listener>> {
    let mut socket = Socket::open(Some(XFRM))?;
    let mut plain = BTreeSet::new();
    let mut encapsulated = BTreeSet::new();

    let add_state = |answer: Message<'_>| {
        let Some(listener) = read(answer.payload, &STATE, own) else { return };
        let attributes = answer.payload.get(STATE.bytes..).unwrap_or_default();
        if attribute(attributes, ENCAPSULATION).is_some() {
            encapsulated.insert(listener);
        } else {
            plain.insert(listener);
        }
    };
    socket.ask(GET_STATES, NLM_F_DUMP, |_| {}, add_state)?;

    let add_policy = |answer: Message<'_>| {
        let attributes = answer.payload.get(POLICY_BYTES..).unwrap_or_default();
        for template in attribute(attributes, TEMPLATES).unwrap_or_default().chunks_exact(TEMPLATE.bytes) {
            if let Some(listener) = read(template, &TEMPLATE, own)
                && !encapsulated.contains(&listener)
            {
                plain.insert(listener);
            }
        }
    };
    socket.ask(GET_POLICIES, NLM_F_DUMP, |_| {}, add_policy)?;
    Ok(plain)
}

/// The listener for a state or a template. `None` if it is for another protocol.
fn read(bytes: &[u8], layout: &Layout, own: &BTreeSet<IpAddr>) -> Option<Listener> {
    let protocol = *bytes.get(layout.protocol)?;
    if !PROTOCOLS.contains(&protocol) {
        return None;
    }

    let family = match u16::from_ne_bytes(*bytes.get(layout.family..)?.first_chunk()?) {
        AF_INET => Family::V4,
        _ => Family::V6,
    };
    let length = family.select(4, 16);
    let source = ip_address(bytes.get(layout.source..layout.source + length)?)?;
    let destination = ip_address(bytes.get(layout.destination..layout.destination + length)?)?;

    let (address, peer) = if own.contains(&destination) {
        (destination, source)
    } else if own.contains(&source) {
        (source, destination)
    } else {
        // A policy in transport mode names no ends.
        (family.unspecified(), family.unspecified())
    };
    let peer = if peer.is_unspecified() { None } else { Some(peer) };
    Some(Listener { peer, name: "IPsec".to_owned(), is_tunnel: true, ..Listener::new(protocol, address, 0) })
}
