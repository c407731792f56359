//! Translates the expressions of one rule in another table, as nft or iptables-nft writes them, into conditions and an effect.
//! A form that is not understood becomes [`NatCondition::Unknown`] or an unknown target, and never a wider condition.
//!
//! The numbers are those of `linux/netfilter/nf_tables.h`.

use std::collections::BTreeMap;

use appliance_resources::address::{Family, Ranges};
use appliance_resources::host::nat::{NatCondition, NatTarget};
use appliance_resources::network::{ForwardCondition, TrackedState};
use rustix::net::{AddressFamily, SocketType, netdevice, socket};

use crate::netlink::wire::{attribute, attributes, be32, ip_address, text};
use crate::nf_tables::extensions::{negated_if, port, xt_conntrack, xt_match, xt_target};

/// Values from the first to the last, in network byte order.
pub(super) type Range = (Vec<u8>, Vec<u8>);

/// One rule.
pub(super) struct ReadRule {
    pub(super) conditions: Vec<NatCondition>,
    /// What a rule for forwarded packets says in some of its unknown `conditions`.
    pub(super) after_routing: Vec<ForwardCondition>,
    pub(super) effect: Effect,
}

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
    /// The packet passes, or a program decides about it.
    Accept,
    Drop,
}

impl Effect {
    /// The chain to which the rule leads.
    pub(super) fn chain(&self) -> Option<&str> {
        match self {
            Effect::Jump(chain) | Effect::Goto(chain) => Some(chain),
            _ => None,
        }
    }
}

/// A part of the packet.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Field {
    Family,
    Protocol,
    Interface,
    InterfaceIndex,
    Leaving,
    LeavingIndex,
    State,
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
    after_routing: Vec<ForwardCondition>,
    effect: Effect,
}

impl RuleReader<'_> {
    /// `family` is IPv6 in a table of the family `ip6`, and IPv4 in all others. In a table of the family `inet`, a condition of
    /// the rule can still select IPv6.
    pub(super) fn read(
        expressions: &[u8],
        family: Family,
        members: &dyn Fn(&str) -> Option<Vec<Range>>,
    ) -> ReadRule {
        let mut reader = RuleReader {
            members,
            family,
            registers: BTreeMap::new(),
            conditions: Vec::new(),
            after_routing: Vec::new(),
            effect: Effect::None,
        };
        for (_, expression) in attributes(expressions) {
            let name = attribute(expression, 1).map(text).unwrap_or_default();
            if reader.expression(&name, attribute(expression, 2).unwrap_or_default()).is_none() {
                reader.conditions.push(NatCondition::Unknown);
            }
        }
        ReadRule { conditions: reader.conditions, after_routing: reader.after_routing, effect: reader.effect }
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
            "ct" if number(2) == Some(0) => self.load(number(1)?, Some(Field::State), 4),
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
            "reject" => self.effect = Effect::Drop,
            "queue" => self.effect = Effect::Translate(None),
            "match" => self.match_extension(&text(attribute(data, 1)?), number(2)?, attribute(data, 3)?)?,
            "target" => {
                self.effect = target_extension(&text(attribute(data, 1)?), attribute(data, 3)?, self.family)
            }
            // It may write to any register.
            _ => {
                self.registers.clear();
                return None;
            }
        }
        Some(())
    }

    fn match_extension(&mut self, name: &str, revision: u32, info: &[u8]) -> Option<()> {
        if (name, revision) == ("conntrack", 3) {
            self.after_routing.extend(xt_conntrack(info)?);
        }
        self.conditions.extend(xt_match(name, revision, info, self.family)?);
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
            Field::Leaving | Field::LeavingIndex => {
                let name = if *field == Field::Leaving { interface(only?) } else { name_of(only?)? };
                let condition =
                    if is_negated { ForwardCondition::NotLeaving } else { ForwardCondition::Leaving };
                self.after_routing.push(condition(name));
                NatCondition::Unknown
            }
            Field::State => {
                self.after_routing.push(states(ranges, mask, is_negated)?);
                NatCondition::Unknown
            }
            Field::InterfaceIndex => NatCondition::Interface(name_of(only?)?),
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
        5 => Some((Field::LeavingIndex, 4)),
        6 => Some((Field::Interface, 16)),
        7 => Some((Field::Leaving, 16)),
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
        0 => Effect::Drop,
        _ => Effect::Accept,
    })
}

fn target_extension(name: &str, info: &[u8], family: Family) -> Effect {
    match name {
        "DNAT" | "REDIRECT" => Effect::Translate(xt_target(info, name == "DNAT", family)),
        "MARK" | "CONNMARK" | "LOG" | "NFLOG" | "TCPMSS" => Effect::None,
        "REJECT" => Effect::Drop,
        _ => Effect::Translate(None),
    }
}

/// The condition for a comparison of `ct state`. `None` if untracked packets meet it, because any table can exempt them.
fn states(ranges: &[Range], mask: &[u8], is_negated: bool) -> Option<ForwardCondition> {
    const UNTRACKED: u32 = 1 << 6;
    const BITS: [(TrackedState, u32); 2] = [(TrackedState::New, 1 << 3), (TrackedState::Established, 1 << 1)];

    let mask = u32::from_ne_bytes(mask.try_into().ok()?);
    let meets = |bit: u32| {
        let value = (bit & mask).to_ne_bytes().to_vec();
        ranges.iter().any(|(first, last)| (first..=last).contains(&&value)) != is_negated
    };
    if meets(UNTRACKED) {
        return None;
    }

    let states = BITS.into_iter().filter(|(_, bit)| meets(*bit)).map(|(state, _)| state);
    Some(ForwardCondition::States(states.collect()))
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

fn name_of(index: &[u8]) -> Option<String> {
    let interface = u32::from_ne_bytes(index.try_into().ok()?);
    let socket = socket(AddressFamily::UNIX, SocketType::DGRAM, None).ok()?;
    netdevice::index_to_name(&socket, interface).ok()
}
