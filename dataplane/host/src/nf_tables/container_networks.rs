//! Reads which networks Docker and Podman have, from the chains that only these programs write.

use std::net::IpAddr;

use appliance_resources::host::other_firewalls::{DOCKER, owner_of};
use appliance_resources::network::ContainerNetworks;
use appliance_resources::network::docker::Match;

use super::docker_matches;
use super::expression::{Expression, Loaded};
use super::ruleset::Ruleset;

/// Where a chain names networks.
enum Evidence {
    /// In its own name, as with Docker's backend for nftables.
    Bridge(String),
    /// In the interfaces of its rules.
    Interfaces,
    /// In the sources of its rules.
    Subnets,
}

impl Ruleset {
    /// The bridges and subnets that these chains name. Docker has its rules even for a network without containers, and Podman creates
    /// them together with the bridge.
    pub(super) fn container_networks(&self) -> ContainerNetworks {
        let mut found = ContainerNetworks::default();
        for table in self.tables.values() {
            for (name, chain) in &table.chains {
                let rules = chain.rules.iter().map(Vec::as_slice);
                match Evidence::of(&table.name, name) {
                    Some(Evidence::Bridge(name)) => found.bridges.extend([name]),
                    Some(Evidence::Interfaces) => found.bridges.extend(rules.filter_map(bridge)),
                    Some(Evidence::Subnets) => found.subnets.extend(rules.filter_map(subnet)),
                    None => {}
                }
            }
        }
        found
    }
}

/// Whether the rules of a chain name networks.
pub(super) fn names_networks(table: &str, chain: &str) -> bool {
    matches!(Evidence::of(table, chain), Some(Evidence::Interfaces | Evidence::Subnets))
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

fn bridge(rule: &[Expression]) -> Option<String> {
    docker_matches::read(rule).into_iter().find_map(|condition| match condition {
        Match::Leaving(name) | Match::NotArriving(name) => Some(name),
        _ => None,
    })
}

/// The value with which a rule compares the IPv4 source. It has only the first bytes if the prefix ends with a byte.
fn subnet(rule: &[Expression]) -> Option<IpAddr> {
    let mut has_source = false;
    for expression in rule {
        match expression {
            Expression::Load { value, .. } => {
                has_source = matches!(value, Loaded::Network { offset: 12, .. })
            }
            Expression::Compare { value, .. } if has_source => {
                let mut address = [0_u8; 4];
                address.get_mut(..value.len())?.copy_from_slice(value);
                return Some(address.into());
            }
            _ => {}
        }
    }
    None
}
