//! A member's part of a join: it adds the new node to the cluster.
//!
//! 1. Parse the request, and check the token or the certificate of the node.
//! 2. Issue the new certificate. This comes before step 3, because an invalid certificate request must not use up a token.
//! 3. Write the record of the new member, and count the use of the token, in one transaction.
//! 4. Add the member to Raft as a learner, unless the Raft group is large enough or cannot connect to it. Then the node is a replica.
//!
//! After a crash at any step, the node sends the same request again to any member, and the join continues.

use appliance_consensus::transport::Incident;
use appliance_consensus::{GROUP_SIZE, MemberChange, Status};
use appliance_host::sockets::ssh;
use appliance_storage::{Author, Op};
use time::OffsetDateTime;
use tokio::sync::{Mutex, Semaphore};

use crate::access::caller::Caller;
use crate::access::restricted_writes::check_report;
use crate::access::role::Role;
use crate::access::token::JoinToken;
use crate::address::parse_node_name;
use crate::clock;
use crate::data_dir::node_identity;
use crate::join::attempt::{AddMember, JoinAttempt};
use crate::join::copies;
use crate::join::permission::Applicant;
use crate::join::protection::{JoiningHost, Protector, TokenEffect};
use crate::join::protocol::{Envelope, JoinRequest, JoinResponse};
use crate::join::reachability;
use crate::join::refusal::JoinRefusal;
use crate::join::refused_hosts::{RefusedHost, RefusedHosts};
use crate::join::replacement;
use crate::join::returning::{self, ReturningHost};
use crate::log_limit::LogLimit;
use crate::members::cluster_handle::ClusterHandle;
use crate::members::membership::MemberRef;
use crate::peers::peers_file::MemberAddresses;
use crate::pki::certificate::{Certificate, requested_key_hash};
use crate::pki::issuer::{IssuedNode, NodeRequests};
use crate::pki::node_keys::NodeSubject;
use crate::pki::renewal::{NODE_LIFETIME, REPLICA_LIFETIME};
use crate::records::author::{self, Provenance};
use crate::records::record_store::{self, RecordStore, RecordStoreError, TxnResult};
use crate::records::{
    self, MemberId, MemberRecord, RemovedRecord, TokenRecord, feature_level, proposal, retired_tokens,
};

/// Upper limit for concurrent joins. Each may wait for a quorum, and most clients are not authenticated.
const JOINS_MAX: usize = 256;

/// How often the transaction is repeated when another write changed one of its conditions.
const ATTEMPTS: usize = 10;

/// Adds nodes to the cluster.
pub struct JoinService<P> {
    cluster: ClusterHandle,
    protector: P,
    running: Semaphore,
    /// Taken while a node is added. Concurrent joins would change the same token, and could make the Raft group too large.
    writing: Mutex<()>,
    refusal_log: LogLimit,
    preview_log: LogLimit,
    refused_hosts: RefusedHosts,
}

impl<P: Protector> JoinService<P> {
    pub fn new(cluster: &ClusterHandle, protector: P) -> JoinService<P> {
        let (running, writing) = (Semaphore::new(JOINS_MAX), Mutex::default());
        JoinService {
            cluster: cluster.clone(),
            protector,
            running,
            writing,
            refusal_log: LogLimit::default(),
            preview_log: LogLimit::default(),
            refused_hosts: RefusedHosts::default(),
        }
    }

    /// Adds the node that sent the request. A refusal is logged and returned.
    pub async fn join(
        &self,
        caller: &Caller,
        body: &[u8],
        now: OffsetDateTime,
    ) -> Result<JoinResponse, JoinRefusal> {
        let Ok(_permit) = self.running.try_acquire() else { return Err(JoinRefusal::TooManyJoins) };
        let (name, mut result) = match JoinRequest::parse(body, now) {
            Ok(request) => {
                let applicant = Applicant { cluster: &self.cluster, caller, request: &request, now };
                (request.name.clone(), self.add(applicant).await)
            }
            Err(refusal) => ("unknown".to_owned(), Err(refusal)),
        };
        if let Err(refusal) = &mut result {
            self.find_cause(refusal, caller);
            if refusal.needs_operator() {
                self.report(caller, body, refusal)?;
            }
            if self.refusal_log.allows() {
                tracing::warn!("node {name} at {} may not join: {refusal}", caller.address);
            } else {
                tracing::debug!("node {name} at {} may not join: {refusal}", caller.address);
            }
        }
        result
    }

