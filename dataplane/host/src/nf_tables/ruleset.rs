//! An in-memory copy of the nftables tables of other programs, built from the kernel's netlink messages. `listing` fills it, and the other
//! files of this folder analyse it without asking the kernel.

use std::collections::{BTreeMap, BTreeSet};

use appliance_resources::address::Family;
use appliance_resources::compact::CompactSort;

use super::expression::Expression;
use super::fields::InterfaceNames;
use super::numbers::{
    CHAIN_NAME, CHAIN_POLICY, DORMANT, INET, IPV4, IPV6, NEW_RULE, RULE_CHAIN, RULE_HANDLE, SUBSYSTEM, TABLE,
};
use super::sets::{Entry, Set};
use crate::netlink::wire::{Message, attribute, be32, be64, text};

/// The messages `NFT_MSG_NEW*`.
const NEW_TABLE: u16 = SUBSYSTEM << 8;
const NEW_CHAIN: u16 = SUBSYSTEM << 8 | 3;
const NEW_SET: u16 = SUBSYSTEM << 8 | 9;
const NEW_ELEMENTS: u16 = SUBSYSTEM << 8 | 12;

/// `NFTA_TABLE_FLAGS`.
const TABLE_FLAGS: u16 = 2;
/// `NFTA_CHAIN_HOOK`, `NFTA_CHAIN_TYPE`, `NFTA_HOOK_HOOKNUM` and `NFTA_HOOK_PRIORITY`.
const CHAIN_HOOK: u16 = 4;
const CHAIN_TYPE: u16 = 7;
const HOOK_NUMBER: u16 = 1;
const HOOK_PRIORITY: u16 = 2;
/// `NFTA_SET_NAME` and `NFTA_SET_ELEM_LIST_SET`.
pub(super) const SET_NAME: u16 = 2;
/// `NFTA_SET_FLAGS` and `NFTA_SET_ELEM_LIST_ELEMENTS`.
const SET_FLAGS: u16 = 3;
pub(super) const ELEMENTS: u16 = 3;
/// `NF_DROP`.
const DROP: u32 = 0;

/// Upper limit for nested jumps in a search. The kernel has such a limit too, but rules that change while they are read could exceed it.
pub(super) const DEPTH_MAX: usize = 16;

/// The number of a family, and the name of a table.
pub(super) type TableId = (u8, String);

/// The tables of other programs.
pub(crate) struct Ruleset {
    pub(super) tables: BTreeMap<TableId, Table>,
    interface_names: InterfaceNames,
}

/// One table.
pub(super) struct Table {
    pub(super) family: u8,
    pub(super) name: String,
    is_dormant: bool,
    pub(super) chains: BTreeMap<String, Chain>,
    pub(super) sets: BTreeMap<String, Set>,
    pub(super) interface_names: InterfaceNames,
}

/// One chain.
#[derive(Debug, PartialEq)]
pub(super) struct Chain {
    /// The hook of a base chain for IP packets, and its priority there.
    pub(super) place: Option<(Hook, i32)>,
    pub(super) is_nat: bool,
    /// Whether its policy is `drop`.
    pub(super) drops: bool,
    pub(super) rules: Vec<Vec<Expression>>,
    /// The handle of each rule.
    pub(super) handles: Vec<u64>,
}

/// A place on the path of an IP packet.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Hook {
    Prerouting,
    Input,
    Forward,
    Output,
    Postrouting,
}

/// A chain at a hook.
pub(super) struct BaseChain<'a> {
    pub(super) table: &'a Table,
    pub(super) name: &'a str,
    pub(super) chain: &'a Chain,
}

/// What one message of a listing describes.
#[derive(Debug, PartialEq)]
pub(super) enum Object {
    Table {
        is_dormant: bool,
    },
    Chain(String, Chain),
    /// The chain, the handle, and the expressions without counters. So two listings of an unchanged chain are equal.
    Rule(String, u64, Vec<Expression>),
    /// The name and the flags.
    Set(String, u32),
    Elements(String, Vec<Entry>),
}

impl Ruleset {
    pub(super) fn new(interface_names: InterfaceNames) -> Ruleset {
        Ruleset { tables: BTreeMap::new(), interface_names }
    }

    /// Adds the objects of a listing. An object is ignored unless its table, chain or set has come before it.
    pub(super) fn extend(&mut self, objects: impl IntoIterator<Item = (TableId, Object)>) {
        // The elements of one set can come in several messages.
        let mut entries: BTreeMap<(TableId, String), Vec<Entry>> = BTreeMap::new();

        for (id, object) in objects {
            match (object, self.tables.get_mut(&id)) {
                (Object::Table { is_dormant }, _) => self.add_table(id, is_dormant),
                (_, None) => {}
                (Object::Chain(name, chain), Some(table)) => drop(table.chains.insert(name, chain)),
                (Object::Set(name, flags), Some(table)) => drop(table.sets.insert(name, Set::new(flags))),
                (Object::Elements(set, some), _) => entries.entry((id, set)).or_default().extend(some),
                (Object::Rule(chain, handle, expressions), Some(table)) => {
                    if let Some(chain) = table.chains.get_mut(&chain) {
                        chain.rules.push(expressions);
                        chain.handles.push(handle);
                    }
                }
            }
        }

        for ((id, name), all) in entries {
            if let Some(set) = self.tables.get_mut(&id).and_then(|table| table.sets.get_mut(&name)) {
                set.fill(all);
            }
        }
    }

