//! Finds the commands that admit a denied connection, and tests them before anybody sees them.
//!
//! `denial` finds the first host that denies the connection, and `candidates` lists the commands that may change that. `planning` runs the
//! planner for one of them, and the packets are evaluated again under the resulting policy. This repeats until all hosts allow the
//! connection. If no candidate removes a denial, there is no advice at all.
//!
//! A recorded flow has no interfaces, so `flow_ways` finds its packets first.

mod candidates;
mod denial;
mod flow_ways;
mod lost_nat;
mod planning;
#[cfg(test)]
mod tests;

use std::cell::{Cell, OnceCell};
use std::collections::BTreeMap;

use appliance_resources::command::CommandSpec;
use appliance_resources::host::other_firewalls::ForeignDrop;
use appliance_resources::packet::check::Check;
use appliance_resources::rule::verdict::Verdict;
use appliance_resources::{Kind, ResourceKey};

use self::candidates::{Candidate, YamlDenial};
use self::denial::Denial;
pub use self::flow_ways::flow_way;
use self::lost_nat::LostNat;
use super::flow::{Flow, Outcome};
use super::names::Names;
use crate::evaluator::Changes;
use crate::remedy::Remedy;
use crate::tracer::{Answer, PacketAt, PreparedPolicy, Question};

/// Upper limit for the commands that admit one connection.
const COMMANDS_MAX: usize = 6;

/// The time for a test grows with the number of objects. This is the upper limit for the product of tests and objects.
const TESTED_OBJECTS_MAX: usize = 100_000;

/// The tests that are possible with any number of objects.
const TESTS_MIN: usize = 32;

/// Gives advice for the connections of one response. They share a limited number of tests, so the important ones must come first.
pub struct Adviser<'a> {
    state: &'a PreparedPolicy,
    /// The same policy if the observed hosts enforced their rules.
    after_observation: OnceCell<PreparedPolicy>,
    local_rules: BTreeMap<String, Changes>,
    tests_left: Cell<usize>,
    may_continue: &'a dyn Fn() -> bool,
}

impl<'a> Adviser<'a> {
    /// `state` is the policy that denies the connections. It need not be stored.
    pub fn new(state: &'a PreparedPolicy, may_continue: &'a dyn Fn() -> bool) -> Adviser<'a> {
        let objects = state.objects().all().count().max(1);

