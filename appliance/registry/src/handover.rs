//! Implements `join --keep-rules`, with which a single host brings its rules into a cluster. That transfer is the *handover*.
//!
//! Before the join, the node [`read`]s the objects from its own store, and [`save`]s them next to its new identity. After the join, [`run`]
//! writes them into the cluster with the rights of the new member, even if the command has ended or the node has crashed. Until the cluster
//! has all of them, the host keeps its last rules.
//!
//! | file in the data directory | contents |
//! |---|---|
//! | [`layout::HANDOVER`] | the objects to write; the handover is pending while this file exists |
//! | [`layout::OWN_RULES`] | as YAML for an administrator: the objects that the cluster has refused, or all of them after a join without the flag |
//! | [`layout::LEFT_BEHIND`] | as YAML with comments: what cannot be handed over |

use std::fs;
use std::path::Path;
use std::time::{Duration, Instant};

use appliance_cluster::data_dir::files::{self, FileError};
use appliance_cluster::data_dir::{consent, layout};
use appliance_cluster::members::cluster_handle::ClusterHandle;
use appliance_planner::handover::limit::SingleHost;
use appliance_planner::handover::{Handover, LeftBehind, merge};
use appliance_planner::nets::NetSet;
use appliance_planner::plan::{Operation, manifest};
use appliance_planner::rule::periods;
use appliance_resources::blocks::only_host;
use appliance_resources::name_list::{NAMED_MAX, first_names};
use appliance_resources::rule::cidr::net_text;
use appliance_resources::{AnyResource, ResourceKey, Status, yaml};
use appliance_storage::Key;
use ipnet::IpNet;
use serde::{Deserialize, Serialize};
use serde_json::Value;

use crate::error::{ApiError, unavailable};
use crate::options::Freshness;
use crate::parallel::off_runtime;
use crate::planner_source::StoreSource;
use crate::policy_cache::prepared;
use crate::registry::Registry;
use crate::{bans, spared, stored};

/// The pause after an attempt that has failed for a temporary reason, such as a missing quorum.
const RETRY_PAUSE: Duration = Duration::from_millis(500);

/// The pause after a search for missing objects is so many times as long as that search, which can compare large lists.
const SEARCH_PAUSE_FACTOR: u32 = 20;

/// Upper limit for the blocks in one write. Further blocks go into another revision.
const BLOCKS_PER_WRITE: usize = 5_000;

/// The content of [`layout::HANDOVER`].
#[derive(Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
struct Pending<Object> {
    objects: Vec<Object>,
    /// Whether the host can be more open with these objects than it was with its own store.
    can_open: bool,
}

/// Reads the objects with these keys, and limits them to the host that will have the name `new_name`.
pub fn read(
    cluster: &ClusterHandle,
    registry: &Registry,
    keys: &[ResourceKey],
    new_name: &str,
) -> Result<Handover, ApiError> {
    let now = prepared::now(registry.reader());
    let mut objects = Vec::new();
    let mut bans = Vec::new();
    let mut unreadable = Vec::new();
    for key in keys {
        let Some(record) = registry.reader().get(&Key::from(key.path()))? else { continue };
        if let Some(ban) = bans::records::decode(&record.key, &record.value) {
            bans.push((key.name.clone(), ban));
        } else if let Ok(object) = stored::decode(key, &record.value) {
            objects.push(object);
        } else {
            let description = format!("{key}, which this version cannot read");
            unreadable.push(LeftBehind { key: Some(key.clone()), description });
        }
    }
    bans.retain(|(_, ban)| ban.end.is_none_or(|end| now < end));

    let ClusterHandle { cluster_id, node_name, .. } = cluster;
    let host =
        SingleHost { cluster: cluster_id, old_name: node_name, new_name, objects: &objects, bans: &bans };
    let mut handover = host.handover();
    handover.can_open |= !unreadable.is_empty();
    handover.left.extend(unreadable);
    Ok(handover)
}

/// Saves a handover for the next start. The new member writes its objects only with `keeps_rules`.
pub fn save(
    data_dir: &Path,
    registry: &Registry,
    handover: &Handover,
    keeps_rules: bool,
) -> Result<(), ApiError> {
    let mut left = String::new();
    for LeftBehind { key, description } in &handover.left {
        left += &format!("# {description}\n");
        let Some(key) = key else { continue };
        let Some(record) = registry.reader().get(&Key::from(key.path()))? else { continue };
        left += &match stored::decode(key, &record.value) {
            Ok(object) => document(&manifest(object)),
            Err(_) => format!("---\n{}\n", String::from_utf8_lossy(&record.value)),
        };
    }

    let mut pending = String::new();
    let mut unwritten = String::new();
    if !keeps_rules {
        unwritten.extend(handover.objects.iter().map(document));
    } else if !handover.objects.is_empty() {
        let objects = handover.objects.iter().map(AnyResource::to_value).collect();
        pending = serde_json::to_string(&Pending { objects, can_open: handover.can_open })
            .map_err(Status::internal)?;
    }

    // An earlier attempt with other flags can have left files.
    let directory = data_dir.join(layout::JOINING);
    files::create_directory(&directory).map_err(Status::internal)?;
    for (name, text) in
        [(layout::LEFT_BEHIND, left), (layout::HANDOVER, pending), (layout::OWN_RULES, unwritten)]
    {
        let path = directory.join(name);
        let saved = if text.is_empty() {
            files::remove(&path).map(drop)
        } else {
            files::write(&path, text.as_bytes())
        };
        saved.map_err(Status::internal)?;
    }
    Ok(())
}

