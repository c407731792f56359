//! The ports or the protocol of a row, such as `22/tcp`, `ping` or "all other ports".
//!
//! The search needs sets of these. So each pair of a protocol and a port or ICMP type also has a *port number*, `protocol << 16 | port`. Ping
//! has the same number in both IP versions, so that it gets one row.

use std::fmt;

use appliance_resources::address::{Family, Range, Ranges};
use appliance_resources::packet::{
    ECHO_REQUEST, ECHO_REQUEST_V6, ICMP, ICMP_V6, IcmpMessage, TransportMessage, WITH_PORTS,
};
use appliance_resources::services::{port_text, protocol_text};
use serde::{Deserialize, Serialize};

/// The port number of ping, in both IP versions.
pub(super) const PING: u128 = (ICMP as u128) << 16 | ECHO_REQUEST as u128;

/// The protocol and the type for which [`PING`] stands in IPv6.
const PING_V6: u128 = (ICMP_V6 as u128) << 16 | ECHO_REQUEST_V6 as u128;

/// The ICMP messages that begin a connection. No rule decides about the others.
const ICMP_REQUESTS: [(u8, u8); 6] =
    [(ICMP, ECHO_REQUEST), (ICMP, 13), (ICMP, 15), (ICMP, 17), (ICMP_V6, ECHO_REQUEST_V6), (ICMP_V6, 139)];

/// What a client connects to, before NAT.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(tag = "type", rename_all = "camelCase")]
pub enum Ports {
    /// Neighbouring ports.
    Range {
        /// The lowest port.
        first: u16,
        /// The highest port.
        last: u16,
        /// The protocol number.
        protocol: u8,
    },
    /// The echo requests of ICMP and ICMPv6.
    Ping,
    /// Another request of ICMP or ICMPv6.
    Icmp {
        /// The protocol number.
        protocol: u8,
        /// The type of the message.
        message: u8,
    },
    /// A protocol without ports.
    Protocol {
        /// Its number.
        protocol: u8,
    },
    /// All ports and protocols that have no row of their own.
    AllOthers {
        /// The ports and protocols that are not meant.
        except: Vec<Ports>,
    },
    /// A value of a newer version.
    #[serde(other)]
    Other,
}

impl Ports {
    /// Whether a connection has one of these ports. `port` is the type of an ICMP message, and 0 for a protocol without ports.
    pub fn contains(&self, protocol: u8, port: u16) -> bool {
        let wanted = port_number(protocol, port);
        match *self {
            Ports::Range { protocol: own, first, last } => own == protocol && (first..=last).contains(&port),
            Ports::Ping => wanted == PING,
            Ports::Icmp { protocol, message } => wanted == port_number(protocol, message.into()),
            Ports::Protocol { protocol: own } => own == protocol,
            Ports::AllOthers { ref except } => !except.iter().any(|ports| ports.contains(protocol, port)),
            Ports::Other => false,
        }
    }

    /// Whether the two have a port or a protocol in common.
    pub fn overlaps(&self, other: &Ports) -> bool {
        self.numbers().overlaps(&other.numbers())
    }

    fn numbers(&self) -> Ranges {
        match *self {
            Ports::Range { protocol, first, last } => {
                Ranges::new([(port_number(protocol, first), port_number(protocol, last))])
            }
            Ports::Ping => Ranges::of([PING]),
            Ports::Icmp { protocol, message } => Ranges::of([port_number(protocol, message.into())]),
            Ports::Protocol { protocol } => Ranges::of([port_number(protocol, 0)]),
            Ports::AllOthers { ref except } => {
                let excepted = Vec::from_iter(except.iter().map(Ports::numbers));
                all_port_numbers().without(&Ranges::union(&excepted))
            }
            Ports::Other => Ranges::default(),
        }
    }

    /// One value for each range of ports, and for each other protocol.
    pub(super) fn list(numbers: &Ranges) -> Vec<Ports> {
        let of_range = |(first, last): Range| match split(first) {
            _ if first == PING => Ports::Ping,
            (protocol @ (ICMP | ICMP_V6), message) => Ports::Icmp { protocol, message: message as u8 },
            (protocol, 0) => Ports::Protocol { protocol },
            (protocol, first) => Ports::Range { protocol, first, last: split(last).1 },
        };

        let mut list = Vec::from_iter(numbers.iter().map(of_range));
        list.sort();
        list
    }

    /// One value for a set that has most port numbers.
    pub(super) fn all_others(numbers: &Ranges) -> Ports {
        Ports::AllOthers { except: Ports::list(&all_port_numbers().without(numbers)) }
    }
}

