//! Receives the kernel's messages about packets with `nftrace`: one for each rule that matches, and for the end of each chain.

use std::io;
use std::net::{IpAddr, SocketAddr};
use std::os::fd::OwnedFd;

use appliance_host::netlink::wire::{Message, Writer, attribute, be32, be64, text};
use appliance_host::netlink::{RECEIVE_BYTES, Socket, read_waiting, set_receive_buffer, socket};
use appliance_host::nf_tables::{GET_RULE, RULE_CHAIN, SUBSYSTEM, family_name};
use appliance_resources::packet::live_trace::Flow;
use rustix::net::{netdevice, netlink};

use crate::nft::netlink::{RULE_HANDLE, TABLE_NAME, comment};

/// `NFNLGRP_NFTRACE`, as a bit.
const GROUP: u32 = 1 << (9 - 1);
/// `NFT_MSG_TRACE`.
const TRACE: u16 = SUBSYSTEM << 8 | 17;

// `NFTA_TRACE_*`.
const TABLE: u16 = 1;
const CHAIN: u16 = 2;
const HANDLE: u16 = 3;
const VERDICT: u16 = 5;
const ID: u16 = 6;
const NETWORK_HEADER: u16 = 8;
const TRANSPORT_HEADER: u16 = 9;
const ARRIVING: u16 = 10;
const LEAVING: u16 = 12;
const POLICY: u16 = 16;

// `NFTA_VERDICT_*`.
const VERDICT_CODE: u16 = 1;
const VERDICT_CHAIN: u16 = 2;

/// The size of the socket's buffer. A packet causes two messages for each policy, and they wait up to a second to be read.
const BUFFER_BYTES: usize = 16 * 1_024 * 1_024;
/// Datagrams that one call reads, in case another program traces all packets.
const READ_MAX: usize = 50_000;

/// A packet has matched a rule, or has reached the end of a chain.
#[derive(Debug)]
pub(crate) struct TraceEvent {
    /// The same for all events of a packet. A later packet can have it again.
    pub(crate) id: u32,
    pub(crate) family: u8,
    pub(crate) table: String,
    pub(crate) chain: String,
    /// The handle of the rule. `None` at the end of a chain.
    pub(crate) handle: Option<u64>,
    pub(crate) outcome: TracedVerdict,
    /// Only the first event in each base chain has the header and the interfaces.
    pub(crate) flow: Option<Flow>,
    pub(crate) arriving: Option<u32>,
    pub(crate) leaving: Option<u32>,
}

/// The verdict of a rule or of a chain.
#[derive(Debug, PartialEq, Eq)]
pub(crate) enum TracedVerdict {
    Accept,
    /// Also for `reject`.
    Drop,
    Continue,
    Return,
    /// `jump` or `goto`.
    Enter(String),
    /// A program or another part of the kernel takes the packet, as with `queue`.
    Taken,
}

/// The sockets for the events, and for questions about them.
pub(crate) struct TraceSocket {
    events: OwnedFd,
    requests: Socket,
    buffer: Vec<u8>,
}

impl TraceSocket {
    /// Listens in the network namespace of the calling thread.
    pub(crate) fn open() -> io::Result<TraceSocket> {
        let events = socket(Some(netlink::NETFILTER), GROUP)?;
        set_receive_buffer(&events, BUFFER_BYTES)?;
        Ok(TraceSocket {
            events,
            requests: Socket::open(Some(netlink::NETFILTER))?,
            buffer: vec![0; RECEIVE_BYTES],
        })
    }

