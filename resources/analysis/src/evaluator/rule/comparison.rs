//! Compares two prepared rules with each other, for the warnings about a new rule.
//!
//! For example, `allow 22/tcp --from 10.0.0.7` is narrower than `deny 22/tcp --from 10.0.0.0/24`, so its author probably means it as an
//! exception. The comparisons are approximate: they use only the lowest and the highest port, and ignore negations such as `notNets`.

use std::cmp::Ordering;

use appliance_resources::PolicyType;
use appliance_resources::rule::interface;

use super::{Entity, Rule};

impl Rule {
    /// Whether this rule reads as an exception to the other one, if both match some packet: it has fewer peers, or the same peers
    /// and fewer ports.
    pub(crate) fn is_narrower_than(&self, other: &Rule, direction: PolicyType) -> bool {
        let [peer, own] = self.peer_and_own_end(direction);
        let [other_peer, other_own] = other.peer_and_own_end(direction);

        let comparisons = [
            inclusion(peer, other_peer, Entity::has_addresses_within),
            inclusion(peer, other_peer, Entity::has_interfaces_within),
            inclusion(own, other_own, Entity::has_addresses_within),
            inclusion(self, other, Rule::has_ports_within),
        ];
        // The first comparison that shows a difference decides.
        let first_difference = comparisons.into_iter().find(|order| *order != Some(Ordering::Equal));

        first_difference.flatten() == Some(Ordering::Less)
    }

    /// Whether the other rule has all addresses, interfaces and ports of this one, if both match some packet.
    pub(crate) fn is_within(&self, other: &Rule) -> bool {
        self.has_ports_within(other)
            && self.source.is_within(&other.source)
            && self.destination.is_within(&other.destination)
    }

    pub(crate) fn has_ports_within(&self, other: &Rule) -> bool {
        let has_protocol = other.protocol.is_none() || other.protocol == self.protocol;
        has_protocol && other.port_span.0 <= self.port_span.0 && self.port_span.1 <= other.port_span.1
    }

    /// Whether both rules do the same with the packets that they match.
    pub(crate) fn has_effect_of(&self, other: &Rule) -> bool {
        let effect = |rule: &Rule| (rule.action, rule.options.limit, rule.options.rejects);
        effect(self) == effect(other)
    }

    /// Whether the rule is only for some addresses at the other end.
    pub(crate) fn names_peers(&self, direction: PolicyType) -> bool {
        let [peer, _] = self.peer_and_own_end(direction);
        peer.nets.is_some() || peer.selected.is_some()
    }

    fn peer_and_own_end(&self, direction: PolicyType) -> [&Entity; 2] {
        match direction {
            PolicyType::Ingress => [&self.source, &self.destination],
            PolicyType::Egress => [&self.destination, &self.source],
        }
    }
}

impl Entity {
    /// Whether the other end has all addresses of this one. Exceptions such as `notNets` are not compared.
    fn has_addresses_within(&self, other: &Entity) -> bool {
        let own = self.nets.as_ref().or(self.selected.as_deref());
        let others = other.nets.as_ref().or(other.selected.as_deref());

        // `None` stands for all addresses.
        match (own, others) {
            (_, None) => true,
            (None, Some(_)) => false,
            (Some(own), Some(others)) => others.covers(own),
        }
    }

    fn is_within(&self, other: &Entity) -> bool {
        let has_domains = other.domains.is_empty()
            || (!self.domains.is_empty() && self.domains.iter().all(|name| other.domains.contains(name)));

        has_domains && self.has_interfaces_within(other) && self.has_addresses_within(other)
    }

    fn has_interfaces_within(&self, other: &Entity) -> bool {
        interface::covers(&other.interfaces, &self.interfaces)
    }
}

/// `Less` if the first value is a part of the second one, and `None` if neither contains the other.
fn inclusion<T>(one: &T, other: &T, is_within: fn(&T, &T) -> bool) -> Option<Ordering> {
    match (is_within(one, other), is_within(other, one)) {
        (true, true) => Some(Ordering::Equal),
        (true, false) => Some(Ordering::Less),
        (false, true) => Some(Ordering::Greater),
        (false, false) => None,
    }
}