    /// The record of the node that sent the request, and the writes of its protection. Nothing is stored, and the token is not used up.
    pub async fn preview(
        &self,
        caller: &Caller,
        body: &[u8],
        now: OffsetDateTime,
    ) -> Result<(MemberRecord, Vec<Op>), JoinRefusal> {
        let Ok(_permit) = self.running.try_acquire() else { return Err(JoinRefusal::TooManyJoins) };
        let request = &JoinRequest::parse(body, now)?;
        let records = &self.cluster.records;
        let applicant = Applicant { cluster: &self.cluster, caller, request, now };

        applicant.check_permission().await?;
        records.catch_up().await?;
        let token = applicant.usable_token()?;
        if self.preview_log.allows() {
            let name = &request.name;
            let address = &caller.address;
            tracing::info!(
                "node {name} at {address} reads the rules before it joins with token {}",
                token.id
            );
        }

        let member = MemberRecord {
            peer: request.peer.clone(),
            api: request.api.clone(),
            restricted: applicant.rights()?.is_restricted,
            seen: caller.address.parse().into_iter().collect(),
            ..MemberRecord::new(request.member, request.name.as_str(), now)
        };
        let is_approved = replacement::approved(records, &request.name)?.is_some();
        let Some(effect) = TokenEffect::of(records, &token, &request.name, is_approved)? else {
            return Ok((member, Vec::new()));
        };

        let ssh_ports = request.ssh_ports.iter().copied().take(ssh::PORTS_MAX).collect();
        let host = JoiningHost { member, effect, ssh_ports };
        let protection = self.protector.protect(&host).await?;
        Ok((host.member, protection.then))
    }

    /// Reports a host that has come back with an old certificate, and returns why it may not join.
    pub fn refuse(&self, host: &ReturningHost, caller: &Caller) -> Result<JoinRefusal, RecordStoreError> {
        let refusal = host.refusal(&self.cluster)?;
        let fingerprint = Some(returning::fingerprint(&host.name, host.id));

        let refused = RefusedHost { fingerprint, ..RefusedHost::new(&host.name, caller) };
        self.refused_hosts.add(&self.cluster, refused, &refusal);
        Ok(refusal)
    }

    /// Raises the alarm for a refused node that has one of the cluster's tokens or certificates.
    fn report(&self, caller: &Caller, body: &[u8], refusal: &JoinRefusal) -> Result<(), RecordStoreError> {
        let Envelope { token, name, csr, .. } = serde_json::from_slice(body).unwrap_or_default();
        let Ok(name) = parse_node_name(&name) else { return Ok(()) };

        let mut host = RefusedHost::new(&name, caller);

        if let Some(token) = token {
            let Some(record) = self.own_token(&token, refusal)? else { return Ok(()) };
            host.fingerprint = requested_key_hash(&csr).map(|key| replacement::fingerprint(&name, &key));
            host.has_revoked_token = record.revoked;
        } else if let Some(id) = caller.member.as_deref().and_then(records::member_of_uri)
            && self.is_own_certificate(caller, &name)?
        {
            host.fingerprint = Some(returning::fingerprint(&name, id));
        } else {
            return Ok(());
        }

        self.refused_hosts.add(&self.cluster, host, refusal);
        Ok(())
    }

