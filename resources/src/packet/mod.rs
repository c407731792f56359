//! The packet to evaluate, its path through the host, and what connection tracking knows about it.
//!
//! [`stage`] has the places on that path where policy applies, and [`always_open`] the connections that no policy can close.
//! [`check`] and [`origin`] name what has decided about a packet, and [`live_trace`] is the record of real packets.

pub mod always_open;
pub mod check;
pub mod live_trace;
pub mod origin;
pub mod stage;

use std::net::{IpAddr, SocketAddr};

use crate::ProtocolName;
use crate::packet::stage::{HookPoint, InterfaceSide};
use crate::rule::domain::AddressNames;
pub use crate::rule::protocol::{ICMP, ICMP_V6, IGMP, IP_IN_IP, SCTP, TCP, UDP};

/// TCP, UDP, SCTP and UDP-Lite.
pub const WITH_PORTS: [u8; 4] = [TCP, UDP, SCTP, 136];

/// A packet on its way into, out of, or through a host.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Packet {
    /// The interfaces that it passes.
    pub path: Path,
    /// The protocol number.
    pub protocol: u8,
    /// The source. The port is 0 for protocols without ports.
    pub source: SocketAddr,
    /// The destination in the packet when the host receives or sends it.
    pub destination: SocketAddr,
    /// The new destination, if the host translates it (DNAT). `path` is the path to this destination.
    pub translated_to: Option<SocketAddr>,
    /// Where a packet of the host itself would leave without the translation, if that is another interface. Untracked
    /// policy comes before the translation, so the endpoint of this interface applies.
    pub leaves_untranslated: Option<String>,
    /// The ICMP type and code, for protocols 1 and 58.
    pub icmp: Option<IcmpMessage>,
    /// What connection tracking knows about the packet.
    pub connection: ConnectionState,
    /// The DNS names of the source and of the final destination. Without any, no rule with names matches.
    pub names: AddressNames,
}

/// The type and the code of an ICMP message.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct IcmpMessage {
    /// The type, for example 8 for an echo request.
    pub r#type: u8,
    /// The code.
    pub code: u8,
}

/// The path of a packet through the host.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Path {
    /// To a process of the host.
    In {
        /// Where the packet arrives.
        from: String,
    },
    /// From a process of the host.
    Out {
        /// Where the packet leaves.
        to: String,
    },
    /// From one interface to another.
    Through {
        /// Where the packet arrives.
        from: String,
        /// Where the packet leaves.
        to: String,
    },
    /// From a process of the host to another one. The packet leaves by `lo`, and arrives there again.
    Loopback,
}

/// The state of a packet in the kernel's connection tracking.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub enum ConnectionState {
    /// The first packet of a connection.
    New,
    /// A later packet of a connection, or an error message about one.
    Established,
    /// A packet that belongs to no connection and cannot begin one.
    Invalid,
    /// A packet that the kernel does not track.
    Untracked,
}

impl ConnectionState {
    /// The state of a packet that belongs to no known connection.
    pub fn of_first(protocol: u8, icmp: Option<IcmpMessage>) -> ConnectionState {
        match (protocol, icmp.map(|message| message.r#type)) {
            (ICMP, Some(8 | 13 | 15 | 17)) | (ICMP_V6, Some(128 | 139)) => ConnectionState::New,
            // Multicast listener messages and neighbour discovery.
            (ICMP_V6, Some(130..=136 | 143)) => ConnectionState::Untracked,
            // Answers and errors without a connection.
            (ICMP | ICMP_V6, Some(_)) => ConnectionState::Invalid,
            _ => ConnectionState::New,
        }
    }
}

/// A name that no interface has. No endpoint applies there, so only the other interface of a forwarded packet decides.
pub const UNPOLICED: &str = "";

/// The name of the loopback interface.
pub const LOOPBACK: &str = "lo";

impl Path {
    /// The path from one interface to another. `None` stands for a process of the host.
    pub fn between(arriving: Option<&str>, leaving: Option<&str>) -> Path {
        match (arriving.map(str::to_owned), leaving.map(str::to_owned)) {
            (None, None) => Path::Loopback,
            (None, Some(to)) => Path::Out { to },
            (Some(from), None) => Path::In { from },
            (Some(from), Some(to)) => Path::Through { from, to },
        }
    }

    /// The interface on one side.
    pub fn interface(&self, side: InterfaceSide) -> Option<&str> {
        match (self, side) {
            (Path::In { from } | Path::Through { from, .. }, InterfaceSide::Arriving) => Some(from),
            (Path::Out { to } | Path::Through { to, .. }, InterfaceSide::Leaving) => Some(to),
            (Path::Loopback, _) => Some(LOOPBACK),
            (Path::In { .. }, InterfaceSide::Leaving) | (Path::Out { .. }, InterfaceSide::Arriving) => None,
        }
    }

    /// The netfilter hooks in their order.
    pub fn hooks(&self) -> &'static [HookPoint] {
        match self {
            Path::In { .. } => &[HookPoint::Prerouting, HookPoint::Input],
            Path::Out { .. } => &[HookPoint::Output, HookPoint::Postrouting],
            Path::Through { .. } => &[HookPoint::Prerouting, HookPoint::Forward, HookPoint::Postrouting],
            Path::Loopback => {
                &[HookPoint::Output, HookPoint::Postrouting, HookPoint::Prerouting, HookPoint::Input]
            }
        }
    }

