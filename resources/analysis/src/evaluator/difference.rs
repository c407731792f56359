//! Which rules of a host differ between two states of the policy.
//!
//! Most changes concern few rules. A packet that these rules treat alike keeps its verdict, so it needs no evaluation. The rules
//! are compared with the members of their selectors, so the change of a label or a network set is a change of rules, too.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use appliance_resources::is_link_local_v6;
use appliance_resources::kinds::host_endpoint::ANY_INTERFACE;
use appliance_resources::packet::stage::{AtTheEnd, Stage};
use appliance_resources::packet::{ConnectionState, Packet};
use appliance_resources::{PolicyType, TierAction};

use super::Evaluator;
use super::endpoint::Endpoint;
use super::policies::{Profile, Rules, Tier};
use super::rule::{Rule, Seen};

/// What differs at a host, or at one of its interfaces.
pub(crate) struct Difference<'a> {
    /// The rules before and after the change, at each position where they differ. `None` if more than rules differs, for
    /// example a tier or a setting: then each packet can have another verdict.
    pub(crate) rules: Option<Vec<RulePair<'a>>>,
    /// With untracked policy, rules also decide about the answer of the server.
    pub(crate) concerns_replies: bool,
}

/// A rule before and after the change. `None` stands for a rule that is added or removed.
type RulePair<'a> = [Option<&'a Rule>; 2];

type StageTier<'a> = (Stage, &'a Tier);

impl<'a> Difference<'a> {
    pub(crate) fn of_host(before: &'a Evaluator, after: &'a Evaluator) -> Difference<'a> {
        Difference::at(before, after, compared_interfaces(before, after))
    }

    /// The difference for the endpoints at these interfaces.
    pub(crate) fn at<'n>(
        before: &'a Evaluator,
        after: &'a Evaluator,
        interfaces: impl IntoIterator<Item = &'n str>,
    ) -> Difference<'a> {
        let same_host = before.host.always_open == after.host.always_open
            && before.settings == after.settings
            && before.cluster_access == after.cluster_access
            && before.blocks == after.blocks
            && before.interfaces.closes_unknown_workloads == after.interfaces.closes_unknown_workloads;

        // The comparison of the endpoints collects the rules that differ, and stops as soon as anything else differs.
        let mut rules = Vec::new();
        let mut pairs = interfaces
            .into_iter()
            .flat_map(|name| before.endpoints_at(name).into_iter().zip(after.endpoints_at(name)));
        let only_rules = same_host
            && pairs.all(|pair| match pair {
                (Some(before), Some(after)) => compare_endpoints(before, after, &mut rules),
                (before, after) => before.is_none() && after.is_none(),
            });

        // A policy applies in several stages, so the same pair can occur several times.
        let identity = |pair: &RulePair<'a>| pair.map(|rule| rule.map(std::ptr::from_ref));
        let mut seen = BTreeSet::new();
        rules.retain(|pair| seen.insert(identity(pair)));
        let concerns_replies = before.has_untracked_policy || after.has_untracked_policy;
        Difference { rules: only_rules.then_some(rules), concerns_replies }
    }

    pub(crate) fn is_empty(&self) -> bool {
        self.rules.as_ref().is_some_and(Vec::is_empty)
    }

    /// Whether a connection to one of these ports can have another verdict.
    pub(crate) fn concerns_ports(&self, mut ports: impl Iterator<Item = u16>) -> bool {
        let Some(rules) = &self.rules else { return true };
        if self.concerns_replies {
            return !rules.is_empty();
        }
        ports.any(|port| rules.iter().flatten().flatten().any(|rule| !rule.excludes_port(port)))
    }

    /// Whether the connection that begins with this packet can have another verdict. Its destination must not be translated.
    pub(crate) fn concerns(&self, first: &Packet) -> bool {
        let Some(rules) = &self.rules else { return true };

        // The host behind a link-local address depends on the interface.
        if is_link_local_v6(&first.source.ip()) || is_link_local_v6(&first.destination.ip()) {
            return true;
        }

        let differs = |packet: &Packet| {
            let Packet { protocol, icmp, source, destination, .. } = *packet;
            // Each stage sees other interfaces, so a rule counts as changed wherever they differ.
            let seen = Seen {
                protocol,
                icmp,
                source,
                destination,
                dialled: destination,
                arriving: None,
                leaving: None,
                names: &packet.names,
                link_local_hosts: Default::default(),
            };
            let effect_on_packet = |rule: Option<&'a Rule>| {
                rule.filter(|rule| {
                    !rule.excludes_port(destination.port()) && rule.mismatch_of_headers(&seen).is_none()
                })
                .map(|rule| (rule.action, rule.interfaces(), rule.names_clients))
            };
            rules.iter().any(|[before, after]| effect_on_packet(*before) != effect_on_packet(*after))
        };

        differs(first)
            || (self.concerns_replies && first.reply(ConnectionState::New).as_ref().is_some_and(differs))
    }
}

impl Evaluator {
    /// The endpoints whose policy can apply at an interface: its own, and the one for all interfaces.
    pub(super) fn endpoints_at(&self, interface: &str) -> [Option<&Endpoint>; 2] {
        [self.interfaces.own.get(interface), self.interfaces.any.as_ref()].map(|key| self.endpoints.get(key?))
    }
}

