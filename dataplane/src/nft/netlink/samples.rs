//! Receives the samples of packets that rules with `Expr::Sample` send through NFLOG. The numbers are those of `nfnetlink_log.h`.

use std::io;
use std::os::fd::{AsFd, OwnedFd};

use appliance_host::netlink::wire::{Message, NLM_F_ACK, Writer, be32};
use appliance_host::netlink::{Socket, async_socket, read_waiting, set_receive_buffer};
use appliance_resources::packet::TCP;
use appliance_resources::packet::live_trace::Flow;
use appliance_resources::packet::stage::HookPoint;
use rustix::net::netlink::NETFILTER;
use tokio::io::unix::AsyncFd;

use crate::nft::netlink::trace;
use crate::nft::ruleset::{SAMPLE_BYTES, SAMPLE_GROUP};

const PACKET: u16 = 4 << 8;
pub(super) const CONFIGURE: u16 = 4 << 8 | 1;

// `NFULA_CFG_*`.
const COMMAND: u16 = 1;
const MODE: u16 = 2;
const BATCH_BYTES: u16 = 3;
const BATCH_TIME: u16 = 4;
const BIND: u8 = 1;
const COPY_PACKET: u8 = 2;

// `NFULA_*`.
const HEADER: u16 = 1;
const MARK: u16 = 2;
const ARRIVING: u16 = 4;
const PAYLOAD: u16 = 9;
const PREFIX: u16 = 10;

/// The kernel collects samples for this number of centiseconds, in a datagram of this size.
const CENTISECONDS: u32 = 10;
const DATAGRAM_BYTES: u32 = 32 * 1_024;
/// For some seconds at the highest rate.
const BUFFER_BYTES: usize = 1_024 * 1_024;
/// Datagrams that one call reads, in case another program logs to our group.
const READ_MAX: usize = 100;

/// The place of the flags in a TCP header, and those that differ between the first packet and the later ones.
const TCP_FLAGS_AT: usize = 13;
const FIN_SYN_RST_ACK: u8 = 0x17;
const SYN: u8 = 0x02;

/// The headers of one packet.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Sample {
    /// Its addresses and ports.
    pub flow: Flow,
    /// Where the kernel has seen it.
    pub hook: HookPoint,
    /// The index of the interface at which it has arrived.
    pub arriving: Option<u32>,
    /// The id of the rule that has denied it. `None` for a new connection that an observed or staged policy has not seen yet.
    pub denied_by: Option<u32>,
    /// For such a new connection: whether DNAT has changed the destination.
    pub is_translated: bool,
    /// Whether it cannot open a connection, like a FIN or an RST.
    pub is_late: bool,
}

/// The reader of the samples.
pub struct Samples(Socket);

impl Samples {
    /// Binds the group in the network namespace of the calling thread. This fails if another process has it.
    pub fn open() -> io::Result<Samples> {
        let mut socket = Socket::open(Some(NETFILTER))?;
        set_receive_buffer(&socket, BUFFER_BYTES)?;
        let configure = |request: &mut Writer| {
            bind(request, SAMPLE_GROUP, SAMPLE_BYTES);
            request.attribute(BATCH_BYTES, &DATAGRAM_BYTES.to_be_bytes());
            request.attribute(BATCH_TIME, &CENTISECONDS.to_be_bytes());
        };
        socket.ask(CONFIGURE, NLM_F_ACK, configure, |_| {})?;
        Ok(Samples(socket))
    }

    /// A handle that becomes readable when samples arrive.
    pub fn readiness(&self) -> io::Result<AsyncFd<OwnedFd>> {
        async_socket(self.0.as_fd().try_clone_to_owned()?)
    }

    /// The samples that have arrived, without waiting.
    pub fn read(&mut self) -> Vec<Sample> {
        let mut samples = Vec::new();
        let (fd, buffer) = self.0.parts();
        read_waiting(fd, buffer, READ_MAX, |message| samples.extend(sample(&message)));
        samples
    }
}

/// Writes the request for the first bytes of each packet of a group.
pub(super) fn bind(request: &mut Writer, group: u16, bytes: u32) {
    request.nfgen(0, group);
    request.attribute(COMMAND, &[BIND]);
    request.attribute(MODE, &[&bytes.to_be_bytes()[..], &[COPY_PACKET, 0]].concat());
}

/// The packet in a message, from its IP header on.
pub(super) fn packet<'a>(message: &Message<'a>) -> Option<&'a [u8]> {
    if message.kind == PACKET { message.attribute(PAYLOAD) } else { None }
}

fn sample(message: &Message<'_>) -> Option<Sample> {
    let packet = packet(message)?;
    let hooks = [
        HookPoint::Prerouting,
        HookPoint::Input,
        HookPoint::Forward,
        HookPoint::Output,
        HookPoint::Postrouting,
    ];
    let prefix = message.attribute(PREFIX)?;
    let is_denied = prefix.starts_with(b"denied");
    let header = transport(packet).unwrap_or_default();
    let flow = trace::flow(packet, header)?;
    let is_syn = header.get(TCP_FLAGS_AT).is_some_and(|flags| flags & FIN_SYN_RST_ACK == SYN);

    Some(Sample {
        is_late: flow.protocol == TCP && !is_syn,
        flow,
        hook: *hooks.get(usize::from(*message.attribute(HEADER)?.get(2)?))?,
        arriving: message.attribute(ARRIVING).and_then(be32),
        denied_by: is_denied.then(|| message.attribute(MARK).and_then(be32).unwrap_or(0)),
        is_translated: prefix.starts_with(b"translated"),
    })
}

/// What follows the IP header. A later fragment has no ports.
pub(crate) fn transport(packet: &[u8]) -> Option<&[u8]> {
    match packet {
        [first @ 0x40..=0x4f, _, _, _, _, _, high, 0, ..] if high.trailing_zeros() >= 5 => {
            packet.get(usize::from(first & 0xf) * 4..)
        }
        [0x60..=0x6f, ..] => packet.get(40..),
        _ => None,
    }
}

#[test]
fn ports_follow_the_options_and_a_later_fragment_has_none() {
    let packet =
        |first: u8, offset: u8| [&[first, 0, 0, 0, 0, 0, 0x20, offset][..], &[0; 16], b"port"].concat();
    assert_eq!(transport(&packet(0x46, 0)), Some(&b"port"[..]));
    assert_eq!([transport(&packet(0x46, 1)), transport(&packet(0x4f, 0)), transport(&[0x60])], [None; 3]);
}
