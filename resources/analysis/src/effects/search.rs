//! Lets the judge see each cell of packets, at each host that a change concerns.

use std::collections::{BTreeMap, BTreeSet};

use appliance_resources::protection::{self, endpoint_key};
use appliance_resources::{AnyResource, Kind};

use super::connections::{self, Connections, Way};
use super::judge::{Evaluators, Exemption, Finding, Judge};
use super::statement::Statement;
use crate::evaluator::{self, Budget, Changes, Inquiry};
use crate::stand_ins::StandIns;
use crate::tracer::{Comparison, Tracer};

pub(super) type Findings = BTreeMap<(Finding, Way), Connections>;

/// The policy of the cluster in the states that a change is judged by.
pub(super) struct States<'a> {
    pub(super) before: &'a Tracer,
    pub(super) after: &'a Tracer,
    /// The state after the change, together with the rules that the command has removed or has not found.
    pub(super) with_stated: &'a Tracer,
}

struct Search<'a, 'b> {
    statement: &'a Statement,
    names: Option<&'a StandIns>,
    budget: &'a mut Budget<'b>,
    findings: Findings,
}

impl States<'_> {
    pub(super) fn map(&self, change: impl Fn(&Tracer) -> Tracer) -> [Tracer; 3] {
        [self.before, self.after, self.with_stated].map(change)
    }
}

/// Judges all hosts. `names` are those that the states have replaced by addresses.
pub(super) fn find(
    states: &States<'_>,
    statement: &Statement,
    names: Option<&StandIns>,
    budget: &mut Budget<'_>,
) -> Findings {
    let may_continue = budget.may_continue;
    let mut search = Search { statement, names, budget, findings: Findings::new() };

    // Only a change of its own endpoint opens a whole host, and that change names the host. So an open host has no side effects.
    let mut open_hosts = Vec::new();
    for host in Comparison::new(states.before, states.after).hosts().take_while(|_| may_continue()) {
        if filters(states.after, host) {
            search.judge_host(states, host, |_| true);
        } else {
            open_hosts.push(host);
        }
    }

    // Users write their rules before they close a host, and that is the time to tell them of a conflict.
    if !open_hosts.is_empty() && statement.states_any() {
        let [before, after, with_stated] = &states.map(as_if_protected);
        for host in open_hosts.into_iter().take_while(|_| may_continue()) {
            let has_own_settings = states.after.objects().get(&endpoint_key(host)).is_some();
            search.judge_host(&States { before, after, with_stated }, host, |finding| match finding {
                Finding::SideEffect { .. } => false,
                // `protect` will replace the failsafe ports.
                Finding::AlwaysOpen(exemption) => has_own_settings || *exemption == Exemption::Cluster,
                _ => true,
            });
        }
    }
    search.findings
}

impl Search<'_, '_> {
    fn judge_host(&mut self, states: &States<'_>, host: &str, is_wanted: impl Fn(&Finding) -> bool) {
        let evaluator = |state: &Tracer| state.evaluator_of(host).without_blocks();
        let after = evaluator(states.after);
        // The first protection of a host names all that it closes there, so only the stated rules remain to be judged.
        let before = filters(states.before, host).then(|| evaluator(states.before));
        let with_stated = self.statement.removes_rules().then(|| evaluator(states.with_stated));

        let evaluators = Evaluators {
            before: before.as_ref().unwrap_or(&after),
            after: &after,
            with_stated: with_stated.as_ref().unwrap_or(&after),
        };
        let judge = Judge::new(host, self.statement, states.after, self.names, evaluators);
        let inquiry = Inquiry {
            before: evaluators.before,
            after: evaluators.after,
            is_stated: &|policy| self.statement.states(policy),
            with_stated: evaluators.with_stated,
            judge: &|packet| judge.findings(packet).into_iter().filter(&is_wanted).collect(),
        };

        let may_continue = self.budget.may_continue;
        let own_addresses = [states.before.addresses_of(host), states.after.addresses_of(host)].concat();
        for found in evaluator::search(&inquiry, self.budget).into_iter().take_while(|_| may_continue()) {
            let Some(packets) = connections::with_other_machines(&found, &own_addresses) else { continue };
            self.findings
                .entry((found.verdict.clone(), Way::of(&found)))
                .or_default()
                .add(host, &found, &packets);
        }
    }
}

/// Whether a host has an endpoint that can deny packets.
fn filters(state: &Tracer, host: &str) -> bool {
    state.of_kind(Kind::HostEndpoint).chain(state.of_kind(Kind::WorkloadEndpoint)).any(
        |object| match object {
            AnyResource::HostEndpoint(endpoint) => endpoint.spec.node == host && !endpoint.is_observed(),
            AnyResource::WorkloadEndpoint(endpoint) => endpoint.spec.node == host,
            _ => false,
        },
    )
}

/// The same cluster after a `protect` of each host that is observed or has no endpoint.
fn as_if_protected(state: &Tracer) -> Tracer {
    let with_endpoint: BTreeSet<&str> = state.endpoint_labels().into_iter().map(|(host, _)| host).collect();

    let mut endpoints = Changes::new();
    for node in state
        .of_kind(Kind::Node)
        .map(AnyResource::meta)
        .filter(|node| !with_endpoint.contains(node.name.as_str()))
    {
        endpoints.insert(
            endpoint_key(&node.name),
            Some(protection::endpoint(&node.name, node.labels.clone()).into()),
        );
    }
    state.with_changes(endpoints).as_if_enforced(&[])
}
