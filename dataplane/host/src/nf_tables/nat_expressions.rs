//! Translates the expressions of one rule in a NAT chain, as nft or iptables-nft writes them, into conditions and an effect.
//!
//! The numbers are those of `linux/netfilter/nf_tables.h`, and the layouts of matches and targets those of `linux/netfilter/xt_*.h`.

use std::collections::BTreeMap;
use std::net::IpAddr;

use appliance_resources::address::Family;
use appliance_resources::host::nat::{NatCondition, NatTarget};
use ipnet::{IpNet, IpSubnets, Ipv4Subnets, Ipv6Subnets};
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
    /// With the number of bytes in an address.
    Source(usize),
    Destination(usize),
    DestinationType,
    Port,
}

/// The content of a register.
#[derive(Clone, Debug)]
enum Register {
    /// With the bits that count.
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
            "meta" => self.load(number(1)?, meta_field(number(2)?), 16),
            "payload" => self.load(number(1)?, self.payload_field(number(2)?, number(3)?), number(4)?),
            "fib" => self.load(
                number(1)?,
                ((number(2)?, number(3)?) == (3, 2)).then_some(Field::DestinationType),
                4,
            ),
            "bitwise" => {
                let source = self.registers.remove(&number(1)?);
                self.registers.remove(&number(2)?);
                if let (Some(Register::Field(field, _)), Some(mask), Some(xor)) = (source, value(4), value(5))
                    && xor.iter().all(|byte| *byte == 0)
                {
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
                self.conditions.extend(xt_match(&text(attribute(data, 1)?), number(2)?, attribute(data, 3)?)?)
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
            (1, 12, Family::V4) => Field::Source(4),
            (1, 16, Family::V4) => Field::Destination(4),
            (1, 8, Family::V6) => Field::Source(16),
            (1, 24, Family::V6) => Field::Destination(16),
            (2, 2, _) => Field::Port,
            _ => return None,
        })
    }

    /// The operations are equal, not equal, less, at most, greater and at least.
    fn compare(&mut self, register: u32, operation: u32, value: Vec<u8>) -> Option<()> {
        let (lowest, highest) = (vec![0; value.len()], vec![0xff; value.len()]);
        let range = match operation {
            0 | 1 => (value.clone(), value),
            2 | 5 => (value, highest),
            3 | 4 => (lowest, value),
            _ => return None,
        };
        self.require(register, &[range], matches!(operation, 1 | 2 | 4))
    }

    /// Adds the condition that a register has a value in one of the ranges, or in none of them.
    fn require(&mut self, register: u32, ranges: &[Range], is_negated: bool) -> Option<()> {
        let Register::Field(field, mask) = self.registers.get(&register)? else { return None };
        let only = match ranges {
            [(first, last)] if first == last => Some(&first[..]),
            _ => None,
        };
        let is_whole = mask.iter().all(|byte| *byte == 0xff);
        let nets = |bytes| {
            Some(ranges.iter().map(|range| nets(range, mask, bytes)).collect::<Option<Vec<_>>>()?.concat())
        };
        let condition = match *field {
            Field::Source(bytes) => NatCondition::Source(nets(bytes)?),
            Field::Destination(bytes) => NatCondition::Destination(nets(bytes)?),
            _ if !is_whole => return None,
            Field::Family => NatCondition::Family(if only? == [2] { Family::V4 } else { Family::V6 }),
            Field::Protocol => {
                let numbers = |(first, last): &Range| {
                    Some(*first.first()?..=*last.first().filter(|_| last.len() == 1)?)
                };
                let ranges: Vec<_> = ranges.iter().map(numbers).collect::<Option<_>>()?;
                NatCondition::Protocols(ranges.into_iter().flatten().collect())
            }
            Field::InterfaceIndex => {
                NatCondition::Interface(name_of(u32::from_ne_bytes(only?.try_into().ok()?))?)
            }
            Field::Interface => NatCondition::Interface(interface(only?)),
            // `RTN_LOCAL`.
            Field::DestinationType => (only? == 2_u32.to_ne_bytes()).then_some(NatCondition::Local)?,
            Field::Port => NatCondition::Ports(
                ranges.iter().map(|(first, last)| port(first).zip(port(last))).collect::<Option<_>>()?,
            ),
        };
        self.conditions.push(if is_negated { condition.negated() } else { condition });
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

fn meta_field(key: u32) -> Option<Field> {
    match key {
        4 => Some(Field::InterfaceIndex),
        6 => Some(Field::Interface),
        15 => Some(Field::Family),
        16 => Some(Field::Protocol),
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
fn xt_match(name: &str, revision: u32, info: &[u8]) -> Option<Vec<NatCondition>> {
    let number = |at: usize| Some(u16::from_ne_bytes(*info.get(at..)?.first_chunk()?));
    let negate =
        |condition: NatCondition, is_negated: bool| if is_negated { condition.negated() } else { condition };
    Some(vec![match (name, revision) {
        ("comment", _) => return Some(Vec::new()),
        // Only a destination of the type LOCAL.
        ("addrtype", 1) if (number(0)?, number(2)?) == (0, 4) => {
            match u32::from_ne_bytes(*info.get(4..)?.first_chunk()?) {
                flags @ (0 | 2) => negate(NatCondition::Local, flags == 2),
                _ => return None,
            }
        }
        // Only destination ports, without options, flags and negations.
        ("tcp" | "udp", 0)
            if (number(0)?, number(2)?) == (0, u16::MAX) && info.get(8..)?.iter().all(|byte| *byte == 0) =>
        {
            NatCondition::Ports(vec![(number(4)?, number(6)?)])
        }
        ("multiport", 1) if *info.first()? == 1 => {
            let (mut ranges, mut next) = (Vec::new(), 0);
            while next < usize::from(*info.get(1)?) {
                let last = next + usize::from(*info.get(32 + next)? != 0);
                ranges.push((number(2 + 2 * next)?, number(2 + 2 * last)?));
                next = last + 1;
            }
            negate(NatCondition::Ports(ranges), *info.get(47)? != 0)
        }
        _ => return None,
    }])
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

/// The networks in a range of addresses with this many bytes. Only the bits in `mask` count, which must be the first ones.
fn nets((first, last): &Range, mask: &[u8], bytes: usize) -> Option<Vec<IpNet>> {
    let byte = |value: &[u8], at: usize| value.get(at).copied().unwrap_or(0);
    let free = |at: usize| if at < first.len() { !byte(mask, at) } else { 0xff };
    let is_prefix = (0..bytes).map(free).is_sorted()
        && (0..bytes).all(|at| free(at).trailing_ones() == free(at).count_ones());
    let low = ip_address(&(0..bytes).map(|at| byte(first, at)).collect::<Vec<_>>())?;
    let high = ip_address(&(0..bytes).map(|at| byte(last, at) | free(at)).collect::<Vec<_>>())?;
    let nets: IpSubnets = match (low, high) {
        _ if !is_prefix || first.len() > bytes => return None,
        (IpAddr::V4(low), IpAddr::V4(high)) => Ipv4Subnets::new(low, high, 0).into(),
        (IpAddr::V6(low), IpAddr::V6(high)) => Ipv6Subnets::new(low, high, 0).into(),
        _ => return None,
    };
    Some(nets.collect())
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
