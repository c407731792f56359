//! The leader finishes interrupted removals of members, retires expired join tokens, deletes old reports, and raises the feature
//! level.
//!
//! A removal can be interrupted after any step. A join can also leave a removed member in Raft: the member that it
//! replaces, or the new one, if that is removed meanwhile.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use appliance_consensus::{ChangeError, LeaderTask, MemberChange, Pace};
use appliance_storage::Author;

use crate::members::cluster_handle::ClusterHandle;
use crate::members::member_list::MemberList;
use crate::members::membership::{self, MemberRef};
use crate::members::raise_feature_level;
use crate::records::record_store::RecordStoreError;
use crate::records::{self, MemberId, MemberRecord, TokenRecord, author, proposal, retired_tokens};

/// Between two passes.
const INTERVAL: Duration = Duration::from_secs(2);

/// How many passes the cleanup waits before it removes a member from Raft. The request that removes or replaces the member
/// may still be running, and two requests for one removal could get different answers.
const PASSES_WAITED: u32 = 8;

/// How long an expired token is listed before it is retired.
const TOKEN_KEPT: time::Duration = time::Duration::DAY;

/// Upper limit for the tokens that one transaction retires or deletes.
const TOKENS_DELETED_MAX: usize = 64;

/// The alarm about members that cannot be removed from Raft.
const ALARM: &str = "removal";

/// Runs on every member; only the leader does anything.
pub(crate) async fn run(cluster: ClusterHandle) {
    let task = Cleanup { cluster: &cluster, members: MemberList::default() };
    cluster.records.raft().repeat_as_leader(task).await;
}

struct Cleanup<'a> {
    cluster: &'a ClusterHandle,
    members: MemberList,
}

impl LeaderTask for Cleanup<'_> {
    type State = Waiting;

    const PACE: Pace = Pace::Interval(INTERVAL);

    async fn step(&mut self, waiting: &mut Waiting) {
        if let Err(error) = raise_feature_level::follow_members(self.cluster).await {
            tracing::debug!("cannot raise the feature level: {error}");
        }
        if let Err(error) = finish_removals(self.cluster, &mut self.members, waiting).await {
            tracing::debug!("cannot look for interrupted removals: {error}");
        }
        if let Err(error) = retire_expired_tokens(self.cluster).await {
            tracing::debug!("cannot retire expired tokens: {error}");
        }
    }

    fn on_standby(&mut self) {
        self.cluster.alarms.clear(ALARM);
    }
}

/// Members that are still in Raft although they were removed, and the number of passes since then.
type Waiting = BTreeMap<MemberId, u32>;

/// Finishes the removal of each member that is marked as leaving, or that has a tombstone but is still in Raft.
async fn finish_removals(
    cluster: &ClusterHandle,
    members: &mut MemberList,
    waiting: &mut Waiting,
) -> Result<(), RecordStoreError> {
    let status = cluster.records.raft().status();
    let author = author::node(&cluster.node_name, "interrupted removal");

    let leaving = members.read(&cluster.records)?.iter().filter(|member| member.leaving).cloned();
    let (in_raft, not_in_raft): (Vec<_>, Vec<_>) =
        leaving.partition(|member| status.is_in_group(member.id.0));
    for MemberRecord { id, name, .. } in not_in_raft {
        if let Err(error) = membership::delete_records(cluster, &author, &MemberRef { id, name }).await {
            tracing::debug!("the removal of member {id} is not finished: {error}");
        }
    }

    // Members that are still in Raft are removed from it only after some passes.
    let mut removed: BTreeSet<MemberId> = in_raft.iter().map(|member| member.id).collect();
    for id in status.group().map(MemberId) {
        if cluster.records.reader().get(&records::removed_key(id))?.is_some() {
            removed.insert(id);
        }
    }
    waiting.retain(|id, _| removed.contains(id));

    let mut problem = None;
    for id in removed {
        let passes = waiting.entry(id).or_default();
        *passes = passes.saturating_add(1);
        if *passes > PASSES_WAITED
            && let Err(refusal) = remove_from_raft(cluster, &author, id).await
        {
            problem = Some(refusal);
        }
    }

    match problem {
        Some(problem) => cluster.alarms.raise(ALARM, problem),
        None => cluster.alarms.clear(ALARM),
    }
    Ok(())
}

/// Removes the member from Raft. If Raft refuses, the removal is cancelled. If that is impossible, because the member has a
/// tombstone, the operator gets an alarm.
async fn remove_from_raft(cluster: &ClusterHandle, author: &Author, id: MemberId) -> Result<(), String> {
    let reason = match proposal::change_members(cluster.records.raft(), MemberChange::Remove(id.0)).await {
        Err(ChangeError::Refused { reason }) => reason,
        Ok(()) => {
            tracing::info!("finished the interrupted removal of member {id}");
            return Ok(());
        }
        Err(error) => {
            tracing::debug!("the removal of member {id} is not finished: {error}");
            return Ok(());
        }
    };

    // Cancel the removal. `edit` returns false if the member has no record any more.
    match membership::edit(cluster, author, id, |record| record.leaving = false).await {
        Ok(true) => tracing::warn!("member {id} stays, because its removal is not possible now: {reason}"),
        Ok(false) => return Err(format!("member {id} was removed but is still in Raft: {reason}")),
        Err(error) => tracing::debug!("the removal of member {id} is not cancelled: {error}"),
    }
    Ok(())
}

