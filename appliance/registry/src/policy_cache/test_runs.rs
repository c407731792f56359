//! Runs the PolicyTests for a proposed change on threads of their own, and reports the cases that the change breaks.
//!
//! A run can take longer than a request should wait. The client is then told to repeat its request, while the run continues. The repeated
//! request has the same change, so it finds the run and its result. A run ends early if the client stops repeating the request. Only a few
//! long runs are allowed at once, so that a short one can always start.

use std::sync::{Arc, Mutex, PoisonError, Weak};
use std::time::Duration;

use appliance_analysis::evaluator::Changes;
use appliance_analysis::policy_tests::{self, CaseReport, Check};
use appliance_analysis::tracer::PreparedPolicy;
use appliance_resources::Status;
use sha2::{Digest, Sha256};
use tokio::sync::{Notify, Semaphore, watch};
use tokio::time::{sleep, timeout};

use super::prepared::CachedPolicy;
use crate::error::ApiError;
use crate::parallel::{self, MayContinue, in_parts};

/// How long a request waits for a run.
const WAIT_MAX: Duration = Duration::from_millis(500);

/// A run ends if no request has asked for it for this time. Clients are told to repeat the request after one second.
const ABANDONED_AFTER: Duration = Duration::from_secs(5);

/// Upper limit for the runs that take longer than [`WAIT_MAX`]. A further run ends after that time, and begins again with the repeated
/// request.
const LONG_RUNS_MAX: usize = 2;

/// Upper limit for all runs in progress.
const RUNNING_MAX: usize = LONG_RUNS_MAX + 2;

/// Upper limit for the results that wait for a repeated request.
const RESULTS_MAX: usize = 8;

/// The last runs. Clones share them.
#[derive(Clone)]
pub(crate) struct TestRuns {
    runs: Arc<Mutex<Vec<Run>>>,
    running: Arc<Semaphore>,
    long: Arc<Semaphore>,
}

#[derive(Clone)]
struct Run {
    /// The policy before the change.
    policy: Weak<PreparedPolicy>,
    /// The hash of the change.
    change: [u8; 32],
    /// `None` until the run has ended.
    result: watch::Receiver<Option<RunResult>>,
    /// Tells the run that a client still waits.
    asked: Arc<Notify>,
}

/// The broken cases, or the limit that the run has reached.
type RunResult = Result<Arc<[CaseReport]>, ApiError>;

impl Default for TestRuns {
    fn default() -> TestRuns {
        let [running, long] = [RUNNING_MAX, LONG_RUNS_MAX].map(|permits| Arc::new(Semaphore::new(permits)));
        TestRuns { runs: Arc::default(), running, long }
    }
}

impl TestRuns {
    /// The cases that a change breaks. `None` if the run needs more time.
    pub(crate) async fn broken(&self, cached: &Arc<CachedPolicy>, changes: Changes) -> Option<RunResult> {
        let (before, change) = (cached.clone(), hash(&changes));
        self.result(&cached.policy, change, move |may_continue: MayContinue<'_>| {
            run_tests(&before, changes, may_continue)
        })
        .await
    }

    /// Waits up to [`WAIT_MAX`] for the run of this change, which it starts if necessary.
    async fn result(
        &self,
        policy: &Arc<PreparedPolicy>,
        change: [u8; 32],
        work: impl Work,
    ) -> Option<RunResult> {
        let mut run = self.find_or_start(policy, change, work);
        run.asked.notify_one();
        // There is no result if the time is over, or if the run was stopped.
        let result = timeout(WAIT_MAX, run.result.wait_for(Option::is_some)).await.ok()?.ok()?.clone()?;
        if result.is_err() {
            // The next attempt may have more processor time.
            self.runs.lock().unwrap_or_else(PoisonError::into_inner).retain(|other| other.change != change);
        }
        Some(result)
    }

    fn find_or_start(&self, policy: &Arc<PreparedPolicy>, change: [u8; 32], work: impl Work) -> Run {
        let mut runs = self.runs.lock().unwrap_or_else(PoisonError::into_inner);

        // Forget the runs for an earlier policy, and those that were abandoned. Dropping the last receiver of a result stops its run.
        runs.retain(|run| {
            let is_for_this_policy = run.policy.as_ptr() == Arc::as_ptr(policy);
            is_for_this_policy && (run.is_running() || run.result.borrow().is_some())
        });
        if let Some(run) = runs.iter().find(|run| run.change == change) {
            return run.clone();
        }

        if runs.len() >= RESULTS_MAX {
            runs.retain(Run::is_running);
        }
        let (sender, result) = watch::channel(None);
        let run = Run { policy: Arc::downgrade(policy), change, result, asked: Arc::default() };
        tokio::spawn(self.clone().supervise(work, run.asked.clone(), sender));
        runs.push(run.clone());
        run
    }

    /// Runs `work` as long as its result is wanted.
    async fn supervise(self, work: impl Work, asked: Arc<Notify>, sender: watch::Sender<Option<RunResult>>) {
        let calculation = async {
            let permit = self.running.acquire_owned().await;
            // The permit moves to the thread, which holds it until the work has returned.
            parallel::calculate(move |may_continue| (work(may_continue), permit).0).await?
        };
        // Completes if the run is long and too many others are long too, or if no request has asked for it within `ABANDONED_AFTER`.
        let given_up = async {
            sleep(WAIT_MAX).await;
            let Ok(_long) = self.long.try_acquire() else { return };
            while timeout(ABANDONED_AFTER, asked.notified()).await.is_ok() {}
        };

        tokio::select! {
            result = calculation => drop(sender.send_replace(Some(result))),
            () = given_up => {}
            () = sender.closed() => {}
        }
    }
}

