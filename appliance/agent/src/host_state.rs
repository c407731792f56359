//! Calculates the `HostState` of this host: whether it is protected, and which *gaps* its protection has, such as an interface without an
//! endpoint.
//!
//! The state is derived from a `Coverage`, which says what the rules cover. This file collects the coverage from the report of the
//! dataplane, the stored endpoints, and the trial in force.

use appliance_analysis::coverage::{Coverage, Interfaces};
use appliance_analysis::evaluator::Changes;
use appliance_consensus::Raft;
use appliance_host::interfaces::Monitor;
use appliance_registry::policy_cache::changes;
use appliance_registry::stored;
use appliance_resources::host::state::HostState;
use appliance_resources::node_configuration::for_node;
use appliance_resources::packet::LOOPBACK;
use appliance_resources::protection::{self};
use appliance_resources::{
    AnyResource, HostEndpoint, Kind, NodeReportStatus, ResourceKey, TrialState, is_visible_to_others,
};
use appliance_storage::{Key, Reader};
use serde_json::Value;

use crate::traffic::DropProblems;

/// The kinds with which a trial can change the state of a host.
const KINDS: [Kind; 3] = [Kind::HostEndpoint, Kind::FelixConfiguration, Kind::Node];

/// Upper limit for the interfaces in an answer to another member, and for the addresses of each.
const LISTED_MAX: usize = 64;

/// This host, as one report of its dataplane and the store describe it.
pub struct LocalHost<'a> {
    pub name: &'a str,
    pub report: &'a NodeReportStatus,
    pub reader: &'a Reader,
}

impl LocalHost<'_> {
    /// The present state. Without a quorum, the node does not learn of changes, so the state says that its policy may be old.
    pub fn state(&self, raft: &Raft, drop_problems: &DropProblems) -> HostState {
        let mut state = self.reported_state(drop_problems);
        state.policy_may_be_old |= !raft.status().has_quorum();
        state
    }

    /// The state for the NodeReport. It does not depend on the quorum, because the report is sent only when it changes.
    pub(crate) fn reported_state(&self, drop_problems: &DropProblems) -> HostState {
        let drop_problems = drop_problems.borrow().clone();
        HostState { drop_problems, ..self.state_of_protection() }
    }

    fn state_of_protection(&self) -> HostState {
        let stored = self.stored_coverage();
        let Some(trial) = self.trial() else { return stored.state() };
        match self.tried_coverage(trial) {
            Some(tried) => tried.state_on_trial(trial, &stored),
            None => HostState { trial: Some(trial.to_owned()), ..HostState::default() },
        }
    }

    /// The coverage, including the trial in force. `None` if the trial cannot be read.
    pub(crate) fn coverage(&self) -> Option<Coverage> {
        match self.trial() {
            Some(trial) => self.tried_coverage(trial),
            None => Some(self.stored_coverage()),
        }
    }

    /// The name of the trial in force.
    fn trial(&self) -> Option<&str> {
        let trial = self.report.trial.as_ref().filter(|trial| trial.state == TrialState::InForce)?;
        Some(&trial.name)
    }

    /// The coverage under the stored policy, without a trial.
    fn stored_coverage(&self) -> Coverage {
        let mut coverage = Coverage::of_report(self.report, |name| self.endpoint(name));

        if let Some(endpoint) =
            self.endpoint(&protection::endpoint_key(self.name).name).filter(HostEndpoint::is_protected)
        {
            coverage.add_inherited(&endpoint);
        }
        coverage
    }

    fn endpoint(&self, name: &str) -> Option<HostEndpoint> {
        match self.find(&ResourceKey::global(Kind::HostEndpoint, name))? {
            AnyResource::HostEndpoint(endpoint) => Some(endpoint),
            _ => None,
        }
    }

    /// The coverage with the changes of this trial. `None` if the trial cannot be read.
    fn tried_coverage(&self, trial: &str) -> Option<Coverage> {
        let AnyResource::Trial(trial) = self.find(&ResourceKey::global(Kind::Trial, trial))? else {
            return None;
        };

        let mut objects: Vec<Value> = trial.spec.put.into_iter().map(Value::Object).collect();
        objects.retain(|object| KINDS.iter().any(|kind| object["kind"] == kind.name()));
        let changes = changes::of_request(&objects, &trial.spec.delete).ok()?;
        let changes_kind = |kind| changes.keys().any(|key| key.kind == kind);

        let mut coverage = self.stored_coverage();
        if changes_kind(Kind::HostEndpoint) {
            coverage.change_endpoints(self.name, &changes, &interfaces());
        }
        if changes_kind(Kind::FelixConfiguration) || changes_kind(Kind::Node) {
            coverage.ignores_ipv6 = self.ignores_ipv6_with(changes)?;
        }
        Some(coverage)
    }

    /// Whether `ipv6Support` is false for this host if these objects replace the stored ones.
    fn ignores_ipv6_with(&self, mut objects: Changes) -> Option<bool> {
        let node = ResourceKey::global(Kind::Node, self.name);
        let node = objects.remove(&node).unwrap_or_else(|| self.find(&node));
        let labels = node.map(|node| node.meta().labels.clone()).unwrap_or_default();

        // Add the stored configurations that the trial neither replaces nor deletes.
        let (_, records) =
            self.reader.list(&Key::from(ResourceKey::prefix(Kind::FelixConfiguration, None))).ok()?;
        for record in records {
            let key = ResourceKey::parse(record.key.as_str()?)?;
            objects.entry(key).or_insert_with_key(|key| stored::decode(key, &record.value).ok());
        }

        let configurations = objects.values().filter_map(|object| match object {
            Some(AnyResource::FelixConfiguration(configuration)) => Some(configuration),
            _ => None,
        });
        Some(for_node(self.name, &labels, configurations).spec.ipv6_support == Some(false))
    }

    fn find(&self, key: &ResourceKey) -> Option<AnyResource> {
        let record = self.reader.get(&Key::from(key.path())).ok()??;
        stored::decode(key, &record.value).ok()
    }
}

/// The interfaces that other hosts can reach, with their addresses. The result is empty if the kernel cannot list them. A new endpoint that
/// names one of them then counts as a gap.
pub(crate) fn interfaces() -> Interfaces {
    let mut reachable = Interfaces::new();
    for (name, interface) in Monitor::open().and_then(|mut monitor| monitor.list()).unwrap_or_default() {
        let addresses: Vec<_> =
            interface.addresses.into_iter().filter(is_visible_to_others).take(LISTED_MAX).collect();
        if name != LOOPBACK && !addresses.is_empty() && reachable.len() < LISTED_MAX {
            reachable.insert(name, addresses);
        }
    }
    reachable
}
