//! The list of the node's background tasks, in groups that start once the store, Raft and enforcement run. The node stops if a task fails.
//!
//! A new task needs a line here. Periodic work of the leader implements `LeaderTask` (`consensus/src/driver/leader_task.rs`), and changes
//! objects through `appliance/registry/src/write/if_unchanged.rs`.

use appliance_agent::connections::local::LocalConnections;
use appliance_agent::connections::{after_repair, blocked};
use appliance_agent::disarm_reporter::DisarmReporter;
use appliance_agent::enforce::{address_reporter, network_reporter};
use appliance_agent::ssh_follower;
use appliance_cluster::data_dir::layout;
use appliance_cluster::data_dir::node_identity::NodeIdentity;
use appliance_cluster::join::search;
use appliance_cluster::members::cluster_handle::ClusterHandle;
use appliance_cluster::members::lost_nodes;
use appliance_cluster::recovery::{
    lost_data, lost_identity, periodic_snapshots, readmission, replaced_host, successor,
};
use appliance_cluster::tasks::{Lifetime, Tasks};
use appliance_registry::history::compaction;
use appliance_registry::registry::Registry;
use appliance_registry::write::{block_audit, expiry, site_sets, trial_expiry};
use appliance_registry::{failing_tests, handover};
use appliance_server::enforcement::silence_recorder;
use appliance_server::ephemeral_hosts;
use appliance_server::listen::unix_listener::SOCKET;

use super::queued_bans;
use crate::config::Config;

/// Starts the compaction of the store, the alarm about lost data, and the periodic snapshots.
pub(super) fn of_store(tasks: &mut Tasks, config: &Config, cluster: &ClusterHandle, registry: &Registry) {
    let ClusterHandle { records, node_name, .. } = cluster;
    let clock = cluster.housekeeping_clock.clone();
    tasks.spawn(
        "compaction",
        compaction::run(records.clone(), registry.history().clone(), clock, node_name.clone()),
    );
    tasks.spawn("lost data", lost_data::run(cluster.clone()));
    if let Some(interval) = config.snapshot_interval {
        let schedule = periodic_snapshots::Schedule { interval, keep: config.snapshot_keep };
        tasks.spawn("snapshots", periodic_snapshots::run(cluster.clone(), schedule));
    }
}

/// Starts the tasks that notice when the identity of this node is deleted, removed, or taken by a copy.
pub(super) fn of_identity(tasks: &mut Tasks, cluster: &ClusterHandle, identity: &NodeIdentity) {
    tasks.spawn("lost identity", lost_identity::run(cluster.clone(), identity.clone()));
    if identity.removed {
        tasks.spawn_with(
            "readmission",
            Lifetime::Finite,
            readmission::run(cluster.clone(), identity.clone()),
        );
        tasks.spawn_with(
            "replaced host",
            Lifetime::Finite,
            replaced_host::run(cluster.clone(), identity.clone()),
        );
    }
}

/// Starts the tasks that look for the other members, and that mark lost nodes.
pub(super) fn of_member(
    tasks: &mut Tasks,
    config: &Config,
    cluster: &ClusterHandle,
    identity: &NodeIdentity,
    peer_port: u16,
) {
    tasks.spawn("successor search", successor::run(cluster.clone(), identity.clone()));
    tasks.spawn("lost nodes", lost_nodes::run(cluster.clone()));
    if let Some(target) = config.join.clone() {
        tasks.spawn("member search", search::run(cluster.clone(), identity.clone(), target, peer_port));
    }
}

/// Starts the reporters of this host, and the tasks of the registry. `was_open` is whether the kernel had no policy at the start.
pub(super) fn of_policy(
    tasks: &mut Tasks,
    config: &Config,
    cluster: &ClusterHandle,
    connections: LocalConnections,
    was_open: bool,
) {
    let LocalConnections { registry, node_name, report, .. } = connections.clone();
    let disarms = DisarmReporter {
        registry: registry.clone(),
        node_name: node_name.clone(),
        records: cluster.data_dir.join(layout::DATAPLANE).join(layout::DISARMS),
        report: report.clone(),
    };

    // The reporter returns if it is switched off, and after its alarm that it cannot list the interfaces.
    let addresses = address_reporter::run(cluster.clone(), !config.no_report_addresses, report.clone());
    tasks.spawn_with("address reporter", Lifetime::Finite, addresses);
    tasks.spawn(
        "network reporter",
        network_reporter::run(cluster.clone(), !config.no_report_addresses, report),
    );

    tasks.spawn("failing tests", failing_tests::run(registry.clone(), cluster.alarms.clone()));
    tasks.spawn("block audit", block_audit::run(registry.clone(), node_name.clone(), cluster.alarms.clone()));
    if !cluster.restricted {
        tasks.spawn("ephemeral hosts", ephemeral_hosts::run(cluster.clone(), registry.clone()));
        tasks.spawn("list downloads", appliance_lists::task::run(cluster.clone(), registry.clone()));
    }
    tasks.spawn_with("handover", Lifetime::Finite, handover::run(cluster.clone(), registry.clone()));
    tasks.spawn("silent hosts", silence_recorder::run(cluster.clone(), registry.clone()));
    tasks.spawn("SSH search", ssh_follower::report_moves(cluster.clone(), registry.clone()));
    tasks.spawn("SSH moves", ssh_follower::apply_moves(cluster.clone(), registry.clone()));
    tasks.spawn("migration", crate::migrate::run(cluster.clone(), registry.clone()));
    tasks.spawn("site addresses", site_sets::run(registry.clone(), node_name.clone()));
    tasks.spawn("local rules", registry.local_rules().clone().remove_expired());
    tasks.spawn(
        "expiry",
        expiry::run(registry.clone(), cluster.housekeeping_clock.clone(), node_name.clone()),
    );
    tasks.spawn("trial expiry", trial_expiry::run(registry.clone(), node_name));
    tasks.spawn("queued bans", queued_bans::run(config.run_dir.join(SOCKET)));
    tasks.spawn("policy cache", registry.prepare_for_writes());

    let lifetime = config.enforcer().report_lifetime();
    tasks.spawn_with("blocked connections", lifetime, blocked::run(connections.clone()));
    let after_repair = after_repair::run(connections, cluster.alarms.clone(), was_open);
    tasks.spawn_with("connections after a repair", lifetime, after_repair);
    tasks.spawn_with("disarm reporter", lifetime, disarms.run());
}