/// Retires the join tokens that expired more than [`TOKEN_KEPT`] ago.
///
/// Expired credentials are left alone: with a clock that stays wrong, this task would delete those of running programs. They are deleted
/// when an operator creates a new one.
async fn retire_expired_tokens(cluster: &ClusterHandle) -> Result<(), RecordStoreError> {
    let now = cluster.housekeeping_clock.now();
    let tokens = cluster.records.list_local::<TokenRecord>(records::TOKENS)?;
    let expired = tokens.into_iter().filter(|token| now - token.value.expires > TOKEN_KEPT);

    let mut then = retired_tokens::surplus(&cluster.records)?;
    then.truncate(TOKENS_DELETED_MAX);

    // A revocation at the same time must not be overwritten.
    let mut compare = Vec::new();
    for token in expired.take(TOKENS_DELETED_MAX) {
        compare.push(token.unchanged());
        then.extend(retired_tokens::retire(&token.value)?);
    }

    if !then.is_empty() {
        let author = author::node(&cluster.node_name, "expired");
        cluster.records.txn(author, compare, then).await?;
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use appliance_storage::Op;
    use time::OffsetDateTime;

    use super::*;
    use crate::records::{REMOVED, RemovedRecord, record_store};
    use crate::testing::TestMember;

    const LEARNER: MemberId = MemberId(0xff);

    fn record() -> MemberRecord {
        MemberRecord::new(LEARNER, "n2", OffsetDateTime::now_utc())
    }

    async fn write(local: &TestMember, op: Op) {
        let author = author::node("n1", "test");
        local.cluster.records.txn(author, Vec::new(), vec![op]).await.expect("written");
    }

    /// A cluster with a learner in Raft, with or without a record.
    async fn with_learner(record: Option<MemberRecord>) -> TestMember {
        let local = TestMember::start().await;
        if let Some(record) = record {
            write(&local, record_store::put(records::member_key(record.id), &record).expect("encodes")).await;
            write(&local, record_store::put(records::name_key(&record.name), &record.id).expect("encodes"))
                .await;
        }
        local.raft.change_members(MemberChange::AddLearner(LEARNER.0)).await.expect("a learner");
        local.raft.wait_status(|status| status.learners.contains(&LEARNER.0)).await.expect("raft runs");
        local
    }

    async fn passes(local: &TestMember, waiting: &mut Waiting, count: u32) {
        for _ in 0..count {
            finish_removals(&local.cluster, &mut MemberList::default(), waiting).await.expect("a pass");
        }
    }

    fn tombstones(local: &TestMember) -> usize {
        local.cluster.records.list_local::<RemovedRecord>(REMOVED).expect("read").len()
    }

    #[tokio::test]
    async fn leader_finishes_an_interrupted_removal() {
        let local = with_learner(Some(MemberRecord { leaving: true, ..record() })).await;
        let mut waiting = Waiting::new();
        passes(&local, &mut waiting, PASSES_WAITED).await;
        assert!(local.raft.status().is_in_group(LEARNER.0), "the first request may still be running");
        passes(&local, &mut waiting, 1).await;
        local.raft.wait_status(|status| status.learners.is_empty()).await.expect("raft runs");
        passes(&local, &mut waiting, 1).await;
        assert_eq!((membership::find_local(&local.cluster, "n2").is_err(), tombstones(&local)), (true, 1));
        assert_eq!(waiting, Waiting::new());
    }

    #[tokio::test]
    async fn member_with_a_tombstone_is_removed_from_raft() {
        let local = with_learner(None).await;
        let tombstone = RemovedRecord::new("n2", "root", OffsetDateTime::now_utc());
        write(&local, record_store::put(records::removed_key(LEARNER), &tombstone).expect("encodes")).await;
        let mut waiting = Waiting::new();
        passes(&local, &mut waiting, PASSES_WAITED).await;
        assert!(local.raft.status().is_in_group(LEARNER.0), "the join of its successor may still be running");
        passes(&local, &mut waiting, 1).await;
        local.raft.wait_status(|status| status.learners.is_empty()).await.expect("raft runs");
    }

    #[tokio::test]
    async fn impossible_removal_is_cancelled() {
        let local = TestMember::start().await;
        let only = MemberRecord { leaving: true, ..MemberRecord::new(MemberId(1), "n1", record().joined) };
        let key = records::member_key(MemberId(1));
        write(&local, record_store::put(key.clone(), &only).expect("encodes")).await;
        passes(&local, &mut Waiting::new(), 1 + PASSES_WAITED).await;
        let left = local.cluster.records.get_local::<MemberRecord>(&key).expect("read");
        assert_eq!(left.map(|left| left.value), Some(MemberRecord { leaving: false, ..only }));
        assert!(local.raft.status().is_in_group(1));
    }

    #[tokio::test]
    async fn other_members_are_not_changed() {
        let local = with_learner(Some(record())).await;
        let mut waiting = Waiting::new();
        passes(&local, &mut waiting, 2 + PASSES_WAITED).await;
        assert!(local.raft.status().is_in_group(LEARNER.0) && waiting.is_empty());
        assert_eq!(tombstones(&local), 0);
    }
}
