//! Reads the matches and targets that iptables-nft writes as extensions. Their layouts are those of `linux/netfilter/xt_*.h`.

use appliance_resources::address::{Family, Ranges};
use appliance_resources::host::nat::{NatCondition, NatTarget};
use appliance_resources::network::{ForwardCondition, TrackedState};

use crate::netlink::wire::ip_address;

/// `XT_CONNTRACK_STATE` and `XT_CONNTRACK_ORIGDST_PORT`.
const COMPARES_STATE: u16 = 1;
const COMPARES_ORIGINAL_PORT: u16 = 1 << 9;

/// The bits of `--ctstate`.
const STATES: [(TrackedState, u16); 3] =
    [(TrackedState::New, 1 << 3), (TrackedState::Established, 1 << 1), (TrackedState::Translated, 1 << 7)];

/// SNAT and UNTRACKED, which rules in any table can cause.
const UNKNOWN_STATES: u16 = 1 << 6 | 1 << 8;

/// The conditions of an extension of iptables. Its numbers are in the byte order of the host.
pub(super) fn xt_match(name: &str, revision: u32, info: &[u8], family: Family) -> Option<Vec<NatCondition>> {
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
            let mut ranges = Vec::new();
            let mut next = 0;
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

/// The states and the original ports in `struct xt_conntrack_mtinfo3`. Its other conditions are left out.
pub(super) fn xt_conntrack(info: &[u8]) -> Option<Vec<ForwardCondition>> {
    let number = |at: usize| Some(u16::from_ne_bytes(*info.get(at..)?.first_chunk()?));
    let compared = number(146)? & !number(148)?;
    let states = number(150)?;

    let mut conditions = Vec::new();
    if compared & COMPARES_STATE != 0 && states & UNKNOWN_STATES == 0 {
        let named = STATES.into_iter().filter(|(_, bit)| states & bit != 0);
        conditions.push(ForwardCondition::States(named.map(|(state, _)| state).collect()));
    }
    if compared & COMPARES_ORIGINAL_PORT != 0 {
        conditions.push(ForwardCondition::OriginalPorts(number(140)?, number(156)?));
    }
    Some(conditions)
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
pub(super) fn xt_target(info: &[u8], has_address: bool, family: Family) -> Option<NatTarget> {
    let (flags, width, ports) = if info.len() < 40 { (4, 4, 16) } else { (0, 16, 36) };
    let pair = |at: usize, step: usize, bytes: usize| {
        info.get(at..at + bytes).filter(|first| info.get(at + step..at + step + bytes) == Some(first))
    };
    let addresses = flags + 4;
    let flags = u32::from_ne_bytes(*info.get(flags..)?.first_chunk()?);

    let address = match has_address && flags & 1 != 0 {
        true => ip_address(pair(addresses, width, family.select(4, 16))?),
        false => None,
    };
    let port = if flags & 2 != 0 { port(pair(ports, 2, 2)?) } else { None };
    Some(NatTarget { address, port, interface: None })
}

pub(super) fn negated_if(condition: NatCondition, is_negated: bool) -> NatCondition {
    if is_negated { condition.negated() } else { condition }
}

pub(super) fn port(bytes: &[u8]) -> Option<u16> {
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