/// The interfaces that have an endpoint in one of the states, and `*` for all others.
pub(crate) fn compared_interfaces<'a>(before: &'a Evaluator, after: &'a Evaluator) -> BTreeSet<&'a str> {
    let named = before.interfaces.own.keys().chain(after.interfaces.own.keys());
    named.map(String::as_str).chain([ANY_INTERFACE]).collect()
}

/// Collects the rules that differ. Returns false if something else differs.
fn compare_endpoints<'a>(before: &'a Endpoint, after: &'a Endpoint, rules: &mut Vec<RulePair<'a>>) -> bool {
    let (earlier_tiers, removed_tiers) = split_tiers(before, after);
    let (later_tiers, added_tiers) = split_tiers(after, before);
    let outline =
        |(stage, tier): &StageTier<'a>| (*stage, &tier.name, tier.default_action, tier.is_of_commands);

    let is_alike = before.sources == after.sources
        && (&before.scope, before.is_observed) == (&after.scope, after.is_observed)
        && before.closed.keys().eq(after.closed.keys())
        && before.profiles.len() == after.profiles.len()
        && earlier_tiers.iter().map(outline).eq(later_tiers.iter().map(outline));
    if !is_alike {
        return false;
    }

    for ((stage, before), (_, after)) in earlier_tiers.into_iter().zip(later_tiers) {
        compare_tiers(before, after, stage.info().direction(), rules);
    }
    rules.extend(removed_tiers.into_iter().flat_map(rules_of).map(|rule| [Some(rule), None]));
    rules.extend(added_tiers.into_iter().flat_map(rules_of).map(|rule| [None, Some(rule)]));

    for pair in before.profiles.iter().zip(&after.profiles) {
        match pair {
            (Profile::Found(before), Profile::Found(after)) => {
                rules.extend(compare_rules(&before.ingress, &after.ingress));
                rules.extend(compare_rules(&before.egress, &after.egress));
            }
            (Profile::Missing(_), Profile::Missing(_)) => {}
            _ => return false,
        }
    }
    true
}

/// Divides the tiers of an endpoint into those to compare, and the tiers of commands that the other endpoint lacks.
///
/// A tier of commands passes on all packets that its rules do not match. So the first `deny` of a host, which adds such a tier, differs only
/// by its own rules.
fn split_tiers<'a>(endpoint: &'a Endpoint, other: &Endpoint) -> (Vec<StageTier<'a>>, Vec<StageTier<'a>>) {
    let tiers = endpoint.tiers.iter().flat_map(|(stage, tiers)| tiers.iter().map(move |tier| (*stage, tier)));

    tiers.partition(|(stage, tier)| {
        let is_transparent = tier.is_of_commands
            && tier.default_action == TierAction::Pass
            && stage.info().end != AtTheEnd::NextStage;
        let is_shared = other.tiers.get(stage).into_iter().flatten().any(|found| found.name == tier.name);

        is_shared || !is_transparent
    })
}

fn rules_of((stage, tier): StageTier<'_>) -> impl Iterator<Item = &Rule> {
    tier.policies.iter().flat_map(move |policy| policy.of(stage.info().direction()))
}

/// Collects the rules that differ in one tier. A policy with another order counts as deleted and created, so all other policies have the same
/// sequence in both states.
fn compare_tiers<'a>(
    before: &'a Tier,
    after: &'a Tier,
    direction: PolicyType,
    rules: &mut Vec<RulePair<'a>>,
) {
    let same = |one: &Arc<Rules>, other: &Arc<Rules>| {
        Arc::ptr_eq(one, other) || one.of(direction) == other.of(direction)
    };

    // The rules before and after the change, by the key and the order of their policy.
    let mut policies: BTreeMap<_, [&[Rule]; 2]> = BTreeMap::new();
    for (state, differing) in
        without_same_ends(&before.policies, &after.policies, same).into_iter().enumerate()
    {
        for policy in differing {
            policies.entry((&policy.key, policy.order.map(f64::to_bits))).or_default()[state] =
                policy.of(direction);
        }
    }
    rules.extend(policies.into_values().flat_map(|[before, after]| compare_rules(before, after)));
}

fn compare_rules<'a>(before: &'a [Rule], after: &'a [Rule]) -> impl Iterator<Item = RulePair<'a>> {
    let [before, after] = without_same_ends(before, after, Rule::eq);
    let pairs = (0..before.len().max(after.len())).map(|index| [before.get(index), after.get(index)]);
    pairs.filter(|[before, after]| before != after)
}

/// Two lists without their common prefix and their common suffix.
pub(crate) fn without_same_ends<'a, T>(
    one: &'a [T],
    other: &'a [T],
    same: impl Fn(&T, &T) -> bool,
) -> [&'a [T]; 2] {
    let start = one.iter().zip(other).take_while(|(one, other)| same(one, other)).count();
    let (one, other) = (&one[start..], &other[start..]);
    let end = one.iter().rev().zip(other.iter().rev()).take_while(|(one, other)| same(one, other)).count();
    [one, other].map(|list| &list[..list.len() - end])
}
