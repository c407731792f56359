//! `POST /cluster/removals`: removes several hosts, selected by name, by label or by how long they have been silent. With `purge`, it also
//! deletes the objects of each host.
//!
//! Each write reads all hosts, and each member applies it. So replicas are removed in *batches*, with one revision for each batch. The
//! hosts are removed in the order of their names, so that an error leaves all later ones in the cluster.

use std::collections::{BTreeMap, BTreeSet};

use appliance_cluster::members::cluster_handle::ClusterHandle;
use appliance_cluster::members::membership::{self, MembershipError};
use appliance_cluster::records::{self, MemberId, MemberRecord, RemovedRecord, silent_hosts};
use appliance_protocol::members::{MemberName, REMOVED_AT_ONCE_MAX, Removal, Removed, RemovedHost};
use appliance_registry::error::ApiError;
use appliance_registry::planner_source::labels_of_host;
use appliance_resources::compact::CompactSort;
use appliance_resources::{Kind, Message, ResourceKey, Status};
use appliance_storage::{Author, BULK_OPS_MAX, Key};
use bytes::Bytes;
use http::StatusCode;

use crate::admin::{conflict, decode};
use crate::api::{Answer, Api};
use crate::call::Call;
use crate::host_removal::{HostRemoval, Requester};
use crate::response;

/// The objects that a purge deletes, by the names of their hosts.
type Objects = BTreeMap<String, Vec<ResourceKey>>;

pub(crate) async fn post(api: &Api, call: &Call<'_>, body: &Bytes) -> Answer {
    let request: Removal = decode(body)?;
    let cluster = api.cluster();
    let author = call.author()?;
    cluster.records.catch_up().await?;
    if request.hosts.is_empty() && request.labels.is_empty() && request.silent_for_seconds.is_none() {
        return Err(Status::bad_request("the request needs hosts, labels or silentForSeconds").into());
    }

    let mut removed = Removed::default();
    let mut records = Vec::new();
    for (record, host) in select(cluster, &request)? {
        let is_own = record.id == cluster.member;
        // A voter, or this member, is removed only if the request names it and does not ask to keep the voters.
        let spares_voters = request.hosts.is_empty() || request.keeps_voters;
        if spares_voters && (host.is_voter || is_own) {
            removed.kept.push(record.name);
            continue;
        }
        if is_own && (request.purge || request.hosts.len() > 1) {
            let why = format!(
                "{} has received this command, and could not finish it after its own removal. ",
                record.name
            );
            return Err(conflict(
                Message::from(why).then("Run it on another member, or use ").mention("leave"),
            ));
        }

        records.push(record);
        removed.hosts.push(host);
    }

    if request.purge {
        let objects = purge(api, &author, records, request.dry_run).await?;
        for host in &mut removed.hosts {
            let keys = objects.get(&host.member.name).into_iter().flatten();
            host.own_rules = keys.filter(|key| is_rule(key)).count();
        }
    } else if !request.dry_run {
        remove(cluster, &author, records).await?;
    }
    Ok(response::json(StatusCode::OK, &removed))
}

async fn remove(cluster: &ClusterHandle, author: &Author, hosts: Vec<MemberRecord>) -> Result<(), ApiError> {
    let mut rest = &hosts[..];
    while let Some(first) = rest.first() {
        let batch = replicas_at_start(cluster, rest);
        if batch.is_empty() {
            membership::remove(cluster, author, &first.id.to_string()).await?;
        } else {
            membership::remove_replicas(cluster, author, batch).await?;
        }
        rest = &rest[batch.len().max(1)..];
    }
    Ok(())
}

async fn purge(
    api: &Api,
    author: &Author,
    hosts: Vec<MemberRecord>,
    dry_run: bool,
) -> Result<Objects, ApiError> {
    let cluster = api.cluster();
    let removal = HostRemoval { cluster, registry: &api.registry, author, requester: Requester::Operator };
    let objects = api.registry.objects_of_hosts(&hosts.iter().map(|host| host.name.clone()).collect())?;

    let mut rest = &hosts[..];
    while let Some(first) = rest.first() {
        let batch = first_batch(if dry_run { rest } else { replicas_at_start(cluster, rest) }, &objects);

        if dry_run {
            removal.preview(batch).await?;
        } else if batch.is_empty() {
            removal.purge(first).await?;
        } else {
            removal.purge_replicas(batch).await?;
        }
        rest = &rest[batch.len().max(1)..];
    }
    Ok(objects)
}

/// The first hosts, as far as they are other replicas and fit into a batch.
fn replicas_at_start<'a>(cluster: &ClusterHandle, hosts: &'a [MemberRecord]) -> &'a [MemberRecord] {
    let is_replica =
        |host: &&MemberRecord| host.id != cluster.member && membership::is_replica(cluster, host.id);

    &hosts[..hosts.iter().take(REMOVED_AT_ONCE_MAX).take_while(is_replica).count()]
}

