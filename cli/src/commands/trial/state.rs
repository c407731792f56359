//! Reads a Trial object from a node's response. It tolerates unknown values, so that `ctl` can still end a trial on a newer node.

use std::time::Duration;

use appliance_protocol::OpenEnum;
use appliance_resources::expiry::Time;
use appliance_resources::kinds::trial::RETURN_DELAY;
use appliance_resources::{Trial, TrialPhase, TrialSpec, TrialStatus};
use serde_json::Value;

use crate::object;
use crate::response::decode;

/// The state of one trial. Unlike [`Trial`], it accepts the phases and decisions of newer nodes.
pub(super) struct State {
    pub(super) name: String,
    /// The revision of its last change.
    pub(super) revision: String,
    pub(super) phase: OpenEnum<TrialPhase>,
    /// The spec, with its field `decision` cleared.
    pub(super) spec: TrialSpec,
    /// The status, with its field `phase` cleared.
    pub(super) status: TrialStatus,
}

impl State {
    /// A trial that has just begun, without its objects.
    pub(super) fn open(name: &str, revision: u64, duration: Duration) -> State {
        State {
            name: name.to_owned(),
            revision: revision.to_string(),
            phase: OpenEnum::Known(TrialPhase::Open),
            spec: TrialSpec { duration: format!("{}s", duration.as_secs()), ..TrialSpec::default() },
            status: TrialStatus::default(),
        }
    }

    /// Reads a trial. An unreadable spec or status becomes empty, because the operator must still be able to end the trial.
    pub(super) fn read(trial: &Value) -> State {
        let mut rest = trial.clone();
        let mut take = |pointer| rest.pointer_mut(pointer).map(Value::take).unwrap_or_default();
        take("/spec/decision");
        let phase = decode(&take("/status/phase")).unwrap_or_default();
        let Trial { spec, status, .. } = decode(&rest).unwrap_or_default();
        let (name, revision) = (object::name(trial).to_owned(), object::version(trial).to_owned());
        State { name, revision, phase, spec, status }
    }

    /// Whether each kernel has ended the trial by itself. It compares the clocks of two machines, so it is only an estimate.
    pub(super) fn is_time_over(&self, now: Time) -> bool {
        let seconds = (self.spec.duration() + RETURN_DELAY).as_secs();
        self.status.started_at.parse().is_ok_and(|start: Time| start.0.saturating_add(seconds) < now.0)
    }
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    #[test]
    fn time_is_over_when_the_kernels_have_reverted() {
        let trial = State::read(
            &json!({"spec": {"duration": "60s"}, "status": {"startedAt": "2026-01-01T00:00:00Z"}}),
        );

        assert!(!trial.is_time_over("2026-01-01T00:01:05Z".parse().unwrap()));
        assert!(trial.is_time_over("2026-01-01T00:01:06Z".parse().unwrap()));
    }

    #[test]
    fn trial_of_a_newer_node_is_read() {
        let trial = State::read(&json!({"spec": {"duration": "60s", "decision": "Pause", "new": 1},
            "status": {"phase": "Paused", "startedBy": "ana"}}));
        assert_eq!(trial.phase.to_string(), "Paused");
        assert_eq!((trial.spec.duration.as_str(), trial.status.started_by.as_str()), ("60s", "ana"));
    }
}
