//! Reads the conntrack table by netlink, and marks or deletes entries. The numbers are those of `nfnetlink_conntrack.h`.
//!
//! A *severed* connection is one that the node has ended: its entry has a mark in its status, and the ruleset denies its packets. A *tuple*
//! has the addresses, the protocol and the ports of one direction.

use std::io;
use std::net::{IpAddr, SocketAddr};
use std::ops::RangeInclusive;

use appliance_host::netlink::Socket;
use appliance_host::netlink::wire::{
    Message, NLM_F_ACK, NLM_F_DUMP, Writer, attribute, be32, encode_address,
};
use appliance_resources::packet::IcmpMessage;
use rustix::net::netlink::NETFILTER;

use super::connection::{Connection, Entry, Progress};
use crate::nft::ruleset::{OF_NAT, SEVERED, SEVERED_MASK};

const NEW_ENTRY: u16 = 1 << 8;
const GET_ENTRY: u16 = 1 << 8 | 1;
const DELETE_ENTRY: u16 = 1 << 8 | 2;

const ORIGINAL_TUPLE: u16 = 1;
const REPLY_TUPLE: u16 = 2;
const STATUS: u16 = 3;
const PROTOCOL_INFO: u16 = 4;
const TIMEOUT: u16 = 7;
const ID: u16 = 12;
const ZONE: u16 = 18;
const LABELS: u16 = 22;

const TUPLE_ADDRESSES: u16 = 1;
const TUPLE_PROTOCOL: u16 = 2;
/// These pairs have the attribute for IPv4, and that for IPv6.
const SOURCE: [u16; 2] = [1, 3];
const DESTINATION: [u16; 2] = [2, 4];
const ICMP_TYPE: [u16; 2] = [5, 8];
const ICMP_CODE: [u16; 2] = [6, 9];
const PROTOCOL_NUMBER: u16 = 1;
const SOURCE_PORT: u16 = 2;
const DESTINATION_PORT: u16 = 3;

const INFO_TCP: u16 = 1;
const TCP_STATE: u16 = 1;
const TCP_ORIGINAL_FLAGS: u16 = 4;
/// The states from `SYN_RECV` to `CLOSE_WAIT`, in which data can follow.
const TCP_OPEN: RangeInclusive<u8> = 2..=5;
/// `IP_CT_TCP_FLAG_BE_LIBERAL`: the kernel sets it if it has not seen the handshake.
const TCP_WITHOUT_HANDSHAKE: u8 = 0x08;
/// `IPS_EXPECTED`: the connection belongs to another one, as the data of FTP. Policy does not decide about it.
const RELATED: u32 = 1;
/// `IPS_SEEN_REPLY`, and `IPS_ASSURED`, which TCP has after its handshake.
const SEEN_REPLY: u32 = 2;
const ASSURED: u32 = 4;

/// How long the mark of a TCP connection stays. Its keepalive packets give up earlier.
const TCP_MARK_SECONDS: u32 = 3 * 60 * 60;
/// The same for other protocols. Their clients often use the same port again, so a mark must not outlast the policy for long.
const OTHER_MARK_SECONDS: u32 = 120;

pub(super) struct Conntrack(Socket);

impl Conntrack {
    pub(super) fn open() -> io::Result<Conntrack> {
        Socket::open(Some(NETFILTER)).map(Conntrack)
    }

    /// Calls `each` for all entries.
    pub(super) fn list(&mut self, mut each: impl FnMut(Connection, Progress)) -> io::Result<()> {
        let read = |message: Message<'_>| {
            if let Some((connection, progress)) = connection(&message) {
                each(connection, progress);
            }
        };
        self.0.ask(GET_ENTRY, NLM_F_DUMP, |request| request.nfgen(0, 0), read).map(drop)
    }

    /// Marks a connection. Packets do not prolong the timeout of a marked entry, so the kernel removes the mark by itself.
    pub(super) fn mark_severed(&mut self, connection: &Connection, entry: &Entry) -> io::Result<()> {
        let select = |request: &mut Writer| identify(request, connection, entry);

        // The status is read again, because the kernel refuses a new status that lacks a bit which it has set since the listing.
        let mut status = 0;
        let read = self
            .0
            .ask(GET_ENTRY, 0, select, |found| status = found.attribute(STATUS).and_then(be32).unwrap_or(0));

        let seconds = if connection.is_tcp() { TCP_MARK_SECONDS } else { OTHER_MARK_SECONDS };
        let mark = |request: &mut Writer| {
            select(request);
            request.attribute(TIMEOUT, &seconds.to_be_bytes());
            request.attribute(STATUS, &(status | SEVERED).to_be_bytes());
        };
        match read.and_then(|_| self.0.ask(NEW_ENTRY, NLM_F_ACK, mark, |_| {})) {
            Err(error) if error.kind() != io::ErrorKind::NotFound => Err(error),
            _ => Ok(()),
        }
    }

    /// Deletes the entry of a connection, whose next packet then counts as its first one.
    pub(super) fn delete(&mut self, connection: &Connection) -> io::Result<()> {
        // A request without a tuple would delete all entries.
        let Some(entry) = &connection.entry else { return Ok(()) };

        match self.0.ask(DELETE_ENTRY, NLM_F_ACK, |request| identify(request, connection, entry), |_| {}) {
            Err(error) if error.kind() != io::ErrorKind::NotFound => Err(error),
            _ => Ok(()),
        }
    }
}

