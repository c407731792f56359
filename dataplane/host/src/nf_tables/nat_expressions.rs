//! Translates the expressions of one rule in a NAT chain, as nft or iptables-nft writes them, into conditions and an effect.
//! A form that is not understood becomes [`NatCondition::Unknown`] or an unknown target, and never a wider condition.
//!
//! The numbers are those of `linux/netfilter/nf_tables.h`, and the layouts of matches and targets those of `linux/netfilter/xt_*.h`.

use std::collections::BTreeMap;

use appliance_resources::address::{Family, Ranges};
use appliance_resources::host::nat::{NatCondition, NatTarget};
use rustix::net::{AddressFamily, SocketType, netdevice, socket};

use crate::netlink::wire::{attribute, attributes, be32, ip_address, text};

/// Values from the first to the last, in network byte order.
pub(super) type Range = (Vec<u8>, Vec<u8>);

/// What a rule does with a packet that meets its conditions.
#[derive(Debug, Default, PartialEq, Eq)]
pub(super) enum Effect {
    #[default]
    None,
    /// `None`: to an unknown destination, or by a chain that is not known.
    Translate(Option<NatTarget>),
    Jump(String),
    Goto(String),
    Return,
    /// The packet is accepted or dropped as it is.
    End,
}

/// A part of the packet.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Field {
    Family,
    Protocol,
    Interface,
    InterfaceIndex,
    Source(Family),
    Destination(Family),
    DestinationType,
    Port,
}

/// The content of a register.
#[derive(Clone, Debug)]
enum Register {
    /// With the bits that count. The mask is shorter than the field if only its first bytes are loaded.
    Field(Field, Vec<u8>),
    Constant(Vec<u8>),
}

/// Reads one rule.
pub(super) struct RuleReader<'a> {
    /// Returns the members of a set; `None` if they are not known.
    members: &'a dyn Fn(&str) -> Option<Vec<Range>>,
    family: Family,
    registers: BTreeMap<u32, Register>,
    conditions: Vec<NatCondition>,
    effect: Effect,
}

