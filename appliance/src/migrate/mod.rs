//! Brings the data of earlier releases into the form of this one. It runs at each start, and so also after a restore.
//!
//! Each step looks at the data, and does nothing if it has the current form. So a crash or a change of the leader between two steps does no
//! harm, and the next run completes them.
//!
//! | module | what it migrates |
//! |---|---|
//! | [`records`] | the records of the cluster, once, by the leader |
//! | [`protection`] | the endpoint of each protected host, when that host has described its network |
//! | [`node_name`] | a name in the configuration file that a release has misread |
//!
//! The store raises its own format when it is opened. Logs, the history and saved rulesets are never rewritten, so their readers know all
//! forms.

pub(crate) mod node_name;
mod protection;
mod records;

use std::time::Duration;

use appliance_cluster::members::cluster_handle::ClusterHandle;
use appliance_registry::registry::Registry;

/// The pause after a failed attempt.
const PAUSE: Duration = Duration::from_secs(1);

/// Runs on every member until it is aborted; only the leader does anything.
pub(crate) async fn run(cluster: ClusterHandle, registry: Registry) {
    registry.raft().until_leader().await;

    while let Err(error) = records::migrate(&cluster, &registry).await {
        tracing::debug!("cannot migrate the records of the cluster, will try again: {error}");
        tokio::time::sleep(PAUSE).await;
        registry.raft().until_leader().await;
    }
    protection::run(&cluster, &registry).await;
}