/// Writes the attributes that select one entry.
fn identify(request: &mut Writer, connection: &Connection, entry: &Entry) {
    request.nfgen(encode_address(connection.client.ip()).0, 0);
    let tuple = request.nest(ORIGINAL_TUPLE);
    request.raw(&entry.tuple);
    request.end(tuple);
    if let Some(zone) = &entry.zone {
        request.attribute(ZONE, zone);
    }
}

/// Decodes one entry.
fn connection(message: &Message<'_>) -> Option<(Connection, Progress)> {
    let (original, reply) = (message.attribute(ORIGINAL_TUPLE)?, message.attribute(REPLY_TUPLE)?);
    let (protocol, status) = (attribute(original, TUPLE_PROTOCOL)?, be32(message.attribute(STATUS)?)?);
    let tcp = message.attribute(PROTOCOL_INFO).and_then(|info| attribute(info, INFO_TCP)).unwrap_or_default();
    let byte = |attributes, kind| attribute(attributes, kind)?.first().copied();
    let [r#type, code] =
        [ICMP_TYPE, ICMP_CODE].map(|kinds| kinds.into_iter().find_map(|kind| byte(protocol, kind)));
    let labels =
        message.attribute(LABELS).and_then(<[u8]>::first_chunk).copied().map_or(0, u128::from_ne_bytes);

    let connection = Connection {
        client: end(original, SOURCE, SOURCE_PORT)?,
        server: end(original, DESTINATION, DESTINATION_PORT)?,
        final_client: end(reply, DESTINATION, DESTINATION_PORT)?,
        final_server: end(reply, SOURCE, SOURCE_PORT)?,
        is_client_known: byte(tcp, TCP_ORIGINAL_FLAGS).is_none_or(|flags| flags & TCP_WITHOUT_HANDSHAKE == 0),
        protocol: byte(protocol, PROTOCOL_NUMBER)?,
        icmp: r#type.zip(code).map(|(r#type, code)| IcmpMessage { r#type, code }),
        entry: Some(Entry {
            tuple: original.into(),
            zone: message.attribute(ZONE).map(Vec::from),
            is_of_nat: labels >> OF_NAT & 1 == 1,
        }),
    };

    let is_related = status & RELATED != 0;
    let is_severed = status & SEVERED_MASK == SEVERED;
    let is_open =
        !is_related && !is_severed && byte(tcp, TCP_STATE).is_none_or(|state| TCP_OPEN.contains(&state));
    let answered_bit = if connection.is_tcp() { ASSURED } else { SEEN_REPLY };
    let progress = Progress {
        id: message.attribute(ID).and_then(be32).unwrap_or(0),
        is_related,
        is_answered: status & answered_bit != 0,
        is_open,
    };
    Some((connection, progress))
}

/// The source or the destination of a tuple, depending on the given attributes.
fn end(tuple: &[u8], [ipv4, ipv6]: [u16; 2], port: u16) -> Option<SocketAddr> {
    let addresses = attribute(tuple, TUPLE_ADDRESSES)?;
    let address = match attribute(addresses, ipv4) {
        Some(octets) => IpAddr::from(<[u8; 4]>::try_from(octets).ok()?),
        None => IpAddr::from(<[u8; 16]>::try_from(attribute(addresses, ipv6)?).ok()?),
    };
    let port = attribute(attribute(tuple, TUPLE_PROTOCOL)?, port).and_then(|bytes| bytes.try_into().ok());
    Some(SocketAddr::new(address, port.map_or(0, u16::from_be_bytes)))
}
