//! Finds other tables of the host that can drop packets, or that an older nft cannot read.

use std::collections::{BTreeMap, BTreeSet};
use std::io;

use appliance_resources::host::other_firewalls::{DOCKER, LIBVIRT, owner_of, owner_of_chain};
use appliance_resources::network::docker::{self, Match, Networks};

use crate::netlink::wire::{Message, Writer, attribute, attributes, be32, text};
use crate::nf_tables::{GET_RULE, INET, NEW_RULE, NfTables, RULE_CHAIN, SUBSYSTEM, docker_matches};

// Constants of the kernel, from `linux/netfilter/nf_tables.h`.

/// `NFT_MSG_GETCHAIN`.
pub const GET_CHAIN: u16 = SUBSYSTEM << 8 | 4;
/// `NFT_MSG_NEWCHAIN`.
const NEW_CHAIN: u16 = SUBSYSTEM << 8 | 3;
/// `NFT_MSG_GETSET`.
pub const GET_SETS: u16 = SUBSYSTEM << 8 | 10;
/// `NFTA_SET_USERDATA`.
const SET_USER_DATA: u16 = 13;
/// `NFTNL_UDATA_SET_KEY_TYPEOF` of libnftnl.
const KEY_DESCRIPTION: u8 = 3;
/// `NFTA_CHAIN_TABLE`, `NFTA_RULE_TABLE` and `NFTA_SET_TABLE`.
pub const TABLE: u16 = 1;
/// `NFTA_CHAIN_NAME`.
pub(crate) const CHAIN_NAME: u16 = 3;
/// `NFTA_CHAIN_POLICY`.
pub const CHAIN_POLICY: u16 = 5;
/// `NFTA_RULE_EXPRESSIONS`.
pub const RULE_EXPRESSIONS: u16 = 4;
/// `NFTA_EXPR_NAME` and `NFTA_TARGET_NAME`.
const NAME: u16 = 1;
/// `NFTA_EXPR_DATA`, `NFTA_IMMEDIATE_DATA` and `NFTA_DATA_VERDICT`.
const DATA: u16 = 2;
/// `NFTA_VERDICT_CODE`.
pub const VERDICT_CODE: u16 = 1;
/// `NF_DROP`.
pub(super) const DROP: u32 = 0;

/// What else on the host can drop packets.
#[derive(Clone, Default)]
pub(crate) struct OtherFilters {
    /// The firewalls. Programs such as Docker and fail2ban do not count.
    pub(crate) firewalls: BTreeSet<String>,
    /// The programs that drop forwarded packets which are not for their own guests.
    pub(crate) forward_filters: BTreeSet<String>,
}

/// A table of another program.
struct OtherTable {
    family: u8,
    name: String,
    /// Each chain, and whether its policy drops packets.
    chains: BTreeMap<String, bool>,
    /// The rules that drop or reject packets, each with its chain.
    drops: Vec<(String, Vec<Match>)>,
}

