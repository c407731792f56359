//! Promotes, demotes and removes members.
//!
//! Each operation changes the member's record and the configuration of Raft, in an order that is safe after a crash. A
//! removal is first announced in the record, so that [`crate::members::leader_cleanup`] can finish it. Then a tombstone
//! replaces the record, because a member id is never used twice. The host's Node and its endpoints are policy and stay.

use std::time::Duration;

use appliance_consensus::{ChangeError, GROUP_SIZE, MemberChange};
use appliance_resources::Message;
use appliance_resources::{Kind, ResourceKey};
use appliance_storage::{Author, Compare, Key, Op};
use time::OffsetDateTime;

use crate::members::cluster_handle::ClusterHandle;
use crate::records::record_store::{self, RecordStoreError, TxnResult, Versioned};
use crate::records::{self, MemberId, MemberRecord, RemovedRecord, proposal, reported_addresses};
use crate::retry::Retry;

/// How often a change of a record is repeated when another write was faster.
const ATTEMPTS: usize = 10;

/// How long a promotion tries the connection between a replica and the voters. Directly after a join, the transport may not know the new
/// address yet. The first attempts also fail while the host restarts.
const REPLICA_PROBE: Retry = Retry { timeout: Duration::from_secs(5), pause: Duration::from_millis(200) };

/// How long a promotion waits for a new learner to answer and catch up.
const NEW_LEARNER: Retry = Retry { timeout: Duration::from_secs(10), pause: Duration::from_millis(200) };

/// Why an operation on a member failed.
#[derive(Debug, thiserror::Error)]
pub enum MembershipError {
    #[error("{}", unknown_member(.0))]
    Unknown(String),
    /// A refusal with a command as its remedy.
    #[error("{0}")]
    Refused(Message),
    #[error(
        "other requests change the record of this member at the same time; nothing was changed, try again"
    )]
    Conflict,
    #[error(transparent)]
    Change(#[from] ChangeError),
    #[error(transparent)]
    Records(#[from] RecordStoreError),
}

/// The text of [`MembershipError::Unknown`].
pub fn unknown_member(text: &str) -> Message {
    let problem = Message::from(format!("no member has the id or node name {text:?}; "));

    problem.mention("member list").then(" shows them all")
}

/// A member, found by its id or node name.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct MemberRef {
    pub id: MemberId,
    /// Empty for a member without a record.
    pub name: String,
}

impl From<&MemberRecord> for MemberRef {
    fn from(record: &MemberRecord) -> MemberRef {
        MemberRef { id: record.id, name: record.name.clone() }
    }
}

impl std::fmt::Display for MemberRef {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        write!(f, "member {} ({})", self.id, if self.name.is_empty() { "without a name" } else { &self.name })
    }
}

/// Finds a member by id or node name. Without a quorum, this member's own copy of the records decides.
pub async fn find(cluster: &ClusterHandle, text: &str) -> Result<MemberRef, MembershipError> {
    match cluster.records.catch_up().await {
        Ok(()) | Err(RecordStoreError::NoQuorum | RecordStoreError::Busy) => find_local(cluster, text),
        Err(error) => Err(error.into()),
    }
}

/// Finds a member by id or node name in this member's own copy of the records.
pub fn find_local(cluster: &ClusterHandle, text: &str) -> Result<MemberRef, MembershipError> {
    let members = cluster.records.members_local()?;
    let find = |matches: &dyn Fn(&MemberRecord) -> bool| {
        let member = members.iter().find(|member| matches(member));
        member.map(MemberRef::from)
    };
    // The id first: a node name may look like an id.
    let by_id = text.parse::<MemberId>().ok().and_then(|id| {
        let in_raft = || cluster.records.raft().status().is_in_group(id.0);
        find(&|member| member.id == id).or_else(|| in_raft().then(|| MemberRef { id, name: String::new() }))
    });
    let found = by_id.or_else(|| find(&|member| member.name == text));
    found.ok_or_else(|| MembershipError::Unknown(text.to_owned()))
}

