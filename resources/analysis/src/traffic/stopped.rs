//! The connections that have stopped working during a trial, and which part of the change has stopped each.

use std::collections::BTreeMap;

use appliance_planner::as_command::{is_shared, rule_of};
use appliance_resources::compact::CompactSort;
use appliance_resources::kinds::trial::Named;
use appliance_resources::packet::Packet;
use appliance_resources::{Action, Rule};
use serde::{Deserialize, Serialize};

use super::advice::flow_way;
use super::flow::Flow;
use crate::evaluator::{Evaluator, MatchingRule, Reason};
use crate::tracer::PreparedPolicy;

/// The flows that worked before a trial, and whose new connections the kernel has dropped since it began.
#[derive(Clone, Debug, Default, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub struct StoppedWorking {
    /// Sorted by their causes, so a shortened list has the least expected ones.
    pub flows: Vec<StoppedFlow>,
    /// The number of the other flows.
    pub more_flows: usize,
    /// The hosts at which more can have stopped, each with the reason.
    pub unknown: BTreeMap<String, String>,
    /// Whether the hosts have looked for connected clients that could not connect again.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub includes_connected: bool,
}

/// One flow that has stopped working.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct StoppedFlow {
    /// Its `count` has the sampled attempts since the start of the trial. A connected client without any has only `open`.
    pub flow: Flow,
    /// What has stopped it.
    pub cause: StopCause,
}

/// The part of a change that stops a flow, from the least to the most explicit one.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub enum StopCause {
    /// No changed rule names the flow. A new protection and another label are examples.
    SideEffect,
    /// The change removes the rule that has allowed it.
    RemovedRule,
    /// The change adds a block or a Deny rule for it.
    AddedDenial,
}

/// The policy on one side of a change.
#[derive(Clone, Copy)]
pub struct PolicyState<'a> {
    /// All objects.
    pub cluster: &'a PreparedPolicy,
    /// The host that drops the flow.
    pub host: &'a Evaluator,
}

impl StoppedWorking {
    /// Adds what a host says about itself. A restricted host can claim anything, so it cannot speak for another one.
    pub fn add(&mut self, host: &str, mut reply: StoppedWorking) {
        reply.flows.iter_mut().for_each(|stopped| host.clone_into(&mut stopped.flow.host));
        self.flows.extend(reply.flows);
        self.more_flows = self.more_flows.saturating_add(reply.more_flows);

        if let Some(reason) = reply.unknown.into_values().next() {
            self.unknown.insert(host.to_owned(), reason);
        }
    }

    /// Sorts the flows, and only counts those beyond the limit.
    pub fn keep_first(&mut self, limit: usize) {
        self.flows.compact_sort_by_key(|stopped| (stopped.cause, stopped.flow.key));

        self.more_flows = self.more_flows.saturating_add(self.flows.len().saturating_sub(limit));
        self.flows.truncate(limit);
    }

    /// Whether a command names all flows. The least expected causes come first, so a shortened list is enough to decide.
    pub fn are_all(&self, named: Named) -> bool {
        match self.flows.iter().map(|flow| flow.cause).min() {
            None => self.more_flows == 0,
            Some(cause) => StopCause::all_of(named).contains(&cause),
        }
    }

    /// The number of all flows.
    pub fn count(&self) -> usize {
        self.flows.len().saturating_add(self.more_flows)
    }
}

impl StopCause {
    /// The causes of the flows that a command names.
    pub fn all_of(named: Named) -> &'static [StopCause] {
        match named {
            Named::Nothing => &[],
            Named::Denials => &[StopCause::AddedDenial],
            Named::DenialsAndRemovals => &[StopCause::RemovedRule, StopCause::AddedDenial],
        }
    }

    /// The cause for a first packet that passes only before a change.
    ///
    /// With `changes_only_lists`, the change consists of address lists. An unchanged Deny rule that matches only through them then counts as added.
    pub fn of(
        packet: &Packet,
        before: PolicyState<'_>,
        after: PolicyState<'_>,
        changes_only_lists: bool,
    ) -> StopCause {
        let is_blocked = matches!(after.host.explain(packet).reason, Reason::Blocked(_));
        let mut denials = after.rules_about(packet, Action::Deny);
        let mut permissions = before.rules_about(packet, Action::Allow);

        // A denial is added if its policy lacked it before, or if a changed list makes it match.
        let matched_before =
            |rule| before.rules_about(packet, Action::Deny).any(|(_, earlier)| earlier == rule);
        let is_added = |(place, rule)| {
            !before.has(&place, rule) || (changes_only_lists && can_use_lists(rule) && !matched_before(rule))
        };

        if is_blocked || denials.any(is_added) {
            StopCause::AddedDenial
        } else if permissions.any(|(place, rule)| !after.has(&place, rule)) {
            StopCause::RemovedRule
        } else {
            StopCause::SideEffect
        }
    }

    /// The cause for a recorded flow. `None` if its host does not deny it after the change.
    pub fn of_flow(flow: &Flow, before: &PreparedPolicy, after: &PreparedPolicy) -> Option<StopCause> {
        if !before.has_host(&flow.host) {
            return None;
        }

        let way = flow_way(after, flow);
        let first = way.first()?;

        let [before, after] =
            [before, after].map(|cluster| PolicyState { cluster, host: cluster.evaluator(&flow.host) });
        let changes_only_lists = false;
        Some(StopCause::of(&first.packet, before, after, changes_only_lists))
    }
}

fn can_use_lists(rule: &Rule) -> bool {
    [&rule.source, &rule.destination].iter().any(|end| !end.selector.is_empty())
}

impl<'a> PolicyState<'a> {
    /// The user's own rules that match the packet and have this action, each with its place in its policy.
    fn rules_about(
        self,
        packet: &Packet,
        action: Action,
    ) -> impl Iterator<Item = (MatchingRule<'a>, &'a Rule)> {
        self.host.matching_rules(packet, |_| true).into_iter().filter_map(move |place| {
            let policy = self.cluster.objects().get(place.policy)?;
            let rule = policy.rules_for(place.direction).get(place.index)?;

            // A bare Deny at the end of a manifest stands for all that its author has not thought of.
            let is_catch_all =
                *rule == Rule { action: Action::Deny, ..Rule::default() } && rule_of(policy).is_none();
            (rule.action == action && !is_catch_all && !is_shared(policy)).then_some((place, rule))
        })
    }

    /// Whether the policy at `place` has this rule in this state.
    fn has(self, place: &MatchingRule<'_>, rule: &Rule) -> bool {
        let policy = self.cluster.objects().get(place.policy);
        policy.is_some_and(|policy| policy.rules_for(place.direction).contains(rule))
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::traffic::flow::{Decision, Direction, Key};

    fn reply(cause: StopCause) -> StoppedWorking {
        let key =
            Key { source: [10, 0, 0, 9].into(), destination: [10, 0, 0, 1].into(), protocol: 6, port: 80 };
        let flow =
            Flow { host: "claimed".to_owned(), ..Flow::new(Direction::Incoming, key, Decision::default()) };

        StoppedWorking { flows: vec![StoppedFlow { flow, cause }], ..StoppedWorking::default() }
    }

    #[test]
    fn shortened_list_keeps_the_side_effect_with_the_host_that_has_sent_it() {
        let mut all = StoppedWorking::default();
        all.add("a", reply(StopCause::AddedDenial));
        all.add("b", reply(StopCause::RemovedRule));
        all.add("c", reply(StopCause::SideEffect));

        all.keep_first(1);

        assert_eq!(all.flows[0].flow.host, "c");
        assert_eq!(all.more_flows, 2);
    }
}