/// Whether the cluster may lack objects that this host has brought along.
pub fn is_pending(data_dir: &Path) -> bool {
    data_dir.join(layout::HANDOVER).exists()
}

/// Whether a handover is pending, and the cluster has not refused it. After a refusal, only a person repeats it, so that no rules appear
/// weeks later.
pub fn is_running(data_dir: &Path) -> bool {
    is_pending(data_dir) && !data_dir.join(layout::OWN_RULES).exists()
}

/// Completes a saved handover after a start.
pub async fn run(cluster: ClusterHandle, registry: Registry) {
    while is_running(&cluster.data_dir) {
        match complete(&cluster, &registry).await {
            Ok(None) => return,
            Ok(Some(refusal)) => {
                tracing::warn!("{refusal}");
                break;
            }
            Err(error) => tracing::debug!("cannot write the rules of this host yet: {error}"),
        }
        tokio::time::sleep(RETRY_PAUSE).await;
    }

    // An administrator can apply the missing objects on any member, and timed ones expire.
    while is_pending(&cluster.data_dir) {
        let start = Instant::now();
        if let Err(error) = off_runtime(|| finish_if_applied(&cluster, &registry)) {
            tracing::debug!("cannot search the cluster for the rules of this host: {error}");
        }
        tokio::time::sleep(RETRY_PAUSE + start.elapsed() * SEARCH_PAUSE_FACTOR).await;
    }
}

/// Writes the saved objects into the cluster. Returns `None` on success, a message if a person must act, and an error if a retry can
/// succeed.
pub async fn complete(cluster: &ClusterHandle, registry: &Registry) -> Result<Option<String>, ApiError> {
    match try_complete(cluster, registry).await {
        Err(error) if !is_retryable(&error) => Ok(Some(format!(
            "the handover of the host's rules has failed: {error}. Remove the cause, and repeat the join with --keep-rules"
        ))),
        result => result,
    }
}

/// The objects that this host has brought along, until the cluster has all of them.
pub fn pending_objects(data_dir: &Path, registry: &Registry) -> Result<Vec<AnyResource>, ApiError> {
    Ok(if is_pending(data_dir) { read_pending(data_dir, registry)?.objects } else { Vec::new() })
}

/// Gives up the objects that are not written yet.
pub fn give_up(data_dir: &Path) -> Result<(), FileError> {
    files::remove(&data_dir.join(layout::HANDOVER)).map(drop)
}

async fn try_complete(cluster: &ClusterHandle, registry: &Registry) -> Result<Option<String>, ApiError> {
    let _turn = registry.handover.lock().await;
    if !is_pending(&cluster.data_dir) {
        return Ok(None);
    }

    registry.wait_until_fresh(Freshness::Latest).await?;
    let Pending { objects, can_open } = off_runtime(|| read_pending(&cluster.data_dir, registry))?;

    // Write the objects, unless this host is restricted. If it is, or if the cluster has refused some, find those that are missing.
    let mut reasons =
        if cluster.restricted { Vec::new() } else { write(cluster, registry, objects.clone()).await? };
    let file = cluster.data_dir.join(layout::OWN_RULES);
    let mut unwritten = Vec::new();
    if cluster.restricted || !reasons.is_empty() {
        unwritten = match off_runtime(|| missing(cluster, registry, &objects)) {
            Ok(lacking) => lacking,
            Err(error) => {
                reasons.insert(0, error.to_string());
                objects
            }
        };
    }

    if unwritten.is_empty() {
        finish(cluster, can_open).map_err(Status::internal)?;
        return Ok(None);
    }

    let text: String = unwritten.iter().map(document).collect();
    files::write(&file, text.as_bytes()).map_err(Status::internal)?;
    reasons.dedup();
    Ok(Some(refusal(&reasons, &file)))
}