    /// Whether a process of the host sends the packet.
    pub fn begins_here(&self) -> bool {
        matches!(self, Path::Out { .. } | Path::Loopback)
    }

    fn reversed(&self) -> Path {
        match self.clone() {
            Path::In { from } => Path::Out { to: from },
            Path::Out { to } => Path::In { from: to },
            Path::Through { from, to } => Path::Through { from: to, to: from },
            Path::Loopback => Path::Loopback,
        }
    }
}

impl Packet {
    /// The first packet of a connection.
    pub fn new(path: Path, protocol: u8, source: SocketAddr, destination: SocketAddr) -> Packet {
        Packet {
            path,
            protocol,
            source,
            destination,
            translated_to: None,
            leaves_untranslated: None,
            icmp: None,
            connection: ConnectionState::New,
            names: AddressNames::default(),
        }
    }

    /// The destination of the packet when it leaves the host or reaches a process.
    pub fn final_destination(&self) -> SocketAddr {
        self.translated_to.unwrap_or(self.destination)
    }

    /// The answer to this packet. `None` for ICMP messages other than requests.
    ///
    /// Its source is the translated destination. The kernel translates it back only after all stages.
    pub fn reply(&self, connection: ConnectionState) -> Option<Packet> {
        let icmp = match self.icmp {
            Some(message) => {
                // Linux answers with the same code, and connection tracking expects it.
                Some(IcmpMessage { r#type: reply_type(self.protocol, message.r#type)?, code: message.code })
            }
            None => None,
        };
        Some(Packet {
            path: self.path.reversed(),
            protocol: self.protocol,
            source: self.final_destination(),
            destination: self.source,
            translated_to: None,
            leaves_untranslated: None,
            icmp,
            connection,
            names: AddressNames::default(),
        })
    }

    /// Whether the packet is an ICMPv6 message of one of these types.
    pub fn is_icmp_v6(&self, types: &[u8]) -> bool {
        self.protocol == ICMP_V6 && self.icmp.is_some_and(|message| types.contains(&message.r#type))
    }
}

fn reply_type(protocol: u8, request: u8) -> Option<u8> {
    match (protocol, request) {
        (ICMP, 8) => Some(0),
        (ICMP, 13 | 15 | 17) | (ICMP_V6, 128 | 139) => Some(request + 1),
        _ => None,
    }
}

/// The source port that is assumed if the user names none. It is in the range of Linux's ephemeral ports.
pub const CLIENT_PORT: u16 = 40_000;

/// The ICMP message of `ping`.
pub const ECHO_REQUEST: u8 = 8;
/// The same in ICMPv6.
pub const ECHO_REQUEST_V6: u8 = 128;

/// The headers of a packet above IP: its protocol, and its ports or its ICMP type. Together with two addresses and a path, it makes a
/// [`Packet`].
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct TransportMessage {
    /// The protocol number.
    pub protocol: u8,
    /// The port of the client, or 0.
    pub source_port: u16,
    /// The port of the server, or 0.
    pub port: u16,
    /// The ICMP message.
    pub icmp: Option<IcmpMessage>,
}

impl TransportMessage {
    /// The first packet of a connection, or a `ping`. The port is that of the server; protocols without ports have 0.
    pub fn new(protocol: ProtocolName, port: u16) -> TransportMessage {
        let icmp = |r#type| Some(IcmpMessage { r#type, code: 0 });
        TransportMessage {
            protocol: protocol.number(),
            source_port: if port == 0 { 0 } else { CLIENT_PORT },
            port,
            icmp: match protocol {
                ProtocolName::Icmp => icmp(ECHO_REQUEST),
                ProtocolName::IcmpV6 => icmp(ECHO_REQUEST_V6),
                _ => None,
            },
        }
    }

    /// The first packet of a connection with this message.
    pub fn first_packet(&self, path: Path, client: IpAddr, server: SocketAddr) -> Packet {
        let packet = Packet::new(path, self.protocol, SocketAddr::new(client, self.source_port), server);
        Packet { icmp: self.icmp, connection: ConnectionState::of_first(self.protocol, self.icmp), ..packet }
    }

    /// The client in the form in which a request for a trace names it: the address, with the port unless that is the default.
    pub fn client(&self, address: IpAddr) -> String {
        match self.source_port {
            0 | CLIENT_PORT => address.to_string(),
            port => SocketAddr::new(address, port).to_string(),
        }
    }

    /// The server in the form in which a request for a trace names it, such as `10.0.0.5:443/tcp` or `10.0.0.5/icmp:8`.
    pub fn server(&self, address: IpAddr) -> String {
        let known = ProtocolName::ALL.iter().find(|known| known.number() == self.protocol);
        let protocol = known.map_or(self.protocol.to_string(), |known| known.as_str().to_lowercase());
        match self.icmp {
            Some(IcmpMessage { r#type, code: 0 }) => format!("{address}/{protocol}:{type}"),
            Some(IcmpMessage { r#type, code }) => format!("{address}/{protocol}:{type}:{code}"),
            None if self.port == 0 => format!("{address}/{protocol}"),
            None => format!("{}/{protocol}", SocketAddr::new(address, self.port)),
        }
    }

    /// Whether a packet between addresses of this family can have this message.
    pub fn fits(&self, address: IpAddr) -> bool {
        match self.protocol {
            1 => address.is_ipv4(),
            58 => address.is_ipv6(),
            _ => true,
        }
    }
}
