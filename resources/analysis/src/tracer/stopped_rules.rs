//! The rules of a host whose forwarded connections run into the policy of another table. This is known before the first packet.

use std::collections::BTreeMap;

use appliance_resources::address::Family;
use appliance_resources::host::drop_problem::{Direction, DropProblem, NamedConnections};
use appliance_resources::host::other_firewalls::ForeignDrop;
use appliance_resources::nat::admission::Keys;
use appliance_resources::nat::{Nat, NatAction};
use appliance_resources::network::{ForeignDrops, HostNetwork};
use appliance_resources::packet::Packet;
use appliance_resources::{Kind, PolicyType, ResourceKey, Rule};

use super::Tracer;
use crate::evaluator::{Changes, Evaluator};

impl Tracer {
    /// The policy of another table on a host that is certain to stop the connection with this first packet.
    pub fn foreign_drop(&self, node: &str, packet: &Packet) -> Option<ForeignDrop> {
        let network = self.network(node)?;
        // A consent only adds exceptions, so most packets need no copy of the network.
        network.foreign_drop(packet)?;

        let rules = self.forwarding_rules(self.evaluator(node));
        with_consents(network, &self.own_nat_of(node), &rules).foreign_drop(packet).cloned()
    }

    /// The NAT and the rules for forwarded connections that cannot work on a host with this network.
    pub fn predicted_problems(&self, node: &str, network: &HostNetwork) -> Vec<DropProblem> {
        if network.forward_policies.is_empty() {
            return Vec::new();
        }
        let all_nat = self.own_nat_of(node);
        let rules = self.forwarding_rules(&self.evaluator_in(node, network));

        // A host that does not forward IPv6 loses those packets before any table sees them.
        let mut network = with_consents(network, &all_nat, &rules);
        if !network.forwards_ipv6 {
            network.forward_policies.retain(|policy| policy.family() == Family::V4);
        }

        let mut by_policy: BTreeMap<ResourceKey, ForeignDrops<'_>> = BTreeMap::new();
        for nat in all_nat {
            let Some(keys) = Keys::of(&ResourceKey::global(Kind::NatPolicy, &nat.name)) else { continue };
            let key = self.objects().admission_key(&Changes::new(), &keys);
            by_policy.entry(key).or_default().add(drops_of_nat(nat, &network));
        }
        for (key, rule) in rules {
            by_policy.entry(key).or_default().add(drops_of_rule(rule.clone(), &network));
        }
        by_policy.iter().flat_map(|(policy, drops)| problems(policy, drops)).collect()
    }

    /// The stored rules in force that are meant for forwarded connections, each with its policy.
    fn forwarding_rules(&self, evaluator: &Evaluator) -> Vec<(ResourceKey, &Rule)> {
        let mut found = Vec::new();
        for endpoint in evaluator.open_ports() {
            for (key, index) in endpoint.rules(PolicyType::Ingress) {
                let Some(spec) = self.object(key).and_then(|object| object.policy()) else { continue };
                let Some(rule) = spec.ingress.get(index) else { continue };

                let is_meant = !rule.destination.interfaces.is_empty() || rule.options().past_docker;
                if spec.apply_on_forward && is_meant && self.nat_source(key).is_none() {
                    found.push((key.clone(), rule));
                }
            }
        }
        found
    }
}

fn problems(policy: &ResourceKey, drops: &ForeignDrops<'_>) -> impl Iterator<Item = DropProblem> {
    drops.policies().map(|(family, by)| DropProblem {
        connections: NamedConnections {
            kind: policy.kind.name().to_owned(),
            namespace: policy.namespace.clone(),
            name: policy.name.clone(),
            direction: Direction::Forwarded,
            ip_version: family.version(),
            ..NamedConnections::default()
        },
        by: by.clone(),
        is_predicted: true,
        is_partial: drops.is_partial(family, by),
        title: None,
    })
}

fn with_consents(network: &HostNetwork, nat: &[Nat], rules: &[(ResourceKey, &Rule)]) -> HostNetwork {
    network.with_consents(nat, &Vec::from_iter(rules.iter().map(|(_, rule)| *rule)))
}

fn drops_of_nat(mut nat: Nat, network: &HostNetwork) -> ForeignDrops<'_> {
    let can_arrive = keep_present(&mut nat.on, network);
    let can_leave = match &mut nat.action {
        NatAction::Masquerade(masquerading) => keep_present(&mut masquerading.out_on, network),
        NatAction::Forward(_) => true,
    };

    if can_arrive && can_leave { network.foreign_drops_of_nat(&nat) } else { ForeignDrops::default() }
}

fn drops_of_rule(mut rule: Rule, network: &HostNetwork) -> ForeignDrops<'_> {
    let can_arrive = keep_present(&mut rule.source.interfaces, network);
    let can_leave = keep_present(&mut rule.destination.interfaces, network);

    if can_arrive && can_leave { network.foreign_drops_of_rule(&rule) } else { ForeignDrops::default() }
}

/// Removes the patterns that no packet has, and returns whether any packet can match. A missing interface is no problem, because
/// Docker and wg-quick add their accepting rules together with the interface.
fn keep_present(patterns: &mut Vec<String>, network: &HostNetwork) -> bool {
    let is_for_all = patterns.is_empty();
    patterns.retain(|pattern| network.why_no_packets(pattern).is_none());

    is_for_all || !patterns.is_empty()
}
