//! The background tasks that start when the store, Raft and enforcement run. The node aborts them when it stops.

use appliance_agent::connections::local::LocalConnections;
use appliance_agent::connections::{after_repair, blocked};
use appliance_agent::disarm_reporter::DisarmReporter;
use appliance_agent::enforce::{address_reporter, nat_reporter};
use appliance_cluster::data_dir::layout;
use appliance_cluster::data_dir::node_identity::NodeIdentity;
use appliance_cluster::join::search;
use appliance_cluster::members::cluster_handle::ClusterHandle;
use appliance_cluster::members::lost_nodes;
use appliance_cluster::recovery::{periodic_snapshots, successor};
use appliance_registry::failing_tests;
use appliance_registry::history::compaction;
use appliance_registry::registry::Registry;
use appliance_registry::write::{expiry, trial_expiry};
use tokio::spawn;
use tokio::task::JoinHandle;

use crate::config::Config;

type Tasks = Vec<JoinHandle<()>>;

/// Starts the compaction of the store, and the periodic snapshots.
pub(super) fn of_store(config: &Config, cluster: &ClusterHandle, registry: &Registry) -> Tasks {
    let ClusterHandle { records, node_name, data_dir, .. } = cluster;
    let mut tasks =
        vec![spawn(compaction::run(records.clone(), registry.history().clone(), node_name.clone()))];
    if let Some(interval) = config.snapshot_interval {
        let schedule = periodic_snapshots::Schedule { interval, keep: config.snapshot_keep };
        tasks.push(spawn(periodic_snapshots::run(data_dir.clone(), records.reader().clone(), schedule)));
    }
    tasks
}

/// Starts the tasks that look for the other members, and that mark lost nodes.
pub(super) fn of_member(
    config: &Config,
    cluster: &ClusterHandle,
    identity: &NodeIdentity,
    peer_port: u16,
) -> Tasks {
    let mut tasks = vec![
        spawn(successor::run(cluster.clone(), identity.clone())),
        spawn(lost_nodes::run(cluster.clone())),
    ];
    if let Some(target) = config.join.clone() {
        tasks.push(spawn(search::run(cluster.clone(), identity.clone(), target, peer_port)));
    }
    tasks
}

/// Starts the reporters of this host, and the tasks of the registry. `was_open` is whether the kernel had no policy at the start.
pub(super) fn of_policy(
    config: &Config,
    cluster: &ClusterHandle,
    connections: LocalConnections,
    was_open: bool,
) -> Tasks {
    let LocalConnections { registry, node_name, report, .. } = connections.clone();
    let disarms = DisarmReporter {
        registry: registry.clone(),
        node_name: node_name.clone(),
        records: cluster.data_dir.join(layout::DATAPLANE).join(layout::DISARMS),
        report: report.clone(),
    };
    vec![
        spawn(address_reporter::run(cluster.clone(), !config.no_report_addresses, report.clone())),
        spawn(nat_reporter::run(cluster.clone(), report)),
        spawn(failing_tests::run(registry.clone(), cluster.alarms.clone())),
        spawn(blocked::run(connections.clone())),
        spawn(after_repair::run(connections, cluster.alarms.clone(), was_open)),
        spawn(expiry::run(registry.clone(), node_name.clone())),
        spawn(trial_expiry::run(registry.clone(), node_name)),
        spawn(registry.prepare_for_writes()),
        spawn(disarms.run()),
    ]
}
