//! Tells the cluster which revision this host enforces, before its node stops.
//!
//! A host that is switched off right after a join or a change would otherwise count as behind until it returns.

use std::time::Duration;

use appliance_cluster::members::cluster_handle::ClusterHandle;
use appliance_cluster::records::silent_hosts::{self, SilentRecord};
use appliance_cluster::records::{MemberId, Other, author, record_store};
use appliance_protocol::enforcement::LagCause;
use appliance_registry::history::History;
use appliance_resources::NodeReportStatus;
use tokio::sync::watch;
use tokio::time::{sleep, timeout};

use super::standing::{cause, enforced, own_status};
use crate::host_reports::{self, Hosts};

/// How long a stop waits for the kernel and the leader. The build of `make run` and of the tests is not optimised, so it gets more time.
const REPORT_TIMEOUT: Duration = Duration::from_secs(if cfg!(debug_assertions) { 10 } else { 2 });

/// How long a stop waits for the write of a leader, which may just have lost its quorum.
const WRITE_TIMEOUT: Duration = Duration::from_secs(if cfg!(debug_assertions) { 5 } else { 1 });

/// The pause between two requests to the leader, and between two checks of the quorum.
const POLL_INTERVAL: Duration = Duration::from_millis(100);

/// Waits until the leader knows that this host enforces the changes in its store. The tasks of the node must still run.
pub async fn wait_until_received(cluster: &ClusterHandle, report: watch::Receiver<NodeReportStatus>) {
    let waiting = async {
        let last_change = History::new(cluster.records.reader().clone()).recent_enforced(&|_| true);
        let wanted = last_change.max(Some(report.borrow().revision));

        // Poll while the leader's report of this host is older. Give up if the leader does not respond, or if this host has a problem that
        // waiting does not remove.
        while cause(&own_status(cluster, &report)) == LagCause::Behind
            && let Ok(Some(hosts)) = host_reports::of_leader(cluster).await
            && hosts.get(&cluster.member).and_then(enforced) < wanted
        {
            sleep(POLL_INTERVAL).await;
        }
    };
    run_while(|| cluster_continues(cluster), REPORT_TIMEOUT, waiting).await;
}

/// A leader writes its own [`SilentRecord`], because its successor gets no report from it. The tasks of the node must have stopped, or
/// they would delete the record.
pub async fn store_if_leader(cluster: &ClusterHandle, report: watch::Receiver<NodeReportStatus>) {
    let up_to_date = enforced(&own_status(cluster, &report));
    if up_to_date.is_none() || !cluster.records.raft().status().is_leader() {
        return;
    }

    let record = SilentRecord {
        id: cluster.member,
        up_to_date,
        since_ms: Some(author::now_ms()),
        counted_from: None,
        other: Other::new(),
    };
    let write = async {
        let put = record_store::put(silent_hosts::key(record.id), &record)?;
        cluster.write_report("the leader stops", put).await
    };
    if let Some(Err(error)) = run_while(|| cluster_continues(cluster), WRITE_TIMEOUT, write).await {
        tracing::debug!("cannot record which revision this host enforces: {error}");
    }
}

/// Gives the work up as soon as it is useless, or at the time limit.
async fn run_while<T>(
    is_useful: impl Fn() -> bool,
    limit: Duration,
    work: impl Future<Output = T>,
) -> Option<T> {
    let until_useless = async {
        while is_useful() {
            sleep(POLL_INTERVAL).await;
        }
    };

    tokio::select! {
        biased;
        () = until_useless => None,
        result = timeout(limit, work) => result.ok(),
    }
}

/// Whether the cluster has a quorum, and another voter that can keep what this member reports.
fn cluster_continues(cluster: &ClusterHandle) -> bool {
    let status = cluster.records.raft().status();
    let voters = Vec::from_iter(status.voters.iter().copied().map(MemberId));

    // Raft misses a stopped voter only after seconds, but its connection to the leader ends at once.
    if status.is_leader() && !reaches_majority(cluster.member, &voters, &host_reports::received(cluster)) {
        return false;
    }

    let has_other_voter = voters.iter().any(|id| *id != cluster.member);
    has_other_voter && status.has_quorum()
}

fn reaches_majority(leader: MemberId, voters: &[MemberId], reports: &Hosts) -> bool {
    let is_present =
        |id: &&MemberId| **id == leader || reports.get(id).is_some_and(|report| report.connected);
    voters.iter().filter(is_present).count() > voters.len() / 2
}

#[cfg(test)]
mod tests {
    use appliance_cluster::status::node_reports::HostStatus;
    use tokio::time::Instant;

    use super::*;

    #[tokio::test(start_paused = true)]
    async fn stop_waits_only_as_long_as_the_quorum_lasts() {
        for quorum_lasts in [Duration::ZERO, POLL_INTERVAL, 2 * REPORT_TIMEOUT] {
            let started = Instant::now();
            run_while(|| started.elapsed() < quorum_lasts, REPORT_TIMEOUT, std::future::pending::<()>())
                .await;

            assert_eq!(started.elapsed(), quorum_lasts.min(REPORT_TIMEOUT));
        }
    }

    #[test]
    fn leader_that_stops_last_has_no_majority() {
        let voters = [1, 2, 3].map(MemberId);

        for connected in [true, false] {
            let reports = Hosts::from([(voters[1], HostStatus { connected, ..HostStatus::default() })]);
            assert_eq!(reaches_majority(voters[0], &voters, &reports), connected);
        }
    }
}
