//! Marks the reports of the nodes with which the leader has lost contact.
//!
//! A member tells the leader when the connection of one of its replicas ends. The leader gets no such message if a member of
//! the Raft group is lost, together with the replicas that follow it. So the leader checks its contacts in Raft.

use std::collections::BTreeMap;
use std::time::Duration;

use appliance_resources::compact::CollectMap;

use super::cluster_handle::ClusterHandle;
use crate::records::MemberId;
use crate::status::cluster_status::reachable_within;

/// How often the leader checks its contacts, for clients that watch the reports.
const CHECK_INTERVAL: Duration = Duration::from_secs(1);

/// Marks the reports while this node is the leader.
pub async fn run(cluster: ClusterHandle) {
    loop {
        cluster.records.raft().until_leader().await;
        mark(&cluster);
        tokio::time::sleep(CHECK_INTERVAL).await;
    }
}

/// Marks the reports now, before a client reads them.
pub fn mark(cluster: &ClusterHandle) {
    if let Err(error) = cluster.reports.set_lost(&lost(cluster), cluster.records.reader()) {
        tracing::warn!("cannot store the reports of the nodes: {error}");
    }
}

/// The lost nodes, with the time since the last contact.
fn lost(cluster: &ClusterHandle) -> BTreeMap<MemberId, Duration> {
    let peers = cluster.records.raft().status().peers;
    let limit = reachable_within(cluster.tick);

    // The time since the leader last heard from a member of the Raft group.
    let silence = |id: &u64| match peers.get(id) {
        Some(peer) if peer.last_contact_ticks != u32::MAX => {
            cluster.tick.saturating_mul(peer.last_contact_ticks)
        }
        // A replica that has just entered the group has had no time to connect.
        Some(peer) => cluster.tick.saturating_mul(peer.silent_ticks),
        None if *id == cluster.member.0 => Duration::ZERO,
        // The member has left the group, so the real time is unknown.
        None => limit + CHECK_INTERVAL,
    };

    // A replica is as silent as the least silent of the members that forward its reports.
    let members = peers.keys().map(|id| (*id, silence(id)));
    let replicas = cluster.transport.report_senders().into_iter().filter(|(id, _)| !peers.contains_key(id));
    let replicas = replicas.filter_map(|(id, sources)| Some((id, sources.iter().map(silence).min()?)));

    members
        .chain(replicas)
        .filter(|(_, silence)| *silence > limit)
        .map(|(id, silence)| (MemberId(id), silence))
        .collect_map()
}
