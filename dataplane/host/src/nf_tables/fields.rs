//! Turns the comparison of a register into a condition on the packet. A form that is not understood gives no condition, and never a
//! wider one.

use appliance_resources::address::{Family, Ranges};
use appliance_resources::host::nat::NatCondition;
use appliance_resources::network::{ForwardCondition, TrackedState};

use super::condition::Condition;
use super::expression::{Loaded, Operator};
use super::numbers::{IPV4, IPV6};
use crate::netlink::wire::text;

/// `RTN_LOCAL`.
const LOCAL: [u8; 4] = 2_u32.to_ne_bytes();

/// Values from the first to the last, in network byte order.
pub(super) type Range = (Vec<u8>, Vec<u8>);

/// Returns the name of the interface with an index.
pub(super) type InterfaceNames = fn(u32) -> Option<String>;

/// A part of the packet in a register.
#[derive(Clone, Debug)]
pub(super) struct Field {
    pub(super) loaded: Loaded,
    /// The IP version whose header the rule expects.
    family: Family,
    /// The bits that count. The mask is shorter than the field if only its first bytes are loaded.
    pub(super) mask: Vec<u8>,
}

impl Field {
    /// `None` if even its length is not known.
    pub(super) fn new(loaded: Loaded, family: Family) -> Option<Field> {
        let length = match loaded {
            Loaded::Network { length, .. } | Loaded::Transport { length, .. } => length,
            Loaded::Family | Loaded::Protocol => 1,
            Loaded::ArrivingName | Loaded::LeavingName => 16,
            Loaded::Other => return None,
            _ => 4,
        };
        Some(Field { loaded, family, mask: vec![0xff; length] })
    }

    pub(super) fn is_interface(&self) -> bool {
        use Loaded::{ArrivingIndex, ArrivingName, LeavingIndex, LeavingName};

        matches!(self.loaded, ArrivingName | ArrivingIndex | LeavingName | LeavingIndex)
    }

    /// The condition that the field has a value in one of the ranges, or in none of them.
    pub(super) fn within(
        &self,
        ranges: &[Range],
        is_negated: bool,
        names: InterfaceNames,
    ) -> Option<Condition> {
        let mask = &self.mask[..];

        // A longer value is a concatenation, whose other fields are in the next registers.
        if ranges.iter().any(|(first, _)| first.len() > mask.len()) {
            return None;
        }

        // `single` is the value if there is just one. `only` is that value if the mask also keeps all bits.
        let single = match ranges {
            [(first, last)] if first == last => Some(&first[..]),
            _ => None,
        };
        let only = single.filter(|_| mask.iter().all(|byte| *byte == 0xff));
        let name_of_index = || names(host_number(only?)?);

        let condition = match self.loaded {
            Loaded::ConnectionState => return states(ranges, mask, is_negated).map(Condition::Tracked),
            Loaded::Mark => {
                Condition::Mark { mask: host_number(mask)?, value: host_number(single?)?, is_equal: true }
            }
            Loaded::LeavingName => Condition::Leaving(interface(only?), true),
            Loaded::LeavingIndex => Condition::Leaving(name_of_index()?, true),
            Loaded::SourceType => (only? == LOCAL).then_some(Condition::FromHost(true))?,
            Loaded::DestinationType => (only? == LOCAL).then_some(Condition::Packet(NatCondition::Local))?,
            Loaded::ArrivingName => Condition::Packet(NatCondition::Interface(interface(only?))),
            Loaded::ArrivingIndex => Condition::Packet(NatCondition::Interface(name_of_index()?)),
            Loaded::Family => Condition::Packet(NatCondition::Family(match only? {
                [IPV4] => Family::V4,
                [IPV6] => Family::V6,
                _ => return None,
            })),
            _ => Condition::Packet(self.of_header(ranges)?),
        };
        Some(condition.negated_if(is_negated))
    }

    /// The condition for the protocol, an address or the destination port. The offsets are those in the IP and the transport header.
    fn of_header(&self, ranges: &[Range]) -> Option<NatCondition> {
        use Family::{V4, V6};
        use Loaded::{Network, Protocol, Transport};

        let numbers = |bytes| numbers(ranges, &self.mask, bytes);
        let nets = || Some(self.family.nets(&numbers(self.family.select(4, 16))?));

        Some(match (self.loaded, self.family) {
            (Protocol, _) | (Network { offset: 9, .. }, V4) | (Network { offset: 6, .. }, V6) => {
                NatCondition::Protocols(numbers(1)?.values().map(|number| number as u8).collect())
            }
            (Network { offset: 12, .. }, V4) | (Network { offset: 8, .. }, V6) => {
                NatCondition::Source(nets()?)
            }
            (Network { offset: 16, .. }, V4) | (Network { offset: 24, .. }, V6) => {
                NatCondition::Destination(nets()?)
            }
            (Transport { offset: 2, .. }, _) => NatCondition::Ports(
                numbers(2)?.iter().map(|(first, last)| (first as u16, last as u16)).collect(),
            ),
            _ => return None,
        })
    }
}

/// The values that meet a comparison. For `NotEqual`, these are the values that do not.
pub(super) fn compared(operator: Operator, value: &[u8]) -> Option<Range> {
    let lowest = vec![0; value.len()];
    let highest = vec![0xff; value.len()];

    match operator {
        Operator::Equal | Operator::NotEqual => Some((value.to_vec(), value.to_vec())),
        Operator::Less => Some((lowest, before(value)?)),
        Operator::AtMost => Some((lowest, value.to_vec())),
        Operator::Greater => Some((after(value)?, highest)),
        Operator::AtLeast => Some((value.to_vec(), highest)),
    }
}

/// Four bytes in the order of the host.
pub(super) fn host_number(bytes: &[u8]) -> Option<u32> {
    bytes.try_into().ok().map(u32::from_ne_bytes)
}

/// The condition for a comparison of `ct state`. `None` if untracked packets meet it, because any table can exempt them.
fn states(ranges: &[Range], mask: &[u8], is_negated: bool) -> Option<ForwardCondition> {
    const UNTRACKED: u32 = 1 << 6;
    const BITS: [(TrackedState, u32); 2] = [(TrackedState::New, 1 << 3), (TrackedState::Established, 1 << 1)];

    let mask = host_number(mask)?;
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

/// The values of a field with this many bytes that lie in one of the ranges after masking. For example, `10.0.0.0` with the mask
/// `255.0.0.0` gives all of 10.0.0.0/8. `None` unless the mask is that of a prefix.
fn numbers(ranges: &[Range], mask: &[u8], bytes: usize) -> Option<Ranges> {
    let missing = bytes.checked_sub(mask.len())?;
    let number = |value: &[u8]| {
        let padded = value.iter().copied().chain(std::iter::repeat_n(0, missing));
        (value.len() == mask.len()).then(|| padded.fold(0_u128, |sum, byte| (sum << 8) | u128::from(byte)))
    };

    // The bits outside of the mask. For a prefix, they are all at the end.
    let free = !number(mask)? & (u128::MAX >> (128 - 8 * bytes));
    if free.trailing_ones() != free.count_ones() {
        return None;
    }

    let mut found = Vec::new();
    for (first, last) in ranges {
        let first = number(first)?;
        let last = number(last)?;

        // The mask clears the `free` bits. So a range whose first value has one of them matches only from the next prefix on.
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
