//! Predicts which of our rules cannot work, because a forward chain of another table has the policy DROP.
//!
//! For example, Docker sets that policy, so the packets of `allow --forward` between two other interfaces are dropped although we allow them.
//! This is known from the host's network, before the first packet. A *consent* is the exception that the node adds to Docker's chain for a
//! rule with `--past-docker`.

use std::collections::BTreeMap;

use appliance_planner::text;
use appliance_resources::address::Family;
use appliance_resources::host::drop_problem::{Direction, DropProblem, NamedConnections};
use appliance_resources::host::other_firewalls::ForeignDrop;
use appliance_resources::nat::admission::Keys;
use appliance_resources::nat::{Nat, NatAction};
use appliance_resources::network::{ForeignDrops, HostNetwork};
use appliance_resources::packet::{Packet, Path};
use appliance_resources::protection::Bridge;
use appliance_resources::{Kind, Message, PolicyType, ResourceKey, Rule};

use super::PreparedPolicy;
use crate::evaluator::{Changes, Evaluator};
use crate::words;

/// The stored rules in force whose connections a host can forward, each with its policy.
#[derive(Default)]
struct ForwardingRules<'a> {
    /// Those that are meant for forwarded connections.
    forwarded: Vec<(&'a ResourceKey, &'a Rule)>,
    /// Those for the ports of a protected host, which another program may publish.
    of_ports: Vec<(&'a ResourceKey, &'a Rule)>,
}

impl PreparedPolicy {
    /// The policy of another table on a host that is certain to stop the connection with this first packet.
    pub fn foreign_drop(&self, node: &str, packet: &Packet) -> Option<ForeignDrop> {
        let network = self.network(node)?;
        // A consent only adds exceptions, so most packets need no copy of the network.
        network.foreign_drop(packet)?;

        let rules = self.forwarding_rules(self.evaluator(node));
        rules.consents_in(network, &self.own_nat_of(node)).foreign_drop(packet).cloned()
    }

    /// What the operator can do about a packet that our rules allow, and that another table drops.
    pub(crate) fn advice_for_drop(&self, node: &str, packet: &Packet, by: &ForeignDrop) -> Option<Message> {
        if let Some(connections) = self.evaluator(node).named_connections(packet) {
            let stored = words::stored_key(&connections).and_then(|key| self.object(&key));
            let problem = DropProblem { connections, by: by.clone(), ..DropProblem::default() };
            return Some(words::with_rule(&problem, stored).advice().printable());
        }

        // Guests need no rule of ours to reach the internet, so none can get the flag.
        let Path::Through { from, to } = &packet.path else { return None };
        let network = self.network(node)?;
        let is_guest = Bridge::of(from).is_some() || network.has_containers(from);
        let leads_out =
            network.routing.uplinks(Family::of_address(packet.source.ip())).contains(&to.as_str());

        (by.is_policy_of_docker() && self.is_protected(node) && is_guest && leads_out).then(|| {
            let rule =
                ["allow", "any", "--forward", "--on", from, "--out-on", to, "--at", node, "--past-docker"];
            Message::from("To let these guests pass Docker: ").then(text::command(rule)).printable()
        })
    }

    /// The NAT and the rules for forwarded connections that cannot work on a host with this network.
    pub fn predicted_problems(&self, node: &str, network: &HostNetwork) -> Vec<DropProblem> {
        if network.forward_policies.is_empty() {
            return Vec::new();
        }
        let all_nat = self.own_nat_of(node);
        let evaluator = self.evaluator_in(node, network);
        let rules = self.forwarding_rules(&evaluator);

        // A host that does not forward IPv6 loses those packets before any table sees them.
        let mut network = rules.consents_in(network, &all_nat);
        if !network.forwards_ipv6 {
            network.forward_policies.retain(|policy| policy.family() == Family::V4);
        }

        // The drops of forwarded connections. A NAT counts under the key of the policy that is derived from it.
        let mut by_policy: BTreeMap<ResourceKey, ForeignDrops<'_>> = BTreeMap::new();
        for nat in all_nat {
            let Some(keys) = Keys::of(&ResourceKey::global(Kind::NatPolicy, &nat.name)) else { continue };
            let key = self.objects().admission_key(&Changes::new(), &keys);
            by_policy.entry(key).or_default().add(drops_of_nat(nat, &network));
        }
        for (key, rule) in rules.forwarded {
            by_policy.entry(key.clone()).or_default().add(drops_of_rule(rule.clone(), &network));
        }

        // The drops of the connections to published ports.
        let mut published: BTreeMap<&ResourceKey, ForeignDrops<'_>> = BTreeMap::new();
        for (key, rule) in rules.of_ports {
            let drops = network.foreign_drops_of_published(rule);
            if !drops.is_empty() {
                published.entry(key).or_default().add(drops);
            }
        }

        let forwarded =
            by_policy.iter().flat_map(|(policy, drops)| problems(policy, drops, Direction::Forwarded));
        let incoming =
            published.iter().flat_map(|(policy, drops)| problems(policy, drops, Direction::Incoming));
        forwarded.chain(incoming).collect()
    }

    fn forwarding_rules<'a>(&'a self, evaluator: &'a Evaluator) -> ForwardingRules<'a> {
        let mut found = ForwardingRules::default();
        for endpoint in evaluator.open_ports() {
            for (key, index) in endpoint.rules(PolicyType::Ingress) {
                let Some(spec) = self.object(key).and_then(|object| object.policy()) else { continue };
                let Some(rule) = spec.ingress.get(index) else { continue };

                let is_for_forwarding = !rule.destination.interfaces.is_empty() || rule.options().past_docker;
                if spec.apply_on_forward && is_for_forwarding && self.nat_source(key).is_none() {
                    found.forwarded.push((key, rule));
                } else if !spec.apply_on_forward && evaluator.scope().is_some() {
                    found.of_ports.push((key, rule));
                }
            }
        }
        found
    }
}

impl ForwardingRules<'_> {
    /// A copy of the network that has the consents of these rules and of this NAT.
    fn consents_in(&self, network: &HostNetwork, nat: &[Nat]) -> HostNetwork {
        let forwarded = Vec::from_iter(self.forwarded.iter().map(|(_, rule)| *rule));

        network
            .with_consents(nat, &forwarded)
            .with_published_consents(self.of_ports.iter().map(|(_, rule)| *rule))
    }
}

/// One problem for each IP version and foreign policy that stops the connections of one of our policies.
fn problems(
    policy: &ResourceKey,
    drops: &ForeignDrops<'_>,
    direction: Direction,
) -> impl Iterator<Item = DropProblem> {
    drops.policies().map(move |(family, by)| DropProblem {
        connections: NamedConnections {
            kind: policy.kind.name().to_owned(),
            namespace: policy.namespace.clone(),
            name: policy.name.clone(),
            direction,
            ip_version: family.version(),
            ..NamedConnections::default()
        },
        by: by.clone(),
        is_predicted: true,
        is_partial: drops.is_partial(family, by),
        ..DropProblem::default()
    })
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
