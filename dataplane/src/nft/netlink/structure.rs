//! Lists the chains, rules, sets and maps of a table, without members.
//!
//! nft cannot do this reliably: it restarts its listing after each commit of any process. So it never finishes listing a large policy
//! while another table keeps changing.

use std::io;

use appliance_host::netlink::wire::{Message, attribute, be32, text};
use appliance_host::nf_tables::{CHAIN_POLICY, GET_CHAIN, GET_RULE, GET_SETS, SUBSYSTEM, TABLE};

use crate::nft::actual::{Actual, ActualHook, ActualRule, ActualSet};
use crate::nft::fingerprint::Fingerprint;
use crate::nft::netlink::handles::rule_handle;
use crate::nft::netlink::{Netlink, comment, name_table};
use crate::nft::packet_key::PACKET_KEYS_MAX;
use crate::nft::ruleset::{
    DEFAULT_DYNAMIC_SIZE, Elements, Family, Hook, HookPoint, Set, SetKind, VerdictMap,
};
use crate::nft::script::set_types;

// Constants of the kernel, from `linux/netfilter/nf_tables.h`.
const GET_OBJECTS: u16 = SUBSYSTEM << 8 | 19;
const GET_FLOWTABLES: u16 = SUBSYSTEM << 8 | 23;
pub(super) const CHAIN_NAME: u16 = 3;
pub(super) const CHAIN_HOOK: u16 = 4;
pub(super) const CHAIN_TYPE: u16 = 7;
const CHAIN_FLAGS: u16 = 10;
/// The chain is part of a rule, as in `jump { accept; }`.
const CHAIN_BINDING: u32 = 4;
const HOOK_NUMBER: u16 = 1;
const HOOK_PRIORITY: u16 = 2;
const ACCEPT: u32 = 1;
pub(super) const SET_NAME: u16 = 2;
pub(super) const SET_FLAGS: u16 = 3;
const SET_KEY_TYPE: u16 = 4;
const SET_DATA_TYPE: u16 = 6;
const SET_DESCRIPTION: u16 = 9;
const SET_TIMEOUT: u16 = 11;
const DESCRIPTION_SIZE: u16 = 1;
const ANONYMOUS: u32 = 0x01;
const INTERVAL: u32 = 0x04;
const MAP: u32 = 0x08;
const TIMED: u32 = 0x10;
pub(super) const DYNAMIC: u32 = 0x20;
const OBJECT_MAP: u32 = 0x40;
const VERDICT_TYPE: u32 = 0xffff_ff00;

// The numbers that nft gives to the types of keys. Each part of a concatenation has six bits.
const FAMILY_TYPE: u32 = 2;
const IPV4_TYPE: u32 = 7;
const IPV6_TYPE: u32 = 8;
const PROTOCOL_TYPE: u32 = 12;
const PORT_TYPE: u32 = 13;
const PROTOCOL_PORT_TYPE: u32 = PROTOCOL_TYPE << 6 | PORT_TYPE;
const IPV4_PORT_TYPE: u32 = IPV4_TYPE << 12 | PROTOCOL_PORT_TYPE;
const IPV6_PORT_TYPE: u32 = IPV6_TYPE << 12 | PROTOCOL_PORT_TYPE;
const INTERFACE_TYPE: u32 = 41;

/// A set or a map, without its members.
#[derive(PartialEq)]
struct Declaration {
    name: String,
    flags: u32,
    key_type: u32,
    data_type: Option<u32>,
    size: Option<usize>,
    has_default_timeout: bool,
}

impl Netlink {
    /// The table without members. `None` if it has objects such as quotas, whose kinds only nft can name.
    pub(crate) fn structure(&self, table: &str) -> io::Result<Option<Actual>> {
        if self.flags(table)?.is_none() {
            return Ok(Some(Actual::default()));
        }
        for kind in [GET_OBJECTS, GET_FLOWTABLES] {
            if !self.dump_table(kind, table, |_| Some(()))?.is_empty() {
                return Ok(None);
            }
        }
        let mut actual = Actual { table: true, ..Actual::default() };
        for (name, hook) in self.dump_table(GET_CHAIN, table, chain)? {
            actual.chains.entry(name).or_default().hook = hook;
        }
        for (name, rule) in self.dump_table(GET_RULE, table, rule)? {
            if let Some(chain) = actual.chains.get_mut(&name) {
                chain.rules.push(rule);
            }
        }
        for declared in self.dump_table(GET_SETS, table, declaration)? {
            if declared.flags & (MAP | OBJECT_MAP) == 0 {
                let set = declared.empty_set().map_or(ActualSet::Unknown, ActualSet::Known);
                actual.sets.insert(declared.name, set);
            } else {
                let map = declared.is_verdict_map().then(VerdictMap::new);
                actual.maps.insert(declared.name, map);
            }
        }
        Ok(Some(actual))
    }

    /// Lists the objects of one kind in a table. It filters the result, because the kernel ignores the name of the table in a request
    /// for chains.
    fn dump_table<T: PartialEq>(
        &self,
        kind: u16,
        table: &str,
        read: impl Fn(&Message<'_>) -> Option<T>,
    ) -> io::Result<Vec<T>> {
        let read_own = |answer: Message<'_>| {
            if text(answer.attribute(TABLE)?) != table {
                return None;
            }
            read(&answer)
        };
        self.tables.dump(kind, |request| name_table(request, table), read_own)
    }
}

