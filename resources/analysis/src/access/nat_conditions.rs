//! Collects the conditions that NAT and routing add to those of the rules (see `conditions`).
//!
//! A row has the port that clients *dial*, but most rules see the port after NAT. If DNAT sends port 8080 to port 80 of a container, a rule
//! for port 80 tells the clients of port 8080 apart. So the conditions of that rule are copied to the dialled port.

use std::collections::BTreeSet;

use appliance_resources::address::{Family, Range, Ranges};
use appliance_resources::host::nat::{NatCondition, NatTarget};
use appliance_resources::packet::WITH_PORTS;
use ipnet::IpNet;

use super::conditions::{Collector, Condition, DESTINATION, SOURCE};
use super::focus::nat_ports;
use super::ports::{port_number, port_numbers};
use super::row::Way;
use super::state::State;
use crate::evaluator::AddressUnion;
use crate::port_index::PortIndex;

impl Collector<'_> {
    /// The conditions for the addresses on which masquerading, the choice of a route, or the way through a bridge depends.
    pub(super) fn of_forwarding(&mut self, state: &State<'_>) -> Vec<Condition> {
        let mut sets: BTreeSet<(usize, Vec<IpNet>)> = BTreeSet::new();
        for nat in &state.network.own_nat {
            let Some(masquerading) = nat.masquerading() else { continue };
            sets.extend(Family::ALL.map(|family| (SOURCE, nat.clients(family))));
            if !masquerading.except.is_empty() {
                sets.insert((DESTINATION, masquerading.except.clone()));
            }
        }

        for family in Family::ALL {
            for name in state.network.unfiltered_bridges(family) {
                let nets = state.network.bridged_networks(name, family).nets;
                sets.extend(nets.into_iter().flat_map(|net| [(SOURCE, vec![net]), (DESTINATION, vec![net])]));
            }
        }

        let routing = &state.network.routing;
        if !routing.rules.is_empty() {
            for rule in &routing.rules {
                sets.extend([(SOURCE, vec![rule.from]), (DESTINATION, vec![rule.to])]);
            }
            sets.extend(routing.routes.iter().map(|route| (DESTINATION, vec![route.to])));
        }
        sets.into_iter()
            .map(|(end, nets)| self.with_end(Ranges::all(), end, &AddressUnion::from_iter(nets)))
            .collect()
    }

    /// The conditions of the DNAT rules, and those that a packet meets after each rule.
    pub(super) fn of_nat(&mut self, way: Way, ports: &Ranges) -> Vec<Condition> {
        let mut rules = Vec::from_iter(self.states.iter().flat_map(|state| &state.network.nat));
        rules.retain(|rule| way == Way::Incoming || !rule.conditions.contains(&NatCondition::Local));
        rules.retain(|rule| nat_ports(rule).overlaps(ports));
        if rules.is_empty() {
            return Vec::new();
        }

        // The conditions that a translated packet meets, at the host itself and when it is forwarded.
        let mut later = [Way::Incoming, Way::Forwarded].map(|way| self.of_filters(way, ports));
        for conditions in &mut later {
            // NAT gives all packets the same destination. Without `is_of_rule`, the search skips clients that cannot reach the host.
            for condition in &mut *conditions {
                condition.ends[DESTINATION] = None;
                condition.is_of_rule = false;
            }
            conditions.sort_unstable();
            conditions.dedup();
        }

        // Each distinct translation: the dialled ports, whether the packet stays at the host, and its new port. Many services of Kubernetes
        // have the same, and differ only in their addresses.
        let mut translations = BTreeSet::new();
        let mut conditions = Vec::new();
        for rule in rules {
            let dialled =
                rule.conditions.iter().filter_map(nat_numbers).fold(Ranges::all(), |all, own| all.and(&own));
            let is_in_focus = self.focus.has_nat_rule(rule);
            conditions.push(Condition { is_in_focus, ..Condition::of_ports(dialled.clone()) });

            for condition in rule.conditions.iter().chain(rule.unless.iter().flatten()) {
                conditions.extend(self.of_nat_condition(condition, &dialled));
            }

            // The address after NAT decides whether a packet meets the rules for the host or those for forwarding.
            let stays =
                |target: &NatTarget| target.address.is_none_or(|to| self.states[0].network.is_own(to));
            translations.extend(rule.targets().map(|target| (dialled.clone(), stays(target), target.port)));
            if rule.target.is_none() {
                let (stays_at_host, new_port) = (true, None);
                translations.insert((dialled, stays_at_host, new_port));
            }

            // With a set for the targets, a host that has such an address gets a search of its own.
            self.sets.add(&rule.targets().filter_map(|target| target.address).map(IpNet::from).collect());
        }

        let [incoming, forwarded] = &later.map(LaterConditions::new);
        for (dialled, stays, new_port) in translations {
            conditions.extend(before_nat(if stays { incoming } else { forwarded }, new_port, &dialled));
        }
        conditions
    }

    fn of_nat_condition(&mut self, condition: &NatCondition, dialled: &Ranges) -> Option<Condition> {
        let (end, nets) = match condition {
            NatCondition::Not(other) => return self.of_nat_condition(other, dialled),
            NatCondition::Source(nets) => (SOURCE, nets),
            NatCondition::Destination(nets) => (DESTINATION, nets),
            _ => return Some(Condition::of_ports(nat_numbers(condition)?.and(dialled))),
        };
        Some(self.with_end(dialled.clone(), end, &nets.iter().copied().collect()))
    }
}

