//! Selects the conflicts between policies in YAML that are probably mistakes.
//!
//! The evaluator finds each rule that loses a connection to a rule of another policy. That is the purpose of an order, so only two
//! cases get a warning: the rule loses all of its connections, or a Deny loses only because of the name of its policy.

use appliance_resources::rule::overlap::{Comparer, Conditions};
use appliance_resources::{Action, Message, PolicySpec, PolicyType, ResourceKey, Selector};

use crate::evaluator::MatchingRule;
use crate::tracer::PreparedPolicy;

/// Two rules that match the same connection, and whose policies give it different verdicts.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) struct Conflict {
    direction: PolicyType,
    loser: Place,
    winner: Place,
}

/// A policy, and the position of one of its rules.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
struct Place {
    policy: ResourceKey,
    index: usize,
}

/// One of the two rules, with its policy.
struct Side<'a> {
    key: &'a ResourceKey,
    spec: &'a PolicySpec,
    action: Action,
    conditions: Conditions<'a>,
}

impl Conflict {
    pub(super) fn new(loser: &MatchingRule<'_>, winner: &MatchingRule<'_>) -> Conflict {
        let place = |rule: &MatchingRule<'_>| Place { policy: rule.policy.clone(), index: rule.index };

        Conflict { direction: loser.direction, loser: place(loser), winner: place(winner) }
    }

    /// The warning, unless the conflict looks intended.
    pub(super) fn warning(&self, cluster: &PreparedPolicy, comparer: &Comparer) -> Option<Message> {
        let loser = self.side(&self.loser, cluster)?;
        let winner = self.side(&self.winner, cluster)?;
        if !winner.has_stage_of(&loser) {
            return None;
        }

        let path = self.direction.rules_path();
        let losing_rule = format!("{path}[{}]", self.loser.index);
        let winning_rule = format!("{path}[{}]", self.winner.index);
        let losing = format!("{}: {losing_rule}", loser.key);
        let winning = format!("{} {winning_rule}", winner.key);
        let located = |text: String| {
            Message::from(text).about(loser.key, &losing_rule).about(winner.key, &winning_rule)
        };
        let has_all_packets = comparer.covers(&winner.conditions, &loser.conditions);

        // An Allow that is an exception from a wider Deny has a meaning only in this order.
        let is_exception = !has_all_packets && comparer.covers(&loser.conditions, &winner.conditions);
        let is_by_name = winner.spec.order == loser.spec.order;
        if (winner.action, loser.action) == (Action::Allow, Action::Deny) && is_by_name && !is_exception {
            return Some(located(loses_by_name(&losing, &winning)));
        }

        let is_hidden = has_all_packets && winner.conditions.decides() && winner.applies_wherever(&loser);
        is_hidden.then(|| located(loses_all_packets(&losing, &winning)))
    }

    /// Looks up one of the two rules. `None` for a rule of a profile.
    fn side<'a>(&self, place: &'a Place, cluster: &'a PreparedPolicy) -> Option<Side<'a>> {
        let spec = cluster.objects().get(&place.policy)?.policy()?;
        let rule = spec.rules(self.direction).get(place.index)?;

        Some(Side { key: &place.policy, spec, action: rule.action, conditions: Conditions::new(rule) })
    }
}

impl Side<'_> {
    fn has_stage_of(&self, other: &Side<'_>) -> bool {
        self.spec.tier == other.spec.tier
            && self.spec.do_not_track == other.spec.do_not_track
            && self.spec.pre_dnat == other.spec.pre_dnat
    }

    /// Whether this policy applies to each endpoint and path of the other one, also to future endpoints. Selectors have the same
    /// meaning only in the same namespace.
    fn applies_wherever(&self, other: &Side<'_>) -> bool {
        let [own_selector, other_selector] = [self, other].map(|side| side.spec.selector.parse().ok());
        let selects_all = own_selector == other_selector || own_selector == Some(Selector::all());

        selects_all
            && self.key.namespace == other.key.namespace
            && self.spec.namespace_selector == other.spec.namespace_selector
            && self.spec.service_account_selector == other.spec.service_account_selector
            && (self.spec.apply_on_forward || !other.spec.apply_on_forward)
    }
}

/// The warning for a Deny that comes after an Allow only because of the names of their policies.
pub fn loses_by_name(losing: &str, winning: &str) -> String {
    format!(
        "{losing} does not deny what {winning} allows, only because that name is sorted first; set spec.order"
    )
}

/// The warning for a rule that no packet reaches.
pub fn loses_all_packets(losing: &str, winning: &str) -> String {
    format!("{losing} has no effect, because {winning} decides all of its packets first")
}