    /// The record of a token of this cluster, even if the token has ended. The variant of [`JoinToken::for_report`] counts only for a
    /// refusal about the clock.
    fn own_token(&self, text: &str, refusal: &JoinRefusal) -> Result<Option<TokenRecord>, RecordStoreError> {
        let Ok(JoinToken { id, secret, .. }) = text.parse() else { return Ok(None) };
        let record = retired_tokens::find(&self.cluster.records, &id)?.map(|record| record.value);

        let is_about_clock = matches!(refusal, JoinRefusal::Clock { .. });
        Ok(record.filter(|record| {
            record.has_secret(&secret) || (is_about_clock && record.has_report_secret(&secret))
        }))
    }

    fn is_own_certificate(&self, caller: &Caller, name: &str) -> Result<bool, RecordStoreError> {
        let is_valid = matches!(caller.role(), Some(Role::Node(own) | Role::Restricted(own)) if own == name);

        Ok(is_valid || ReturningHost::of_caller(&self.cluster, caller)?.is_some_and(|host| host.name == name))
    }

    /// Names the wrong clock in a refusal, and reports a copied disk.
    fn find_cause(&self, refusal: &mut JoinRefusal, caller: &Caller) {
        match refusal {
            JoinRefusal::Copy { old } => {
                self.cluster
                    .transport
                    .add_incident(Incident::Copy { member: old.0, address: caller.address.clone() });
            }
            JoinRefusal::Displaced { old, .. } => {
                self.cluster.transport.add_incident(Incident::Displaced(old.0))
            }
            JoinRefusal::Clock { node, theirs, ours, wrong } => {
                let peers = self.cluster.transport.connections().into_values();
                let others: Vec<_> = peers.filter_map(|peer| peer.clock_ms).map(clock::from_ms).collect();
                *wrong = clock::wrong_one([(node, *theirs), (&self.cluster.node_name, *ours)], &others)
                    .map(str::to_owned);
            }
            _ => {}
        }
    }

    /// Performs steps 1 to 4 of the header for a parsed request.
    async fn add(&self, applicant: Applicant<'_>) -> Result<JoinResponse, JoinRefusal> {
        let Applicant { caller, request, .. } = applicant;
        let records = &self.cluster.records;
        applicant.check_permission().await?;
        if let Some(cluster) = request.belongs_to.clone() {
            return Err(JoinRefusal::OtherCluster { cluster });
        }
        let level = feature_level::of_cluster(records.reader()).map_err(RecordStoreError::from)?;
        let level = level.max(feature_level::FLOOR);
        if request.feature_level < level {
            let (theirs, version) = (request.feature_level, request.version.clone());
            return Err(JoinRefusal::Outdated { version, theirs, level });
        }

        let held_by_copy = copies::check(&self.cluster, request).await?;
        let is_restricted = applicant.rights()?.is_restricted;

        // Probe the node's addresses if it could enter the Raft group, or if a member has one of them. Hosts behind NAT may have the same
        // address, but a host that answers there must not.
        let has_place_in_group =
            !request.replica_only && records.raft().status().group().count() < GROUP_SIZE;
        let has_address = |member: &MemberRecord| {
            member.id != request.member && member.peer.iter().any(|address| request.peer.contains(address))
        };

        let is_reachable = request.replaces.is_none()
            && !is_restricted
            && !applicant.is_ephemeral()
            && (has_place_in_group || records.members_local()?.iter().any(has_address))
            && reachability::check(&request.peer, request.member, self.port_to_check()?).await;

        // Write the record and change the Raft group, one join at a time.
        let attempt = JoinAttempt::new(applicant, is_reachable);
        let writing = self.writing.lock().await;
        let may_enter = may_enter_raft(&records.raft().status(), attempt);
        if let Some(old) = held_by_copy {
            copies::remove_from_raft(&self.cluster, old).await?;
        }
        let issued = self.write_record(attempt, may_enter).await?;
        let enters_raft = may_enter && !issued.read.is_restricted;
        if enters_raft {
            self.record_key_holder(request).await?;
            add_to_raft(records, request).await?;
        }
        drop(writing);

        // The response lists the Raft group and the new member.
        let mut members = records.group_local()?;
        if !members.iter().any(|member| member.id == request.member) {
            let own = records.get_local::<MemberRecord>(&records::member_key(request.member))?;
            members.extend(own.map(|member| member.value));
        }

        if request.is_renewal() {
            tracing::info!("renewed the certificates of node {}", request.name);
        } else {
            let role = if enters_raft { "learner" } else { "replica" };
            let (name, address) = (&request.name, &caller.address);
            tracing::info!("node {name} at {address} has joined as {role} {}", request.member);
        }

        Ok(JoinResponse {
            cluster: self.cluster.cluster_id.clone(),
            recovered_from: self.cluster.recovered_from.clone(),
            ca_bundle: issued.bundle,
            certificate: issued.certificate,
            api_certificate: issued.api,
            admin_certificate: issued.admin,
            seal_key: self.cluster.keyring.seal().filter(|_| enters_raft).map(|seal| seal.to_base64()),
            members: members.iter().map(MemberAddresses::from).collect(),
        })
    }