        Adviser {
            state,
            after_observation: OnceCell::new(),
            local_rules: BTreeMap::new(),
            tests_left: Cell::new(TESTS_MIN.max(TESTED_OBJECTS_MAX / objects)),
            may_continue,
        }
    }

    /// Adds the local rules of some hosts, which no advised command changes.
    #[must_use]
    pub fn with_local_rules(self, local_rules: BTreeMap<String, Changes>) -> Adviser<'a> {
        Adviser { local_rules, ..self }
    }

    /// Gives each denying part of a trace the commands that open the way from its host on.
    pub fn add_to_trace(&self, question: &Question, answer: &mut Answer) {
        for half in answer.halves.iter_mut().filter(|half| half.verdict == Verdict::Deny && !half.reply) {
            let from_host = |way: Vec<PacketAt>| way.into_iter().skip_while(|at| at.host != half.node);
            let packets = Vec::from_iter(self.state.ways(question).into_iter().flat_map(from_host));

            half.advice = self.for_packets(self.state, &packets, YamlDenial::Respect);
            half.remedy = half.advice.as_ref().map(Remedy::command_line);
        }
    }

    /// Adds the advice to the description of a flow.
    pub fn add_to(&self, flow: &mut Flow) {
        let advice = self.for_flow(flow);

        flow.description.remedy = advice.as_ref().map(Remedy::command_line);
        flow.description.advice = advice;
    }

    /// The commands that admit a flow at the host that has recorded it, and at the hosts behind that one.
    pub fn for_flow(&self, flow: &Flow) -> Option<Remedy> {
        self.for_denied_flow(flow, YamlDenial::Respect)
    }

    /// The same for a flow that has worked in the state `before`.
    pub fn for_stopped_flow(&self, flow: &Flow, before: &PreparedPolicy) -> Option<Remedy> {
        match LostNat::find(before, self.state, flow) {
            Some(lost) => lost.remedy(self.state),
            None => self.for_denied_flow(flow, YamlDenial::Overrule),
        }
    }

    fn for_denied_flow(&self, flow: &Flow, yaml: YamlDenial) -> Option<Remedy> {
        if flow.allowed_now || !self.may_test() || !self.state.has_host(&flow.host) || !self.knows_cause(flow)
        {
            return None;
        }

        let state = match flow.decision.verdict {
            Outcome::Allow => return None,
            Outcome::Deny => self.state,
            Outcome::WouldDeny => self.after_observation.get_or_init(|| self.state.as_if_enforced(&[])),
        };
        self.for_packets(state, &flow_ways::denied_way(state, flow)?, yaml)
    }

    /// The policy after a wider `allow` that the caller has chosen, so that the caller can test it.
    pub fn state_after(&self, allow: &Remedy) -> Option<PreparedPolicy> {
        self.plan(
            self.state,
            &CommandSpec { allow: allow.rule.as_deref().cloned(), ..CommandSpec::default() },
        )
    }

    /// Whether a test would meet what has denied the flow. The state can lack a local rule or the rule of a trial, and a new connection
    /// is neither invalid nor over a limit.
    fn knows_cause(&self, flow: &Flow) -> bool {
        match (&flow.decision.check, &flow.decision.policy) {
            (Some(Check::ProtectedHost | Check::End | Check::EndOfTier), _) => true,
            (Some(Check::Blocked), _) => Names::new(self.state).is_blocked(flow.key.source),
            (None, Some(policy)) => Kind::from_name(&policy.kind)
                .is_some_and(|kind| self.state.object(&ResourceKey::global(kind, &policy.name)).is_some()),
            _ => false,
        }
    }

    /// The commands that let all of these packets pass, each at its host.
    fn for_packets(&self, state: &PreparedPolicy, packets: &[PacketAt], yaml: YamlDenial) -> Option<Remedy> {
        let mut commands = Vec::new();
        let mut changed = None;
        while let Some(denial) = self.first_denial(changed.as_ref().unwrap_or(state), packets) {
            if commands.len() == COMMANDS_MAX {
                return None;
            }
            let (command, after) =
                self.remove_denial(&denial, changed.as_ref().unwrap_or(state), packets, yaml)?;
            commands.push(command);
            changed = Some(after);
        }

        let mut commands = commands.into_iter();
        let first = commands.next()?;
        Some(Remedy { further: commands.collect(), ..first })
    }

    /// The first command that removes a denial, and the state after it.
    fn remove_denial(
        &self,
        denial: &Denial<'_>,
        state: &PreparedPolicy,
        packets: &[PacketAt],
        yaml: YamlDenial,
    ) -> Option<(Remedy, PreparedPolicy)> {
        for candidate in candidates::against(denial, state, yaml) {
            if let Some(after) = self.plan(state, &candidate.spec)
                && self.first_denial(&after, packets).as_ref() != Some(denial)
            {
                return self
                    .past_docker(&candidate, denial.at, state, &after)
                    .or(Some((candidate.remedy, after)));
            }
        }
        None
    }

    /// The same `allow` with `--past-docker`, if Docker would drop the packet `after` the plain one, and not after this.
    fn past_docker(
        &self,
        plain: &Candidate,
        at: &PacketAt,
        state: &PreparedPolicy,
        after: &PreparedPolicy,
    ) -> Option<(Remedy, PreparedPolicy)> {
        let foreign_drop = |state: &PreparedPolicy| state.foreign_drop(&at.host, &at.packet);
        let docker_drops = foreign_drop(after).as_ref().is_some_and(ForeignDrop::is_policy_of_docker);
        if !docker_drops {
            return None;
        }

        let candidate = plain.with_past_docker()?;
        let after = self.plan(state, &candidate.spec).filter(|after| foreign_drop(after).is_none())?;
        Some((candidate.remedy, after))
    }

    /// The policy after a command. This uses up one test.
    fn plan(&self, state: &PreparedPolicy, spec: &CommandSpec) -> Option<PreparedPolicy> {
        if !self.may_test() {
            return None;
        }
        self.tests_left.set(self.tests_left.get() - 1);
        planning::state_after(state, spec)
    }

    fn first_denial<'p>(&self, state: &PreparedPolicy, packets: &'p [PacketAt]) -> Option<Denial<'p>> {
        if self.local_rules.is_empty() {
            Denial::first(state, packets)
        } else {
            Denial::first(&state.with_local_rules(self.local_rules.clone()), packets)
        }
    }

    fn may_test(&self) -> bool {
        self.tests_left.get() > 0 && (self.may_continue)()
    }
}
