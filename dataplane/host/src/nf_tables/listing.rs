//! Asks the kernel for the tables of other programs. It never lists the rules of our own table, which can be large.

use std::collections::BTreeSet;
use std::io;
use std::net::IpAddr;

use appliance_resources::address::Family;
use appliance_resources::network::ContainerNetworks;
use rustix::net::{AddressFamily, SocketType, netdevice, socket};

use super::bans::ClientRules;
use super::container_networks::names_networks;
use super::expression::{Expression, Loaded, VALUE};
use super::numbers::{GET_CHAIN, GET_ELEMENTS, GET_RULE, GET_SETS, GET_TABLE, INET, RULE_CHAIN, TABLE};
use super::ruleset::{ELEMENTS, Hook, Object, Ruleset, SET_NAME, Table, TableId, table_of};
use super::sets::KEY;
use crate::netlink::wire::{Message, Writer, encode_address};
use crate::nf_tables::{NfTables, OWN_TABLE};

/// `NFTA_SET_USERDATA`.
const SET_USER_DATA: u16 = 13;
/// `NFTNL_UDATA_SET_KEY_TYPEOF` of libnftnl.
const KEY_DESCRIPTION: u8 = 3;

/// `NFTA_LIST_ELEM`.
const LIST_ELEMENT: u16 = 1;

/// Maximum number of attempts if a process commits between the listings of one ruleset.
const RULESET_ATTEMPTS: usize = 3;

impl NfTables {
    /// All other tables, with the elements of the sets that NAT and the policies for forwarded packets use.
    pub(crate) fn ruleset(&self) -> io::Result<Ruleset> {
        for _ in 1..RULESET_ATTEMPTS {
            let generation = self.generation()?;
            let ruleset = self.list_ruleset()?;
            if self.generation()? == generation {
                return Ok(ruleset);
            }
        }
        self.list_ruleset()
    }

    /// The other tables for one client. A set of sources can be very large, so the kernel is only asked whether it has the client.
    pub fn rules_for_client(&self, client: IpAddr) -> io::Result<ClientRules> {
        let (_, key) = encode_address(client);
        let mut ruleset = self.list_rules(OWN_TABLE)?;

        for id in Vec::from_iter(ruleset.tables.keys().cloned()) {
            ruleset.extend(self.list(GET_SETS, &id, None)?);

            let Some(table) = ruleset.tables.get_mut(&id) else { continue };
            let (of_sources, small) = filter_sets(table, Family::of_address(client));
            for (name, set) in table.sets.iter_mut().filter(|(name, _)| of_sources.contains(*name)) {
                let has_client = self.has_element(&id, name, &key)?;
                set.keep_only(has_client.then_some(&key));
            }
            for name in small {
                ruleset.extend(self.list(GET_ELEMENTS, &id, Some((SET_NAME, &name)))?);
            }
        }
        Ok(ClientRules { ruleset, client })
    }

    /// The networks of Docker and Podman. This lists only the rules of their chains.
    pub(crate) fn container_networks(&self) -> io::Result<ContainerNetworks> {
        let mut ruleset = self.list_chains(OWN_TABLE)?;

        let mut rules = Vec::new();
        for (id, table) in &ruleset.tables {
            for chain in table.chains.keys().filter(|chain| names_networks(&table.name, chain)) {
                rules.extend(self.list(GET_RULE, id, Some((RULE_CHAIN, chain)))?);
            }
        }
        ruleset.extend(rules);
        Ok(ruleset.container_networks())
    }

    /// The tables besides `inet own` with a rule or a chain policy that drops or rejects packets, for example `ip filter`.
    pub fn other_tables_that_drop(&self, own: &str) -> io::Result<BTreeSet<String>> {
        Ok(self.list_rules(own)?.tables_that_drop())
    }

