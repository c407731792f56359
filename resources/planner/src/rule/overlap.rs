//! Whether another rule can match the connections of a command. If that is uncertain, it counts as a match.

use appliance_resources::blocks::BLOCK;
use appliance_resources::rule::domain;
use appliance_resources::rule::overlap::{Comparer, Conditions};
use appliance_resources::{EntityRule, Kind, Labels, Port, Rule, Selector, parse_net};
use ipnet::IpNet;

use crate::fleet::Fleet;
use crate::nets::{NetSet, entries};
use crate::peers::Resolved;
use crate::source::{PlanError, in_force};

/// The machines at one end of a command.
pub(super) enum Machines {
    All,
    Some {
        /// Their known addresses.
        nets: NetSet,
        /// The labels of the endpoints and network sets that are among them, or have one of these addresses.
        owners: Vec<Labels>,
        /// The selectors of the command, which may match nothing yet.
        selectors: Vec<String>,
        /// Its DNS names. Their addresses are not known here, so they meet only the same names, and rules for all addresses.
        domains: Vec<String>,
    },
}

/// An endpoint or a network set.
struct Owner {
    labels: Labels,
    nets: Vec<IpNet>,
}

impl Machines {
    pub(super) fn new(fleet: &Fleet<'_>, end: &Resolved) -> Result<Machines, PlanError> {
        let selectors = [&end.selectors[..], &end.lists].concat();
        if end.nets.is_empty() && selectors.is_empty() && end.domains.is_empty() {
            return Ok(Machines::All);
        }
        let parsed: Vec<Selector> = selectors.iter().filter_map(|text| text.parse().ok()).collect();
        let is_named = |owner: &Owner| parsed.iter().any(|selector| selector.matches(&owner.labels));
        let (mut owners, mut nets) = (owners(fleet)?, end.nets.clone());
        nets.extend(owners.iter().filter(|owner| is_named(owner)).flat_map(|owner| &owner.nets));
        let nets = NetSet::new(nets);
        owners.retain(|owner| is_named(owner) || owner.nets.iter().any(|net| nets.overlaps(net)));
        let owners = owners.into_iter().map(|owner| owner.labels).collect();
        Ok(Machines::Some { nets, owners, selectors, domains: end.domains.clone() })
    }

    pub(super) fn has_some_of(&self, net: &IpNet) -> bool {
        match self {
            Machines::All => true,
            Machines::Some { nets, .. } => {
                nets.overlaps(net) || (net.prefix_len() == 0 && nets.all().is_empty())
            }
        }
    }

    /// Whether one end of a rule can match one of the machines.
    pub(super) fn meets(&self, end: &EntityRule) -> bool {
        let Machines::Some { nets: own, owners, selectors, domains: own_domains } = self else { return true };
        // `has_same_ports` compares the ports, and `RuleId` the interfaces.
        // The other ignored fields only make a rule narrower.
        let EntityRule {
            nets,
            not_nets,
            selector,
            ports: _,
            not_ports: _,
            not_selector: _,
            namespace_selector: _,
            service_accounts: _,
            interfaces: _,
            services: _,
            domains,
        } = end;
        if !domains.is_empty() {
            let domains: Vec<String> = domains.iter().map(|name| domain::canonical(name)).collect();
            return domain::matches_any(&domains, own_domains) || domain::matches_any(own_domains, &domains);
        }
        let parse =
            |nets: &[String]| -> Vec<IpNet> { nets.iter().filter_map(|net| parse_net(net)).collect() };
        let (own, excluded) = (own.all(), parse(not_nets));
        let is_excluded =
            !own.is_empty() && own.iter().all(|own| excluded.iter().any(|net| net.contains(own)));
        let selects = |selector: Selector| owners.iter().any(|labels| selector.matches(labels));
        !is_excluded
            && (nets.is_empty() || parse(nets).iter().any(|net| self.has_some_of(net)))
            && (selector.is_empty() || selectors.contains(selector) || selector.parse().is_ok_and(selects))
    }
}

/// Whether a rule can match the protocol and the port of one of `own`, which have no addresses.
pub(super) fn has_same_ports(own: &[Rule], rule: &Rule) -> bool {
    let (comparer, conditions) = (Comparer::default(), Conditions::new(rule));
    let has_port_name = rule.destination.ports.iter().any(Port::is_named);
    own.iter().any(|own| {
        comparer.overlap(&Conditions::new(own), &conditions)
            || (has_port_name && own.protocol == rule.protocol)
    })
}

fn owners(fleet: &Fleet<'_>) -> Result<Vec<Owner>, PlanError> {
    let mut owners = Vec::new();
    for host in &fleet.hosts {
        let spec = &host.endpoint.spec;
        let mut nets: Vec<IpNet> =
            spec.expected_ips.iter().filter_map(|address| parse_net(address)).collect();
        if nets.is_empty() {
            nets.extend(
                fleet.source.addresses(&spec.node, &spec.interface_name)?.into_iter().map(IpNet::from),
            );
        }
        owners.push(Owner { labels: host.labels().clone(), nets });
    }
    // No selector matches a block.
    let stored = in_force(fleet.source, Kind::GlobalNetworkSet, &format!("!{BLOCK}"))?;
    for set in stored.iter().chain(&fleet.new_sites) {
        if set.block().is_none() {
            owners.push(Owner { labels: set.meta().labels.clone(), nets: entries(set).collect() });
        }
    }
    Ok(owners)
}
