//! Decodes the iptables matches and targets, such as `-m multiport` and `-j DNAT`, that iptables-nft stores inside nftables rules.
//!
//! Each has a name, a revision and a C struct as bytes, here called `info`. The offsets in this file are those of the structs in
//! `linux/netfilter/xt_*.h`, whose numbers are in the byte order of the host.

use std::net::IpAddr;

use appliance_resources::address::{Family, Ranges};
use appliance_resources::host::nat::{NatCondition, NatTarget};
use appliance_resources::network::{ForwardCondition, TrackedState};

use super::condition::{Condition, UNKNOWN};
use crate::netlink::wire::{ip_address, text};

/// `XT_CONNTRACK_STATE` and `XT_CONNTRACK_ORIGDST_PORT`.
const COMPARES_STATE: u16 = 1;
const COMPARES_ORIGINAL_PORT: u16 = 1 << 9;

/// The bits of `--ctstate`.
const STATES: [(TrackedState, u16); 3] =
    [(TrackedState::New, 1 << 3), (TrackedState::Established, 1 << 1), (TrackedState::Translated, 1 << 7)];

/// SNAT and UNTRACKED, which rules in any table can cause.
const UNKNOWN_STATES: u16 = 1 << 6 | 1 << 8;

/// A match of iptables.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Match {
    /// What it looks at.
    pub kind: MatchKind,
    /// A packet matches if it meets all of these.
    pub(super) conditions: Vec<Condition>,
}

/// What a match looks at, as far as a reader must know that.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum MatchKind {
    /// A comment, which matches every packet.
    Comment(String),
    /// The header of TCP, UDP or SCTP. The number is the first destination port.
    Ports(u16),
    /// Any bytes of the packet.
    Payload,
    /// The IPsec policy.
    Ipsec,
    /// A list of clients, or the rate of each client.
    Clients,
    /// Anything else.
    Other,
}

/// A target of iptables.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Target {
    /// DNAT or REDIRECT. `None` if it has a range of addresses or ports.
    Destination(Option<NatTarget>),
    /// SNAT. `None` if it has a range of addresses.
    Source(Option<IpAddr>),
    /// MASQUERADE.
    Masquerade,
    /// It changes the mark to `(mark & keep) ^ flip`.
    Mark {
        /// The bits that stay.
        keep: u32,
        /// The bits that are then inverted.
        flip: u32,
    },
    /// It copies these bits of the mark from the connection.
    RestoreMark(u32),
    /// It changes nothing that a rule can see.
    Passive,
    /// DROP or REJECT.
    Drop,
    /// Any other target.
    Unknown,
}

impl Match {
    pub(super) fn decode(name: &str, revision: u32, info: &[u8], family: Family) -> Match {
        let kind = match name {
            "comment" => {
                MatchKind::Comment(info.split(|byte| *byte == 0).next().map(text).unwrap_or_default())
            }
            // Each of these begins with the range of the source ports, and that of the destination ports.
            "tcp" | "udp" | "sctp" => short(info, 4).map_or(MatchKind::Other, MatchKind::Ports),
            "bpf" | "u32" => MatchKind::Payload,
            "policy" => MatchKind::Ipsec,
            "recent" | "hashlimit" | "connlimit" => MatchKind::Clients,
            "set" if finds_source_in_ipset(info) => MatchKind::Clients,
            _ => MatchKind::Other,
        };

        Match { kind, conditions: conditions(name, revision, info, family).unwrap_or_else(|| vec![UNKNOWN]) }
    }
}

impl Target {
    pub(super) fn decode(name: &str, revision: u32, info: &[u8], family: Family) -> Target {
        let known = match (name, revision) {
            ("DNAT" | "REDIRECT", _) => {
                let has_address = name == "DNAT";
                Some(Target::Destination(new_destination(info, has_address, family)))
            }
            ("SNAT", _) => Some(Target::Source(new_address(info, family).flatten())),
            ("MASQUERADE", _) => Some(Target::Masquerade),
            ("MARK", 2) => {
                long(info, 0).zip(long(info, 4)).map(|(flip, mask)| Target::Mark { keep: !mask, flip })
            }
            ("CONNMARK", _) => connection_mark(revision, info),
            ("LOG" | "NFLOG" | "TCPMSS", _) => Some(Target::Passive),
            ("DROP" | "REJECT", _) => Some(Target::Drop),
            _ => None,
        };
        known.unwrap_or(Target::Unknown)
    }
}

/// The conditions that a match puts on a packet. `None` if the match is not understood.
fn conditions(name: &str, revision: u32, info: &[u8], family: Family) -> Option<Vec<Condition>> {
    /// `XT_RECENT_SET`, without inversion: the match only remembers the client.
    const REMEMBERS: [u8; 2] = [2, 0];

    match (name, revision) {
        ("comment" | "nfacct", _) => Some(Vec::new()),
        ("recent", _) => (info.get(8..10)? == REMEMBERS).then(Vec::new),
        ("statistic", 0) => statistic(info),
        ("addrtype", 1) => address_types(info),
        ("iprange", 1) => address_ranges(info, family),
        ("tcp" | "udp", 0) => port_range(name, info),
        ("multiport", 1) => port_list(info),
        ("conntrack", 3) => connection(info),
        ("mark", 1) => Some(vec![Condition::Mark {
            value: long(info, 0)?,
            mask: long(info, 4)?,
            is_equal: *info.get(8)? == 0,
        }]),
        _ => None,
    }
}

