//! Adds replicas to a cluster, and reads the roles of its hosts.

use serde_json::json;

use crate::api::Api;
use crate::cluster::Cluster;
use crate::eventually::eventually;
use crate::sets::SETS;

/// The setting that keeps a host out of the Raft group.
pub const REPLICA_ONLY: &str = "APPLIANCE_REPLICA_ONLY";

/// Adds hosts that stay replicas. Returns their numbers.
pub fn add_replicas(cluster: &mut Cluster, count: usize) -> Vec<usize> {
    let replicas: Vec<usize> = (0..count).map(|_| cluster.add_host()).collect();
    let token = cluster.token(0, &[]);
    for number in &replicas {
        cluster.nodes[*number].set_environment(REPLICA_ONLY, "true");
        cluster.begin_join_with(*number, 0, &token);
    }
    for number in &replicas {
        let followed = || cluster.nodes[*number].followed_member();
        let _ = cluster.eventually("the replica to follow a member", followed, Option::is_some);
        cluster.wait_node_object(*number, 0);
    }
    replicas
}

/// Voters and learners of a large cluster.
pub const GROUP: usize = 7;

/// The role of a host, as it sees itself.
pub fn role(cluster: &Cluster, number: usize) -> Option<String> {
    let member = cluster.member_seen_by(number, number)?;
    member["role"].as_str().map(str::to_owned)
}

/// The numbers of the running hosts that report this role for themselves.
pub fn with_role(cluster: &Cluster, wanted: &str) -> Vec<usize> {
    cluster.running().into_iter().filter(|number| role(cluster, *number).as_deref() == Some(wanted)).collect()
}

/// Waits until `size` hosts are voters or learners, and all others are replicas.
pub fn wait_group(cluster: &Cluster, size: usize) {
    let group = || {
        let members = [with_role(cluster, "voter"), with_role(cluster, "learner")].concat();
        (members.len(), with_role(cluster, "replica").len())
    };
    let replicas = cluster.running().len() - size;
    let _ = cluster.eventually("the group to have its size", group, |counts| *counts == (size, replicas));
}

/// Writes a set through one host. During an election the host responds with 503, and has written nothing.
pub fn write(cluster: &Cluster, at: usize, set: &str) {
    let object =
        json!({"apiVersion": "projectcalico.org/v3", "kind": "GlobalNetworkSet", "metadata": {"name": set}});
    let ask = || Api::new(cluster.nodes[at].socket()).ask("POST", SETS, Some(&object)).expect("an answer");
    let answer = eventually("a leader", ask, |answer| answer.status != 503);
    assert_eq!(answer.status, 201, "{answer:?}");
}

/// Whether the data directory of a host contains the seal key.
pub fn has_seal_key(cluster: &Cluster, number: usize) -> bool {
    cluster.nodes[number].data_dir().join("pki/seal.key").exists()
}

/// Adds a restricted host, and waits until it follows a member. Returns its number.
pub fn add_restricted(cluster: &mut Cluster) -> usize {
    let number = cluster.add_host();
    let level = || cluster.ctl(0, &["token", "create", "--restricted"]).code;
    let _ = cluster.eventually("the feature level to rise", level, |code| *code == 0);
    let token = cluster.token(0, &["--restricted"]);
    cluster.begin_join_with(number, 0, &token);
    let _ = cluster.eventually(
        "the host to follow a member",
        || cluster.nodes[number].followed_member(),
        Option::is_some,
    );
    cluster.wait_node_object(number, 0);
    number
}

/// Writes a set through the first host, and waits until another host has it.
pub fn wait_follows(cluster: &Cluster, number: usize, set: &str) {
    write(cluster, 0, set);
    let _ = cluster.eventually(
        "the host to follow",
        || cluster.ctl(number, &["get", "globalnetworksets"]),
        |printed| printed.out.contains(set),
    );
}
