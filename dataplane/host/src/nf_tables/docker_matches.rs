//! Reads those conditions of a rule by which the rules of Docker are recognised.
//!
//! The numbers are those of `linux/netfilter/nf_tables.h`.

use appliance_resources::network::docker::Match;

use crate::netlink::wire::{attribute, attributes, be32, ip_address, text};

/// `NFT_CMP_EQ` and `NFT_CMP_NEQ`.
const EQUAL: u32 = 0;
const NOT_EQUAL: u32 = 1;

/// The part of the packet that an expression loads for the next comparison.
enum Field {
    Arriving,
    Leaving,
    Destination,
    Protocol,
    Port,
}

/// The conditions in the expressions of a rule.
pub fn read(expressions: &[u8]) -> Vec<Match> {
    let mut matches = Vec::new();
    let mut loaded = None;

    for (_, expression) in attributes(expressions) {
        let data = attribute(expression, 2).unwrap_or_default();
        match attribute(expression, 1).map(text).as_deref() {
            Some("counter" | "immediate") => {}
            Some("meta") => loaded = meta_field(data),
            Some("payload") => loaded = payload_field(data),
            Some("cmp") => matches.push(comparison(loaded.take(), data).unwrap_or(Match::Other)),
            Some("match") => matches.push(extension(data).unwrap_or(Match::Other)),
            _ => matches.push(Match::Other),
        }
    }
    matches
}

fn meta_field(data: &[u8]) -> Option<Field> {
    match number(data, 2)? {
        6 => Some(Field::Arriving),
        7 => Some(Field::Leaving),
        16 => Some(Field::Protocol),
        _ => None,
    }
}

/// The attributes are the header, the offset and the length.
fn payload_field(data: &[u8]) -> Option<Field> {
    match (number(data, 2)?, number(data, 3)?, number(data, 4)?) {
        (1, 9, 1) => Some(Field::Protocol),
        (1, 16, 4) | (1, 24, 16) => Some(Field::Destination),
        (2, 2, 2) => Some(Field::Port),
        _ => None,
    }
}

fn comparison(field: Option<Field>, data: &[u8]) -> Option<Match> {
    let value = attribute(attribute(data, 3)?, 1)?;
    // A name without a zero at its end is a prefix.
    let name = || Some(text(&value[..value.iter().position(|byte| *byte == 0)?]));

    Some(match (field?, number(data, 2)?) {
        (Field::Arriving, EQUAL) => Match::Arriving(name()?),
        (Field::Arriving, NOT_EQUAL) => Match::NotArriving(name()?),
        (Field::Leaving, EQUAL) => Match::Leaving(name()?),
        (Field::Destination, EQUAL) => Match::Destination(ip_address(value)?),
        (Field::Protocol, EQUAL) => Match::Protocol,
        (Field::Port, EQUAL) => Match::Port(u16::from_be_bytes(value.try_into().ok()?)),
        _ => return None,
    })
}

/// An extension of iptables.
fn extension(data: &[u8]) -> Option<Match> {
    match text(attribute(data, 1)?).as_str() {
        "bpf" | "u32" => Some(Match::Payload),
        "policy" => Some(Match::Ipsec),
        // Each of these begins with the range of the source ports, and that of the destination ports.
        "tcp" | "udp" | "sctp" => {
            Some(Match::Port(u16::from_ne_bytes(*attribute(data, 3)?.get(4..)?.first_chunk()?)))
        }
        _ => None,
    }
}

fn number(data: &[u8], kind: u16) -> Option<u32> {
    attribute(data, kind).and_then(be32)
}