/// Reads `struct xt_statistic_info`.
fn statistic(info: &[u8]) -> Option<Vec<Condition>> {
    const RANDOM: u16 = 0;
    const CERTAIN: u32 = 1 << 31;

    // The mode `random` has a probability. The mode `nth` has the number of packets that it skips between two matches.
    let always = if short(info, 0)? == RANDOM { CERTAIN } else { 0 };
    let matches_all = short(info, 2)? == 0 && long(info, 4)? == always;

    Some(if matches_all { Vec::new() } else { vec![Condition::Chance] })
}

/// Reads `struct xt_addrtype_info_v1`, if it asks only for the type LOCAL of one end.
fn address_types(info: &[u8]) -> Option<Vec<Condition>> {
    const LOCAL: u16 = 4;
    const INVERTS_SOURCE: u32 = 1;
    const INVERTS_DESTINATION: u32 = 2;

    let flags = long(info, 4)?;
    let condition = match (short(info, 0)?, short(info, 2)?, flags) {
        (LOCAL, 0, 0 | INVERTS_SOURCE) => Condition::FromHost(true),
        (0, LOCAL, 0 | INVERTS_DESTINATION) => Condition::Packet(NatCondition::Local),
        _ => return None,
    };
    Some(vec![condition.negated_if(flags != 0)])
}

/// Reads `struct xt_iprange_mtinfo`.
fn address_ranges(info: &[u8], family: Family) -> Option<Vec<Condition>> {
    let flags = *info.get(64)?;
    let address = |at: usize| family.number(ip_address(info.get(at..at + family.select(4, 16))?)?);
    let nets = |at: usize| Some(family.nets(&Ranges::new([(address(at)?, address(at + 16)?)])));

    let mut conditions = Vec::new();
    // The flags 0x01 and 0x02 select the source and the destination, and 0x10 and 0x20 invert them.
    if flags & 0x01 != 0 {
        conditions.push(Condition::Packet(NatCondition::Source(nets(0)?)).negated_if(flags & 0x10 != 0));
    }
    if flags & 0x02 != 0 {
        conditions
            .push(Condition::Packet(NatCondition::Destination(nets(32)?)).negated_if(flags & 0x20 != 0));
    }
    Some(conditions)
}

/// Reads `struct xt_tcp` or `struct xt_udp`, if it has only destination ports.
fn port_range(name: &str, info: &[u8]) -> Option<Vec<Condition>> {
    const ALL: (u16, u16) = (0, u16::MAX);

    // The bytes 0 to 3 are the source ports, and 4 to 7 the destination ports. After them, only the flag that inverts the destination
    // ports may be set.
    let is_negated = match (name, info.get(8..12)?) {
        _ if (short(info, 0)?, short(info, 2)?) != ALL => return None,
        (_, [0, 0, 0, 0]) => false,
        ("tcp", [0, 0, 0, 2]) | ("udp", [2, 0, 0, 0]) => true,
        _ => return None,
    };
    let ports = (short(info, 4)?, short(info, 6)?);

    // This is `-m tcp` without `--dport`.
    if ports == ALL && !is_negated {
        return Some(Vec::new());
    }
    Some(vec![Condition::Packet(NatCondition::Ports(vec![ports])).negated_if(is_negated)])
}

/// Reads `struct xt_multiport_v1`, if it has destination ports.
fn port_list(info: &[u8]) -> Option<Vec<Condition>> {
    const OF_DESTINATION: u8 = 1;
    if *info.first()? != OF_DESTINATION {
        return None;
    }

    // Byte 1 is the number of ports, and the ports begin at byte 2. From byte 32 on, each port has a flag that says whether it begins a
    // range, which ends with the next port. Byte 47 inverts the match.
    let mut ranges = Vec::new();
    let mut next = 0;
    while next < usize::from(*info.get(1)?) {
        let last = next + usize::from(*info.get(32 + next)? != 0);
        ranges.push((short(info, 2 + 2 * next)?, short(info, 2 + 2 * last)?));
        next = last + 1;
    }
    Some(vec![Condition::Packet(NatCondition::Ports(ranges)).negated_if(*info.get(47)? != 0)])
}

