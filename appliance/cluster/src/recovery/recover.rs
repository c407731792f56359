//! `appliance ctl recover` and `--force-new-cluster`: make a new cluster of one remaining member, after the quorum is
//! lost for good.
//!
//! This happens at the start of the node, before it opens the store. The flag takes effect once per data directory,
//! so a flag that stays in a unit file is harmless.
//!
//! The new cluster has all entries of the member's log, including those that were not known to be committed: clients
//! may have received success for them. The old data is moved aside unchanged, so an operator can undo the recovery.

use std::path::Path;

use appliance_consensus::Config as RaftConfig;
use appliance_consensus::offline::{self, Replayed};
use appliance_storage::{REVISION_JUMP, Store, StoreOptions};
use tokio::runtime::Handle;

use crate::data_dir::files::{self, FileError};
use crate::data_dir::layout;
use crate::data_dir::node_identity::{self, NodeIdentity};
use crate::recovery::OperatorError;
use crate::recovery::new_cluster::RecoveryPlan;
use crate::recovery::quorum_probe;
use crate::recovery::staging::{self, Staging};

/// The state of the store without the log.
const STORE_SNAPSHOT: &str = "own.snapshot";

/// A copy of the store, to which the log is applied.
const REPLAYED_STORE: &str = "replayed";

/// The state with all entries of the log.
const FULL_SNAPSHOT: &str = "whole.snapshot";

/// Asks the next start of this node to recover.
pub fn request(data_dir: &Path) -> Result<(), FileError> {
    files::write(&data_dir.join(layout::RECOVER_REQUEST), b"{}\n")
}

/// Completes an interrupted restore or recovery, then recovers if a request or `--force-new-cluster` asks for it.
///
/// The caller holds the lock of the directory.
pub async fn at_start(data_dir: &Path, force_new_cluster: bool) -> Result<(), OperatorError> {
    let data_dir = data_dir.to_owned();
    tokio::task::spawn_blocking(move || {
        if let Some(quarantine) = staging::finish(&data_dir)? {
            tracing::warn!("completed an interrupted restore; the old data is in {}", quarantine.display());
        }
        let request = data_dir.join(layout::RECOVER_REQUEST);
        if !request.exists() {
            return if force_new_cluster { recover_once(&data_dir) } else { Ok(()) };
        }
        // A request that fails must not prevent the node from starting.
        if let Err(error) = recover(&data_dir) {
            tracing::error!(
                "cannot make a new cluster of this member: {error}; it stays a member of the old cluster"
            );
            files::remove(&request)?;
        }
        Ok(())
    })
    .await?
}

/// Obeys `--force-new-cluster`, unless it has taken effect before.
fn recover_once(data_dir: &Path) -> Result<(), OperatorError> {
    if data_dir.join(layout::FORCE_NEW_CLUSTER_DONE).exists() {
        tracing::warn!("--force-new-cluster is ignored, because it has taken effect before; remove the flag");
        return Ok(());
    }
    let Some(identity) = node_identity::load(data_dir)? else {
        tracing::warn!(
            "--force-new-cluster is ignored, because the data directory is empty; remove the flag"
        );
        return Ok(mark_done(data_dir)?);
    };
    // `ctl recover` makes the same check before it writes the request.
    if identity.has_log
        && !identity.removed
        && let Some(member) = Handle::current().block_on(quorum_probe::find_quorum(data_dir, &identity))
    {
        return Err(format!(
            "--force-new-cluster is refused, because {member} reports that the cluster has a quorum. Nothing was \
             changed. Start without the flag to stay a member. To make a second cluster on purpose, restore a \
             snapshot file with \"appliance snapshot restore\""
        )
        .into());
    }
    recover(data_dir).map_err(|error| format!("--force-new-cluster: {error}").into())
}

fn recover(data_dir: &Path) -> Result<(), OperatorError> {
    let old = node_identity::load(data_dir)?.filter(|identity| identity.has_log);
    let old = old.ok_or("this node has no data yet; join a cluster, or restore a snapshot file")?;
    if old.removed {
        return Err(
            "the cluster has removed this member, so its data may be old. If no other data exists, restore \
                    its newest snapshot file with \"appliance snapshot restore\""
                .into(),
        );
    }

    // Save the state after the whole log as a snapshot.
    let staging = Staging::begin(data_dir)?;
    mark_done(staging.path())?;
    let snapshot = staging.path().join(FULL_SNAPSHOT);
    let replayed = replay_log(data_dir, staging.path(), &old, &snapshot)?;

    // Make the new cluster from that snapshot.
    let identity = old.clone().into_recovered();
    let plan = RecoveryPlan {
        data_dir,
        identity: &identity,
        predecessor: Some(old.member_id),
        revision_jump: REVISION_JUMP,
        is_backup: false,
        is_default_name: false,
        kept: None,
    };
    let result = serde_json::to_string(&plan.run(&snapshot, staging)?)?;
    let (cluster, applied, uncertain) = (&old.cluster_id, replayed.applied, replayed.uncertain());
    tracing::warn!(
        "this node is now the only member of a new cluster, with the data of cluster {cluster} up to log entry \
         {applied}: {result}"
    );
    if !uncertain.is_empty() {
        let (first, last) = (uncertain.start(), uncertain.end());
        tracing::warn!("the data contains log entries {first} to {last}, which may not have been committed");
    }
    Ok(())
}

/// Writes a snapshot of the store after all entries of the log to `snapshot`.
///
/// The entries are applied to a copy. If the old cluster is used again after all, this member must not have applied
/// entries that were never committed.
fn replay_log(
    data_dir: &Path,
    staging: &Path,
    old: &NodeIdentity,
    snapshot: &Path,
) -> Result<Replayed, OperatorError> {
    let options =
        StoreOptions { cluster: Some(old.store_cluster()), ballast_bytes: 0, ..StoreOptions::default() };
    let (store_snapshot, copy_path) = (staging.join(STORE_SNAPSHOT), staging.join(REPLAYED_STORE));

    // Copy the store by way of a snapshot.
    Store::open(&data_dir.join(layout::STORE), options.clone())?.snapshot()?.save(&store_snapshot)?;
    let mut copy = Store::open(&copy_path, options)?;
    copy.restore_from(&store_snapshot)?;

    // Apply the log to the copy, and save the result.
    let raft = RaftConfig { cluster: old.log_cluster(), ..RaftConfig::new(old.member_id.0, data_dir) };
    let replayed = offline::replay(&raft, &mut copy).map_err(|error| {
        format!(
            "{error}. To recover without the log, use \"appliance snapshot restore\" with the newest file in \
             store/snapshots or snapshots"
        )
    })?;
    copy.snapshot()?.save(snapshot)?;
    drop(copy);
    // Frees the space for the new store.
    files::remove_directory(&copy_path)?;
    Ok(replayed)
}

fn mark_done(directory: &Path) -> Result<(), FileError> {
    files::write(&directory.join(layout::FORCE_NEW_CLUSTER_DONE), b"{}\n")
}