/// Makes a replica or a learner a voter.
pub async fn promote(cluster: &ClusterHandle, author: &Author, id: MemberId) -> Result<(), MembershipError> {
    let record = cluster.records.get::<MemberRecord>(&records::member_key(id)).await?;
    if let Some(MemberRecord { restricted: true, name, .. }) = record.as_ref().map(|record| &record.value) {
        let problem = "nothing was changed: this host is restricted; to trust it with the whole cluster: ";
        return Err(MembershipError::Refused(
            Message::from(problem).ctl(format!("member unrestrict {name}")),
        ));
    }
    if record.as_ref().is_some_and(|record| record.value.replica_only) {
        let reason =
            "this host was started with --replica-only: restart it without this flag first".to_owned();
        return Err(ChangeError::Refused { reason }.into());
    }

    // The record changes first. If Raft refuses the promotion, the record is changed back.
    let was_demoted = record.is_some_and(|record| record.value.demoted);
    edit(cluster, author, id, |record| record.demoted = false).await?;
    let promoted = promote_in_raft(cluster, id).await;
    if matches!(promoted, Err(ChangeError::Refused { .. })) {
        edit(cluster, author, id, |record| record.demoted = was_demoted).await?;
    }
    Ok(promoted?)
}

async fn promote_in_raft(cluster: &ClusterHandle, id: MemberId) -> Result<(), ChangeError> {
    let raft = cluster.records.raft();
    let was_replica = !raft.status().is_in_group(id.0);
    if was_replica {
        REPLICA_PROBE.run(|_| true, || check_reachable(cluster, id)).await?;

        // The leader removes surplus learners, so this one takes the place of another.
        let status = raft.status();
        let needs_room = !status.is_in_group(id.0) && status.group().count() >= GROUP_SIZE;
        if needs_room && let Some(other) = status.learners.last() {
            proposal::change_members(raft, MemberChange::Remove(*other)).await?;
        }
        proposal::change_members(raft, MemberChange::AddLearner(id.0)).await?;
    }

    // The leader refuses a new learner until it has answered and caught up.
    let is_temporary = |error: &ChangeError| matches!(error, ChangeError::Refused { .. });
    let promote = || proposal::change_members(raft, MemberChange::Promote(id.0));
    let promoted = NEW_LEARNER.run(is_temporary, promote).await;
    if was_replica && matches!(promoted, Err(ChangeError::Refused { .. })) {
        proposal::change_members(raft, MemberChange::Remove(id.0)).await?;
    }
    promoted
}

/// Refuses to make a replica a learner if no connection is possible between it and the voters, because it would then be cut off.
async fn check_reachable(cluster: &ClusterHandle, id: MemberId) -> Result<(), ChangeError> {
    let status = cluster.records.raft().status();
    let other = if id == cluster.member { status.leader } else { Some(id.0) };
    let Some(other) = other else { return Ok(()) };

    // A failed probe from another replica proves nothing, because that replica may be behind NAT itself. The leader then decides.
    let can_tell = id == cluster.member || !status.is_replica;
    if !can_tell || cluster.transport.probe(other).await.is_some() {
        return Ok(());
    }

    let reason = "no connection to the peer port is possible between that member and the voters, so it stays a replica. \
                  A voter must run, and must not be behind NAT, a proxy or a load balancer";
    Err(ChangeError::Refused { reason: reason.to_owned() })
}

/// Makes a voter a learner, which stays one until an operator promotes it.
pub async fn demote(cluster: &ClusterHandle, author: &Author, id: MemberId) -> Result<(), MembershipError> {
    let record = cluster.records.get::<MemberRecord>(&records::member_key(id)).await?;
    let was_demoted = record.is_some_and(|record| record.value.demoted);
    edit(cluster, author, id, |record| record.demoted = true).await?;
    let demoted = proposal::change_members(cluster.records.raft(), MemberChange::Demote(id.0)).await;
    if matches!(demoted, Err(ChangeError::Refused { .. })) {
        edit(cluster, author, id, |record| record.demoted = was_demoted).await?;
    }
    Ok(demoted?)
}

/// Makes a voter or learner a replica, which stays one until an operator promotes it.
pub async fn demote_to_replica(
    cluster: &ClusterHandle,
    author: &Author,
    id: MemberId,
) -> Result<(), MembershipError> {
    if cluster.records.raft().status().is_in_group(id.0) {
        demote(cluster, author, id).await?;
    } else {
        edit(cluster, author, id, |record| record.demoted = true).await?;
    }
    Ok(proposal::change_members(cluster.records.raft(), MemberChange::Remove(id.0)).await?)
}