impl RuleReader<'_> {
    /// `family` is IPv6 in a table of the family `ip6`, and IPv4 in all others. In a table of the family `inet`, a condition of
    /// the rule can still select IPv6.
    pub(super) fn read(
        expressions: &[u8],
        family: Family,
        members: &dyn Fn(&str) -> Option<Vec<Range>>,
    ) -> (Vec<NatCondition>, Effect) {
        let mut reader = RuleReader {
            members,
            family,
            registers: BTreeMap::new(),
            conditions: Vec::new(),
            effect: Effect::None,
        };
        for (_, expression) in attributes(expressions) {
            let name = attribute(expression, 1).map(text).unwrap_or_default();
            if reader.expression(&name, attribute(expression, 2).unwrap_or_default()).is_none() {
                reader.conditions.push(NatCondition::Unknown);
            }
        }
        (reader.conditions, reader.effect)
    }

    /// `None` if the expression is not understood.
    fn expression(&mut self, name: &str, data: &[u8]) -> Option<()> {
        let number = |kind| attribute(data, kind).and_then(be32);
        let value = |kind| Some(attribute(attribute(data, kind)?, 1)?.to_vec());
        match name {
            "counter" | "log" => {}
            // Without a destination register, the expression sets a mark or the like.
            "meta" | "ct" if number(1).is_none() => {}
            "meta" => {
                let (field, bytes) = meta_field(number(2)?).unzip();
                self.load(number(1)?, field, bytes.unwrap_or(0));
            }
            "payload" => self.load(number(1)?, self.payload_field(number(2)?, number(3)?), number(4)?),
            "fib" => self.load(
                number(1)?,
                ((number(2)?, number(3)?) == (3, 2)).then_some(Field::DestinationType),
                4,
            ),
            "bitwise" => {
                let source = self.registers.remove(&number(1)?);
                self.registers.remove(&number(2)?);
                if let (Some(Register::Field(field, earlier)), Some(mask), Some(xor)) =
                    (source, value(4), value(5))
                    && xor.iter().all(|byte| *byte == 0)
                {
                    let mask = mask.iter().zip(earlier).map(|(new, earlier)| new & earlier).collect();
                    self.registers.insert(number(2)?, Register::Field(field, mask));
                }
            }
            "cmp" => self.compare(number(1)?, number(2)?, value(3)?)?,
            "range" => self.require(number(1)?, &[(value(3)?, value(4)?)], number(2)? == 1)?,
            // A map. One of verdicts can lead to any chain.
            "lookup" if number(3) == Some(0) => self.effect = Effect::Translate(None),
            "lookup" if number(3).is_some() => {
                self.registers.remove(&number(3)?);
                return None;
            }
            "lookup" => {
                self.require(number(2)?, &(self.members)(&text(attribute(data, 1)?))?, number(5) == Some(1))?
            }
            "immediate" if number(1)? == 0 => self.effect = verdict(attribute(attribute(data, 2)?, 2)?)?,
            "immediate" => drop(self.registers.insert(number(1)?, Register::Constant(value(2)?))),
            "nat" => {
                // The flag NETMAP keeps a part of the address.
                let is_simple = number(7).unwrap_or(0) & 0x40 == 0;
                let target = self.target([number(3), number(4)], [number(5), number(6)]);
                match number(2) {
                    // The number 1 is the family `inet`, which has both IP versions.
                    None | Some(1) => {}
                    Some(2) => self.conditions.push(NatCondition::Family(Family::V4)),
                    Some(_) => self.conditions.push(NatCondition::Family(Family::V6)),
                }
                self.effect = Effect::Translate(target.filter(|_| is_simple));
            }
            "redir" => self.effect = Effect::Translate(self.target([None, None], [number(1), number(2)])),
            "match" => {
                let name = text(attribute(data, 1)?);
                self.conditions.extend(xt_match(&name, number(2)?, attribute(data, 3)?, self.family)?);
            }
            "target" => match &text(attribute(data, 1)?)[..] {
                name @ ("DNAT" | "REDIRECT") => {
                    self.effect =
                        Effect::Translate(xt_target(attribute(data, 3)?, name == "DNAT", self.family));
                }
                "MARK" | "CONNMARK" | "LOG" | "NFLOG" => {}
                _ => self.effect = Effect::Translate(None),
            },
            // It may write to any register.
            _ => {
                self.registers.clear();
                return None;
            }
        }
        Some(())
    }

    fn load(&mut self, register: u32, field: Option<Field>, bytes: u32) {
        match field {
            Some(field) => {
                self.registers.insert(register, Register::Field(field, vec![0xff; bytes.min(64) as usize]))
            }
            None => self.registers.remove(&register),
        };
    }

    fn payload_field(&self, base: u32, offset: u32) -> Option<Field> {
        let selects_ipv6 = self.conditions.contains(&NatCondition::Family(Family::V6));
        let family = if selects_ipv6 { Family::V6 } else { self.family };
        Some(match (base, offset, family) {
            (1, 9, Family::V4) | (1, 6, Family::V6) => Field::Protocol,
            (1, 12, Family::V4) | (1, 8, Family::V6) => Field::Source(family),
            (1, 16, Family::V4) | (1, 24, Family::V6) => Field::Destination(family),
            (2, 2, _) => Field::Port,
            _ => return None,
        })
    }

    /// The operations are equal, not equal, less, at most, greater and at least.
    fn compare(&mut self, register: u32, operation: u32, value: Vec<u8>) -> Option<()> {
        let lowest = vec![0; value.len()];
        let highest = vec![0xff; value.len()];

        let range = match operation {
            0 | 1 => Some((value.clone(), value)),
            2 => before(&value).map(|last| (lowest, last)),
            3 => Some((lowest, value)),
            4 => after(&value).map(|first| (first, highest)),
            5 => Some((value, highest)),
            _ => return None,
        };
        self.require(register, range.as_slice(), operation == 1)
    }

    /// Adds the condition that a register has a value in one of the ranges, or in none of them.
    fn require(&mut self, register: u32, ranges: &[Range], is_negated: bool) -> Option<()> {
        let Register::Field(field, mask) = self.registers.get(&register)? else { return None };

        // A longer value is a concatenation, whose other fields are in the next registers.
        if ranges.iter().any(|(first, _)| first.len() > mask.len()) {
            return None;
        }
        let only = match ranges {
            [(first, last)] if first == last && mask.iter().all(|byte| *byte == 0xff) => Some(&first[..]),
            _ => None,
        };
        let nets = |family: Family| Some(family.nets(&numbers(ranges, mask, family.select(4, 16))?));

        let condition = match *field {
            Field::Source(family) => NatCondition::Source(nets(family)?),
            Field::Destination(family) => NatCondition::Destination(nets(family)?),
            Field::Family => NatCondition::Family(match only? {
                [2] => Family::V4,
                [10] => Family::V6,
                _ => return None,
            }),
            Field::Protocol => NatCondition::Protocols(
                numbers(ranges, mask, 1)?.values().map(|number| number as u8).collect(),
            ),
            Field::InterfaceIndex => {
                NatCondition::Interface(name_of(u32::from_ne_bytes(only?.try_into().ok()?))?)
            }
            Field::Interface => NatCondition::Interface(interface(only?)),
            // `RTN_LOCAL`.
            Field::DestinationType => (only? == 2_u32.to_ne_bytes()).then_some(NatCondition::Local)?,
            Field::Port => NatCondition::Ports(
                numbers(ranges, mask, 2)?.iter().map(|(first, last)| (first as u16, last as u16)).collect(),
            ),
        };
        self.conditions.push(negated_if(condition, is_negated));
        Some(())
    }

    /// The target in these registers, if it is one address and one port.
    fn target(&self, addresses: [Option<u32>; 2], ports: [Option<u32>; 2]) -> Option<NatTarget> {
        let constant = |register| match self.registers.get(&register)? {
            Register::Constant(value) => Some(&value[..]),
            Register::Field(..) => None,
        };
        let single = |[first, last]: [Option<u32>; 2]| match first {
            None => Some(None),
            Some(first) => {
                constant(first).filter(|value| constant(last.unwrap_or(first)) == Some(value)).map(Some)
            }
        };
        let (address, port) = (single(addresses)?.and_then(ip_address), single(ports)?.and_then(port));
        Some(NatTarget { address, port, interface: None })
    }
}

