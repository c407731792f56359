//! After a recovery, the hosts that did not run it follow the recovered cluster without a command.
//!
//! A node without a leader asks the members that it knows. If one of them says that its cluster was recovered from the cluster of
//! this node, this node joins it with its certificate, and gets a copy of the data. The member must have a certificate for the
//! new cluster from the authority of the old one, so another host cannot pretend to be the recovered cluster.

use std::time::Duration;

use appliance_consensus::transport::random_fraction;
use appliance_dataplane::test_clock;
use tokio::time::{sleep, timeout};

use crate::data_dir::node_identity::NodeIdentity;
use crate::members::cluster_handle::ClusterHandle;
use crate::recovery::{quorum_probe, reseed};

/// An election is much faster. A recovery takes longer.
const LEADER_TIMEOUT: Duration = Duration::from_secs(30);

/// Between two searches; the longest is twice that. Random, because all hosts search at the same time.
const INTERVAL: Duration = Duration::from_secs(10);

/// Runs until the node stops.
pub async fn run(cluster: ClusterHandle, identity: NodeIdentity) {
    let raft = cluster.records.raft();
    loop {
        let leader = raft.wait_status(|status| status.has_quorum());
        let time_limit = LEADER_TIMEOUT.saturating_sub(test_clock::skipped("no-leader"));
        match timeout(time_limit, leader).await {
            Ok(None) => return,
            Ok(Some(_)) => {}
            Err(_) => {
                // The cluster may still have a quorum that this node does not reach through the members that it follows.
                if let Some(member) = quorum_probe::find_successor(&cluster.data_dir, &identity).await
                    && quorum_probe::find_quorum(&cluster.data_dir, &identity).await.is_none()
                {
                    let reason = format!("{member} has recovered the cluster, and this node joins it");
                    match reseed::request(&cluster.data_dir, &reason) {
                        Ok(()) => return cluster.restart.request(reason),
                        Err(error) => tracing::error!("cannot join the recovered cluster: {error}"),
                    }
                }
                cluster.transport.pause_if_rejected().await;
            }
        }
        sleep(INTERVAL.mul_f64(1.0 + random_fraction())).await;
    }
}