/// The calculation of a run.
trait Work: FnOnce(MayContinue<'_>) -> RunResult + Send + 'static {}

impl<F: FnOnce(MayContinue<'_>) -> RunResult + Send + 'static> Work for F {}

fn run_tests(before: &CachedPolicy, changes: Changes, may_continue: MayContinue<'_>) -> RunResult {
    let after = before.policy_after(changes);
    let check = Check::new(&before.policy, &after, may_continue).map_err(Status::bad_request)?;
    let parts = in_parts(policy_tests::count(&after), |part| check.broken_among(part, may_continue));
    Ok(parts.into_iter().flatten().flatten().collect())
}

impl Run {
    fn is_running(&self) -> bool {
        self.result.has_changed().is_ok() && self.result.borrow().is_none()
    }
}

/// Identifies a change across repeated requests. It hashes only the fields that decide about packets, because a repeated request gives its
/// objects another uid and time.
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

#[cfg(test)]
mod tests {
    use tokio::sync::oneshot;
    use tokio::time::advance;

    use super::*;

    /// Starts a run that ends only if it must, and lets the request time out. The receiver is closed at the end of the run.
    async fn endless(
        runs: &TestRuns,
        policy: &Arc<PreparedPolicy>,
        change: u8,
    ) -> (Run, oneshot::Receiver<()>) {
        let ((start, started), (end, ended)) = (oneshot::channel(), oneshot::channel());
        let run = runs.find_or_start(policy, [change; 32], move |may_continue: MayContinue<'_>| {
            let _end = end;
            start.send(()).unwrap();
            while may_continue() {
                std::thread::yield_now();
            }
            Ok(Arc::default())
        });
        started.await.unwrap();
        pass(WAIT_MAX).await;
        (run, ended)
    }

    async fn pass(time: Duration) {
        advance(time).await;
        tokio::task::yield_now().await;
    }

    async fn short(runs: &TestRuns, policy: &Arc<PreparedPolicy>, change: u8) -> Option<RunResult> {
        runs.result(policy, [change; 32], |_: MayContinue<'_>| Ok(Arc::default())).await
    }

    #[tokio::test(start_paused = true)]
    async fn run_continues_only_while_its_client_asks() {
        let (runs, policy) = (TestRuns::default(), Arc::default());
        let (run, ended) = endless(&runs, &policy, 0).await;
        for _ in 0..4 {
            run.asked.notify_one();
            tokio::task::yield_now().await;
            pass(ABANDONED_AFTER / 2).await;
            assert!(run.is_running());
        }
        pass(ABANDONED_AFTER).await;
        assert!(ended.await.is_err());
        assert_eq!(short(&runs, &policy, 0).await, Some(Ok(Arc::default())), "a later request begins again");
    }

    #[tokio::test(start_paused = true)]
    async fn long_runs_do_not_block_a_short_one() {
        let (runs, policy) = (TestRuns::default(), Arc::default());
        let long = [endless(&runs, &policy, 0).await, endless(&runs, &policy, 1).await];
        let (_, one_too_many) = endless(&runs, &policy, 2).await;
        assert!(one_too_many.await.is_err());
        assert_eq!(short(&runs, &policy, 3).await, Some(Ok(Arc::default())));
        assert_eq!(long.iter().filter(|(run, _)| run.is_running()).count(), LONG_RUNS_MAX);
    }
}
