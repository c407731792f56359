//! Models the effect of `--past-docker` on the policy of Docker's FORWARD chain.
//!
//! Docker drops the forwarded packets that are not for its containers. With `--past-docker` on a rule, the user *consents* that its
//! connections pass anyway: our table marks them, and the node adds one rule to iptables that accepts the mark.
//!
//! That iptables rule does not show which connections pass. So this file derives them from our rules, and adds them to the exceptions of
//! the [`ForwardPolicy`].

use super::forward_policy::{ForwardCondition, ForwardPolicy, TrackedState, port_ranges};
use super::forwarded_paths::{RuleConnections, has_family};
use super::host::HostNetwork;
use crate::Rule;
use crate::address::Ranges;
use crate::host::nat::NatCondition;
use crate::nat::Nat;
use crate::rule::interface::ANY;

impl HostNetwork {
    /// A copy of the network in which the connections of this NAT and of these ingress rules pass Docker's policy, as far as they have
    /// `--past-docker`.
    #[must_use]
    pub fn with_consents(&self, nat: &[Nat], rules: &[&Rule]) -> HostNetwork {
        let mut network = self.clone();
        for policy in network.forward_policies.iter_mut().filter(|policy| policy.accepts_our_mark) {
            let family = policy.family();
            for nat in nat.iter().filter(|nat| nat.past_docker && nat.needs_forwarding(family)) {
                let names_protocols = nat.forward().is_some();
                policy.add_exceptions(&RuleConnections::of_nat(nat, family), names_protocols);
            }
            for rule in rules.iter().filter(|rule| rule.options().past_docker && has_family(rule, family)) {
                let names_protocols = rule.protocol.is_some();
                policy.add_exceptions(&RuleConnections::of_rule(rule, family), names_protocols);
            }
        }
        network.with_published_consents(rules.iter().copied().filter(|rule| rule.is_before_nat()))
    }

    /// Like [`Self::with_consents`], for rules that open a port of the host. Such a rule lets a connection pass only if DNAT forwards it to
    /// another machine or a container.
    #[must_use]
    pub fn with_published_consents<'a>(mut self, rules: impl IntoIterator<Item = &'a Rule>) -> HostNetwork {
        for rule in rules.into_iter().filter(|rule| rule.options().past_docker) {
            for policy in self.forward_policies.iter_mut().filter(|policy| policy.accepts_our_mark) {
                let family = policy.family();
                if !has_family(rule, family) {
                    continue;
                }

                // The rule names the destination before NAT, and the policy sees the one after it.
                let mut connections = RuleConnections::of_rule(rule, family);
                let dialled = std::mem::replace(&mut connections.service.ports, port_ranges([(0, u16::MAX)]));
                connections.servers.addresses = family.addresses();

                for range in ports(&dialled) {
                    connections.service.translated_from = Some(port_ranges([range]));
                    policy.add_exceptions(&connections, rule.protocol.is_some());
                }
            }
        }
        self
    }
}

impl ForwardPolicy {
    /// Adds two exceptions for each pair of interfaces: one for the packets of the clients, and one for the replies.
    fn add_exceptions(&mut self, connections: &RuleConnections<'_>, names_protocols: bool) {
        use ForwardCondition::{Leaving, NotLeaving, OriginalPorts, Packet, States};
        let RuleConnections { clients, servers, service, .. } = connections;

        // The conditions on the packets of the clients, for all pairs of interfaces. They exclude packets to the bridges of Docker.
        let mut common = Vec::from_iter(self.bridges.iter().cloned().map(NotLeaving));
        common.push(Packet(NatCondition::Source(self.family().nets(&clients.addresses))));
        common.push(Packet(NatCondition::Destination(self.family().nets(&servers.addresses))));
        common.push(Packet(NatCondition::Ports(ports(&service.ports).collect())));
        if names_protocols {
            let numbers = service.protocols.values().map(|number| number as u8);
            common.push(Packet(NatCondition::Protocols(numbers.collect())));
        }
        if let Some((first, last)) = service.translated_from.iter().flat_map(ports).next() {
            common.extend([States(vec![TrackedState::Translated]), OriginalPorts(first, last)]);
        }

        for from in patterns(clients.on) {
            for to in patterns(servers.on) {
                let path = [Packet(NatCondition::Interface(from.clone())), Leaving(to.clone())];
                self.exceptions.push([&path[..], &common].concat());

                let is_reply = States(vec![TrackedState::Established]);
                self.exceptions.push(vec![
                    is_reply,
                    Packet(NatCondition::Interface(to)),
                    Leaving(from.clone()),
                ]);
            }
        }
    }
}

fn patterns(on: &[String]) -> Vec<String> {
    if on.is_empty() { vec![ANY.to_owned()] } else { on.to_vec() }
}

fn ports(ranges: &Ranges) -> impl Iterator<Item = (u16, u16)> {
    ranges.iter().map(|(first, last)| (first as u16, last as u16))
}
