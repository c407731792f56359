//! Asks the kernel's sock_diag interface about listening sockets, for facts that `/proc/net` lacks: whether a socket is IPv6-only or bound
//! to an interface, and its control group.

use std::collections::BTreeMap;
use std::io;
use std::net::SocketAddr;

use appliance_resources::packet::TCP;
use rustix::net::netlink::SOCK_DIAG;

use crate::netlink::Socket;
use crate::netlink::wire::{NLM_F_DUMP, Writer, attribute, ip_address};

/// `SOCK_DIAG_BY_FAMILY`.
const GET_SOCKETS: u16 = 20;
/// `AF_INET` and `AF_INET6`.
const FAMILIES: [u8; 2] = [2, 10];
/// The bits of the states `TCP_LISTEN` and `TCP_CLOSE`. A UDP socket without a peer has the second.
const LISTENING: u32 = 1 << 10;
const UNCONNECTED: u32 = 1 << 7;
/// `struct inet_diag_sockid`.
const ID_BYTES: usize = 48;
/// `struct inet_diag_msg`, and the positions of its fields.
const MESSAGE_BYTES: usize = 72;
const PORT_POSITION: usize = 4;
const ADDRESS_POSITION: usize = 8;
const INTERFACE_POSITION: usize = 40;
const USER_POSITION: usize = 64;
const INODE_POSITION: usize = 68;
/// `INET_DIAG_SKV6ONLY`.
const IPV6_ONLY: u16 = 11;
/// `INET_DIAG_CGROUP_ID`.
const CONTROL_GROUP: u16 = 21;

/// The options of one socket.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct SocketOptions {
    /// The address and the port to which it is bound.
    pub local: Option<SocketAddr>,
    /// The user who has made it.
    pub user: u32,
    /// Whether a socket at `::` refuses IPv4.
    pub is_ipv6_only: bool,
    /// The index of the interface to which it is bound, or 0.
    pub interface: u32,
    /// The id of the control group in which it was made. A kernel before 5.8 does not tell it.
    pub control_group: Option<u64>,
}

/// The options of the listening sockets of TCP or UDP, by inode.
pub fn list(protocol: u8) -> io::Result<BTreeMap<u64, SocketOptions>> {
    list_with_duplicates(protocol).map(BTreeMap::from_iter)
}

/// Like `list`, but keeps each of the kernel's own sockets, which all have the inode 0.
pub(super) fn list_with_duplicates(protocol: u8) -> io::Result<Vec<(u64, SocketOptions)>> {
    let states = if protocol == TCP { LISTENING } else { UNCONNECTED };
    let mut socket = Socket::open(Some(SOCK_DIAG))?;
    let mut found = Vec::new();
    for family in FAMILIES {
        let request = |request: &mut Writer| {
            request.raw(&[family, protocol, 0, 0]);
            request.raw(&states.to_ne_bytes());
            request.raw(&[0; ID_BYTES]);
        };
        socket.ask(GET_SOCKETS, NLM_F_DUMP, request, |answer| found.extend(read(answer.payload)))?;
    }
    Ok(found)
}

fn read(payload: &[u8]) -> Option<(u64, SocketOptions)> {
    let number = |position: usize| Some(u32::from_ne_bytes(*payload.get(position..)?.first_chunk()?));
    let attributes = payload.get(MESSAGE_BYTES..)?;
    let control_group = attribute(attributes, CONTROL_GROUP).and_then(<[u8]>::first_chunk);

    let address_bytes = if payload.first() == Some(&FAMILIES[0]) { 4 } else { 16 };
    let address = ip_address(payload.get(ADDRESS_POSITION..ADDRESS_POSITION + address_bytes)?)?;
    let port = u16::from_be_bytes(*payload.get(PORT_POSITION..)?.first_chunk()?);

    let options = SocketOptions {
        local: Some(SocketAddr::new(address.to_canonical(), port)),
        user: number(USER_POSITION)?,
        is_ipv6_only: attribute(attributes, IPV6_ONLY) == Some(&[1]),
        control_group: control_group.copied().map(u64::from_ne_bytes),
        interface: number(INTERFACE_POSITION)?,
    };
    Some((number(INODE_POSITION)?.into(), options))
}