    /// The peer port of this member, so that the node can check that it reaches it.
    fn port_to_check(&self) -> Result<Option<u16>, JoinRefusal> {
        Ok(self.cluster.own_record()?.and_then(|own| records::port_of(own.peer.first()?)))
    }

    /// Records that a member gets the seal key, before it does. After a theft, this decides whether the CA must be replaced.
    async fn record_key_holder(&self, request: &JoinRequest) -> Result<(), JoinRefusal> {
        let ClusterHandle { records, node_name, .. } = &self.cluster;
        let record = records.get_local::<MemberRecord>(&records::member_key(request.member))?;
        let Some(record) = record.filter(|record| record.value.keyless) else { return Ok(()) };
        let action = format!("sent the seal key to {}", MemberRef::from(&record.value));
        let compare = vec![record.unchanged()];
        let put = record_store::put(record.key, &MemberRecord { keyless: false, ..record.value })?;
        match records.audited(&author::node(node_name, ""), &action, compare, vec![put]).await? {
            TxnResult::Committed(_) => Ok(()),
            TxnResult::Conflict => Err(JoinRefusal::Conflict),
        }
    }

    /// Issues the certificates, and writes the member's record unless the node is a member already.
    async fn write_record(
        &self,
        attempt: JoinAttempt<'_>,
        may_enter: bool,
    ) -> Result<IssuedNode, JoinRefusal> {
        let Applicant { caller, request, now, .. } = attempt.applicant;
        let records = &self.cluster.records;
        let cluster = node_identity::cluster_number(&self.cluster.cluster_id).unwrap_or_default();
        let mut subject = NodeSubject::new(cluster, request.member.0, &request.name, &request.hosts()?);
        let issuer = self.cluster.issuer();
        let requests = NodeRequests { node: &request.csr, admin: request.admin_csr.as_deref() };

        for _ in 0..ATTEMPTS {
            records.catch_up().await?;
            subject.rights = attempt.applicant.rights()?;
            let restricted = subject.rights.is_restricted;
            let enters_raft = may_enter && !restricted;
            let lifetime = if enters_raft { NODE_LIFETIME } else { REPLICA_LIFETIME };
            let issued = issuer.issue_node(requests, &subject, lifetime, now).await?;

            let candidate = MemberRecord {
                restricted,
                always_restricted: restricted,
                keyless: !enters_raft,
                ..candidate(request, &issued.read, now)
            };
            if restricted {
                check_report(&candidate).map_err(JoinRefusal::Malformed)?;
            }

            // The records may have changed while the certificates were issued.
            let added = attempt.add_member(&candidate)?;
            if attempt.applicant.rights()? != subject.rights {
                continue;
            }
            let Some(AddMember { mut compare, mut then, action, effect }) = added else {
                return Ok(issued);
            };

            if let Some(effect) = effect {
                let host = JoiningHost {
                    member: MemberRecord { seen: caller.address.parse().into_iter().collect(), ..candidate },
                    effect,
                    ssh_ports: request.ssh_ports.iter().copied().take(ssh::PORTS_MAX).collect(),
                };
                let protection = self.protector.protect(&host).await?;
                compare.extend(protection.compare);
                then.extend(protection.then);
            }

            compare.push(issued.compare.clone());
            let source = Provenance::of_member(request.member, &request.name).to_source(&caller.address);
            let author = Author { source, ..author::node(&request.name, "joins the cluster") };
            if let TxnResult::Committed(_) = records.audited(&author, &action, compare, then).await? {
                return Ok(issued);
            }
        }
        Err(JoinRefusal::Conflict)
    }
}