/// Reads the states and the original ports in `struct xt_conntrack_mtinfo3`. One unknown condition stands for all its other fields.
fn connection(info: &[u8]) -> Option<Vec<Condition>> {
    // An inverted comparison is not read.
    let (match_flags, invert_flags) = (short(info, 146)?, short(info, 148)?);
    let compared = match_flags & !invert_flags;
    let states = short(info, 150)?;

    let mut conditions = Vec::new();
    if compared & COMPARES_STATE != 0 && states & UNKNOWN_STATES == 0 {
        let named = STATES.into_iter().filter(|(_, bit)| states & bit != 0);
        conditions.push(ForwardCondition::States(named.map(|(state, _)| state).collect()));
    }
    if compared & COMPARES_ORIGINAL_PORT != 0 {
        conditions.push(ForwardCondition::OriginalPorts(short(info, 140)?, short(info, 156)?));
    }
    Some(conditions.into_iter().map(Condition::Tracked).chain([UNKNOWN]).collect())
}

/// Whether a `struct xt_set_info` matches the packets whose source is in the set.
fn finds_source_in_ipset(info: &[u8]) -> bool {
    const INVERTED: u8 = 1;
    const SOURCE: u8 = 2;

    info.get(3).is_some_and(|flags| flags & (INVERTED | SOURCE) == SOURCE)
}

/// Reads `struct xt_connmark_tginfo1`. The second revision can also shift the bits.
fn connection_mark(revision: u32, info: &[u8]) -> Option<Target> {
    const RESTORE: u8 = 2;

    let (mode, bits) = if revision == 1 {
        (info.get(12)?, long(info, 4)? | long(info, 8)?)
    } else {
        (info.get(14)?, u32::MAX)
    };
    Some(if *mode == RESTORE { Target::RestoreMark(bits) } else { Target::Passive })
}

fn new_destination(info: &[u8], has_address: bool, family: Family) -> Option<NatTarget> {
    const MAPS_PORT: u32 = 2;

    let (flags, width) = range_layout(info);
    let ports = flags + 4 + 2 * width;
    let address = if has_address { new_address(info, family)? } else { None };
    let port = if long(info, flags)? & MAPS_PORT == 0 { None } else { port(single(info, ports, 2, 2)?) };

    Some(NatTarget { address, port, interface: None })
}

/// `None` for a range of addresses, and `Some(None)` if the address stays.
fn new_address(info: &[u8], family: Family) -> Option<Option<IpAddr>> {
    const MAPS_ADDRESS: u32 = 1;

    let (flags, width) = range_layout(info);
    if long(info, flags)? & MAPS_ADDRESS == 0 {
        return Some(None);
    }
    single(info, flags + 4, width, family.select(4, 16)).map(ip_address)
}

/// The offset of the flags and the size of an address in `struct nf_nat_range`, or in the shorter
/// `struct nf_nat_ipv4_multi_range_compat`. Two addresses and two ports follow the flags.
fn range_layout(info: &[u8]) -> (usize, usize) {
    if info.len() < 40 { (4, 4) } else { (0, 16) }
}

/// Reads a range that has only one value. Its first value is at `at`, its last `step` bytes later, and each has `bytes` bytes. `None` if
/// they differ.
fn single(info: &[u8], at: usize, step: usize, bytes: usize) -> Option<&[u8]> {
    info.get(at..at + bytes).filter(|first| info.get(at + step..at + step + bytes) == Some(first))
}

pub(super) fn port(bytes: &[u8]) -> Option<u16> {
    bytes.try_into().ok().map(u16::from_be_bytes)
}

/// The `u16` at an offset.
fn short(info: &[u8], at: usize) -> Option<u16> {
    Some(u16::from_ne_bytes(*info.get(at..)?.first_chunk()?))
}

/// The `u32` at an offset.
fn long(info: &[u8], at: usize) -> Option<u32> {
    Some(u32::from_ne_bytes(*info.get(at..)?.first_chunk()?))
}

/// iptables 1.8.7 and older write these extensions for `--dport`, so the tests with the kernel do not see them.
#[test]
fn extensions_for_tcp_and_udp_have_their_destination_ports() {
    let read = |name: &str, ports: [u16; 4], flags: [u8; 4]| {
        let info = [ports.map(u16::to_ne_bytes).concat(), flags.to_vec()].concat();
        conditions(name, 0, &info, Family::V4)
    };
    let range = [0, u16::MAX, 7010, 7011];
    let ports = Condition::Packet(NatCondition::Ports(vec![(7010, 7011)]));

    assert_eq!(read("udp", range, [0; 4]), Some(vec![ports.clone()]));
    assert_eq!(read("udp", range, [2, 0, 0, 0]), Some(vec![ports.clone().negated_if(true)]));
    assert_eq!(read("tcp", range, [0, 0, 0, 2]), Some(vec![ports.negated_if(true)]));
    assert_eq!(read("tcp", [0, u16::MAX, 0, u16::MAX], [0; 4]), Some(Vec::new()));

    // These have a TCP option, a negated source port, and a source port.
    assert_eq!(read("tcp", range, [2, 0, 0, 0]), None);
    assert_eq!(read("udp", range, [1, 0, 0, 0]), None);
    assert_eq!(read("udp", [53, 53, 7010, 7011], [0; 4]), None);
}
