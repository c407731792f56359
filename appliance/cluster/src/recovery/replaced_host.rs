//! Raises the alarms about a host that returns after a copy of its disk has joined in its place.
//!
//! The member id of that host is removed, and only an operator knows which of the two machines is wanted. So the host keeps asking the
//! members for their status, and both sides have an alarm for as long as it does.

use std::time::Duration;

use appliance_consensus::transport::Incident;
use appliance_resources::Message;

use crate::access::caller::Caller;
use crate::data_dir::hardware;
use crate::data_dir::node_identity::NodeIdentity;
use crate::host;
use crate::members::cluster_handle::ClusterHandle;
use crate::records::record_store::RecordStoreError;
use crate::records::{self, MemberId, RemovedRecord};
use crate::recovery::quorum_probe;

/// The name of the alarm on the replaced host.
pub const ALARM: &str = "replaced";

/// The pause between two requests. It must be well below the time for which a member keeps an incident.
const INTERVAL: Duration = Duration::from_secs(8);

/// The pause doubles while no member reports a replacement. The host stops asking at this limit.
const PAUSE_MAX: Duration = Duration::from_secs(3_600);

/// Runs on a removed node.
pub async fn run(cluster: ClusterHandle, identity: NodeIdentity) {
    let is_copy = hardware::has_moved(&cluster.data_dir, cluster.member, &host::hardware_addresses());
    let tombstone = cluster.records.get_local::<RemovedRecord>(&records::removed_key(cluster.member));
    let has_left = matches!(tombstone, Ok(Some(tombstone)) if tombstone.value.successor.is_none());
    if is_copy || has_left {
        return;
    }

    let mut pause = INTERVAL;
    while pause < PAUSE_MAX {
        if quorum_probe::is_replaced(&cluster.data_dir, &identity).await {
            cluster.alarms.raise(ALARM, describe("this host", &cluster.node_name, cluster.restricted));
            pause = INTERVAL;
        } else {
            cluster.alarms.clear(ALARM);
            pause *= 2;
        }
        tokio::time::sleep(pause).await;
    }
}

/// Whether another member has replaced the authenticated node `name`. If so, this member reports an incident.
pub fn check_caller(cluster: &ClusterHandle, caller: &Caller, name: &str) -> Result<bool, RecordStoreError> {
    // The authentication accepts a removed id only if that id has a successor.
    let id = caller.member.as_deref().and_then(records::member_of_uri);
    if !id.is_some_and(|id| cluster.records.reader().contains(&records::removed_key(id))) {
        return Ok(false);
    }

    let Some(successor) = cluster.records.get_local::<MemberId>(&records::name_key(name))? else {
        return Ok(false);
    };
    cluster
        .transport
        .add_incident(Incident::Replaced { member: successor.value.0, address: caller.address.clone() });
    Ok(true)
}

/// The text of both alarms. `host` describes the replaced machine.
pub(crate) fn describe(host: &str, name: &str, is_restricted: bool) -> Message {
    let flags = if is_restricted { format!(" --restricted --node-name {name}") } else { String::new() };

    Message::from(format!(
        "{host} receives no policy, because a copy of its data has taken its place as {name}. "
    ))
    .then("To give the place back, run ")
    .mention(format!("member remove {name}"))
    .then(" and ")
    .mention(format!("token create{flags}"))
    .then(format!(" on another member, and the printed join command on {host}. "))
    .then(format!("To keep the copy, stop the node on {host}, and run `appliance reset` there"))
}
