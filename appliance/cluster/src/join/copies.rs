//! Decides whether a node may replace its member, although another machine may run with a copy of the same disk.
//!
//! After a disk was cloned, two machines claim to be one member. The one whose log lacks what the other has acknowledged asks to join with
//! a new id. That removes the old id, and so cuts the other machine off for good. The original may therefore replace a copy at once, but a
//! copy must wait until the original is silent. A node counts as a possible copy if it reports other hardware than at its first start
//! (`has_moved`), or has other addresses than its record.

use std::time::Duration;

use appliance_consensus::{ChangeError, MemberChange};

use crate::join::protocol::JoinRequest;
use crate::join::refusal::JoinRefusal;
use crate::members::cluster_handle::ClusterHandle;
use crate::members::leader_reports;
use crate::records::record_store::RecordStoreError;
use crate::records::{self, MemberId, MemberRecord, proposal};

/// A possible copy replaces a member only after this time without contact, because the original may be restarting.
const COPY_WAIT: Duration = Duration::from_secs(600);

/// The wait for a possible copy that has exactly the member's addresses. The original cannot be using them at the same time.
const COPY_WAIT_AT_ADDRESS: Duration = Duration::from_secs(5);

/// Refuses a node that may be a copy. If the node is the original and a copy has taken its place, returns the id of that member.
pub(super) async fn check(
    cluster: &ClusterHandle,
    request: &JoinRequest,
) -> Result<Option<MemberId>, JoinRefusal> {
    let Some(old) = request.replaces else { return Ok(None) };
    let Some(record) = cluster.records.get_local::<MemberRecord>(&records::member_key(old))? else {
        return Ok(None);
    };

    if !request.is_renewal() && !request.has_moved && names_other_hardware(cluster, &record.value) {
        return Ok(Some(old));
    }
    if may_run_elsewhere(cluster, &record.value, request).await? {
        return Err(JoinRefusal::Copy { old });
    }
    Ok(None)
}

/// Whether a copy has written the member's record: its addresses are those of a machine on which the member did not run first.
fn names_other_hardware(cluster: &ClusterHandle, record: &MemberRecord) -> bool {
    cluster.transport.connections().get(&record.id.0).is_some_and(|peer| peer.moved_to == record.peer)
}

/// Whether the member may still run on another machine than the one that has sent the request.
async fn may_run_elsewhere(
    cluster: &ClusterHandle,
    record: &MemberRecord,
    request: &JoinRequest,
) -> Result<bool, RecordStoreError> {
    let status = cluster.records.raft().status();
    if let Some(peer) = status.peers.get(&record.id.0) {
        // After a power failure, the copy may start before the real host was ever heard.
        let silence = cluster.tick.saturating_mul(peer.last_contact_ticks.min(peer.silent_ticks));
        return Ok(silence < copy_wait(&record.peer, &request.peer, request.has_moved));
    }
    if !request.has_moved {
        return Ok(false);
    }

    // Raft does not track replicas, but the leader knows which of them are connected.
    let hosts = leader_reports::of_leader(cluster).await?.ok_or(RecordStoreError::NoQuorum)?;
    Ok(hosts.get(&record.id).is_some_and(|host| host.connected))
}

/// How long a member must be silent before a node with its data may replace it. An image from an older version does not know its hardware,
/// so another address also makes a node a possible copy.
fn copy_wait(recorded: &[String], requested: &[String], has_moved: bool) -> Duration {
    let shares_address = requested.iter().any(|address| recorded.contains(address));

    match (shares_address, has_moved) {
        (true, false) => Duration::ZERO,
        (true, true) if recorded == requested => COPY_WAIT_AT_ADDRESS,
        _ => COPY_WAIT,
    }
}

/// Takes a copy out of the Raft group. This must come before its tombstone, which ends its connections: the change may need its vote.
pub(super) async fn remove_from_raft(cluster: &ClusterHandle, old: MemberId) -> Result<(), JoinRefusal> {
    match proposal::change_members(cluster.records.raft(), MemberChange::Remove(old.0)).await {
        Err(ChangeError::Refused { reason }) => Err(JoinRefusal::Displaced { old, reason }),
        result => Ok(result?),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn data_at_another_address_or_on_other_hardware_may_be_a_copy() {
        let own = ["10.0.0.1:2380".to_owned()];
        let other = ["10.0.0.2:2380".to_owned()];

        assert_eq!(copy_wait(&own, &own, false), Duration::ZERO);
        assert_eq!(copy_wait(&own, &own, true), COPY_WAIT_AT_ADDRESS);
        assert_eq!([copy_wait(&own, &other, false), copy_wait(&own, &other, true)], [COPY_WAIT; 2]);
    }
}
