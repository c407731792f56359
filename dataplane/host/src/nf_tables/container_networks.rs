//! Reads which networks Docker and Podman have, from the chains that only these programs write.

use std::io;
use std::net::IpAddr;

use appliance_resources::host::other_firewalls::{DOCKER, owner_of};
use appliance_resources::network::ContainerNetworks;
use appliance_resources::network::docker::Match;

use super::other_tables::{CHAIN_NAME, GET_CHAIN, RULE_EXPRESSIONS, TABLE, select_table};
use crate::netlink::wire::{Message, Writer, attribute, attributes, be32, text};
use crate::nf_tables::{GET_RULE, NfTables, RULE_CHAIN, docker_matches};

/// Where a chain names networks.
#[derive(PartialEq)]
enum Evidence {
    /// In its own name, as with Docker's backend for nftables.
    Bridge(String),
    /// In the interfaces of its rules.
    Interfaces,
    /// In the sources of its rules.
    Subnets,
}

impl NfTables {
    /// Docker has these rules also for a network without containers. Podman creates them together with the bridge.
    pub(crate) fn container_networks(&self) -> io::Result<ContainerNetworks> {
        let read_chain = |answer: Message<'_>| {
            let table = text(answer.attribute(TABLE)?);
            let chain = text(answer.attribute(CHAIN_NAME)?);
            Some((Evidence::of(&table, &chain)?, *answer.payload.first()?, table, chain))
        };

        let mut found = ContainerNetworks::default();
        for (evidence, family, table, chain) in
            self.dump(GET_CHAIN, |request| request.nfgen(0, 0), read_chain)?
        {
            let select = |request: &mut Writer| {
                select_table(request, family, &table);
                request.text(RULE_CHAIN, &chain);
            };
            match evidence {
                Evidence::Bridge(name) => found.bridges.extend([name]),
                Evidence::Interfaces => {
                    found.bridges.extend(self.dump(GET_RULE, select, |rule| bridge(&rule))?)
                }
                Evidence::Subnets => found.subnets.extend(self.dump(GET_RULE, select, |rule| subnet(&rule))?),
            }
        }
        Ok(found)
    }
}

impl Evidence {
    fn of(table: &str, chain: &str) -> Option<Evidence> {
        match (table, chain) {
            ("docker-bridges", _) => {
                Some(Evidence::Bridge(chain.strip_prefix("filter-forward-in__")?.to_owned()))
            }
            ("filter", "NETAVARK_FORWARD") | ("netavark", "FORWARD") => Some(Evidence::Subnets),
            ("filter", "NETAVARK_ISOLATION_3") | ("netavark", "NETAVARK-ISOLATION-3") => {
                Some(Evidence::Interfaces)
            }
            ("filter" | "nat", _) if owner_of(chain) == Some(DOCKER) => Some(Evidence::Interfaces),
            _ => None,
        }
    }
}

fn bridge(rule: &Message<'_>) -> Option<String> {
    docker_matches::read(rule.attribute(RULE_EXPRESSIONS)?).into_iter().find_map(
        |condition| match condition {
            Match::Leaving(name) | Match::NotArriving(name) => Some(name),
            _ => None,
        },
    )
}

/// The value with which a rule compares the IPv4 source. It has only the first bytes if the prefix ends with a byte.
fn subnet(rule: &Message<'_>) -> Option<IpAddr> {
    let mut has_source = false;
    for (_, expression) in attributes(rule.attribute(RULE_EXPRESSIONS)?) {
        let data = attribute(expression, 2).unwrap_or_default();
        let number = |kind| attribute(data, kind).and_then(be32);

        match text(attribute(expression, 1)?).as_str() {
            // The source is at offset 12 of the network header.
            "payload" => has_source = number(2) == Some(1) && number(3) == Some(12),
            "cmp" if has_source => {
                let value = attribute(attribute(data, 3)?, 1)?;
                let mut address = [0_u8; 4];
                address.get_mut(..value.len())?.copy_from_slice(value);
                return Some(address.into());
            }
            _ => {}
        }
    }
    None
}
