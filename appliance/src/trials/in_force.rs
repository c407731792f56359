//! Since when this host enforces a trial, and which TCP connections it had then.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Instant;

use appliance_resources::evaluator::AlwaysOpen;
use appliance_resources::{EnforcementState, NodeReportStatus, TrialState};
use tokio::sync::watch;

use super::tcp_connections::{self, TcpConnection};

/// The trial that this host enforces.
#[derive(Clone, Debug, PartialEq)]
pub(crate) struct TrialInForce {
    pub(crate) name: String,
    /// Connections that were accepted later were accepted under the change.
    pub(crate) since: Instant,
    /// The connections of that time. `None` if they could not be listed.
    pub(crate) connections: Option<BTreeSet<TcpConnection>>,
}

/// Follows the reports of the dataplane until they end. Passes them on to `counted`, with the connections that a trial has left.
pub(crate) async fn follow(
    mut report: watch::Receiver<NodeReportStatus>,
    always_open: watch::Receiver<AlwaysOpen>,
    in_force: watch::Sender<Option<Arc<TrialInForce>>>,
    counted: watch::Sender<NodeReportStatus>,
) {
    let mut left = None;
    loop {
        let mut status = report.borrow_and_update().clone();
        let name = enforced_trial(&status);
        if in_force.borrow().as_ref().map(|trial| &trial.name) != name.as_ref() {
            let ended = in_force.send_replace(name.map(|name| Arc::new(TrialInForce::now(name))));
            left = ended.map(|ended| (ended.name.clone(), ended.new_connections(&always_open.borrow())));
        }
        if let (Some(trial), Some((name, count))) = (&mut status.trial, &left)
            && trial.name == *name
            && trial.state != TrialState::Confirmed
        {
            trial.connections = *count;
        }
        counted.send_replace(status);
        if report.changed().await.is_err() {
            return;
        }
    }
}

/// A disarmed host accepts each login, so it cannot check a confirmation.
fn enforced_trial(report: &NodeReportStatus) -> Option<String> {
    let trial = report.trial.as_ref().filter(|trial| trial.state == TrialState::InForce);
    trial.filter(|_| report.state != EnforcementState::Disarmed).map(|trial| trial.name.clone())
}

impl TrialInForce {
    fn now(name: String) -> TrialInForce {
        let connections = tcp_connections::established();
        let connections =
            connections.inspect_err(|error| tracing::warn!("cannot list TCP connections: {error}"));
        TrialInForce { name, since: Instant::now(), connections: connections.ok() }
    }

    /// Counts the connections that are newer than the trial, except those inside of the host and those of the cluster.
    fn new_connections(&self, cluster: &AlwaysOpen) -> Option<u64> {
        let now = tcp_connections::established().ok()?;
        let new = now.difference(self.connections.as_ref()?).filter(|TcpConnection { local, remote }| {
            local.ip() != remote.ip()
                && !cluster.inbound.contains(&local.port())
                && !cluster.outbound.contains(remote)
        });
        new.count().try_into().ok()
    }
}

#[cfg(test)]
mod tests {
    use appliance_resources::TrialReport;

    use super::*;

    #[tokio::test]
    async fn only_a_trial_in_force_counts() {
        let (report, reports) = watch::channel(NodeReportStatus::default());
        let (sender, mut in_force) = watch::channel(None);
        tokio::spawn(follow(
            reports,
            watch::channel(AlwaysOpen::default()).1,
            sender,
            watch::Sender::default(),
        ));
        let mut set = async |name: &str, state| {
            let trial = Some(TrialReport { name: name.to_owned(), state, ..TrialReport::default() });
            report.send_replace(NodeReportStatus { trial, ..NodeReportStatus::default() });
            let is_expected = |now: &Option<Arc<TrialInForce>>| match state {
                TrialState::InForce => now.as_ref().is_some_and(|now| now.name == name),
                _ => now.is_none(),
            };
            in_force.wait_for(is_expected).await.expect("follows").clone()
        };
        let first = set("a", TrialState::InForce).await.expect("in force");
        assert!(first.connections.is_some());
        let second = set("b", TrialState::InForce).await.expect("in force");
        assert!(second.since > first.since);
        set("b", TrialState::Returned).await;
    }
}
