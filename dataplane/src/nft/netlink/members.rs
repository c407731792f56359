//! Reads the members of sets and maps. To list them, nft needs more than 1 KB of memory for each.
//!
//! The kernel walks a set from its beginning for each part of a listing, so the time grows with the square of the members. For that
//! reason, most callers give a limit.

use std::collections::BTreeSet;
use std::io;
use std::net::{IpAddr, SocketAddr};
use std::ops::ControlFlow;

use appliance_host::netlink::wire::{
    Message, NLM_F_DUMP, Writer, attribute, attributes, be32, be64, ip_address, text,
};
use appliance_host::nf_tables::{GET_ELEMENTS, GET_SETS, INET, SUBSYSTEM, VERDICT_CODE, consistent_listing};
use ipnet::IpNet;

use crate::nft::actual::{Actual, ActualSet, Outline};
use crate::nft::family::nfproto_number;
use crate::nft::netlink::elements::{
    DATA_VALUE, ELEMENT_FLAGS, ELEMENT_KEY, ELEMENT_TIMEOUT, INTERVAL_END, LIST_ELEMENTS, LIST_SET,
    LIST_TABLE, NEW_ELEMENTS,
};
use crate::nft::netlink::structure::{DYNAMIC, SET_FLAGS, SET_NAME};
use crate::nft::netlink::{Netlink, name_table};
use crate::nft::ruleset::{Element, Elements, Family, Set, SetKind, Verdict, VerdictMap};

/// `NFT_MSG_NEWSET`.
const NEW_SET: u16 = SUBSYSTEM << 8 | 9;
/// `NFTA_SET_ELEM_DATA`.
const ELEMENT_DATA: u16 = 2;
/// `NFTA_DATA_VERDICT`.
const DATA_VERDICT: u16 = 2;
/// `NFTA_VERDICT_CHAIN`.
const VERDICT_CHAIN: u16 = 2;
/// The codes of verdicts: `NF_DROP`, `NF_ACCEPT`, `NFT_JUMP`, `NFT_GOTO` and `NFT_RETURN`.
const DROP: i32 = 0;
const ACCEPT: i32 = 1;
const JUMP: i32 = -3;
const GOTO: i32 = -4;
const RETURN: i32 = -5;

/// Upper limit for the listings of one set while the kernel resizes it.
const RESIZE_ATTEMPTS: usize = 10;

/// A boundary in an interval set: an address, and whether a member begins there. Otherwise a member has ended just before it.
type Edge = (IpAddr, bool);

/// A member with the key `PacketKey::Translation`.
pub(crate) struct Translation {
    pub(crate) source: SocketAddr,
    /// The destination port after DNAT.
    pub(crate) port: u16,
    /// The destination before DNAT.
    pub(crate) original: SocketAddr,
}

/// The result of reading one set or map.
enum Listed<T> {
    All(T),
    /// It has an element that this program never adds, such as a range.
    Unreadable,
    /// It has more members than the limit.
    TooLong,
}

impl<T> Listed<T> {
    fn and_then<U>(self, convert: impl FnOnce(T) -> Option<U>) -> Listed<U> {
        match self {
            Listed::All(all) => convert(all).map_or(Listed::Unreadable, Listed::All),
            Listed::Unreadable => Listed::Unreadable,
            Listed::TooLong => Listed::TooLong,
        }
    }
}

impl Netlink {
    /// Whether the sets of `table` may have more than `limit` members together. Packets can fill a dynamic set at any time.
    pub(crate) fn may_have_more_members(&self, table: &str, limit: usize) -> io::Result<bool> {
        let name_and_flags = |answer: Message<'_>| {
            if answer.kind != NEW_SET {
                return None;
            }
            let flags = answer.attribute(SET_FLAGS).and_then(be32).unwrap_or_default();
            Some((text(answer.attribute(SET_NAME)?), flags))
        };
        let sets = self.tables.dump(GET_SETS, |request| name_table(request, table), name_and_flags)?;
        if sets.iter().any(|(_, flags)| flags & DYNAMIC != 0) {
            return Ok(true);
        }

