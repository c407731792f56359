//! Marks the reports of the nodes with which the leader has lost contact.
//!
//! A member tells the leader when the connection of one of its replicas ends. Nobody tells it when a member of the Raft group is
//! lost, together with the replicas that follow it. The leader learns that from Raft.

use std::collections::BTreeSet;
use std::time::Duration;

use super::cluster_handle::ClusterHandle;
use super::cluster_status::REACHABLE_WITHIN;
use super::records::MemberId;

/// How often the leader checks its contacts, for clients that watch the reports.
const CHECK_INTERVAL: Duration = Duration::from_secs(1);

/// Marks the reports while this node is the leader.
pub(crate) async fn run(cluster: ClusterHandle) {
    let mut roles = cluster.records.raft().roles();
    while roles.wait_for(|roles| roles.leader == Some(cluster.member.0)).await.is_ok() {
        mark(&cluster);
        tokio::time::sleep(CHECK_INTERVAL).await;
    }
}

/// Marks the reports now, before a client reads them.
pub(crate) fn mark(cluster: &ClusterHandle) {
    if let Err(error) = cluster.reports.set_lost(&lost(cluster), cluster.records.reader()) {
        tracing::warn!("cannot store the reports of the nodes: {error}");
    }
}

fn lost(cluster: &ClusterHandle) -> BTreeSet<MemberId> {
    let peers = cluster.records.raft().status().peers;
    let is_connected = |id: &u64| match peers.get(id) {
        Some(peer) => cluster.tick.saturating_mul(peer.last_contact_ticks) <= REACHABLE_WITHIN,
        None => *id == cluster.member.0,
    };
    let members = peers.keys().copied().filter(|id| !is_connected(id));
    let replicas = cluster.transport.report_senders().into_iter().filter_map(|(id, sources)| {
        let is_lost = !peers.contains_key(&id) && !sources.is_empty() && !sources.iter().any(is_connected);
        is_lost.then_some(id)
    });
    members.chain(replicas).map(MemberId).collect()
}
