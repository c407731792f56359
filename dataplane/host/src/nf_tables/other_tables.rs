//! Finds out what else on this host can drop packets: other firewalls, such as ufw, and the forward filters of Docker and libvirt.
//!
//! A *forward filter* drops only forwarded packets that are not for the containers or virtual machines of its program. A *firewall* is a
//! table with a dropping chain that belongs to no known program, such as Docker or fail2ban.

use std::collections::BTreeSet;

use appliance_resources::host::other_firewalls::{DOCKER, LIBVIRT, owner_of, owner_of_chain};
use appliance_resources::network::docker::{self, Networks};

use super::docker_matches;
use super::expression::Expression;
use super::ruleset::{Chain, Ruleset, Table};

/// What else on the host can drop packets.
#[derive(Clone, Debug, Default)]
pub(crate) struct OtherFilters {
    /// The firewalls. Programs such as Docker and fail2ban do not count.
    pub(crate) firewalls: BTreeSet<String>,
    /// The programs that drop forwarded packets unless they are for their own containers or virtual machines.
    pub(crate) forward_filters: BTreeSet<String>,
}

impl Ruleset {
    /// The tables with a rule or a chain policy that drops or rejects packets, for example `ip filter`.
    pub(super) fn tables_that_drop(&self) -> BTreeSet<String> {
        let has_dropping_rule = |chain: &Chain| chain.rules.iter().flatten().any(Expression::drops);
        let can_drop = |chain: &Chain| has_drop_policy(chain) || has_dropping_rule(chain);

        self.tables.values().filter(|table| table.chains.values().any(can_drop)).map(Table::label).collect()
    }

    /// What can drop packets besides the tables with the name `own`.
    pub(crate) fn other_firewalls(&self, own: &str) -> OtherFilters {
        let networks = self.docker_networks();

        let mut found = OtherFilters::default();
        for table in self.tables.values().filter(|table| table.name != own) {
            let mut dropping = chains_with_dropping_rules(table, networks.as_ref());

            // Forward filters: libvirt drops with rules, and Docker with the policy of FORWARD. Any other policy counts like a rule.
            if dropping.iter().any(|chain| owner_of_chain(&table.name, chain) == Some(LIBVIRT)) {
                found.forward_filters.insert(LIBVIRT.to_owned());
            }
            for (name, _) in table.chains.iter().filter(|(_, chain)| has_drop_policy(chain)) {
                let is_policy_of_docker =
                    name == docker::POLICY_CHAIN && table.chains.contains_key(docker::MAIN_CHAIN);
                if is_policy_of_docker {
                    found.forward_filters.insert(DOCKER.to_owned());
                } else {
                    dropping.insert(name);
                }
            }

            // Firewalls: the dropping chains that no known program owns.
            dropping.retain(|chain| owner_of_chain(&table.name, chain).is_none());
            if dropping.iter().any(|chain| chain.starts_with("ufw")) {
                found.firewalls.insert("ufw".to_owned());
            } else if !dropping.is_empty() {
                found.firewalls.insert(format!("table {}", table.label()));
            }
        }
        found
    }

    /// Docker's networks, as its rules show them. `None` on a host without Docker.
    fn docker_networks(&self) -> Option<Networks> {
        if !self.tables.values().any(|table| table.chains.contains_key(docker::MAIN_CHAIN)) {
            return None;
        }

        let chains = self.tables.values().flat_map(|table| &table.chains);
        let rules =
            chains.filter(|(name, _)| owner_of(name) == Some(DOCKER)).flat_map(|(_, chain)| &chain.rules);
        Some(Networks::new(rules.flat_map(|rule| docker_matches::read(rule))))
    }
}

fn has_drop_policy(chain: &Chain) -> bool {
    chain.drops
}

/// The chains with a rule that drops or rejects packets, apart from the rules with which Docker isolates its networks.
fn chains_with_dropping_rules<'a>(table: &'a Table, networks: Option<&Networks>) -> BTreeSet<&'a str> {
    let mut found = BTreeSet::new();
    for (name, chain) in &table.chains {
        let is_isolation = |rule: &Vec<Expression>| {
            networks
                .is_some_and(|networks| networks.is_isolation(&table.name, name, docker_matches::read(rule)))
        };
        if chain.rules.iter().any(|rule| rule.iter().any(Expression::drops) && !is_isolation(rule)) {
            found.insert(name.as_str());
        }
    }
    found
}