/// The first hosts whose objects fit into one transaction. It has at least one host, unless there are none.
fn first_batch<'a>(hosts: &'a [MemberRecord], objects: &Objects) -> &'a [MemberRecord] {
    let mut count = 0;
    let fitting = hosts.iter().take_while(|host| {
        count += objects.get(&host.name).map_or(0, Vec::len);
        count <= BULK_OPS_MAX
    });

    &hosts[..fitting.count().max(1).min(hosts.len())]
}

/// The hosts that meet all conditions, in the order of their names.
fn select(cluster: &ClusterHandle, request: &Removal) -> Result<Vec<(MemberRecord, RemovedHost)>, ApiError> {
    let store = &cluster.records;
    let mut hosts = store.members_local()?;
    hosts.extend(store.absent_local()?.into_iter().map(|host| host.value));
    if request.purge {
        hosts.extend(removed_earlier(cluster, request, &hosts)?);
    }
    hosts.compact_sort_by(|one, other| one.name.cmp(&other.name));

    // If the request names hosts, keep only those.
    let ids = BTreeSet::from_iter(hosts.iter().map(|record| record.id));
    let mut named = BTreeSet::new();
    for text in &request.hosts {
        // The id comes first, because a node name may look like an id.
        let by_id = text.parse().ok().filter(|id| ids.contains(id));
        let by_name = hosts.get(hosts.partition_point(|record| record.name < *text));
        let found = by_id.or(by_name.filter(|record| record.name == *text).map(|record| record.id));
        named.insert(found.ok_or_else(|| MembershipError::Unknown(text.clone()))?);
    }
    hosts.retain(|record| named.is_empty() || named.contains(&record.id));

    let voters = store.raft().status().voters;
    let silent = silent_hosts::all(store)?;

    let mut selected = Vec::new();
    for record in hosts {
        let silent_seconds = match silent.get(&record.id) {
            Some(silent) => Some(cluster.silence_clock.silence(store, silent)?),
            // A host that has not returned after a recovery is silent too, but nobody has counted for how long.
            None => (!store.reader().contains(&records::member_key(record.id))).then_some(0),
        };
        // `None` is less than any number, so a host that is not silent passes only if the request asks for no silence.
        let is_silent_long_enough = silent_seconds >= request.silent_for_seconds;
        if !is_silent_long_enough || !has_labels(cluster, &record.name, request)? {
            continue;
        }

        let member = MemberName { id: record.id.to_string(), name: record.name.clone() };
        let host = RemovedHost {
            member,
            is_voter: voters.contains(&record.id.0),
            was_removed: store.reader().contains(&records::removed_key(record.id)),
            silent_seconds,
            own_rules: 0,
        };
        selected.push((record, host));
    }
    Ok(selected)
}

/// The named hosts whose members are removed already, but whose objects are still stored.
fn removed_earlier(
    cluster: &ClusterHandle,
    request: &Removal,
    members: &[MemberRecord],
) -> Result<Vec<MemberRecord>, ApiError> {
    let store = &cluster.records;

    let names = BTreeSet::from_iter(&request.hosts);
    let ids = BTreeSet::from_iter(request.hosts.iter().filter_map(|host| host.parse::<MemberId>().ok()));

    let mut by_name = BTreeMap::new();
    for tombstone in store.list_local::<RemovedRecord>(records::REMOVED)? {
        let RemovedRecord { name, at, .. } = tombstone.value;
        let Some(id) = records::id_of(&tombstone.key).and_then(|id| id.parse::<MemberId>().ok()) else {
            continue;
        };

        let is_named = names.contains(&name) || ids.contains(&id);
        if is_named
            && members.iter().all(|member| member.name != name)
            && store.reader().contains(&Key::from(ResourceKey::global(Kind::Node, &name).path()))
        {
            // Only the last member with a name can still run.
            let latest = by_name.entry(name.clone()).or_insert_with(|| MemberRecord::new(id, &name, at));
            if latest.joined < at {
                *latest = MemberRecord::new(id, name, at);
            }
        }
    }
    Ok(by_name.into_values().collect())
}

fn has_labels(cluster: &ClusterHandle, host: &str, request: &Removal) -> Result<bool, ApiError> {
    let labels = labels_of_host(cluster.records.reader(), host)?;

    Ok(request.labels.iter().all(|(key, value)| labels.get(key) == Some(value)))
}

fn is_rule(key: &ResourceKey) -> bool {
    matches!(key.kind, Kind::GlobalNetworkPolicy | Kind::NatPolicy | Kind::GlobalNetworkSet)
}