    /// The tables with a set whose user data describes its key. nft writes that for each set from version 1.1.2 on.
    pub fn tables_with_described_sets(&self) -> io::Result<BTreeSet<String>> {
        let read = |answer: Message<'_>| {
            // The user data is a list of entries, each with one byte for its kind and one for its length.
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

    fn list_ruleset(&self) -> io::Result<Ruleset> {
        let mut ruleset = self.list_rules(OWN_TABLE)?;

        for id in Vec::from_iter(ruleset.tables.keys().cloned()) {
            ruleset.extend(self.list(GET_SETS, &id, None)?);

            // A verdict map leads to further chains, which can use further sets.
            let mut listed = BTreeSet::new();
            loop {
                let mut names = ruleset.tables.get(&id).map(needed_sets).unwrap_or_default();
                // Only the sets that have not been listed yet remain.
                names.retain(|name| listed.insert(name.clone()));
                if names.is_empty() {
                    break;
                }
                for name in names {
                    ruleset.extend(self.list(GET_ELEMENTS, &id, Some((SET_NAME, &name)))?);
                }
            }
        }
        Ok(ruleset)
    }

    fn list_rules(&self, own: &str) -> io::Result<Ruleset> {
        let mut ruleset = self.list_chains(own)?;

        for id in Vec::from_iter(ruleset.tables.keys().cloned()) {
            ruleset.extend(self.list(GET_RULE, &id, None)?);
        }
        Ok(ruleset)
    }

    fn list_chains(&self, own: &str) -> io::Result<Ruleset> {
        let of_others = |answer: Message<'_>| {
            Object::decode(answer).filter(|((family, name), _)| (*family, name.as_str()) != (INET, own))
        };

        let mut ruleset = Ruleset::new(interface_name);
        for kind in [GET_TABLE, GET_CHAIN] {
            ruleset.extend(self.dump(kind, |request| request.nfgen(0, 0), of_others)?);
        }
        Ok(ruleset)
    }

    fn has_element(&self, id: &TableId, set: &str, key: &[u8]) -> io::Result<bool> {
        let select = |request: &mut Writer| {
            request.nfgen(id.0, 0);
            request.text(TABLE, &id.1);
            request.text(SET_NAME, set);

            let nests = [ELEMENTS, LIST_ELEMENT, KEY].map(|kind| request.nest(kind));
            request.attribute(VALUE, key);
            nests.into_iter().rev().for_each(|nest| request.end(nest));
        };

        match self.socket().ask(GET_ELEMENTS, 0, select, |_| {}) {
            Ok(_) => Ok(true),
            // The key of a concatenation has another length.
            Err(error) if matches!(error.kind(), io::ErrorKind::NotFound | io::ErrorKind::InvalidInput) => {
                Ok(false)
            }
            Err(error) => Err(error),
        }
    }

    /// The objects of a table, or of one chain or set in it. There are none if it has just been deleted.
    fn list(&self, kind: u16, id: &TableId, part: Option<(u16, &str)>) -> io::Result<Vec<(TableId, Object)>> {
        let select = |request: &mut Writer| {
            request.nfgen(id.0, 0);
            request.text(TABLE, &id.1);
            if let Some((attribute, name)) = part {
                request.text(attribute, name);
            }
        };

        match self.dump(kind, select, Object::decode) {
            Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(Vec::new()),
            result => result,
        }
    }
}

/// The sets below the chains that the readers follow. Other sets, such as lists of banned addresses, can be very large.
fn needed_sets(table: &Table) -> Vec<String> {
    let followed =
        table.chains_below(|_, chain| chain.is_nat || (chain.drops && chain.hook() == Some(Hook::Forward)));
    let names = followed.values().flat_map(|chain| chain.rules.iter().flatten()).filter_map(Expression::set);

    let is_steady = |name: &&str| table.sets.get(*name).is_some_and(|set| !set.changes_by_itself());
    names.filter(is_steady).map(str::to_owned).collect()
}

/// Finds the sets that the filter chains of a table use. The first result has those of source addresses, which can be large. The second
/// has those of ports, interfaces and the like, which can be listed completely.
fn filter_sets(table: &Table, family: Family) -> (BTreeSet<String>, BTreeSet<String>) {
    let source =
        family.select(Loaded::Network { offset: 12, length: 4 }, Loaded::Network { offset: 8, length: 16 });
    let chains = table.chains_below(|_, chain| chain.hook().is_some() && !chain.is_nat);

    let mut of_sources = BTreeSet::new();
    let mut small = BTreeSet::new();
    // A rule loads a field of the packet, and its next expression searches a set for that field.
    for pair in chains.values().flat_map(|chain| &chain.rules).flat_map(|rule| rule.windows(2)) {
        let [Expression::Load { value, .. }, search] = pair else { continue };
        match (value, search) {
            (_, Expression::Lookup { set, .. }) if *value == source => drop(of_sources.insert(set.clone())),
            // Any other set for two or more bytes of the IP header, such as the destination address, is not read.
            (Loaded::Network { length: 2.., .. }, _) => {}
            _ => small.extend(search.set().map(str::to_owned)),
        }
    }
    (of_sources, small)
}

fn interface_name(index: u32) -> Option<String> {
    let socket = socket(AddressFamily::UNIX, SocketType::DGRAM, None).ok()?;
    netdevice::index_to_name(&socket, index).ok()
}
