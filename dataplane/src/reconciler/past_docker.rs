//! The task that maintains our rules in iptables, which let the connections of rules with `--past-docker` pass Docker's FORWARD policy. It
//! runs beside the control loop, so a slow iptables does not hold up the policy. `appliance_host::past_docker` makes the changes.

use std::time::Duration;

use appliance_host::past_docker::{Keeper, MARKING_CHAIN};
use appliance_resources::host::state::{Gap, GapKind};
use tokio::sync::{mpsc, oneshot, watch};
use tokio::time::{sleep, timeout};

use crate::nft::Ruleset;

/// How often the task asks the kernel whether a table has changed.
const CHECK_INTERVAL: Duration = Duration::from_secs(1);

/// How long the control loop waits for iptables when the first rule with `--past-docker` begins, or the last one ends.
const WAIT_MAX: Duration = Duration::from_secs(3);

/// The control loop's handle to the task.
pub(super) struct IptablesTask {
    /// Each request gets a response after the next check.
    requests: mpsc::Sender<oneshot::Sender<()>>,
    problems: watch::Receiver<Vec<String>>,
    /// Whether the last table had a rule with `--past-docker`.
    has_consent: bool,
}

/// Returns the handle, and the future that does the work and never ends. `table` is the name of our nftables table.
pub(super) fn task(table: String) -> (IptablesTask, impl Future<Output = ()>) {
    let (requests, mut waiting) = mpsc::channel::<oneshot::Sender<()>>(1);
    let (found, problems) = watch::channel(Vec::new());

    let work = async move {
        let mut keeper = Keeper::new(table);
        loop {
            let request = tokio::select! {
                Some(request) = waiting.recv() => Some(request),
                () = sleep(CHECK_INTERVAL) => None,
            };

            found.send_replace(keeper.follow_own_table().await);
            if let Some(request) = request {
                // The control loop may have stopped waiting.
                let _ = request.send(());
            }
        }
    };
    (IptablesTask { requests, problems, has_consent: false }, work)
}

impl IptablesTask {
    /// Called when the kernel has the new `ruleset`. If it adds the first rule with `--past-docker` or removes the last one, this waits for
    /// iptables, so that a command with `--wait` covers that change too.
    pub(super) async fn after_change(&mut self, ruleset: &Ruleset) {
        let has_consent = ruleset.chains.contains_key(MARKING_CHAIN);
        if has_consent == self.has_consent {
            return;
        }
        self.has_consent = has_consent;

        let (request, response) = oneshot::channel();
        if self.requests.try_send(request).is_ok() {
            // After this time, the task continues alone and reports a failure itself.
            let _ = timeout(WAIT_MAX, response).await;
        }
    }

    pub(super) fn problems(&self) -> Vec<Gap> {
        self.problems.borrow().iter().map(|problem| Gap::new(GapKind::PastDocker, "", problem)).collect()
    }
}
