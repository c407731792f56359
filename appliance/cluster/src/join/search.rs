//! What `--join` does on a host that is a member already: it finds the cluster again after the known members have moved.
//!
//! While the node has no quorum, it connects to the API at the address of `--join`. If a member of its cluster answers, the transport gets
//! the peer addresses of that host and of its leader as further addresses to try. The flag may stay in a configuration file for years, so
//! another cluster at the address is an alarm and not an error.

use std::sync::Arc;
use std::time::Duration;

use appliance_protocol::path;
use appliance_resources::Message;
use rustls::ClientConfig;
use tokio::time::timeout;

use crate::address::{JoinTarget, parse_member_address};
use crate::data_dir::node_identity::NodeIdentity;
use crate::members::cluster_handle::ClusterHandle;
use crate::peers::member_client::{self, RequestError, Server, ServerIdentity};
use crate::peers::own_socket;
use crate::records::{self, MemberId, MemberRecord};
use crate::status::cluster_status::QuorumStatus;

const INTERVAL: Duration = Duration::from_secs(3);

/// Longer than a member waits for its leader before it responds.
const STATUS_TIMEOUT: Duration = Duration::from_secs(4);

/// The name of the alarm.
const ALARM: &str = "join";

/// Who answers at the address.
pub enum Answer {
    Member(MemberId),
    OtherCluster,
    None(RequestError),
}

/// Runs until it is aborted. `peer_port` is the port of this node, and the best guess for a member without a record, or with a new port.
pub async fn run(cluster: ClusterHandle, identity: NodeIdentity, target: JoinTarget, peer_port: u16) {
    let name = &identity.node_name;
    let unused = |why: &str| {
        Message::from(format!("--join {target} has no effect on {name}, "))
            .then(format!("which belongs to cluster {}: {why}. ", identity.cluster_id))
            .then("Remove the setting, and use ")
            .mention("join")
            .then(" to change the cluster")
    };

    let mut is_first = true;
    loop {
        let is_alone =
            identity.joined.is_none() && cluster.records.members_local().is_ok_and(|all| all.len() == 1);
        let is_due = is_first || is_alone || !cluster.records.raft().status().has_quorum();
        is_first = false;
        if is_due && !cluster.transport.uses_entry() {
            match ask(&target, &identity, cluster.client_tls()).await {
                Answer::Member(id) => {
                    cluster.alarms.clear(ALARM);
                    add_address(&cluster, id, &target, peer_port).await;
                    add_leader(&cluster, &identity, &target).await;
                }
                Answer::OtherCluster => cluster.alarms.raise(ALARM, unused("another cluster answers there")),
                Answer::None(_) if is_alone => {
                    cluster.alarms.raise(ALARM, unused("it has formed this cluster itself"))
                }
                Answer::None(error) => tracing::debug!("--join: {error}"),
            }
        }

        tokio::time::sleep(INTERVAL).await;
        if !cluster.records.raft().status().has_quorum() {
            cluster.transport.pause_if_rejected().await;
        }
    }
}

/// Connects to the API at the address, and finds out from its certificate who answers.
pub async fn ask(target: &JoinTarget, identity: &NodeIdentity, tls: Arc<ClientConfig>) -> Answer {
    let server = Server::direct(target.to_string(), ServerIdentity::MemberOf(identity.cluster_number()));
    match member_client::connect(&server, tls).await {
        Ok(stream) => records::member_of_uri(&member_client::uri_of(&stream))
            .map_or(Answer::OtherCluster, Answer::Member),
        Err(RequestError::OtherAuthority { .. }) => Answer::OtherCluster,

        // This includes a cluster that was recovered from this one. The node follows such a cluster without this task.
        Err(error) => Answer::None(error),
    }
}

/// Gives the transport the peer address of the member that has answered at `target`. It tries the recorded port of that member, and then
/// the peer port of this node, because all members may have moved to that one.
async fn add_address(cluster: &ClusterHandle, id: MemberId, target: &JoinTarget, peer_port: u16) {
    if id == cluster.member {
        return;
    }

    let record = cluster.records.get_local::<MemberRecord>(&records::member_key(id)).ok().flatten();
    let recorded = record.map(|record| record.value.peer).unwrap_or_default();
    let first_recorded = recorded.first().and_then(|address| parse_member_address(address).ok());
    let other_port = first_recorded.map(|address| address.port).filter(|port| *port != peer_port);

    for port in other_port.into_iter().chain([peer_port]) {
        // The transport tries a recorded address anyway, and another program may answer there.
        let address = format!("{}:{port}", target.host.in_url());
        if recorded.contains(&address) {
            continue;
        }

        // Add the address only if it accepts a connection. The ClusterAccess admits the addresses of members, so that of a load balancer
        // must not become one.
        if matches!(timeout(STATUS_TIMEOUT, own_socket::connect(&address)).await, Ok(Ok(_))) {
            return cluster.transport.add_address(id.0, address);
        }
    }
}

/// Asks the member at the address where its leader is, which may have moved as well.
async fn add_leader(cluster: &ClusterHandle, identity: &NodeIdentity, target: &JoinTarget) {
    let server = Server::direct(target.to_string(), ServerIdentity::MemberOf(identity.cluster_number()));
    let status = member_client::get(&server, cluster.client_tls(), path::STATUS);
    if let Ok(Ok(QuorumStatus { leader: Some((id, addresses)), .. })) = timeout(STATUS_TIMEOUT, status).await
        && id != cluster.member
        && let Some(address) = addresses.into_iter().next()
    {
        cluster.transport.add_address(id.0, address);
    }
}