/// The conditions that translated packets meet.
struct LaterConditions {
    all: Vec<Condition>,
    by_port: PortIndex,
}

impl LaterConditions {
    fn new(all: Vec<Condition>) -> LaterConditions {
        let mut ports = Vec::new();
        for (position, condition) in all.iter().enumerate() {
            ports.extend(condition.ports.iter().map(|range| (range, position)));
        }
        LaterConditions { all, by_port: PortIndex::new(ports) }
    }

    fn with_ports(&self, ports: &[Range]) -> impl Iterator<Item = &Condition> + use<'_> {
        self.by_port.find(ports).into_iter().map(|position| &self.all[position])
    }
}

/// Turns the conditions for translated packets into conditions for the packets that the clients send.
fn before_nat(later: &LaterConditions, new_port: Option<u16>, dialled: &Ranges) -> Vec<Condition> {
    let with_ports = |condition: &Condition, ports| Condition { ports, ..condition.clone() };
    let Some(new_port) = new_port else {
        let met = later.with_ports(dialled.as_slice());
        return met.map(|condition| with_ports(condition, condition.ports.and(dialled))).collect();
    };

    let mut conditions = Vec::new();
    for protocol in WITH_PORTS {
        let ports = Ranges::new(dialled.within((port_number(protocol, 1), port_number(protocol, u16::MAX))));
        if ports.is_empty() {
            continue;
        }
        let number = port_number(protocol, new_port);
        let met = later.with_ports(&[(number, number)]);
        conditions.extend(met.map(|condition| with_ports(condition, ports.clone())));

        // The rule does not change this port, so its translation differs from that of the other ports.
        conditions.push(Condition::of_ports(Ranges::of([number]).and(&ports)));
    }
    conditions
}

/// The port numbers that meet a condition. `None` if it is about neither the protocol nor the port.
fn nat_numbers(condition: &NatCondition) -> Option<Ranges> {
    match condition {
        NatCondition::Protocols(numbers) => {
            Some(port_numbers(Family::V4, Some(Ranges::of(numbers.iter().copied()).as_slice()), None))
        }
        NatCondition::Ports(ranges) => Some(Ranges::new(ranges.iter().flat_map(|(first, last)| {
            WITH_PORTS.map(|protocol| (port_number(protocol, *first), port_number(protocol, *last)))
        }))),
        _ => None,
    }
}