/// Removes a member from the cluster.
pub async fn remove(
    cluster: &ClusterHandle,
    author: &Author,
    text: &str,
) -> Result<MemberRef, MembershipError> {
    let member = match announce_removal(cluster, author, text).await {
        Err(MembershipError::Unknown(_)) => return remove_absent(cluster, author, text).await,
        member => member?,
    };
    if member.id == cluster.member {
        cluster.records.audit(author, &format!("asked to remove {member}")).await;
    }

    let change = MemberChange::Remove(member.id.0);
    let removed = tokio::select! {
        removed = proposal::change_members(cluster.records.raft(), change) => removed,
        // The others may reject a removed member before it has received the change.
        () = cluster.transport.removal_reported(), if member.id == cluster.member => Ok(()),
    };
    if matches!(removed, Err(ChangeError::Refused { .. })) {
        edit(cluster, author, member.id, |record| record.leaving = false).await?;
    }
    removed?;
    // A member that removed itself cannot write any more. The leader deletes its records.
    if member.id != cluster.member {
        delete_records(cluster, author, &member).await?;
    }
    Ok(member)
}

/// Whether this is a member outside of the Raft group, so that a transaction is enough to remove it.
pub fn is_replica(cluster: &ClusterHandle, id: MemberId) -> bool {
    let store = &cluster.records;

    store.reader().contains(&records::member_key(id)) && !store.raft().status().is_in_group(id.0)
}

/// Removes up to [`appliance_protocol::members::REMOVED_AT_ONCE_MAX`] replicas in one revision. If one enters the Raft group meanwhile, the leader's cleanup takes it out.
pub async fn remove_replicas(
    cluster: &ClusterHandle,
    author: &Author,
    hosts: &[MemberRecord],
) -> Result<(), MembershipError> {
    let action = removal_in_words(hosts, "");
    let is_purged = false;

    for _ in 0..ATTEMPTS {
        let (compare, then) = deletion_of_replicas(cluster, author, hosts, is_purged)?;
        if cluster.records.audited(author, &action, compare, then).await? != TxnResult::Conflict {
            return Ok(());
        }
    }
    Err(MembershipError::Conflict)
}

/// The conditions and the writes that replace the records of replicas by their tombstones.
pub fn deletion_of_replicas(
    cluster: &ClusterHandle,
    author: &Author,
    hosts: &[MemberRecord],
    purged: bool,
) -> Result<(Vec<Compare>, Vec<Op>), MembershipError> {
    let (mut compare, mut then) = (Vec::new(), Vec::new());
    for host in hosts {
        let record = cluster.records.get_local::<MemberRecord>(&records::member_key(host.id))?;
        let record = record.ok_or_else(|| MembershipError::Unknown(host.name.clone()))?;

        let tombstone = RemovedRecord::of(&record.value, &author.name, OffsetDateTime::now_utc());
        let (conditions, writes) = deletion(cluster, &host.into(), &RemovedRecord { purged, ..tombstone })?;
        compare.extend(conditions.into_iter().chain([record.unchanged()]));
        then.extend(writes);
    }
    Ok((compare, then))
}

/// The entry of the audit trail for these members. Each has a sentence of its own, which a script can search for, and which ends with `end`.
pub fn removal_in_words(hosts: &[MemberRecord], end: &str) -> String {
    Vec::from_iter(hosts.iter().map(|host| format!("removed {}{end}", MemberRef::from(host)))).join("; ")
}

/// Finds a host that has not returned after a recovery, by id or node name.
pub(super) fn find_absent(
    cluster: &ClusterHandle,
    text: &str,
) -> Result<Versioned<MemberRecord>, MembershipError> {
    let mut absent = cluster.records.absent_local()?.into_iter();
    let host = absent.find(|host| host.value.name == text || text.parse() == Ok(host.value.id));
    host.ok_or_else(|| MembershipError::Unknown(text.to_owned()))
}

/// Removes a host that has not returned after a recovery.
async fn remove_absent(
    cluster: &ClusterHandle,
    author: &Author,
    text: &str,
) -> Result<MemberRef, MembershipError> {
    let host = find_absent(cluster, text)?;
    let member = MemberRef::from(&host.value);
    let tombstone = RemovedRecord::of(&host.value, &author.name, OffsetDateTime::now_utc());
    let mut then = vec![
        Op::Delete { key: host.key.clone() },
        record_store::put(records::removed_key(member.id), &tombstone)?,
    ];

    // The records under its name stay if a member has taken that name since.
    let name_owner = cluster.records.reader().get(&records::name_key(&member.name));
    if name_owner.map_err(RecordStoreError::from)?.is_none() {
        then.extend(
            [reported_addresses::key(&member.name), records::network_key(&member.name)]
                .map(|key| Op::Delete { key }),
        );
    }

    match cluster.records.audited(author, &format!("removed {member}"), vec![host.unchanged()], then).await? {
        TxnResult::Committed(_) => Ok(member),
        TxnResult::Conflict => Err(MembershipError::Conflict),
    }
}