/// Ends the handover if the cluster has all of its objects, for example because an administrator has applied them.
fn finish_if_applied(cluster: &ClusterHandle, registry: &Registry) -> Result<(), ApiError> {
    let _turn = registry.handover.try_lock().map_err(|_| unavailable("a repeated join writes them"))?;
    let Pending { objects, can_open } = read_pending(&cluster.data_dir, registry)?;

    if missing(cluster, registry, &objects)?.is_empty() {
        finish(cluster, can_open).map_err(Status::internal)?;
    }
    Ok(())
}

/// Reads the saved objects, without what has expired since the join.
fn read_pending(data_dir: &Path, registry: &Registry) -> Result<Pending<AnyResource>, ApiError> {
    let path = data_dir.join(layout::HANDOVER);
    let saved = fs::read(&path).and_then(|bytes| Ok(serde_json::from_slice::<Pending<Value>>(&bytes)?));
    let saved = saved.map_err(files::cannot("read", &path)).map_err(Status::internal)?;

    // The cluster deletes an expired object, so the handover would wait for it for ever.
    let now = prepared::now(registry.reader());
    let mut objects = Vec::new();
    for value in saved.objects {
        let object = stored::decode_unstored(value).map_err(Status::internal)?;
        if periods::next_end(&object).is_some_and(|end| end <= now) {
            objects.extend(periods::remainder(object, now));
        } else {
            objects.push(object);
        }
    }
    Ok(Pending { objects, can_open: saved.can_open })
}

/// Writes the objects into the cluster, and returns the reasons of all refusals. Blocks are written separately from rules, because they
/// can be many.
async fn write(
    cluster: &ClusterHandle,
    registry: &Registry,
    mut objects: Vec<AnyResource>,
) -> Result<Vec<String>, ApiError> {
    let member = cluster.own_record()?.ok_or_else(|| unavailable("this host has no record yet"))?;
    let mut never_blocked = spared::never_blocked(registry.reader())?.all().to_vec();
    never_blocked.extend(spared::members(registry.reader())?.into_keys().map(IpNet::from));
    let affected = merge::spare(&mut objects, &NetSet::new(never_blocked));

    let mut reasons = Vec::new();
    let (blocks, rules): (Vec<_>, Vec<_>) =
        objects.into_iter().partition(|object| only_host(object.meta()).is_some());
    for objects in blocks.chunks(BLOCKS_PER_WRITE).chain([&rules[..]]) {
        match registry.hand_over(&member, objects).await {
            Ok(()) => {}
            Err(error) if is_retryable(&error) => return Err(error),
            Err(error) => reasons.push(crate::write::join::reason(&error)),
        }
    }

    if !affected.is_empty() {
        reasons.push(format!(
            "it blocks neither its members nor the networks of `never-block`, which overlap the blocks of {}",
            first_names(affected.iter().map(net_text), NAMED_MAX)
        ));
    }
    Ok(reasons)
}

/// Whether another attempt can succeed. A conflict and a write with an unknown result are safe to repeat.
fn is_retryable(error: &ApiError) -> bool {
    error.is_temporary() || [409, 504].contains(&error.status().code)
}

/// The objects that the cluster lacks, in the form in which an administrator can apply them.
fn missing(
    cluster: &ClusterHandle,
    registry: &Registry,
    objects: &[AnyResource],
) -> Result<Vec<AnyResource>, ApiError> {
    let plan = merge::plan(&StoreSource::new(registry)?, &cluster.node_name, objects)?;
    let written = plan.changes().filter_map(|step| match &step.operation {
        Operation::Put(object) => Some(object.clone()),
        _ => None,
    });
    Ok(written.collect())
}

/// Deletes the files of the handover. If the handover cannot open the host, the history guard also gets the consent to follow the cluster.
fn finish(cluster: &ClusterHandle, can_open: bool) -> Result<(), FileError> {
    if !can_open {
        consent::give(&cluster.data_dir, cluster.member)?;
    }

    files::remove(&cluster.data_dir.join(layout::OWN_RULES))?;
    files::remove(&cluster.data_dir.join(layout::HANDOVER)).map(drop)
}

/// The message about the objects that were not written. `reasons` is empty only for a restricted host, which does not try to write.
fn refusal(reasons: &[String], file: &Path) -> String {
    let file = file.display();
    if reasons.is_empty() {
        return format!(
            "a restricted host may not write rules, so they are saved in {file}. Copy that file to an unrestricted member, read it, and run there:\n  \
             appliance apply -f {}\nThe host then follows the cluster",
            layout::OWN_RULES
        );
    }

    format!(
        "the cluster has not taken all rules of this host:\n  {}\nThe missing ones are saved in {file}. Remove the cause, and repeat the join with --keep-rules",
        reasons.join("\n  ")
    )
}

fn document(object: &AnyResource) -> String {
    format!("---\n{}", yaml::write(&object.to_value()))
}
