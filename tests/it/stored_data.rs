//! Invalid objects in the store, for example from an older version. The tests write them directly, because the API
//! would reject them.

use std::fs;

use appliance_consensus::{Config, Origin};
use appliance_storage::{Author, ClusterId, Command, Op, StoreOptions};
use appliance_tests::node::Node;
use serde_json::Value;

use crate::testbed::{BARE, Testbed};

/// Proposals that wait for their result at the same time.
const PROPOSALS_MAX: usize = 64;

/// Writes one record into the store of a stopped node.
pub(crate) fn put(node: &Node, key: &str, value: &str) {
    put_all(node, std::iter::once((key.to_owned(), value.to_owned())));
}

/// Writes keys and values in this order, each in its own revision.
pub(crate) fn put_all(node: &Node, records: impl Iterator<Item = (String, String)>) {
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

#[test]
fn invalid_stored_endpoint_is_logged_and_ignored() {
    let mut testbed = Testbed::enforcing(BARE);
    assert!(!testbed.reaches(8055));
    testbed.node.stop();
    let path = "/calico/resources/v3/projectcalico.org/hostendpoints";
    put(
        &testbed.node,
        &format!("{path}/eth0"),
        r#"{"apiVersion":"projectcalico.org/v3","kind":"HostEndpoint","metadata":{"name":"eth0","labels":{"foo":"bar"}},
            "spec":{"node":"h1","profiles":["prof1"]}}"#,
    );
    put(&testbed.node, &format!("{path}/aaa"), "this is not even JSON");
    testbed.node.run();
    let line = testbed.node.logged("Validation failed for HostEndpoint eth0");
    assert!(line.contains("WARN") && line.contains("treating as missing"), "{line}");
    assert!(line.contains("at least one of interfaceName or expectedIPs must be specified"), "{line}");
    testbed.node.wait_enforced();
    assert!(!testbed.reaches(8055) && testbed.reaches(22), "the valid endpoint is still enforced");
    let report = testbed.node.current_report();
    assert!(report["status"]["refusals"].to_string().contains("eth0"), "{report:#}");
}
