//! Runs the PolicyTests for a change on threads of their own.
//!
//! A run can take longer than a request should wait. It then continues, and the repeated request finds its result.

use std::sync::{Arc, Mutex, PoisonError, Weak};
use std::time::Duration;

use appliance_resources::evaluator::Changes;
use appliance_resources::policy_tests::{self, CaseReport};
use appliance_resources::tracer::Tracer;
use sha2::{Digest, Sha256};
use tokio::sync::watch;

use super::prepared::Prepared;
use crate::parallel::in_parts;

/// How long a request waits for a run.
const WAIT_MAX: Duration = Duration::from_millis(500);

/// Upper limit for the runs in progress. With two, a slow one does not block other writes.
const RUNNING_MAX: usize = 2;

/// Upper limit for the results that wait for a repeated request.
const RESULTS_MAX: usize = 8;

/// The last runs. Clones share them.
#[derive(Clone, Default)]
pub(crate) struct TestRuns(Arc<Mutex<Vec<Run>>>);

struct Run {
    policy: Weak<Tracer>,
    /// The hash of the change.
    change: [u8; 32],
    result: RunResult,
}

/// The broken cases. `None` until the run has ended.
type RunResult = watch::Receiver<Option<Arc<[CaseReport]>>>;

impl TestRuns {
    /// The cases that a change breaks. `None` if the run needs more time.
    pub(crate) async fn broken(&self, policy: &Arc<Prepared>, changes: Changes) -> Option<Arc<[CaseReport]>> {
        let mut result = self.find_or_start(policy, changes)?;
        tokio::time::timeout(WAIT_MAX, result.wait_for(Option::is_some)).await.ok()?.ok()?.clone()
    }

    fn find_or_start(&self, policy: &Arc<Prepared>, changes: Changes) -> Option<RunResult> {
        let change = hash(&changes);
        let mut runs = self.0.lock().unwrap_or_else(PoisonError::into_inner);
        let is_current = |run: &Run| run.policy.as_ptr() == Arc::as_ptr(&policy.tracer);
        if let Some(run) = runs.iter().find(|run| is_current(run) && run.change == change) {
            return Some(run.result.clone());
        }
        let has_room = runs.len() < RESULTS_MAX;
        // A run stops when its result has no receiver.
        runs.retain(|run| is_current(run) && (has_room || run.is_running()));
        if runs.iter().filter(|run| run.is_running()).count() >= RUNNING_MAX {
            return None;
        }
        let (before, (sender, result)) = (policy.clone(), watch::channel(None));
        tokio::task::spawn_blocking(move || {
            let after = before.tracer_after(changes);
            let run =
                |part| policy_tests::broken_among(part, &before.tracer, &after, &|| !sender.is_closed());
            let parts: Option<Vec<_>> = in_parts(policy_tests::count(&after), run).into_iter().collect();
            sender.send_replace(parts.map(|parts| parts.concat().into()));
        });
        runs.push(Run { policy: Arc::downgrade(&policy.tracer), change, result: result.clone() });
        Some(result)
    }
}

impl Run {
    fn is_running(&self) -> bool {
        self.result.has_changed().is_ok() && self.result.borrow().is_none()
    }
}

/// The hash has only what decides about packets, because a repeated request gives its objects another uid and time.
fn hash(changes: &Changes) -> [u8; 32] {
    let mut hasher = Sha256::new();
    for (key, object) in changes {
        let object = object.as_ref().map(|object| object.to_value()).unwrap_or_default();
        hasher.update(format!(
            "{key} {} {} {}\n",
            object["kind"], object["metadata"]["labels"], object["spec"]
        ));
    }
    hasher.finalize().into()
}
