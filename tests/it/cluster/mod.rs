//! Several nodes: membership, certificates, failures and recovery.

mod addresses;
mod autopilot;
mod checks;
mod clocks;
mod cluster_access;
mod copied_data;
mod disaster;
mod disks;
mod divergence;
mod enforcement;
mod handover;
mod host_addresses;
mod join_and_leave;
mod joining;
mod keys;
mod kills;
mod lag;
mod large;
mod large_objects;
mod links;
mod lost_data;
mod members;
mod names;
mod network;
mod partitions;
mod quorum_risks;
mod random_failures;
mod reads;
mod rejected_joins;
mod renewal;
mod replaced_store;
mod replica_connections;
mod replicas;
mod restricted;
mod reverts;
mod silent_hosts;
mod snapshots;
mod stays_closed;
mod stolen;
mod transactions;

use appliance_tests::cluster::Cluster;

/// Waits until a node has noticed the loss of the quorum. Before that, it still proposes writes, and their outcome is unknown.
pub(crate) fn wait_quorum_lost(cluster: &Cluster, number: usize) {
    let quorum = || cluster.status(number).unwrap_or_default()["quorum"].clone();
    cluster.eventually("the loss of the quorum", quorum, |quorum| *quorum == false);
}
