//! Recognises a host that comes back with a certificate of the cluster's CA, but is no member.
//!
//! The cluster has removed such a host, or was restored from a snapshot that lacks it. The certificate cannot tell whether the host was
//! stolen meanwhile, so it has no rights until an operator approves it ([`replacement`]). The host then joins as a new member.
//!
//! `snapshot restore --keep-members` shows the operator a list of the hosts that may return. That counts as an approval for each listed
//! name, even if the host has got another member id since the snapshot.

use appliance_consensus::transport::member_cluster;
use appliance_resources::Message;

use crate::access::caller::{Caller, Proof};
use crate::access::role::Role;
use crate::join::refusal::JoinRefusal;
use crate::join::replacement;
use crate::members::cluster_handle::ClusterHandle;
use crate::records::record_store::{RecordStoreError, Versioned};
use crate::records::{self, MemberId, MemberRecord, RemovedRecord};

/// A host that can become a member only with an approval.
pub struct ReturningHost {
    /// The member in its certificate.
    pub id: MemberId,
    pub name: String,
    /// The id of the cluster in its certificate.
    pub cluster: String,
    has_restricted_certificate: bool,
    /// The record of its removal. `None` if the restored snapshot lacks the host.
    pub(crate) tombstone: Option<Versioned<RemovedRecord>>,
    /// The approval by `member replace`, if there is one.
    pub(crate) approval: Option<Versioned<String>>,
    /// The host with its name that the restore has listed.
    pub(crate) listed: Option<MemberRecord>,
}

impl ReturningHost {
    /// The client of a request, if it is such a host. A host that was reported as stolen is none.
    pub fn of_caller(
        cluster: &ClusterHandle,
        caller: &Caller,
    ) -> Result<Option<ReturningHost>, RecordStoreError> {
        match (&caller.proof, &caller.member) {
            (Proof::Certificate { role: Some(role), .. }, Some(uri)) => {
                ReturningHost::find(cluster, role, uri)
            }
            _ => Ok(None),
        }
    }

    /// Like [`ReturningHost::of_caller`], for the role and the URI in a certificate.
    pub fn find(
        cluster: &ClusterHandle,
        role: &Role,
        uri: &str,
    ) -> Result<Option<ReturningHost>, RecordStoreError> {
        let (Role::Node(name) | Role::Restricted(name)) = role else { return Ok(None) };
        let (Some(id), Some(number)) = (records::member_of_uri(uri), member_cluster(uri)) else {
            return Ok(None);
        };
        let of_cluster = format!("{number:032x}");

        // A member with a successor was only replaced, and a stolen one can never return. Without a tombstone, the certificate must be from
        // before a restore.
        let tombstone = cluster.records.get_local::<RemovedRecord>(&records::removed_key(id))?;
        let needs_approval = match &tombstone {
            Some(Versioned { value, .. }) => value.successor.is_none() && !value.stolen,
            None if of_cluster == cluster.cluster_id => false,
            None => cluster.descends_from_restore()? && cluster.records.host_local(id)?.is_none(),
        };
        if !needs_approval || !cluster.takes_hosts_of(uri)? {
            return Ok(None);
        }

        let absent = if tombstone.is_none() && cluster.is_restored()? {
            cluster.records.absent_local()?
        } else {
            Vec::new()
        };
        Ok(Some(ReturningHost {
            listed: absent.into_iter().map(|host| host.value).find(|host| host.name == *name),
            id,
            name: name.clone(),
            cluster: of_cluster,
            has_restricted_certificate: matches!(role, Role::Restricted(_)),
            tombstone,
            approval: replacement::approval_of(&cluster.records, name, &fingerprint(name, id))?,
        }))
    }

    pub fn is_approved(&self) -> bool {
        self.approval.is_some() || self.listed.is_some()
    }

    /// Whether the host returns as a restricted one. Its certificate may be older than a restriction, so it is unrestricted only if a
    /// record of this cluster says so too.
    pub(crate) fn is_restricted(&self) -> bool {
        let at_removal = self.tombstone.as_ref().and_then(|tombstone| tombstone.value.was_restricted());
        let in_snapshot = self.listed.as_ref().map(|host| host.restricted);
        let is_recorded_as_unrestricted = at_removal.or(in_snapshot) == Some(false);

        self.has_restricted_certificate || !is_recorded_as_unrestricted
    }

    /// Whether the host is known never to have had the key of the CA, or the certificate of a server.
    pub(crate) fn was_always_restricted(&self) -> bool {
        self.tombstone.as_ref().map_or(self.has_restricted_certificate, |old| old.value.always_restricted)
    }

    /// Why the host may not join, and what would let it.
    pub(crate) fn refusal(&self, cluster: &ClusterHandle) -> Result<JoinRefusal, RecordStoreError> {
        let name = &self.name;
        let cause = match &self.tombstone {
            Some(_) => format!("the cluster has removed {name}, which keeps its last rules"),
            None => format!(
                "the cluster was restored from a snapshot that lacks this {name}, which keeps its last rules"
            ),
        };

        let remedy = if cluster.records.reader().contains(&records::name_key(name)) {
            Message::from(
                ". Another host has its name now, so switch it off, or let it join under a new name after: ",
            )
            .shell("appliance reset")
        } else {
            let rights = if self.is_restricted() { " as a restricted host" } else { "" };
            Message::from(format!(". If it is yours and was not stolen, admit it{rights}: "))
                .then(replacement::command(name, &fingerprint(name, self.id)))
        };
        Ok(JoinRefusal::NeedsApproval { code: 403, message: Message::from(cause).then(remedy) })
    }
}

/// The fingerprint for the approval of a returning host. Its certificate binds the member id to a key, so the id identifies the host.
pub(super) fn fingerprint(name: &str, id: MemberId) -> String {
    replacement::fingerprint(name, &id.to_string())
}
