//! Removes a host together with its labels, its protection and its own rules.
//!
//! This is `member remove --purge`, and the removal of an ephemeral host.
//!
//! The host must stay closed although its rules are deleted. So the same transaction marks the host's *tombstone*, the record of a removed
//! member, as purged. A node that finds this mark keeps its last rules.

use std::collections::BTreeSet;
use std::slice;

use appliance_analysis::access::{AccessChange, ChangeScope};
use appliance_analysis::evaluator::Changes;
use appliance_analysis::tracer::KINDS;
use appliance_cluster::join::replacement;
use appliance_cluster::members::cluster_handle::ClusterHandle;
use appliance_cluster::members::membership::{self, MemberRef, MembershipError};
use appliance_cluster::records::{self, MemberRecord, RemovedRecord, audit, record_store, silent_hosts};
use appliance_protocol::queries::plan::Plan;
use appliance_registry::error::ApiError;
use appliance_registry::expanded_change::States;
use appliance_registry::parallel;
use appliance_registry::registry::Registry;
use appliance_registry::write::purge::Purge;
use appliance_resources::Message;
use appliance_resources::compact::CollectMap;
use appliance_storage::{Author, Compare, Op};

/// The conditions and the writes that are added to the deletion of the host's objects.
type Transaction = (Vec<Compare>, Vec<Op>);

pub(crate) struct HostRemoval<'a> {
    pub(crate) cluster: &'a ClusterHandle,
    pub(crate) registry: &'a Registry,
    pub(crate) author: &'a Author,
    pub(crate) requester: Requester,
}

#[derive(Clone, Copy, PartialEq)]
pub(crate) enum Requester {
    Operator,
    /// The leader removes an ephemeral host. It does so only while the host is silent, and even if a PolicyTest fails afterwards.
    Leader,
}

impl HostRemoval<'_> {
    /// Fails if the deletion of the objects of these hosts would be refused.
    pub(crate) async fn preview(&self, hosts: &[MemberRecord]) -> Result<(), ApiError> {
        let dry_run = true;
        self.write(hosts, &|| Ok(Transaction::default()), dry_run).await
    }

    /// Whether [`HostRemoval::purge`] may open a port of another host, because a `deny` there would no longer match this one.
    pub(crate) async fn may_open_others(&self, host: &MemberRecord) -> Result<bool, ApiError> {
        let stored = self.registry.policy().await?;
        let objects = self.registry.objects_of_hosts(&[host.name.clone()].into())?;
        let deleted = objects.into_values().flatten().filter(|key| KINDS.contains(&key.kind));
        let change = self.registry.expand(deleted.map(|key| (key, None)).collect_map())?;

        let members = self.cluster.records.members_local()?.into_iter();
        let others = members.map(|member| member.name).filter(|name| *name != host.name).collect();
        let scope = ChangeScope { hosts: Some(others), ..ChangeScope::default() };

        let calculation = parallel::calculate(move |may_continue| {
            let States { before, after } = change.states_with(&stored.policy, Changes::new());
            let plan =
                Plan { change: AccessChange::new(&before, &after, &scope, may_continue), ..Plan::default() };

            let mut rows = plan.change.groups.iter().flat_map(|group| &group.rows);
            rows.any(|row| !row.gained.is_nobody()) || !plan.has_all_rows()
        });
        Ok(calculation.await?)
    }

    /// Removes the member and deletes its objects.
    pub(crate) async fn purge(&self, host: &MemberRecord) -> Result<(), ApiError> {
        let store = &self.cluster.records;
        let hosts = slice::from_ref(host);
        if membership::is_replica(self.cluster, host.id) {
            return self.purge_replicas(hosts).await;
        }

        // A change of the Raft group cannot be part of a transaction, so it comes first.
        if !store.reader().contains(&records::removed_key(host.id)) {
            // Keep the member if the deletion of its objects would be refused.
            self.preview(hosts).await?;
            membership::remove(self.cluster, self.author, &host.id.to_string()).await?;
        }

        let dry_run = false;
        self.write(hosts, &|| self.mark_of_tombstone(host), dry_run).await.map_err(|error| {
            let status = error.into_status();
            let message =
                Message::from(format!("{} is removed, but its protection is still stored: ", host.name))
                    .then(status.text())
                    .then(". To delete it: ")
                    .ctl(format!("member remove {} --purge", host.name));
            status.with_message(message).into()
        })
    }

    /// Replicas are not in the Raft group, so one transaction can remove them together with their objects.
    pub(crate) async fn purge_replicas(&self, hosts: &[MemberRecord]) -> Result<(), ApiError> {
        let dry_run = false;
        self.write(hosts, &|| self.deletion_of_replicas(hosts), dry_run).await
    }

    async fn write(
        &self,
        hosts: &[MemberRecord],
        removal: &(dyn Fn() -> Result<Transaction, ApiError> + Sync),
        dry_run: bool,
    ) -> Result<(), ApiError> {
        let hosts = &BTreeSet::from_iter(hosts.iter().map(|host| host.name.clone()));
        let request = Purge { hosts, removal, skips_tests: self.requester == Requester::Leader, dry_run };

        Box::pin(self.registry.purge(Author { request: None, ..self.author.clone() }, &request)).await
    }

    fn deletion_of_replicas(&self, hosts: &[MemberRecord]) -> Result<Transaction, ApiError> {
        let store = &self.cluster.records;
        let is_purged = true;
        let (mut compare, mut then) =
            membership::deletion_of_replicas(self.cluster, self.author, hosts, is_purged)?;

        let action = membership::removal_in_words(hosts, ", with its protection and its own rules");
        then.extend(hosts.iter().map(|host| replacement::withdrawal(&host.name)));
        then.push(audit::entry(action)?);

        // The leader may remove a host only while it has the record of a silent host.
        if self.requester == Requester::Leader {
            for key in hosts.iter().map(|host| silent_hosts::key(host.id)) {
                if !store.reader().contains(&key) {
                    return Err(MembershipError::Conflict.into());
                }
                compare.push(Compare::Exists { key });
            }
        }
        Ok((compare, then))
    }

    /// Marks the tombstone of a member that is removed already as purged.
    fn mark_of_tombstone(&self, host: &MemberRecord) -> Result<Transaction, ApiError> {
        let store = &self.cluster.records;
        let name_key = records::name_key(&host.name);

        let tombstone = store.get_local::<RemovedRecord>(&records::removed_key(host.id))?;
        let tombstone = tombstone.ok_or(MembershipError::Conflict)?;

        // Another host may have joined with the name since, and the objects are its own then.
        if store.reader().contains(&name_key) {
            return Err(MembershipError::Conflict.into());
        }

        let compare = vec![tombstone.unchanged(), Compare::Absent { key: name_key }];
        let mark = record_store::put(tombstone.key, &RemovedRecord { purged: true, ..tombstone.value })?;
        let action =
            format!("deleted the protection and the own rules of the removed {}", MemberRef::from(host));
        Ok((compare, vec![mark, replacement::withdrawal(&host.name), audit::entry(action)?]))
    }
}
