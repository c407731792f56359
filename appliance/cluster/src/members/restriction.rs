//! Restricts a member, lifts the restriction, and revokes the `admin.kubeconfig` of a member. A restricted host enforces the cluster's
//! rules, but cannot change them.
//!
//! Each of these is a change of the member's record. The members check every request against that record, and the host then fetches
//! certificates that fit it.

use appliance_consensus::ChangeError;
use appliance_storage::Author;

use crate::members::cluster_handle::ClusterHandle;
use crate::members::membership::{self, MemberRef, MembershipError};
use crate::records::{self, MemberRecord};

/// Finds a member, or a host that has not returned after a recovery.
pub async fn find(cluster: &ClusterHandle, text: &str) -> Result<MemberRef, MembershipError> {
    match membership::find(cluster, text).await {
        Err(MembershipError::Unknown(_)) => {
            Ok(MemberRef::from(&membership::find_absent(cluster, text)?.value))
        }
        found => found,
    }
}

/// Checks whether a member can be restricted, and returns its record.
pub async fn check(cluster: &ClusterHandle, member: &MemberRef) -> Result<MemberRecord, MembershipError> {
    if member.id == cluster.member {
        return Err(refused("a host cannot restrict itself; run the command on another member"));
    }
    let record = cluster.records.host_local(member.id)?;
    Ok(record.ok_or_else(|| MembershipError::Unknown(member.id.to_string()))?.value)
}

/// Restricts a member, or a host that has not returned after a recovery.
pub async fn restrict(
    cluster: &ClusterHandle,
    author: &Author,
    member: &MemberRef,
) -> Result<(), MembershipError> {
    let before = check(cluster, member).await?;
    // The transport refuses a restricted voter, so the group must first agree to go on without it.
    if cluster.records.raft().status().is_in_group(member.id.0) {
        membership::demote_to_replica(cluster, author, member.id).await?;
    }
    edit(cluster, author, member, &format!("restricted {member}"), |record| {
        if !record.restricted {
            // The demotion above has set `demoted`, which must not outlast the restriction.
            (record.restricted, record.demoted) = (true, before.demoted);
            // Its old certificate must stay invalid after the restriction is lifted.
            record.admin_generation += 1;
        }
    })
    .await
}

pub async fn unrestrict(
    cluster: &ClusterHandle,
    author: &Author,
    member: &MemberRef,
) -> Result<(), MembershipError> {
    edit(cluster, author, member, &format!("lifted the restriction of {member}"), |record| {
        (record.restricted, record.always_restricted) = (false, false);
    })
    .await
}

/// Makes all copies of the member's `admin.kubeconfig` invalid. Its node writes a new one.
pub async fn revoke_kubeconfig(
    cluster: &ClusterHandle,
    author: &Author,
    member: &MemberRef,
) -> Result<(), MembershipError> {
    let action = format!("revoked the admin.kubeconfig of {member}");
    edit(cluster, author, member, &action, |record| record.admin_generation += 1).await
}

/// Changes the record of a member or of an absent host, and records `action` in the audit trail.
async fn edit(
    cluster: &ClusterHandle,
    author: &Author,
    member: &MemberRef,
    action: &str,
    change: impl Fn(&mut MemberRecord),
) -> Result<(), MembershipError> {
    for key in [records::member_key(member.id), records::absent_key(member.id)] {
        if membership::edit_record(cluster, author, key, Some(action), &change).await? {
            return Ok(());
        }
    }
    Err(MembershipError::Unknown(member.id.to_string()))
}

pub(super) fn refused(reason: impl Into<String>) -> MembershipError {
    ChangeError::Refused { reason: reason.into() }.into()
}
