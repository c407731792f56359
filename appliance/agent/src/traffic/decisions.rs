//! The types in which the decider tells the other parts of the traffic recorder what the policy says about a flow. A `Decision` is a
//! verdict together with the rule or the built-in check that gave it.

use std::collections::BTreeSet;
use std::sync::Arc;

use appliance_analysis::traffic::{Decision, Direction, StopCause};

/// What the policy says about a connection that the kernel has let pass.
#[derive(Clone)]
pub(super) struct Decided {
    pub(super) direction: Direction,
    /// The verdict is `Deny` if the kernel has accepted the connection under an older or a newer policy than the evaluated one.
    pub(super) decision: Arc<Decision>,
    /// The id of the rule.
    pub(super) rule: Option<u32>,
}

/// What the evaluator expects of a flow during a trial.
#[derive(Clone, Copy, Debug, PartialEq)]
pub(super) enum TrialEffect {
    /// The stored policy denies the flow too.
    DeniedAnyway,
    /// The trial denies the flow, for this reason.
    Stops(StopCause),
    /// The flow passes with and without the trial.
    Passes,
    /// Our table passes the flow, but it is forwarded, and the trial removes a rule with `--past-docker`. So the trial can be why another
    /// table drops it.
    PassesOwnTable,
}

/// Lets equal decisions share their memory, because many rows have the same one.
#[derive(Default)]
pub(super) struct SharedDecisions(BTreeSet<Arc<Decision>>);

impl SharedDecisions {
    pub(super) fn share(&mut self, decision: Decision) -> Arc<Decision> {
        if let Some(known) = self.0.get(&decision) {
            return known.clone();
        }
        let decision = Arc::new(decision);
        self.0.insert(decision.clone());
        decision
    }

    pub(super) fn release_unused(&mut self) {
        self.0.retain(|decision| Arc::strong_count(decision) > 1);
    }
}