        let mut members = 0;
        for (set, _) in sets {
            members += self.elements_up_to(table, &set, limit - members, |_| {})?.1;
            if members > limit {
                return Ok(true);
            }
        }
        Ok(false)
    }

    /// Adds the members of sets and maps to a terse listing, except for dynamic sets and for those with more than `limit` members.
    pub(crate) fn with_members(&self, table: &str, mut listed: Actual, limit: usize) -> io::Result<Outline> {
        let mut unread = Vec::new();
        for (name, set) in &mut listed.sets {
            let ActualSet::Known(empty) = set.clone() else { continue };
            if empty.kind.is_dynamic() {
                continue;
            }

            let members = self.members(table, name, &empty, limit)?;
            if matches!(members, Listed::TooLong) {
                unread.push(name.clone());
            }
            *set = match members {
                Listed::All(elements) => ActualSet::Known(Set { elements, ..empty }),
                Listed::Unreadable | Listed::TooLong => ActualSet::Unreadable(empty),
            };
        }

        for (name, map) in listed.maps.iter_mut().filter(|(_, map)| map.is_some()) {
            *map = match self.parsed(table, name, usize::MAX, map_entry)? {
                Listed::All(entries) => Some(VerdictMap::from_iter(entries)),
                Listed::Unreadable | Listed::TooLong => None,
            };
        }
        Ok(Outline { table: listed, unread })
    }

    /// The members of a set of kind [`SetKind::Learned`]. One that is added during the listing may be missing.
    pub(crate) fn learned_addresses(&self, table: &str, set: &str) -> io::Result<BTreeSet<IpAddr>> {
        let mut addresses = BTreeSet::new();
        self.each_element(table, set, |element| addresses.extend(key(element).and_then(ip_address)))?;
        Ok(addresses)
    }

    /// The same for a set with the key `PacketKey::Translation`.
    pub(crate) fn translations(&self, table: &str, set: &str) -> io::Result<Vec<Translation>> {
        let mut found = Vec::new();
        self.each_element(table, set, |element| found.extend(key(element).and_then(translation)))?;
        Ok(found)
    }

    fn members(&self, table: &str, name: &str, set: &Set, limit: usize) -> io::Result<Listed<Elements>> {
        if set.kind.is_interval() {
            return Ok(self.parsed(table, name, limit, edge)?.and_then(prefixes));
        }

        let parse = |element: &[u8]| {
            let timeout = attribute(element, ELEMENT_TIMEOUT).and_then(be64).unwrap_or_default();
            if set.timed && timeout == 0 {
                return None;
            }
            member(set.kind, key(element)?)
        };

        // While the kernel resizes a hash set in the background, its listing repeats some members and omits others.
        for _ in 0..RESIZE_ATTEMPTS {
            let mut count = 0;
            let listed = self.parsed(table, name, limit, parse)?.and_then(|members| {
                count = members.len();
                Some(Elements::from_iter(members))
            });
            if !matches!(&listed, Listed::All(members) if members.len() < count) {
                return Ok(listed);
            }
        }
        Err(io::Error::other(format!("the kernel keeps resizing the set {name}")))
    }

    /// The parsed elements of a set or map. It is unreadable if `parse` fails for one of them.
    fn parsed<T: PartialEq>(
        &self,
        table: &str,
        set: &str,
        limit: usize,
        parse: impl Fn(&[u8]) -> Option<T>,
    ) -> io::Result<Listed<Vec<T>>> {
        let mut is_too_long = false;
        let all = consistent_listing(|all| {
            let (is_consistent, members) =
                self.elements_up_to(table, set, limit, |element| all.push(parse(element)))?;
            is_too_long = members > limit;
            Ok(is_consistent || is_too_long)
        })?;

        let listed = if is_too_long { Listed::TooLong } else { Listed::All(all) };
        Ok(listed.and_then(|all| all.into_iter().collect()))
    }

    /// Calls `each` with the attributes of each element.
    pub(super) fn each_element(&self, table: &str, set: &str, each: impl FnMut(&[u8])) -> io::Result<()> {
        self.elements_up_to(table, set, usize::MAX, each).map(drop)
    }

    /// The same, but it ends soon after `limit` members. Returns whether the listing is consistent, and the number of its members.
    fn elements_up_to(
        &self,
        table: &str,
        set: &str,
        limit: usize,
        mut each: impl FnMut(&[u8]),
    ) -> io::Result<(bool, usize)> {
        let request = |request: &mut Writer| {
            request.nfgen(INET, 0);
            request.text(LIST_TABLE, table);
            request.text(LIST_SET, set);
        };

        let mut members = 0;
        let is_consistent = self.tables.socket().ask_until(GET_ELEMENTS, NLM_F_DUMP, request, |answer| {
            let list = answer.attribute(LIST_ELEMENTS).filter(|_| answer.kind == NEW_ELEMENTS);
            for (_, element) in list.into_iter().flat_map(attributes) {
                members += usize::from(flags(element) != INTERVAL_END);
                each(element);
            }
            if members > limit { ControlFlow::Break(()) } else { ControlFlow::Continue(()) }
        })?;
        Ok((is_consistent, members))
    }
}

fn flags(element: &[u8]) -> u32 {
    attribute(element, ELEMENT_FLAGS).and_then(be32).unwrap_or_default()
}

fn key(element: &[u8]) -> Option<&[u8]> {
    attribute(attribute(element, ELEMENT_KEY)?, DATA_VALUE)
}