    /// The chains that an IP packet meets at a hook, in their order.
    pub(super) fn base_chains(&self, hook: Hook) -> Vec<BaseChain<'_>> {
        let mut bases = Vec::new();
        for table in self.tables.values().filter(|table| !table.is_dormant) {
            let at_hook = table.chains.iter().filter(|(_, chain)| chain.hook() == Some(hook));
            bases.extend(at_hook.map(|(name, chain)| BaseChain { table, name, chain }));
        }

        bases.compact_sort_by_key(|base| base.chain.place.map(|(_, priority)| priority));
        bases
    }

    pub(super) fn add_table(&mut self, (family, name): TableId, is_dormant: bool) {
        let table = Table {
            family,
            name: name.clone(),
            is_dormant,
            chains: BTreeMap::new(),
            sets: BTreeMap::new(),
            interface_names: self.interface_names,
        };
        self.tables.insert((family, name), table);
    }
}

impl Table {
    /// Its name with its family, for example `ip nat`.
    pub(super) fn label(&self) -> String {
        format!("{} {}", family_name(self.family), self.name)
    }

    /// The IP versions of its packets.
    pub(super) fn ip_families(&self) -> &'static [Family] {
        match self.family {
            IPV4 => &[Family::V4],
            IPV6 => &[Family::V6],
            _ => &Family::ALL,
        }
    }

    /// The chains that `is_start` selects, and all chains to which they lead.
    pub(super) fn chains_below(&self, is_start: impl Fn(&str, &Chain) -> bool) -> BTreeMap<&str, &Chain> {
        let starts = self.chains.iter().filter(|(name, chain)| is_start(name, chain));
        let mut pending = Vec::from_iter(starts.map(|(name, _)| name.as_str()));

        let mut found = BTreeMap::new();
        let mut visited_sets = BTreeSet::new();
        while let Some(name) = pending.pop() {
            let Some(chain) = self.chains.get(name) else { continue };
            if found.insert(name, chain).is_some() {
                continue;
            }

            for expression in chain.rules.iter().flatten() {
                // The elements of a verdict map lead to chains too. Each map is read once.
                if let Some(set_name) = expression.set()
                    && visited_sets.insert(set_name)
                    && let Some(set) = self.sets.get(set_name)
                {
                    pending.extend(set.chains());
                }
                pending.extend(expression.chain());
            }
        }
        found
    }
}

impl Chain {
    pub(super) fn hook(&self) -> Option<Hook> {
        self.place.map(|(hook, _)| hook)
    }

    pub(super) fn with_handles(&self) -> impl Iterator<Item = (u64, &[Expression])> {
        self.handles.iter().copied().zip(self.rules.iter().map(Vec::as_slice))
    }

    fn decode(family: u8, message: &Message<'_>) -> Chain {
        use Hook::{Forward, Input, Output, Postrouting, Prerouting};

        let place = |encoded| {
            let number = be32(attribute(encoded, HOOK_NUMBER)?)?;
            let hook = *[Prerouting, Input, Forward, Output, Postrouting].get(number as usize)?;
            Some((hook, be32(attribute(encoded, HOOK_PRIORITY)?)?.cast_signed()))
        };
        let is_for_ip = [INET, IPV4, IPV6].contains(&family);

        Chain {
            place: message.attribute(CHAIN_HOOK).filter(|_| is_for_ip).and_then(place),
            is_nat: message.attribute(CHAIN_TYPE).is_some_and(|kind| text(kind) == "nat"),
            drops: message.attribute(CHAIN_POLICY).and_then(be32) == Some(DROP),
            rules: Vec::new(),
            handles: Vec::new(),
        }
    }
}

impl Object {
    /// The object in a message, with its table.
    pub(super) fn decode(message: Message<'_>) -> Option<(TableId, Object)> {
        let family = *message.payload.first()?;
        let name = |kind| message.attribute(kind).map(text);

        let object = match message.kind {
            NEW_TABLE => Object::Table { is_dormant: table_flags(&message) & DORMANT != 0 },
            NEW_CHAIN => Object::Chain(name(CHAIN_NAME)?, Chain::decode(family, &message)),
            NEW_SET => Object::Set(name(SET_NAME)?, message.attribute(SET_FLAGS).and_then(be32).unwrap_or(0)),
            NEW_ELEMENTS => Object::Elements(
                name(SET_NAME)?,
                Entry::all_in(message.attribute(ELEMENTS).unwrap_or_default()),
            ),
            NEW_RULE => {
                let mut expressions = Expression::all_of(&message);
                expressions.retain(|expression| !matches!(expression, Expression::Counter { .. }));
                let handle = message.attribute(RULE_HANDLE).and_then(be64).unwrap_or_default();
                Object::Rule(name(RULE_CHAIN)?, handle, expressions)
            }
            _ => return None,
        };
        Some(((family, name(TABLE)?), object))
    }
}

/// The flags in the answer about a table.
pub fn table_flags(message: &Message<'_>) -> u32 {
    message.attribute(TABLE_FLAGS).and_then(be32).unwrap_or_default()
}

/// The table of an object as nft names it, for example `ip filter`.
pub fn table_of(answer: &Message<'_>) -> Option<String> {
    Some(format!("{} {}", family_name(*answer.payload.first()?), text(answer.attribute(TABLE)?)))
}

/// The name that nft uses for a family.
pub fn family_name(family: u8) -> &'static str {
    match family {
        INET => "inet",
        IPV4 => "ip",
        3 => "arp",
        5 => "netdev",
        7 => "bridge",
        IPV6 => "ip6",
        _ => "unknown",
    }
}