/// The field with its number of bytes.
fn meta_field(key: u32) -> Option<(Field, u32)> {
    match key {
        4 => Some((Field::InterfaceIndex, 4)),
        6 => Some((Field::Interface, 16)),
        15 => Some((Field::Family, 1)),
        16 => Some((Field::Protocol, 1)),
        _ => None,
    }
}

fn verdict(data: &[u8]) -> Option<Effect> {
    let chain = || attribute(data, 2).map(text);
    Some(match be32(attribute(data, 1)?)?.cast_signed() {
        -1 => Effect::None,
        -3 => Effect::Jump(chain()?),
        -4 => Effect::Goto(chain()?),
        -5 => Effect::Return,
        _ => Effect::End,
    })
}

/// The conditions of an extension of iptables. Its numbers are in the byte order of the host.
fn xt_match(name: &str, revision: u32, info: &[u8], family: Family) -> Option<Vec<NatCondition>> {
    let number = |at: usize| Some(u16::from_ne_bytes(*info.get(at..)?.first_chunk()?));

    Some(vec![match (name, revision) {
        ("comment", _) => return Some(Vec::new()),
        // Only a destination of the type LOCAL.
        ("addrtype", 1) if (number(0)?, number(2)?) == (0, 4) => {
            match u32::from_ne_bytes(*info.get(4..)?.first_chunk()?) {
                flags @ (0 | 2) => negated_if(NatCondition::Local, flags == 2),
                _ => return None,
            }
        }
        ("iprange", 1) => return xt_address_ranges(info, family),
        // Only destination ports, without options and flags of TCP.
        ("tcp" | "udp", 0) if (number(0)?, number(2)?) == (0, u16::MAX) => {
            let is_negated = match (name, info.get(8..12)?) {
                (_, [0, 0, 0, 0]) => false,
                ("tcp", [0, 0, 0, 2]) | ("udp", [2, 0, 0, 0]) => true,
                _ => return None,
            };
            let ports = (number(4)?, number(6)?);

            // This is `-m tcp` without `--dport`.
            if ports == (0, u16::MAX) && !is_negated {
                return Some(Vec::new());
            }
            negated_if(NatCondition::Ports(vec![ports]), is_negated)
        }
        ("multiport", 1) if *info.first()? == 1 => {
            let (mut ranges, mut next) = (Vec::new(), 0);
            while next < usize::from(*info.get(1)?) {
                let last = next + usize::from(*info.get(32 + next)? != 0);
                ranges.push((number(2 + 2 * next)?, number(2 + 2 * last)?));
                next = last + 1;
            }
            negated_if(NatCondition::Ports(ranges), *info.get(47)? != 0)
        }
        _ => return None,
    }])
}

/// Reads `struct xt_iprange_mtinfo`.
fn xt_address_ranges(info: &[u8], family: Family) -> Option<Vec<NatCondition>> {
    let flags = *info.get(64)?;
    let address = |at: usize| family.number(ip_address(info.get(at..at + family.select(4, 16))?)?);
    let nets = |at: usize| Some(family.nets(&Ranges::new([(address(at)?, address(at + 16)?)])));

    let mut conditions = Vec::new();
    if flags & 0x01 != 0 {
        conditions.push(negated_if(NatCondition::Source(nets(0)?), flags & 0x10 != 0));
    }
    if flags & 0x02 != 0 {
        conditions.push(negated_if(NatCondition::Destination(nets(32)?), flags & 0x20 != 0));
    }
    Some(conditions)
}