/// Decodes the key of a member. The kernel pads each part of a key to four bytes.
fn member(kind: SetKind, key: &[u8]) -> Option<Element> {
    match (kind, key) {
        (SetKind::Addresses(_), _) => ip_address(key).map(Element::address),
        (SetKind::Families, &[number]) => {
            Family::ALL.into_iter().find(|family| nfproto_number(*family) == number).map(Element::Family)
        }
        (SetKind::ProtocolPorts, &[protocol, 0, 0, 0, high, low, 0, 0]) => {
            Some(Element::ProtocolPort { protocol, port: u16::from_be_bytes([high, low]) })
        }
        (SetKind::AddressPorts(_), &[ref address @ .., protocol, 0, 0, 0, high, low, 0, 0]) => {
            Some(Element::AddressPort {
                address: ip_address(address)?,
                protocol,
                port: u16::from_be_bytes([high, low]),
            })
        }
        _ => None,
    }
}

/// Decodes a key of `PacketKey::Translation`. It has an address with its port at each end, and a port in the middle.
fn translation(key: &[u8]) -> Option<Translation> {
    let with_port = |bytes: &[u8]| {
        let (address, &[high, low, _, _]) = bytes.split_last_chunk()?;
        Some(SocketAddr::new(ip_address(address)?, u16::from_be_bytes([high, low])))
    };
    let (source, rest) = key.split_at(key.len().checked_sub(4)? / 2);
    let (&[high, low, _, _], original) = rest.split_first_chunk()?;

    Some(Translation {
        source: with_port(source)?,
        port: u16::from_be_bytes([high, low]),
        original: with_port(original)?,
    })
}

/// An interface and its verdict.
fn map_entry(element: &[u8]) -> Option<(String, Verdict)> {
    // The kernel pads the name with zeros.
    Some((text(key(element)?).trim_end_matches('\0').to_owned(), element_verdict(element)?))
}

pub(super) fn element_verdict(element: &[u8]) -> Option<Verdict> {
    let data = attribute(attribute(element, ELEMENT_DATA)?, DATA_VERDICT)?;
    let chain = attribute(data, VERDICT_CHAIN).map(text);
    Some(match be32(attribute(data, VERDICT_CODE)?)?.cast_signed() {
        DROP => Verdict::Drop,
        ACCEPT => Verdict::Accept,
        JUMP => Verdict::Jump(chain?),
        GOTO => Verdict::Goto(chain?),
        RETURN => Verdict::Return,
        _ => return None,
    })
}

fn edge(element: &[u8]) -> Option<Edge> {
    Some((ip_address(key(element)?)?, flags(element) != INTERVAL_END))
}

/// Turns the boundaries of an interval set into prefixes. `None` if an interval is no prefix. A member that includes the last address
/// of its family has no end, and nft adds an end before the first member.
fn prefixes(mut edges: Vec<Edge>) -> Option<Elements> {
    edges.sort_unstable();
    // IPv4 addresses move to the high bits, so that the same arithmetic works for both families.
    let number = |address: IpAddr| match address {
        IpAddr::V4(address) => u128::from(address.to_bits()) << 96,
        IpAddr::V6(address) => address.to_bits(),
    };
    let prefix = |(position, (first, _)): (usize, &Edge)| {
        // For 10.0.0.0 with the end 10.0.1.0, `host_part` has 24 zeros and then only ones, so the interval is 10.0.0.0/24.
        let end = edges.get(position + 1).map_or(0, |(end, _)| number(*end));
        let host_part = end.wrapping_sub(number(*first)).wrapping_sub(1);
        let net = IpNet::new(*first, u8::try_from(host_part.leading_zeros()).ok()?).ok()?;
        let is_size_power_of_two = host_part & host_part.wrapping_add(1) == 0;
        let is_prefix = is_size_power_of_two && net.network() == *first;
        is_prefix.then_some(Element::Net(net))
    };
    edges.iter().enumerate().filter(|(_, (_, begins))| *begins).map(prefix).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    /// An end has `-` before its address.
    fn check(edges: &str, expected: Option<&str>) {
        let edge = |text: &str| (text.trim_start_matches('-').parse().unwrap(), !text.starts_with('-'));
        let found = prefixes(edges.split(' ').map(edge).collect());
        let found = found.map(|members| Vec::from_iter(members.iter().map(Element::to_string)).join(" "));
        assert_eq!(found.as_deref(), expected, "{edges}");
    }

    #[test]
    fn edges_become_prefixes() {
        check("-10.0.1.1 10.0.1.0 -10.0.1.0 10.0.0.0 -0.0.0.0", Some("10.0.0.0/24 10.0.1.0"));
        check("128.0.0.0 -128.0.0.0 0.0.0.0", Some("0.0.0.0/1 128.0.0.0/1"));
        check("fd00::1 -fd00::2 ff00::", Some("fd00::1 ff00::/8"));
        check("10.0.0.0 -10.0.0.3", None);
        check("10.0.0.1 -10.0.0.3", None);
    }
}
