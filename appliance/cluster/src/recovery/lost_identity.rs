//! A background task that writes `identity.json` and the key files again if they are deleted while the node runs. The node still has them
//! in memory, but its next start would fail without the files.

use std::time::Duration;

use crate::data_dir::node_identity::{self, NodeIdentity};
use crate::data_dir::{files, layout};
use crate::members::cluster_handle::ClusterHandle;
use crate::recovery::{OperatorError, lost_data};

/// The name of the alarm.
const ALARM: &str = "lost identity";

const INTERVAL: Duration = Duration::from_secs(5);

/// Checks the files every `INTERVAL`, until the task is aborted.
pub async fn run(cluster: ClusterHandle, identity: NodeIdentity) {
    loop {
        tokio::time::sleep(INTERVAL).await;
        repair(&cluster, &identity);
    }
}

/// Writes the missing files, or raises an alarm.
pub fn repair(cluster: &ClusterHandle, identity: &NodeIdentity) {
    match write_missing(cluster, identity) {
        Ok(()) => cluster.alarms.clear(ALARM),
        Err(error) => {
            let name = &cluster.node_name;
            let text = format!(
                "{name} cannot restore its identity or its keys: {error}. Make its data directory writable before you stop its node"
            );
            cluster.alarms.raise(ALARM, text);
        }
    }
}

fn write_missing(cluster: &ClusterHandle, identity: &NodeIdentity) -> Result<(), OperatorError> {
    // The loss of the whole data directory has its own alarm, in `lost_data`.
    if lost_data::is_lost(cluster)? {
        return Ok(());
    }

    if !files::exists(&cluster.data_dir.join(layout::IDENTITY))? {
        node_identity::save(&cluster.data_dir, identity)?;
        tracing::warn!("{} was missing, so the node has written it again", layout::IDENTITY);
    }
    Ok(cluster.keyring.save_if_lost()?)
}