/// Marks the member's record as leaving. If the host has joined again with another member id meanwhile, it is looked up again.
async fn announce_removal(
    cluster: &ClusterHandle,
    author: &Author,
    text: &str,
) -> Result<MemberRef, MembershipError> {
    for _ in 0..ATTEMPTS {
        let member = find(cluster, text).await?;
        let has_record = edit(cluster, author, member.id, |record| record.leaving = true).await?;
        let is_only_in_raft = member.name.is_empty();
        if has_record || is_only_in_raft {
            return Ok(member);
        }
    }
    Err(MembershipError::Conflict)
}

/// Tells a host to follow the cluster again, although the cluster lacks its changes up to the time `last_change`.
pub async fn resume(
    cluster: &ClusterHandle,
    author: &Author,
    member: &MemberRef,
    last_change: u64,
) -> Result<(), MembershipError> {
    let action =
        format!("let {member} follow the cluster again, without the changes that the cluster has lost");
    let resume = |record: &mut MemberRecord| record.resumed = Some(last_change);
    edit_record(cluster, author, records::member_key(member.id), Some(&action), resume).await.map(drop)
}

/// Changes a member's record. Returns whether there is one.
pub(crate) async fn edit(
    cluster: &ClusterHandle,
    author: &Author,
    id: MemberId,
    change: impl Fn(&mut MemberRecord),
) -> Result<bool, MembershipError> {
    edit_record(cluster, author, records::member_key(id), None, change).await
}

/// Like [`edit`], for the member record at any key. With an `action`, a change is also recorded in the audit trail.
pub(crate) async fn edit_record(
    cluster: &ClusterHandle,
    author: &Author,
    key: Key,
    action: Option<&str>,
    change: impl Fn(&mut MemberRecord),
) -> Result<bool, MembershipError> {
    for _ in 0..ATTEMPTS {
        let Some(old) = cluster.records.get::<MemberRecord>(&key).await? else {
            return Ok(false);
        };
        let mut record = old.value.clone();
        change(&mut record);
        if record == old.value {
            return Ok(true);
        }
        let (compare, then) = (vec![old.unchanged()], vec![record_store::put(key.clone(), &record)?]);
        let result = match action {
            Some(action) => cluster.records.audited(author, action, compare, then).await?,
            None => cluster.records.txn(Author { request: None, ..author.clone() }, compare, then).await?,
        };
        if result != TxnResult::Conflict {
            return Ok(true);
        }
    }
    Err(MembershipError::Conflict)
}

/// Replaces the records of a member that is not in Raft any more by a tombstone.
pub async fn delete_records(
    cluster: &ClusterHandle,
    author: &Author,
    member: &MemberRef,
) -> Result<(), RecordStoreError> {
    let tombstone = match cluster.records.get::<MemberRecord>(&records::member_key(member.id)).await? {
        Some(record) => RemovedRecord::of(&record.value, &author.name, OffsetDateTime::now_utc()),
        None => RemovedRecord::new(&member.name, &author.name, OffsetDateTime::now_utc()),
    };
    let (compare, then) = deletion(cluster, member, &tombstone)?;

    // After a conflict another member may have the name now. The cleanup of the leader tries again.
    cluster.records.audited(author, &format!("removed {member}"), compare, then).await.map(drop)
}

/// The conditions and the writes that replace the records of a member by its tombstone.
pub fn deletion(
    cluster: &ClusterHandle,
    member: &MemberRef,
    tombstone: &RemovedRecord,
) -> Result<(Vec<Compare>, Vec<Op>), RecordStoreError> {
    // The leader and the member that got the request may both get here.
    let mut compare = vec![Compare::Absent { key: records::removed_key(member.id) }];
    let mut then = vec![
        Op::Delete { key: records::member_key(member.id) },
        record_store::put(records::removed_key(member.id), tombstone)?,
    ];

    let name_key = records::name_key(&member.name);
    let owner: Option<Versioned<MemberId>> = cluster.records.get_local(&name_key)?;
    if let Some(owner) = owner.filter(|owner| owner.value == member.id) {
        let report = ResourceKey::global(Kind::NodeReport, member.name.clone());
        compare.push(owner.unchanged());
        then.push(Op::Delete { key: name_key });
        then.push(Op::Delete { key: Key::from(report.path()) });
        then.push(Op::Delete { key: reported_addresses::key(&member.name) });
        then.push(Op::Delete { key: records::network_key(&member.name) });
    }
    Ok((compare, then))
}
