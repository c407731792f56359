//! The alarm about a data directory that is deleted, moved or replaced while the node runs, with the steps that rescue the data.
//!
//! Raft notices the loss, and promises no write until the files return (`consensus/src/raft_core/lost_files.rs`).

use std::path::Path;

use appliance_planner::text::quoted;
use appliance_resources::Message;

use crate::data_dir::files::{self, FileError};
use crate::data_dir::layout;
use crate::members::cluster_handle::ClusterHandle;

/// The name of the alarm.
pub const ALARM: &str = "lost data";

/// Saves the data from the open files of the node, also without a quorum.
const SAVE: &str = "snapshot save --stale rescue.snapshot";

/// Runs until Raft stops.
pub async fn run(cluster: ClusterHandle) {
    let raft = cluster.records.raft();
    let mut roles = raft.roles();
    loop {
        let lost_file = roles.borrow_and_update().lost_file.clone();
        match &lost_file {
            Some(file) => cluster.alarms.raise(ALARM, describe(&cluster, file, &raft.status().voters)),
            None => cluster.alarms.clear(ALARM),
        }
        if roles.changed().await.is_err() {
            return;
        }
    }
}

/// Whether the data directory is lost. Other tasks must then write no files there, because these would be in the way of the rescue.
pub(super) fn is_lost(cluster: &ClusterHandle) -> Result<bool, FileError> {
    // Raft needs a second to notice the loss.
    let has_log = files::exists(&cluster.data_dir.join(layout::WAL))?;
    Ok(!has_log || cluster.records.raft().status().lost_file.is_some())
}

fn describe(cluster: &ClusterHandle, file: &Path, voters: &[u64]) -> Message {
    let alarm = format!(
        "the data directory of {} has lost {}: the file was deleted, moved or replaced. The host enforces its rules, but cannot store \
         changes. If you have moved the data, delete anything new at its path, and move it back. Otherwise ",
        cluster.node_name,
        file.display(),
    );
    Message::from(alarm).then(remedy(cluster, voters))
}

/// The steps that rescue the data. They depend on whether the other voters have a quorum without this member.
fn remedy(cluster: &ClusterHandle, voters: &[u64]) -> Message {
    let name = &cluster.node_name;
    let directory = quoted(&cluster.data_dir.to_string_lossy());
    let is_voter = voters.contains(&cluster.member.0);
    let join = format!(
        "delete any remaining data on {name} with `appliance reset --data-dir {directory}`, and let it join again"
    );
    let remove = Message::from("stop its node, run ")
        .mention(format!("member remove {name}"))
        .then(format!(" on another member, {join}"));
    let backup = Message::from("make a backup with ").mention(SAVE).then(format!(" on {name}. Then "));

    match voters.len() {
        _ if !is_voter => remove,
        1 => Message::from("run ")
            .mention(SAVE)
            .then(format!(" on {name} while its node still runs. Then stop the node, run "))
            .mention(format!("snapshot restore rescue.snapshot --data-dir {directory} --node-name {name}"))
            .then(", and start the node"),
        2 => backup
            .then("stop its node, run ")
            .mention("recover")
            .then(" on the other voting host, ")
            .then(join),
        _ => backup.then(remove),
    }
}