/// Reads `struct nf_nat_range`, or the shorter `struct nf_nat_ipv4_multi_range_compat`.
fn xt_target(info: &[u8], has_address: bool, family: Family) -> Option<NatTarget> {
    let (flags, width, ports) = if info.len() < 40 { (4, 4, 16) } else { (0, 16, 36) };
    let pair = |at: usize, step: usize, bytes: usize| {
        info.get(at..at + bytes).filter(|first| info.get(at + step..at + step + bytes) == Some(first))
    };
    let (addresses, flags) = (flags + 4, u32::from_ne_bytes(*info.get(flags..)?.first_chunk()?));
    let address = match has_address && flags & 1 != 0 {
        true => ip_address(pair(addresses, width, family.select(4, 16))?),
        false => None,
    };
    let port = if flags & 2 != 0 { port(pair(ports, 2, 2)?) } else { None };
    Some(NatTarget { address, port, interface: None })
}

fn negated_if(condition: NatCondition, is_negated: bool) -> NatCondition {
    if is_negated { condition.negated() } else { condition }
}

/// The values of a field with this many bytes that lie in one of the ranges after masking. `None` unless the mask keeps only
/// the first bits.
fn numbers(ranges: &[Range], mask: &[u8], bytes: usize) -> Option<Ranges> {
    let missing = bytes.checked_sub(mask.len())?;
    let number = |value: &[u8]| {
        let padded = value.iter().copied().chain(std::iter::repeat_n(0, missing));
        (value.len() == mask.len()).then(|| padded.fold(0_u128, |sum, byte| (sum << 8) | u128::from(byte)))
    };

    let free = !number(mask)? & (u128::MAX >> (128 - 8 * bytes));
    if free.trailing_ones() != free.count_ones() {
        return None;
    }

    let mut found = Vec::new();
    for (first, last) in ranges {
        let first = number(first)?;
        let last = number(last)?;

        // No masked value has a free bit, so a range that begins with one matches only from the next prefix on.
        let start = if first & free == 0 { Some(first) } else { (first | free).checked_add(1) };
        found.extend(start.map(|start| (start, last | free)));
    }
    Some(Ranges::new(found))
}

/// The value that is smaller by one. `None` for the lowest value.
pub(super) fn before(value: &[u8]) -> Option<Vec<u8>> {
    let at = value.iter().rposition(|byte| *byte != 0)?;
    let mut value = value.to_vec();
    value[at] -= 1;
    value[at + 1..].fill(0xff);
    Some(value)
}

/// The value that is larger by one. `None` for the highest value.
fn after(value: &[u8]) -> Option<Vec<u8>> {
    let at = value.iter().rposition(|byte| *byte != 0xff)?;
    let mut value = value.to_vec();
    value[at] += 1;
    value[at + 1..].fill(0);
    Some(value)
}

/// A name without a zero at its end is a prefix.
fn interface(value: &[u8]) -> String {
    match value.iter().position(|byte| *byte == 0) {
        Some(end) => text(&value[..end]),
        None => format!("{}*", text(value)),
    }
}

fn name_of(interface: u32) -> Option<String> {
    let socket = socket(AddressFamily::UNIX, SocketType::DGRAM, None).ok()?;
    netdevice::index_to_name(&socket, interface).ok()
}

fn port(bytes: &[u8]) -> Option<u16> {
    bytes.try_into().ok().map(u16::from_be_bytes)
}

/// iptables 1.8.7 and older write these extensions for `--dport`, so the tests with the kernel do not see them.
#[test]
fn extensions_for_tcp_and_udp_have_their_destination_ports() {
    let read = |name: &str, ports: [u16; 4], flags: [u8; 4]| {
        let info = [ports.map(u16::to_ne_bytes).concat(), flags.to_vec()].concat();
        xt_match(name, 0, &info, Family::V4)
    };
    let range = [0, u16::MAX, 7010, 7011];
    let ports = NatCondition::Ports(vec![(7010, 7011)]);

    assert_eq!(read("udp", range, [0; 4]), Some(vec![ports.clone()]));
    assert_eq!(read("udp", range, [2, 0, 0, 0]), Some(vec![ports.clone().negated()]));
    assert_eq!(read("tcp", range, [0, 0, 0, 2]), Some(vec![ports.negated()]));
    assert_eq!(read("tcp", [0, u16::MAX, 0, u16::MAX], [0; 4]), Some(Vec::new()));

    // These have a TCP option, a negated source port, and a source port.
    assert_eq!(read("tcp", range, [2, 0, 0, 0]), None);
    assert_eq!(read("udp", range, [1, 0, 0, 0]), None);
    assert_eq!(read("udp", [53, 53, 7010, 7011], [0; 4]), None);
}