/// `22/tcp`, `6000-6007/udp`, `ping`, `vrrp` or `all other ports`.
impl fmt::Display for Ports {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        let text = match *self {
            Ports::Range { protocol, first, last } if first == last => port_text(protocol, first),
            Ports::Range { protocol, first, last } => format!("{first}-{}", port_text(protocol, last)),
            Ports::Ping => "ping".to_owned(),
            Ports::Icmp { protocol: ICMP, message } => format!("icmp type {message}"),
            Ports::Icmp { message, .. } => format!("icmpv6 type {message}"),
            Ports::Protocol { protocol } => protocol_text(protocol),
            Ports::AllOthers { ref except } if except.is_empty() => "all ports".to_owned(),
            Ports::AllOthers { .. } => "all other ports".to_owned(),
            Ports::Other => "ports that only a newer version can show".to_owned(),
        };
        formatter.write_str(&text)
    }
}

/// The port number of a protocol and a port. `port` is the type of an ICMP message, and 0 for a protocol without ports.
pub(super) fn port_number(protocol: u8, port: u16) -> u128 {
    if (protocol, port) == (ICMP_V6, ECHO_REQUEST_V6.into()) {
        PING
    } else {
        u128::from(protocol) << 16 | u128::from(port)
    }
}

/// The port numbers with which a connection can begin.
pub(super) fn all_port_numbers() -> Ranges {
    let mut ranges = Vec::new();
    for protocol in (1..=u8::MAX).filter(|protocol| !matches!(*protocol, ICMP | ICMP_V6)) {
        let ports = if WITH_PORTS.contains(&protocol) { 1..=u16::MAX } else { 0..=0 };
        ranges.push((port_number(protocol, *ports.start()), port_number(protocol, *ports.end())));
    }

    let requests = ICMP_REQUESTS.map(|(protocol, message)| port_number(protocol, message.into()));
    Ranges::new(ranges.into_iter().chain(requests.map(|number| (number, number))))
}

/// The port numbers of the ICMP responses and errors. They pass only where nothing drops invalid packets, as with untracked policy.
pub(super) fn icmp_responses() -> Ranges {
    let types = [ICMP, ICMP_V6]
        .map(|protocol| (0..=u8::MAX).map(move |message| port_number(protocol, message.into())));

    Ranges::of(types.into_iter().flatten()).without(&all_port_numbers())
}

/// Whether a set has more than half of all protocols. That identifies the set of the ports and protocols that no rule names.
pub(super) fn has_most_protocols(numbers: &Ranges) -> bool {
    numbers.iter().filter(|(first, _)| split(*first).1 == 0).count() > usize::from(u8::MAX / 2)
}

/// The port numbers of some protocols and ports in one IP version. `None` stands for all.
pub(super) fn port_numbers(family: Family, protocols: Option<&[Range]>, ports: Option<&[Range]>) -> Ranges {
    let icmp = family.select(ICMP, ICMP_V6);
    let protocols: Vec<u8> = match (protocols, ports) {
        (None, None) => return Ranges::all(),
        (None, Some(_)) => WITH_PORTS.into_iter().chain([icmp]).collect(),
        (Some(ranges), _) => ranges.iter().flat_map(|(first, last)| *first as u8..=*last as u8).collect(),
    };

    let mut ranges = Vec::new();
    for protocol in protocols {
        let base = u128::from(protocol) << 16;
        for (first, last) in ports.unwrap_or(&[(0, u16::MAX as u128)]) {
            ranges.push((base + first, base + last));
            if protocol == ICMP_V6 && (*first..=*last).contains(&ECHO_REQUEST_V6.into()) {
                ranges.push((PING, PING));
            }
        }
    }
    Ranges::new(ranges)
}

/// The message with a port number. `source_port` is the code of an ICMP message. `None` if the IP version has no such message.
pub(super) fn message(number: u128, source_port: u16, family: Family) -> Option<TransportMessage> {
    let (protocol, port) = split(if number == PING { family.select(PING, PING_V6) } else { number });
    if !matches!(protocol, ICMP | ICMP_V6) {
        return Some(TransportMessage { protocol, source_port, port, icmp: None });
    }

    let icmp = Some(IcmpMessage { r#type: port as u8, code: source_port as u8 });
    (protocol == family.select(ICMP, ICMP_V6)).then_some(TransportMessage {
        protocol,
        source_port: 0,
        port: 0,
        icmp,
    })
}

/// The protocol and the port of a port number.
pub(super) fn split(number: u128) -> (u8, u16) {
    ((number >> 16) as u8, number as u16)
}
