//! Limits a search to the packets that matter, its *focus*.
//!
//! After `allow 443/tcp`, only the packets of that rule can have another verdict, so the search skips all other ports and their rules. The
//! table of a host, and a change of more than rules, have everything in focus.

use std::collections::BTreeSet;

use appliance_resources::ResourceKey;
use appliance_resources::address::{Range, Ranges};
use appliance_resources::host::nat::{NatCondition, NatRule};
use appliance_resources::nat::Nat;
use appliance_resources::network::OWN_NAT_TABLE;

use super::ports::{port_number, split};
use super::row::Way;
use super::state::State;
use crate::evaluator::{Difference, Rule, without_same_ends};

/// The packets to judge.
#[derive(Default)]
pub(crate) struct Focus {
    /// Whether each packet is meant.
    is_everything: bool,
    /// The rules whose packets are meant, by their addresses in the evaluators.
    rules: BTreeSet<*const Rule>,
    /// The ports of those rules, whatever their protocol.
    spans: Vec<Range>,
    /// Whether the states differ in our NAT.
    has_changed_nat: bool,
    /// The first port of each forward that only one of the states has.
    changed_forwards: Ranges,
    /// Further port numbers that are meant.
    pub(super) ports: Ranges,
}

impl Focus {
    pub(super) fn everything() -> Focus {
        Focus { is_everything: true, ..Focus::default() }
    }

    /// The packets with these protocols and ports.
    pub(crate) fn on_ports(ports: impl Iterator<Item = (u8, u16)>) -> Focus {
        let ports = Ranges::of(ports.map(|(protocol, port)| port_number(protocol, port)));
        Focus { ports, ..Focus::default() }
    }

    /// The packets of the rules that differ between the first two states, and of the policies in the last state for which `is_stated` is
    /// true. `None` if there are none.
    pub(super) fn on_change(states: &[State<'_>], is_stated: &dyn Fn(&ResourceKey) -> bool) -> Option<Focus> {
        let [before, after, ..] = states else { return Some(Focus::everything()) };
        let Some(changed) = Difference::of_host(&before.evaluator, &after.evaluator).rules else {
            return Some(Focus::everything());
        };

        let stated = states.last()?.evaluator.all_rules().filter(|placed| is_stated(placed.policy));
        let rules =
            Vec::from_iter(changed.into_iter().flatten().flatten().chain(stated.map(|placed| placed.rule)));
        Focus::on_rules(rules, before, after)
    }

    /// The packets of those changed rules that can let more pass. A new Deny and the removal of an Allow cannot, however many there are.
    pub(super) fn on_opening([before, after]: &[State<'_>; 2]) -> Option<Focus> {
        let Some(changed) = Difference::of_host(&before.evaluator, &after.evaluator).rules else {
            return Some(Focus::everything());
        };

        // Without an untracked Allow, a later rule can admit the connection together with its replies.
        let filters_replies = before.evaluator.filters_replies();
        let mut rules = Vec::new();
        for [old, new] in changed {
            rules.extend(old.filter(|rule| filters_replies || !rule.allows_without_limit()));
            rules.extend(new.filter(|rule| !rule.denies()));
        }
        Focus::on_rules(rules, before, after)
    }

    /// The packets of these rules, and those of our NAT that differs.
    fn on_rules(rules: Vec<&Rule>, before: &State<'_>, after: &State<'_>) -> Option<Focus> {
        let nat = without_same_ends(&before.network.own_nat, &after.network.own_nat, Nat::eq).concat();

        (!rules.is_empty() || !nat.is_empty()).then(|| Focus {
            spans: rules.iter().map(|rule| rule.port_span()).collect(),
            rules: rules.into_iter().map(std::ptr::from_ref).collect(),
            has_changed_nat: !nat.is_empty(),
            changed_forwards: Ranges::of(nat.iter().filter_map(|nat| Some(*nat.forward()?.ports.start()))),
            ..Focus::default()
        })
    }

    /// Whether all packets of a way are in focus. That holds for forwarding after any change of our NAT, which can change what the host forwards.
    pub(super) fn has_all(&self, way: Way) -> bool {
        self.is_everything || (way == Way::Forwarded && self.has_changed_nat)
    }

    pub(super) fn has_rule(&self, rule: &Rule) -> bool {
        self.rules.contains(&std::ptr::from_ref(rule))
    }

    /// Whether the packets of a DNAT rule are in focus. For a rule of another program, that is the case whenever our NAT has changed.
    pub(super) fn has_nat_rule(&self, rule: &NatRule) -> bool {
        if rule.table != OWN_NAT_TABLE {
            return self.has_changed_nat;
        }

        nat_ports(rule).overlaps(&self.changed_forwards)
    }

    /// The ports of the rules that can decide about a packet in the focus. They are plain ports, without a protocol.
    pub(super) fn rule_ports(&self, way: Way, states: &[State<'_>]) -> Ranges {
        if self.has_all(way) || states.iter().any(|state| state.evaluator.filters_replies()) {
            return Ranges::all();
        }

        // A rule for a protocol without ports has the span of all ports.
        let further = self.ports.iter().map(|(first, last)| (split(first).1.into(), split(last).1.into()));
        let named = Ranges::new(self.spans.iter().copied().chain(further));

        // Some rules see the port before NAT, and others that after it.
        // So the result adds the `dialled` ports that NAT sends to a named one, and all ports to which NAT sends these.
        let nat = || states.iter().flat_map(|state| &state.network.nat);
        let leading_there =
            nat().filter(|rule| self.has_nat_rule(rule) || new_ports(rule).any(|port| named.has(port)));
        let dialled = Ranges::union(Vec::from_iter(leading_there.map(nat_ports)).iter().chain([&named]));
        let translated = nat().filter(|rule| nat_ports(rule).overlaps(&dialled)).flat_map(new_ports);

        Ranges::union([&dialled, &Ranges::of(translated)])
    }
}

/// The ports to which a rule translates.
fn new_ports(rule: &NatRule) -> impl Iterator<Item = u16> {
    rule.targets().filter_map(|target| target.port)
}

/// The ports that a rule can translate.
pub(super) fn nat_ports(rule: &NatRule) -> Ranges {
    let all = Ranges::new([(0, u16::MAX.into())]);

    rule.conditions.iter().fold(all, |ports, condition| match condition {
        NatCondition::Ports(ranges) => {
            ports.and(&Ranges::new(ranges.iter().map(|(first, last)| ((*first).into(), (*last).into()))))
        }
        _ => ports,
    })
}
