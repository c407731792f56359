//! Raises the feature level of the cluster, the number that says which kinds of objects all members can enforce.
//!
//! The leader raises it as soon as all members support a higher one. An operator can raise it without the members that are unreachable.

use appliance_storage::{Author, Compare, Key, Revision};

use crate::members::cluster_handle::ClusterHandle;
use crate::records::feature_level::of_cluster;
use crate::records::feature_level::{LevelRecord, level_of, supported};
use crate::records::record_store::{self, RecordStoreError, TxnResult};
use crate::records::{FEATURE_LEVEL, MEMBERS, MemberId, Other, author};

/// How often one call tries to raise the level. In a new cluster, the first attempt can collide with the write of the member's own record,
/// and the first client must not wait for the next call.
const ATTEMPTS: usize = 3;

/// Raises the level to what all members support. The leader calls this every few seconds.
pub async fn follow_members(cluster: &ClusterHandle) -> Result<(), RecordStoreError> {
    if of_cluster(cluster.records.reader())? >= supported() {
        return Ok(());
    }
    for _ in 0..ATTEMPTS {
        let members = Members::read(cluster)?;
        let level = members.common_level(|_| true);
        if level <= members.level {
            break;
        }
        let author = author::node(&cluster.node_name, "all members support this feature level");
        if members.raise(cluster, author, level).await? {
            tracing::info!("the feature level of the cluster is {level} now: all members support it");
            break;
        }
    }
    Ok(())
}

/// The result of an operator's request to raise the level.
#[derive(Debug, PartialEq)]
pub enum Raised {
    /// The new level, and the members that do not support it.
    To { level: u32, without: Vec<String> },
    /// The unchanged level, and the reachable members that support no higher one.
    HeldBack { level: u32, by: Vec<String> },
}

/// Raises the level to what all reachable members support.
pub async fn raise_without_unreachable(
    cluster: &ClusterHandle,
    author: &Author,
    is_reachable: impl Fn(MemberId) -> bool,
) -> Result<Raised, RecordStoreError> {
    loop {
        cluster.records.catch_up().await?;
        let members = Members::read(cluster)?;
        let level = members.common_level(&is_reachable);
        if level <= members.level {
            let highest = members.members.iter().map(|member| member.level).max().unwrap_or(0);
            let by = members.below(highest, &is_reachable);
            return Ok(Raised::HeldBack { level: members.level, by });
        }
        let without = members.below(level, |_| true);
        let author = Author { request: None, ..author.clone() };
        if members.raise(cluster, author, level).await? {
            return Ok(Raised::To { level, without });
        }
    }
}

/// The level of the cluster and the levels that the members support, at one revision.
struct Members {
    level: u32,
    members: Vec<MemberLevel>,
    /// The conditions that these records have not changed.
    unchanged: [Compare; 2],
}

/// The highest level that one member supports.
struct MemberLevel {
    id: MemberId,
    /// A member without a record has its id as its name.
    name: String,
    level: u32,
}

impl Members {
    fn read(cluster: &ClusterHandle) -> Result<Members, RecordStoreError> {
        let (reader, prefix) = (cluster.records.reader(), Key::from(MEMBERS));
        let (revision, _) = reader.list(&prefix)?;
        let records = cluster.records.members_local()?.into_iter();
        let mut members: Vec<_> = records
            .map(|record| MemberLevel {
                id: record.id,
                name: record.name.clone(),
                level: record.feature_level,
            })
            .collect();
        for id in cluster.records.raft().status().group().map(MemberId) {
            if members.iter().all(|member| member.id != id) {
                // A member that has just formed its cluster has no record yet.
                let level = if id == cluster.member { supported() } else { 0 };
                members.push(MemberLevel { id, name: id.to_string(), level });
            }
        }

        let record = reader.get(&Key::from(FEATURE_LEVEL))?;
        let equals = record.as_ref().map_or(Revision::ZERO, |record| record.mod_revision);
        Ok(Members {
            level: record.map_or(0, |record| level_of(&record.value)),
            members,
            unchanged: [
                Compare::ModRevision { key: Key::from(FEATURE_LEVEL), equals },
                Compare::NoneNewer { prefix, than: revision },
            ],
        })
    }

    /// The highest level that is supported by all members for which `counts` returns true.
    fn common_level(&self, counts: impl Fn(MemberId) -> bool) -> u32 {
        let counted = self.members.iter().filter(|member| counts(member.id));
        counted.map(|member| member.level).min().unwrap_or(0)
    }

    /// The members that do not support a level, by name.
    fn below(&self, level: u32, counts: impl Fn(MemberId) -> bool) -> Vec<String> {
        let below = self.members.iter().filter(|member| member.level < level && counts(member.id));
        below.map(|member| member.name.clone()).collect()
    }

    /// Returns whether the level was raised. If a record has changed meanwhile, it was not.
    async fn raise(
        self,
        cluster: &ClusterHandle,
        author: Author,
        level: u32,
    ) -> Result<bool, RecordStoreError> {
        let put = record_store::put(Key::from(FEATURE_LEVEL), &LevelRecord { level, other: Other::new() })?;
        let action = format!("raised the feature level to {level}");
        let result = cluster.records.audited(&author, &action, self.unchanged.into(), vec![put]).await?;
        Ok(result != TxnResult::Conflict)
    }
}
