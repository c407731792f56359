//! IP packets as bytes. Their checksums are zero; the host under test does not check them.

use std::net::{IpAddr, SocketAddr};

use appliance_resources::packet::{IcmpMessage, Packet};

pub(crate) const ICMP: u8 = 1;
pub(crate) const TCP: u8 = 6;
pub(crate) const UDP: u8 = 17;
pub(crate) const ICMP_V6: u8 = 58;
pub(crate) const SCTP: u8 = 132;

/// The TTL of test packets. The host drops all others, which are answers of the kernel.
pub(crate) const TTL: u8 = 77;

const IPV4_BYTES: usize = 20;
const IPV6_BYTES: usize = 40;
const DO_NOT_FRAGMENT: [u8; 2] = [0x40, 0];
const SYN: u8 = 0x02;
const SYN_ACK: u8 = 0x12;
const INIT: u8 = 1;
const INIT_ACK: u8 = 2;
/// Any value except zero.
const SCTP_TAG: [u8; 4] = [0, 0, 0, 7];

/// Whether a packet begins a connection or answers the first packet.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Message {
    First,
    Answer,
}

/// The header fields that the last hook saw.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct Seen {
    /// The number of the packet.
    pub(crate) id: u16,
    pub(crate) source: SocketAddr,
    pub(crate) destination: SocketAddr,
}

/// Writes a packet with a number.
pub(crate) fn write(id: u16, packet: &Packet, message: Message) -> Vec<u8> {
    let body = body(packet, message);
    let mut bytes = Vec::with_capacity(IPV6_BYTES + body.len());
    match (packet.source.ip(), packet.destination.ip()) {
        (IpAddr::V4(source), IpAddr::V4(destination)) => {
            bytes.extend([0x45, 0]);
            bytes.extend(((IPV4_BYTES + body.len()) as u16).to_be_bytes());
            bytes.extend(id.to_be_bytes());
            bytes.extend(DO_NOT_FRAGMENT);
            bytes.extend([TTL, packet.protocol, 0, 0]);
            bytes.extend(source.octets());
            bytes.extend(destination.octets());
        }
        (IpAddr::V6(source), IpAddr::V6(destination)) => {
            // The number is the flow label.
            bytes.extend([0x60, 0]);
            bytes.extend(id.to_be_bytes());
            bytes.extend((body.len() as u16).to_be_bytes());
            bytes.extend([packet.protocol, TTL]);
            bytes.extend(source.octets());
            bytes.extend(destination.octets());
        }
        _ => panic!("two families in one packet: {packet:?}"),
    }
    bytes.extend(body);
    bytes
}

fn body(packet: &Packet, message: Message) -> Vec<u8> {
    let is_first = message == Message::First;
    let ports = [packet.source.port().to_be_bytes(), packet.destination.port().to_be_bytes()].concat();
    match packet.protocol {
        TCP => {
            let (sequence, acknowledged) = if is_first { (1_000_u32, 0_u32) } else { (5_000, 1_001) };
            let flags = if is_first { SYN } else { SYN_ACK };
            let numbers = [sequence.to_be_bytes(), acknowledged.to_be_bytes()].concat();
            [ports, numbers, vec![0x50, flags, 0xff, 0xff, 0, 0, 0, 0]].concat()
        }
        UDP => [ports, vec![0, 8, 0, 0]].concat(),
        SCTP => {
            let (tag, kind) = if is_first { ([0; 4], INIT) } else { (SCTP_TAG, INIT_ACK) };
            let header = [tag, [0; 4], [kind, 0, 0, 20], SCTP_TAG].concat();
            [ports, header, vec![0, 0, 0xff, 0xff, 0, 1, 0, 1, 0, 0, 0, 1]].concat()
        }
        ICMP | ICMP_V6 => {
            let IcmpMessage { r#type, code } = packet.icmp.expect("a type and a code");
            [vec![r#type, code, 0, 0, 0, 1, 0, 1], vec![0; 24]].concat()
        }
        _ => vec![0; 20],
    }
}

/// Reads the start of a packet.
pub(crate) fn read(bytes: &[u8]) -> Option<Seen> {
    let two = |at: usize| Some(u16::from_be_bytes(bytes.get(at..at + 2)?.try_into().ok()?));
    let (id, protocol, addresses, body) = match bytes.first()? >> 4 {
        4 => (two(4)?, *bytes.get(9)?, ip_v4(bytes.get(12..20)?)?, IPV4_BYTES),
        6 => (two(2)?, *bytes.get(6)?, ip_v6(bytes.get(8..40)?)?, IPV6_BYTES),
        _ => return None,
    };
    let has_ports = matches!(protocol, TCP | UDP | SCTP);
    let (source, destination) = if has_ports { (two(body)?, two(body + 2)?) } else { (0, 0) };
    Some(Seen {
        id,
        source: SocketAddr::new(addresses[0], source),
        destination: SocketAddr::new(addresses[1], destination),
    })
}

fn ip_v4(bytes: &[u8]) -> Option<[IpAddr; 2]> {
    let (source, destination) = bytes.split_at(4);
    Some([<[u8; 4]>::try_from(source).ok()?.into(), <[u8; 4]>::try_from(destination).ok()?.into()])
}

fn ip_v6(bytes: &[u8]) -> Option<[IpAddr; 2]> {
    let (source, destination) = bytes.split_at(16);
    Some([<[u8; 16]>::try_from(source).ok()?.into(), <[u8; 16]>::try_from(destination).ok()?.into()])
}