    /// Returns the events that have arrived, without waiting, and whether the kernel has dropped any.
    pub(crate) fn read(&mut self) -> (Vec<TraceEvent>, bool) {
        let mut events = Vec::new();
        let each = |message: Message<'_>| {
            events.extend(Some(message).filter(|message| message.kind == TRACE).and_then(event))
        };
        let lost = read_waiting(&self.events, &mut self.buffer, READ_MAX, each);
        (events, lost)
    }

    /// The comment of the rule. `None` if it has none, or if the rule does not exist any more.
    pub(crate) fn comment(&mut self, event: &TraceEvent) -> Option<String> {
        let (handle, mut found) = (event.handle?, None);
        let request = |request: &mut Writer| {
            request.nfgen(event.family, 0);
            request.text(TABLE_NAME, &event.table);
            request.text(RULE_CHAIN, &event.chain);
            request.attribute(RULE_HANDLE, &handle.to_be_bytes());
        };
        self.requests.ask(GET_RULE, 0, request, |rule| found = comment(&rule)).ok()?;
        found
    }

    /// The name of an interface, or its index if it does not exist any more.
    pub(crate) fn interface(&self, index: u32) -> String {
        netdevice::index_to_name(&self.events, index).unwrap_or_else(|_| index.to_string())
    }
}

impl TraceEvent {
    /// The table with its family, for example `ip filter`.
    pub(crate) fn table(&self) -> String {
        format!("{} {}", family_name(self.family), self.table)
    }
}

fn event(message: Message<'_>) -> Option<TraceEvent> {
    let verdict = message.attribute(VERDICT).unwrap_or_default();
    let code = be32(attribute(verdict, VERDICT_CODE).or(message.attribute(POLICY))?)?;
    // The numbers are `NFT_*` and `NF_*`. The upper bits of the latter can have an error or the number of a queue.
    let outcome = match (code as i32, code as u8) {
        (-1, _) => TracedVerdict::Continue,
        (-3 | -4, _) => TracedVerdict::Enter(text(attribute(verdict, VERDICT_CHAIN)?)),
        (-5, _) => TracedVerdict::Return,
        (_, 0) => TracedVerdict::Drop,
        (_, 1) => TracedVerdict::Accept,
        _ => TracedVerdict::Taken,
    };

    let transport = message.attribute(TRANSPORT_HEADER).unwrap_or_default();
    Some(TraceEvent {
        id: be32(message.attribute(ID)?)?,
        family: *message.payload.first()?,
        table: text(message.attribute(TABLE)?),
        chain: text(message.attribute(CHAIN)?),
        handle: message.attribute(HANDLE).and_then(be64).filter(|_| !verdict.is_empty()),
        outcome,
        flow: message.attribute(NETWORK_HEADER).and_then(|network| flow(network, transport)),
        arriving: message.attribute(ARRIVING).and_then(be32),
        leaving: message.attribute(LEAVING).and_then(be32),
    })
}

/// Reads the addresses, the protocol and the ports from the headers of a packet. The kernel omits the extension headers of IPv6, so such a
/// packet gets the type of its first extension header as its protocol.
pub(crate) fn flow(network: &[u8], transport: &[u8]) -> Option<Flow> {
    let (protocol, source, destination): (u8, IpAddr, IpAddr) = match network.first()? >> 4 {
        4 => (*network.get(9)?, bytes::<4>(network, 12)?.into(), bytes::<4>(network, 16)?.into()),
        6 => (*network.get(6)?, bytes::<16>(network, 8)?.into(), bytes::<16>(network, 24)?.into()),
        _ => return None,
    };
    // TCP, UDP, SCTP and UDP-Lite.
    let has_ports = matches!(protocol, 6 | 17 | 132 | 136);
    let is_icmp = matches!(protocol, 1 | 58);
    let port = |at| bytes(transport, at).filter(|_| has_ports).map_or(0, u16::from_be_bytes);
    Some(Flow {
        source: SocketAddr::new(source, port(0)),
        destination: SocketAddr::new(destination, port(2)),
        protocol,
        icmp_type: transport.first().copied().filter(|_| is_icmp),
    })
}

fn bytes<const COUNT: usize>(header: &[u8], at: usize) -> Option<[u8; COUNT]> {
    header.get(at..)?.first_chunk().copied()
}
