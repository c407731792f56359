//! After a recovery, or a restore that keeps the members, the other hosts follow the new cluster without a command.
//!
//! A node without a leader asks the members that it knows. If one of them says that its cluster was recovered from the cluster of
//! this node, this node joins it with its certificate, and gets a copy of the data. The member must have a certificate for the
//! new cluster from the authority of the old one, so another host cannot pretend to be the recovered cluster.

use std::time::Duration;

use appliance_consensus::transport::random_fraction;
use appliance_dataplane::test_clock;
use tokio::time::{Instant, timeout};

use crate::data_dir::node_identity::NodeIdentity;
use crate::members::cluster_handle::ClusterHandle;
use crate::recovery::quorum_probe::{self, Found};
use crate::recovery::readmission;

/// How long the node waits for a quorum before it searches. An election is much faster, and a recovery takes longer.
const LEADER_TIMEOUT: Duration = Duration::from_secs(30);

/// Between two searches; the longest is twice that. Random, because all hosts search at the same time.
const INTERVAL: Duration = Duration::from_secs(10);

/// Runs until the node stops.
pub async fn run(cluster: ClusterHandle, identity: NodeIdentity) {
    let raft = cluster.records.raft();

    // The time since which the new cluster has refused this host, which then needs an approval.
    let mut first_refusal = None;

    loop {
        let leader = raft.wait_status(|status| status.has_quorum());
        let time_limit = match first_refusal {
            Some(_) => Duration::ZERO,
            None => LEADER_TIMEOUT.saturating_sub(test_clock::skipped("no-leader")),
        };

        let found = match timeout(time_limit, leader).await {
            Ok(None) => return,
            Ok(Some(_)) => {
                cluster.alarms.clear(readmission::ALARM);
                Found::Nothing
            }
            Err(_) => search(&cluster, &identity).await,
        };

        first_refusal =
            matches!(found, Found::Refusal(_)).then(|| first_refusal.unwrap_or_else(Instant::now));
        if readmission::follow(&cluster, found, "has recovered the cluster") {
            return;
        }

        if let Some(first_refusal) = first_refusal {
            readmission::pause(first_refusal).await;
        } else {
            cluster.transport.pause_if_rejected().await;
            readmission::sleep_unless_skipped(INTERVAL.mul_f64(1.0 + random_fraction())).await;
        }
    }
}

async fn search(cluster: &ClusterHandle, identity: &NodeIdentity) -> Found {
    match quorum_probe::find_successor(&cluster.data_dir, identity).await {
        // The cluster may still have a quorum that this node does not reach through the members that it follows.
        Found::Member(_) if quorum_probe::find_quorum(&cluster.data_dir, identity).await.is_some() => {
            Found::Nothing
        }
        found => found,
    }
}