impl NfTables {
    /// The tables besides `inet own` with a rule or a chain policy that drops or rejects packets, for example `ip filter`.
    pub fn other_tables_that_drop(&self, own: &str) -> io::Result<BTreeSet<String>> {
        let read = |answer: Message<'_>| {
            let drops = match answer.kind {
                NEW_CHAIN => answer.attribute(CHAIN_POLICY).and_then(be32) == Some(DROP),
                NEW_RULE => answer.attribute(RULE_EXPRESSIONS).is_some_and(has_drop),
                _ => false,
            };
            table_of(&answer).filter(|table| drops && table.strip_prefix("inet ") != Some(own))
        };
        let [chains, rules] =
            [GET_CHAIN, GET_RULE].map(|kind| self.dump(kind, |request| request.nfgen(0, 0), read));
        Ok(chains?.into_iter().chain(rules?).collect())
    }

    /// What can drop packets besides `inet own`.
    pub(crate) fn other_firewalls(&self, own: &str) -> io::Result<OtherFilters> {
        let tables = self.other_tables(own)?;
        let networks = self.docker_networks(&tables)?;

        let mut found = OtherFilters::default();
        for OtherTable { family, name, chains, drops } in tables {
            let mut dropping = BTreeSet::new();
            for (chain, matches) in drops {
                if !networks.as_ref().is_some_and(|networks| networks.is_isolation(&name, &chain, matches)) {
                    dropping.insert(chain);
                }
            }
            if dropping.iter().any(|chain| owner_of_chain(&name, chain) == Some(LIBVIRT)) {
                found.forward_filters.insert(LIBVIRT.to_owned());
            }

            for (chain, _) in chains.iter().filter(|(_, drops)| **drops) {
                if chain == docker::POLICY_CHAIN && chains.contains_key(docker::MAIN_CHAIN) {
                    found.forward_filters.insert(DOCKER.to_owned());
                } else {
                    dropping.insert(chain.clone());
                }
            }

            dropping.retain(|chain| owner_of_chain(&name, chain).is_none());
            if dropping.iter().any(|chain| chain.starts_with("ufw")) {
                found.firewalls.insert("ufw".to_owned());
            } else if !dropping.is_empty() {
                found.firewalls.insert(format!("table {} {name}", family_name(family)));
            }
        }
        Ok(found)
    }

    fn other_tables(&self, own: &str) -> io::Result<Vec<OtherTable>> {
        let read_chain = |answer: Message<'_>| {
            let family = *answer.payload.first()?;
            let table = text(answer.attribute(TABLE)?);
            let drops = answer.attribute(CHAIN_POLICY).and_then(be32) == Some(DROP);
            (table != own).then_some(((family, table), (text(answer.attribute(CHAIN_NAME)?), drops)))
        };
        let mut by_table: BTreeMap<_, BTreeMap<String, bool>> = BTreeMap::new();
        for (table, chain) in self.dump(GET_CHAIN, |request| request.nfgen(0, 0), read_chain)? {
            by_table.entry(table).or_default().extend([chain]);
        }

        let read_drop = |rule: Message<'_>| {
            let expressions = rule.attribute(RULE_EXPRESSIONS).filter(|expressions| has_drop(expressions))?;
            Some((text(rule.attribute(RULE_CHAIN)?), docker_matches::read(expressions)))
        };
        let mut tables = Vec::new();
        for ((family, name), chains) in by_table {
            let drops = self.dump(GET_RULE, |request| select_table(request, family, &name), read_drop)?;
            tables.push(OtherTable { family, name, chains, drops });
        }
        Ok(tables)
    }

    /// `None` on a host without Docker.
    fn docker_networks(&self, tables: &[OtherTable]) -> io::Result<Option<Networks>> {
        if !tables.iter().any(|table| table.chains.contains_key(docker::MAIN_CHAIN)) {
            return Ok(None);
        }

        let read = |rule: Message<'_>| rule.attribute(RULE_EXPRESSIONS).map(docker_matches::read);
        let mut rules = Vec::new();
        for table in tables {
            for chain in table.chains.keys().filter(|chain| owner_of(chain) == Some(DOCKER)) {
                let select_chain = |request: &mut Writer| {
                    select_table(request, table.family, &table.name);
                    request.text(RULE_CHAIN, chain);
                };
                rules.extend(self.dump(GET_RULE, select_chain, read)?);
            }
        }
        Ok(Some(Networks::new(rules.into_iter().flatten())))
    }

    /// The tables with a set whose user data describes its key. nft writes that for each set from version 1.1.2 on.
    pub fn tables_with_described_sets(&self) -> io::Result<BTreeSet<String>> {
        let read = |answer: Message<'_>| {
            let mut data = answer.attribute(SET_USER_DATA)?;
            while let [kind, length, rest @ ..] = data {
                if *kind == KEY_DESCRIPTION {
                    return table_of(&answer);
                }
                data = rest.get(usize::from(*length)..)?;
            }
            None
        };
        Ok(self.dump(GET_SETS, |request| request.nfgen(0, 0), read)?.into_iter().collect())
    }
}

pub(super) fn select_table(request: &mut Writer, family: u8, name: &str) {
    request.nfgen(family, 0);
    request.text(TABLE, name);
}

/// The table of an object as nft names it, for example `ip filter`.
pub fn table_of(answer: &Message<'_>) -> Option<String> {
    Some(format!("{} {}", family_name(*answer.payload.first()?), text(answer.attribute(TABLE)?)))
}

/// Whether one of the expressions drops or rejects the packet.
pub fn has_drop(expressions: &[u8]) -> bool {
    attributes(expressions).any(|(_, expression)| {
        let data = attribute(expression, DATA).unwrap_or_default();
        match attribute(expression, NAME).map(text).as_deref() {
            Some("reject") => true,
            Some("immediate") => {
                let verdict = attribute(data, DATA).and_then(|value| attribute(value, DATA));
                verdict.and_then(|verdict| attribute(verdict, VERDICT_CODE)).and_then(be32) == Some(DROP)
            }
            // Written by iptables-nft.
            Some("target") => {
                attribute(data, NAME).is_some_and(|name| matches!(&text(name)[..], "DROP" | "REJECT"))
            }
            _ => false,
        }
    })
}

/// The name that nft uses for a family.
pub fn family_name(family: u8) -> &'static str {
    match family {
        INET => "inet",
        2 => "ip",
        3 => "arp",
        5 => "netdev",
        7 => "bridge",
        10 => "ip6",
        _ => "unknown",
    }
}
