//! Writes records into the store of a stopped node, without the checks of the API. Their revisions have the time 0.

use std::fs;

use appliance_consensus::{Config, Origin};
use appliance_storage::{Author, ClusterId, Command, Op, StoreOptions};
use serde_json::Value;

use crate::node::Node;

/// Proposals that wait for their result at the same time.
const PROPOSALS_MAX: usize = 64;

/// Writes one record into the store of a stopped node.
pub fn put(node: &Node, key: &str, value: &str) {
    put_all(node, std::iter::once((key.to_owned(), value.to_owned())));
}

/// Writes keys and values in this order, each in its own revision.
///
/// # Panics
/// If the node runs, or is not the only member.
pub fn put_all(node: &Node, records: impl Iterator<Item = (String, String)>) {
    let identity = fs::read_to_string(node.data_dir().join("identity.json")).expect("read the identity");
    let identity: Value = serde_json::from_str(&identity).expect("the identity is JSON");
    let cluster = identity["clusterId"].as_str().expect("a cluster id");
    let cluster = ClusterId(u128::from_str_radix(cluster, 16).expect("a hexadecimal id").to_be_bytes());
    let options = StoreOptions { cluster: Some(cluster), ..StoreOptions::default() };
    let store = node.open_store(&options);
    let node_id = identity["memberId"].as_str().and_then(|digits| u64::from_str_radix(digits, 16).ok());
    let node_id = node_id.expect("a member id of hexadecimal digits");
    let raft = appliance_consensus::start(
        Config::new(node_id, node.data_dir()),
        store,
        Origin::NewCluster,
        Box::new(drop),
    )
    .expect("start raft");
    let command = |(key, value): (String, String)| Command::Txn {
        author: Author { name: "test".into(), reason: "without the API".into(), ..Author::default() },
        compare: vec![],
        then: vec![Op::Put { key: key.into(), value: value.into_bytes() }],
        otherwise: vec![],
    };
    let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build().expect("a runtime");
    runtime.block_on(async {
        raft.wait_status(|status| status.leader == Some(status.node_id)).await.expect("a leader");
        // A runtime with one thread starts its tasks in order.
        let mut proposals = tokio::task::JoinSet::new();
        for command in records.map(command) {
            let raft = raft.clone();
            proposals.spawn(async move { raft.propose(command.encode()).await.expect("propose") });
            if proposals.len() == PROPOSALS_MAX {
                std::mem::take(&mut proposals).join_all().await;
            }
        }
        proposals.join_all().await;
        raft.stop().await;
    });
}
