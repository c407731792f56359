//! What the tables of other programs mean for the packets of this host: their NAT, such as the published ports of Docker, their
//! firewalls, and their policies for forwarded packets. These tables are only read.

use std::collections::{BTreeMap, BTreeSet};
use std::io;

use appliance_resources::address::Family;
use appliance_resources::host::nat::{NatCondition, NatRule};
use appliance_resources::host::other_firewalls::LEGACY_FILTER;
use appliance_resources::network::{DNS_CACHE, ForwardPolicy, HostNetwork};
use appliance_resources::protection::DNS_PORT;
use ipnet::IpNet;

use crate::legacy_tables;
use crate::nf_tables::{ForeignNat, NfTables, OWN_TABLE, OtherFilters};
use crate::routes::Routes;

/// Reads the rules in the network namespace of the thread that opens it.
pub struct NatReader {
    netlink: NfTables,
    routes: Routes,
    known: Facts,
    /// Whether the last call of [`NatReader::describe`] is still right, because neither the tables nor the routes have changed.
    is_described: bool,
}

/// What follows from one state of the other tables.
#[derive(Default)]
struct Facts {
    /// The generation of the ruleset, and the tables of iptables-legacy for each IP version.
    state: Option<(u32, [BTreeSet<String>; 2])>,
    nat: ForeignNat,
    filters: OtherFilters,
    forward_policies: Vec<ForwardPolicy>,
    has_kubernetes_rules: bool,
    pod_networks: BTreeSet<IpNet>,
}

impl NatReader {
    /// Fails without netlink.
    pub fn open() -> io::Result<NatReader> {
        Ok(NatReader {
            netlink: NfTables::open()?,
            routes: Routes::open()?,
            known: Facts::default(),
            is_described: false,
        })
    }

    /// The DNAT rules for arriving packets, in their order.
    pub fn rules(&mut self) -> io::Result<Vec<NatRule>> {
        self.refresh()?;
        Ok(with_routes(&self.known.nat.arriving, &mut self.routes))
    }

    /// The next description must look up the targets again.
    pub(crate) fn forget_routes(&mut self) {
        self.is_described = false;
    }

    /// Writes the facts about other tables into `network`, which must have its interfaces and be the same in each call. Returns whether
    /// it has written anything. If neither the tables nor the routes have changed, it returns at once.
    pub(crate) fn describe(&mut self, network: &mut HostNetwork) -> io::Result<bool> {
        if let Err(error) = self.refresh() {
            self.is_described = false;
            return Err(error);
        }
        if self.is_described {
            return Ok(false);
        }
        self.is_described = true;

        let Facts { nat, filters, .. } = &self.known;
        network.nat = with_routes(&nat.arriving, &mut self.routes);
        network.output_nat = with_routes(&nat.output, &mut self.routes);
        exempt_dns_cache(network);
        network.source_nat.clone_from(&nat.source);
        network.other_firewalls.clone_from(&filters.firewalls);
        network.forward_filters.clone_from(&filters.forward_filters);
        network.forward_policies.clone_from(&self.known.forward_policies);
        network.has_kubernetes_rules = self.known.has_kubernetes_rules;

        // A network on one link of this host is the subnet of this node, and not that of the cluster.
        let is_of_cluster = |net: &IpNet| network.links().all(|(_, own)| own.trunc() != *net);
        network.pod_networks = self.known.pod_networks.iter().copied().filter(is_of_cluster).collect();
        Ok(true)
    }

    /// Reads the other tables again, unless the generation of nftables and the list of the tables of iptables-legacy are unchanged.
    fn refresh(&mut self) -> io::Result<()> {
        let generation = self.netlink.generation()?;
        let legacy = Family::ALL.map(legacy_tables::loaded);
        if let Some((known_generation, known_legacy)) = &self.known.state
            && *known_generation == generation
            && *known_legacy == legacy
        {
            return Ok(());
        }

        let ruleset = self.netlink.ruleset()?;
        self.known = Facts {
            state: Some((generation, legacy.clone())),
            nat: ruleset.nat(),
            filters: ruleset.other_firewalls(OWN_TABLE),
            forward_policies: ruleset.forward_policies(),
            has_kubernetes_rules: ruleset.has_kubernetes_rules(),
            pod_networks: ruleset.pod_networks(),
        };
        for (family, tables) in Family::ALL.into_iter().zip(&legacy) {
            self.known.add_legacy_tables(family, tables);
        }

        self.is_described = false;
        Ok(())
    }
}

impl Facts {
    /// Adds placeholders for the tables of iptables-legacy, because the node cannot read their rules here.
    fn add_legacy_tables(&mut self, family: Family, tables: &BTreeSet<String>) {
        if tables.contains("nat") {
            let conditions = vec![NatCondition::Family(family)];
            let rule = NatRule { conditions, ..NatRule::unknown("nat of iptables-legacy") };
            self.nat.output.push(rule.clone());
            self.nat.arriving.push(rule);
        }
        if tables.contains("filter") {
            self.filters.firewalls.insert(LEGACY_FILTER.to_owned());
        }
    }
}

/// Excludes the queries to Kubernetes' NodeLocal DNSCache from all NAT rules. The cache exempts them from connection tracking, so NAT
/// never sees them.
fn exempt_dns_cache(network: &mut HostNetwork) {
    let Some(cache) = network.interfaces.get(DNS_CACHE) else { return };
    let addresses = cache.addresses.iter().map(|net| IpNet::from(net.addr())).collect();
    let queries = vec![NatCondition::Destination(addresses), NatCondition::Ports(vec![(DNS_PORT, DNS_PORT)])];

    let rules = network.nat.iter_mut().chain(&mut network.output_nat);
    for rule in rules.filter(|rule| rule.may_have_port(DNS_PORT)) {
        rule.unless.push(queries.clone());
    }
}

/// Adds the interface that leads to each target. A rule has an unknown target while one of its targets has no route.
fn with_routes(rules: &[NatRule], routes: &mut Routes) -> Vec<NatRule> {
    let mut interfaces = BTreeMap::new();
    let mut rules = rules.to_vec();

    for rule in &mut rules {
        let mut has_routes = true;
        for target in rule.target.iter_mut().chain(&mut rule.other_targets) {
            let Some(address) = target.address else { continue };
            match interfaces.entry(address).or_insert_with(|| routes.leaving(address).ok()) {
                Some(interface) => target.interface.clone_from(interface),
                None => has_routes = false,
            }
        }

        if !has_routes {
            rule.target = None;
            rule.other_targets.clear();
        }
    }
    rules
}
