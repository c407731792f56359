//! Tracks the trial that this host enforces: since when, and which TCP connections were open at that moment.
//!
//! A trial is a change that reverts unless it is confirmed. An open connection survives any change, so only a connection that is newer than
//! the trial proves that the operator can still log in.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Instant;

use appliance_host::sockets::connections::{TcpConnection, established};
use appliance_resources::packet::always_open::AlwaysOpen;
use appliance_resources::{EnforcementState, NodeReportStatus, TrialReport, TrialState};
use appliance_storage::Revision;
use tokio::sync::watch;

/// The trial that this host enforces.
#[derive(Clone, Debug, PartialEq)]
pub struct TrialInForce {
    pub name: String,
    /// The revision that created it. An earlier trial can have the same name.
    pub revision: u64,
    /// Connections that were accepted later were accepted under the change.
    pub since: Instant,
    /// The connections of that time. `None` if they could not be listed.
    pub connections: Option<BTreeSet<TcpConnection>>,
}

/// Follows the reports of the dataplane until they end, and publishes the trial in `in_force`.
///
/// It also passes each report on to `counted`. If a trial has ended without a confirmation, that report gets the number of connections that
/// were opened during the trial and are still open.
pub(crate) async fn follow(
    mut report: watch::Receiver<NodeReportStatus>,
    always_open: watch::Receiver<AlwaysOpen>,
    in_force: watch::Sender<Option<Arc<TrialInForce>>>,
    counted: watch::Sender<NodeReportStatus>,
) {
    // The name of the trial that has ended last, and the number of connections that it has left open.
    let mut left = None;
    loop {
        let mut status = report.borrow_and_update().clone();
        let enforced = enforced_trial(&status);
        let published_revision = in_force.borrow().as_ref().map(|trial| trial.revision);
        let enforced_revision = enforced.and_then(|trial| trial.revision);
        if published_revision != enforced_revision {
            let ended = in_force.send_replace(enforced.map(|trial| Arc::new(TrialInForce::now(trial))));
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

/// The trial in force according to a report. A disarmed host has none: it accepts each login, so it cannot check a confirmation.
fn enforced_trial(report: &NodeReportStatus) -> Option<&TrialReport> {
    if report.state == EnforcementState::Disarmed {
        return None;
    }
    report.trial.as_deref().filter(|trial| trial.state == TrialState::InForce)
}

/// Why a login at this host proves nothing about the trial that a revision created. `None` if the host has tried the whole
/// change, or never enforces policy.
pub(crate) fn why_not_tried(report: &NodeReportStatus, created: u64) -> Option<String> {
    match (enforced_trial(report).filter(|trial| trial.revision == Some(created)), &report.state) {
        (_, EnforcementState::Disabled) => None,
        (Some(trial), _) => (!trial.reason.is_empty()).then(|| format!("cannot enforce {}", trial.reason)),
        (None, EnforcementState::Disarmed) => Some("is disarmed".to_owned()),
        (None, _) => Some("enforces the stored policy".to_owned()),
    }
}

impl TrialInForce {
    /// Whether this is the trial with this name, and not one from before its creation.
    pub fn is(&self, name: &str, created: Revision) -> bool {
        self.name == name && self.revision >= created.0
    }

    fn now(trial: &TrialReport) -> TrialInForce {
        let connections = established();
        let connections =
            connections.inspect_err(|error| tracing::warn!("cannot list TCP connections: {error}"));

        let name = trial.name.clone();
        let revision = trial.revision.unwrap_or_default();
        TrialInForce { name, revision, since: Instant::now(), connections: connections.ok() }
    }

    /// Counts the connections that are newer than the trial, except those inside of the host and those of the cluster.
    fn new_connections(&self, cluster: &AlwaysOpen) -> Option<u64> {
        let now = established().ok()?;
        let new = now.difference(self.connections.as_ref()?).filter(|connection| {
            !connection.is_internal()
                && !cluster.inbound.contains(&connection.local.port())
                && !cluster.outbound.contains(&connection.remote)
        });
        new.count().try_into().ok()
    }
}

#[cfg(test)]
mod tests {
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
        let mut set = async |revision: u64, state| {
            let trial = Some(Box::new(TrialReport {
                name: "t".to_owned(),
                revision: Some(revision),
                state,
                ..TrialReport::default()
            }));
            report.send_replace(NodeReportStatus { trial, ..NodeReportStatus::default() });
            let is_expected = |now: &Option<Arc<TrialInForce>>| match state {
                TrialState::InForce => now.as_ref().is_some_and(|now| now.revision == revision),
                _ => now.is_none(),
            };
            in_force.wait_for(is_expected).await.expect("follows").clone()
        };
        let first = set(1, TrialState::InForce).await.expect("in force");
        assert!(first.connections.is_some());
        let second = set(2, TrialState::InForce).await.expect("in force");
        assert!(second.since > first.since);
        set(2, TrialState::Returned).await;
    }
}