/// The record of the new member. `trusts` stays empty until the member reports which certificate authorities it
/// trusts. A rotation waits for that.
fn candidate(request: &JoinRequest, certificate: &Certificate, now: OffsetDateTime) -> MemberRecord {
    MemberRecord {
        peer: request.peer.clone(),
        api: request.api.clone(),
        key: certificate.key_hash.clone(),
        version: request.version.clone(),
        protocol: appliance_consensus::transport::PROTOCOL,
        feature_level: request.feature_level,
        certificate_expires: Some(records::whole_seconds(certificate.not_after)),
        replica_only: request.replica_only,
        ..MemberRecord::new(request.member, request.name.as_str(), now)
    }
}

/// Whether the node belongs to the Raft group after this request, unless it is restricted. Once the group is full, all further nodes are
/// replicas. If joins at several members add too many, the leader removes them from the group again.
fn may_enter_raft(status: &Status, attempt: JoinAttempt<'_>) -> bool {
    let JoinAttempt { request, is_reachable, .. } = attempt;
    let is_in_group = |member: MemberId| status.is_in_group(member.0);
    if is_in_group(request.member) {
        return true;
    }
    if request.is_renewal() {
        return false;
    }

    let takes_free_place = is_reachable && status.group().count() < GROUP_SIZE;
    let takes_old_place = request.replaces.is_some_and(is_in_group);
    !request.replica_only && (takes_free_place || takes_old_place)
}

/// Adds the member to Raft, unless it was removed after its record was written. If it is removed between the check
/// and the change, the leader removes it from Raft again.
async fn add_to_raft(records: &RecordStore, request: &JoinRequest) -> Result<(), JoinRefusal> {
    check_not_removed(records, request.member).await?;
    let status = records.raft().status();
    if !status.is_in_group(request.member.0) {
        let change = match request.replaces.filter(|old| status.is_in_group(old.0)) {
            Some(old) => MemberChange::Reseed { old: old.0, new: request.member.0 },
            None => MemberChange::AddLearner(request.member.0),
        };
        proposal::change_members(records.raft(), change).await?;
        check_not_removed(records, request.member).await?;
    }
    Ok(())
}

/// A removed member must not receive the keys in the answer.
async fn check_not_removed(records: &RecordStore, id: MemberId) -> Result<(), JoinRefusal> {
    match records.get::<RemovedRecord>(&records::removed_key(id)).await {
        Ok(Some(_)) => Err(JoinRefusal::IdRemoved(id)),
        // Without a quorum Raft refuses the change anyway.
        Ok(None) | Err(RecordStoreError::NoQuorum | RecordStoreError::Busy) => Ok(()),
        Err(error) => Err(error.into()),
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::join::protocol::tests::{NOW, request};
    use crate::records::{author, record_store};
    use crate::testing::TestMember;

    #[tokio::test]
    async fn member_that_was_removed_during_its_join_is_not_added_to_raft() {
        let node = TestMember::start().await;
        let request = request();
        let tombstone = RemovedRecord::new(request.name.clone(), "root", NOW);
        let put = record_store::put(records::removed_key(request.member), &tombstone).expect("encodes");
        let author = author::node("n1", "test");
        node.cluster.records.txn(author, Vec::new(), vec![put]).await.expect("written");
        let refusal = add_to_raft(&node.cluster.records, &request).await.expect_err("refused");
        assert!(matches!(refusal, JoinRefusal::IdRemoved(id) if id == request.member), "{refusal}");
        assert_eq!(node.raft.status().learners, Vec::<u64>::new());
    }
}
