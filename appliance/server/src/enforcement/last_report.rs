//! Lets the cluster know how far this host is, before its node stops.
//!
//! A host that is switched off right after a join or a change would otherwise count as behind until it returns.

use std::time::Duration;

use appliance_cluster::members::cluster_handle::ClusterHandle;
use appliance_cluster::records::feature_level::SILENT_HOSTS;
use appliance_cluster::records::silent_hosts::{self, SilentRecord};
use appliance_cluster::records::{Other, author, record_store};
use appliance_protocol::enforcement::LagCause;
use appliance_resources::NodeReportStatus;
use tokio::sync::watch;
use tokio::time::{sleep, timeout};

use super::standing::{cause, enforced, own_status};
use crate::host_reports;

/// How long a stop waits for the kernel and the leader. The build of `make run` and of the tests is not optimised, so it gets more time.
const REPORT_TIMEOUT: Duration = Duration::from_secs(if cfg!(debug_assertions) { 10 } else { 2 });

/// How long a stop waits for the write of a leader, which may just have lost its quorum.
const WRITE_TIMEOUT: Duration = Duration::from_secs(if cfg!(debug_assertions) { 5 } else { 1 });

/// Between two requests to the leader.
const POLL_INTERVAL: Duration = Duration::from_millis(100);

/// Waits until the leader knows that this host enforces the changes in its store. The tasks of the node must still run.
pub async fn wait_until_received(cluster: &ClusterHandle, report: watch::Receiver<NodeReportStatus>) {
    if !cluster_continues(cluster) {
        return;
    }

    let last_change = host_reports::find_recent(cluster.records.reader(), |_| true);
    let wanted = last_change.max(Some(report.borrow().revision));
    let waiting = async {
        while cause(&own_status(cluster, &report)) == LagCause::Behind
            && let Ok(Some(hosts)) = host_reports::of_leader(cluster).await
            && hosts.get(&cluster.member).and_then(enforced) < wanted
        {
            sleep(POLL_INTERVAL).await;
        }
    };
    let _ = timeout(REPORT_TIMEOUT, waiting).await;
}

/// A leader writes its own [`SilentRecord`], because its successor gets no report from it. The tasks of the node must have stopped, or
/// they would delete the record.
pub async fn store_if_leader(cluster: &ClusterHandle, report: watch::Receiver<NodeReportStatus>) {
    let up_to_date = enforced(&own_status(cluster, &report));
    if up_to_date.is_none() || !cluster.records.raft().status().is_leader() || !cluster_continues(cluster) {
        return;
    }

    let record = SilentRecord {
        id: cluster.member,
        up_to_date,
        since_ms: Some(author::now_ms()),
        other: Other::new(),
    };
    let write = async {
        let put = record_store::put(silent_hosts::key(record.id), &record)?;
        cluster.write_report("the leader stops", put).await
    };
    if let Ok(Err(error)) = timeout(WRITE_TIMEOUT, write).await {
        tracing::debug!("cannot record which revision this host enforces: {error}");
    }
}

/// Whether other members can make changes without this one, and keep what it reports.
fn cluster_continues(cluster: &ClusterHandle) -> bool {
    let status = cluster.records.raft().status();
    let has_other_voter = status.voters.iter().any(|id| *id != cluster.member.0);
    has_other_voter && status.has_quorum() && cluster.records.has_level(SILENT_HOSTS).unwrap_or(false)
}