fn chain(message: &Message<'_>) -> Option<(String, ActualHook)> {
    if message.attribute(CHAIN_FLAGS).and_then(be32).unwrap_or_default() & CHAIN_BINDING != 0 {
        return None;
    }
    let hook = match message.attribute(CHAIN_HOOK) {
        None => ActualHook::None,
        Some(hook) => own_hook(message, hook).map_or(ActualHook::Unknown, ActualHook::Known),
    };
    Some((text(message.attribute(CHAIN_NAME)?), hook))
}

/// `None` for a base chain that this program never creates.
fn own_hook(chain: &Message<'_>, hook: &[u8]) -> Option<Hook> {
    if be32(chain.attribute(CHAIN_POLICY)?)? != ACCEPT {
        return None;
    }
    let (point, priority) = hook_place(hook)?;
    Hook::of_type(&text(chain.attribute(CHAIN_TYPE)?), point, priority)
}

/// The hook and the priority of a base chain for IP packets.
pub(super) fn hook_place(hook: &[u8]) -> Option<(HookPoint, i32)> {
    let point = match be32(attribute(hook, HOOK_NUMBER)?)? {
        0 => HookPoint::Prerouting,
        1 => HookPoint::Input,
        2 => HookPoint::Forward,
        3 => HookPoint::Output,
        4 => HookPoint::Postrouting,
        _ => return None,
    };
    Some((point, be32(attribute(hook, HOOK_PRIORITY)?)?.cast_signed()))
}

/// A rule and the name of its chain.
fn rule(message: &Message<'_>) -> Option<(String, ActualRule)> {
    let (chain, handle) = rule_handle(message)?;
    match comment(message).as_deref().and_then(Fingerprint::parse) {
        Some(fingerprint) => Some((chain, ActualRule::Listed { fingerprint, handle })),
        None => Some((chain, ActualRule::Unknown)),
    }
}

/// `None` for a set that is part of a rule.
fn declaration(message: &Message<'_>) -> Option<Declaration> {
    let flags = message.attribute(SET_FLAGS).and_then(be32).unwrap_or_default();
    if flags & ANONYMOUS != 0 {
        return None;
    }
    let description = message.attribute(SET_DESCRIPTION).unwrap_or_default();
    Some(Declaration {
        name: text(message.attribute(SET_NAME)?),
        flags,
        key_type: be32(message.attribute(SET_KEY_TYPE)?)?,
        data_type: message.attribute(SET_DATA_TYPE).and_then(be32),
        size: attribute(description, DESCRIPTION_SIZE).and_then(be32).map(|size| size as usize),
        has_default_timeout: message.attribute(SET_TIMEOUT).is_some(),
    })
}

/// The number that nft gives to the concatenated key of such a set.
fn packet_key_type(kind: SetKind) -> u32 {
    let number = |name| match name {
        "ipv4_addr" => IPV4_TYPE,
        "ipv6_addr" => IPV6_TYPE,
        "inet_proto" => PROTOCOL_TYPE,
        _ => PORT_TYPE,
    };
    set_types(kind).iter().fold(0, |joined, name| joined << 6 | number(*name))
}

impl Declaration {
    /// `None` for a set that this program never creates.
    fn empty_set(&self) -> Option<Set> {
        // The kernel gives its default size to a dynamic set that was declared without one.
        let has_default_size = self.flags & DYNAMIC != 0 && self.size == Some(DEFAULT_DYNAMIC_SIZE);
        let size = if has_default_size { None } else { self.size };

        let kind = match (self.key_type, self.flags & !TIMED) {
            (_, DYNAMIC) if size == Some(PACKET_KEYS_MAX) => {
                SetKind::of_packets().find(|kind| packet_key_type(*kind) == self.key_type)?
            }
            (IPV4_TYPE, 0) => SetKind::Addresses(Family::V4),
            (IPV6_TYPE, 0) => SetKind::Addresses(Family::V6),
            (IPV4_TYPE, INTERVAL) => SetKind::Nets(Family::V4),
            (IPV6_TYPE, INTERVAL) => SetKind::Nets(Family::V6),
            (IPV4_TYPE, DYNAMIC) if size.is_none() => SetKind::Learned(Family::V4),
            (IPV6_TYPE, DYNAMIC) if size.is_none() => SetKind::Learned(Family::V6),
            (IPV4_TYPE, DYNAMIC) => SetKind::Sources(Family::V4),
            (IPV6_TYPE, DYNAMIC) => SetKind::Sources(Family::V6),
            (IPV4_PORT_TYPE, 0) => SetKind::AddressPorts(Family::V4),
            (IPV6_PORT_TYPE, 0) => SetKind::AddressPorts(Family::V6),
            (PROTOCOL_PORT_TYPE, 0) => SetKind::ProtocolPorts,
            (FAMILY_TYPE, 0) => SetKind::Families,
            (FAMILY_TYPE, DYNAMIC) => SetKind::RecordedFamilies,
            _ => return None,
        };
        if self.has_default_timeout || size != kind.declared_size() {
            return None;
        }
        Some(Set { timed: self.flags & TIMED != 0, ..Set::new(kind, Elements::new()) })
    }

    fn is_verdict_map(&self) -> bool {
        self.flags == MAP
            && self.key_type == INTERFACE_TYPE
            && self.data_type == Some(VERDICT_TYPE)
            && self.size.is_none()
    }
}
