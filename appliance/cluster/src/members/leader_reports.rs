//! Fetches the summary of each node's last report. Only the leader has all of them.

use std::collections::BTreeMap;
use std::time::Duration;

use appliance_protocol::path;
use tokio::time::timeout;

use super::cluster_handle::ClusterHandle;
use super::lost_nodes;
use crate::peers::member_client;
use crate::records::MemberId;
use crate::records::record_store::RecordStoreError;
use crate::status::node_reports::HostStatus;

/// Time limit for the answer of the leader. The status must also work while the network does not.
const LEADER_TIMEOUT: Duration = Duration::from_secs(2);

/// What each node has reported last.
pub type Hosts = BTreeMap<MemberId, HostStatus>;

/// `None` if no leader responds.
pub async fn of_leader(cluster: &ClusterHandle) -> Result<Option<Hosts>, RecordStoreError> {
    if cluster.records.raft().status().is_leader() {
        return Ok(Some(received(cluster)));
    }
    for server in cluster.leader_servers()? {
        // A request to the entry, the address of this host's join, gets more time. It usually crosses a slow link, and the member there
        // must ask the leader.
        let time_limit = if server.is_one_member() { LEADER_TIMEOUT } else { 2 * LEADER_TIMEOUT };
        let response = member_client::get(&server, cluster.client_tls(), path::HOSTS);
        if let Ok(Ok(hosts)) = timeout(time_limit, response).await {
            return Ok(Some(hosts));
        }
    }
    Ok(None)
}

/// What this node has received as the leader.
pub fn received(cluster: &ClusterHandle) -> Hosts {
    lost_nodes::mark(cluster);
    cluster.reports.hosts()
}
