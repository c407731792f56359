//! The periodic writes of the leader, while another writer changes the same object.

use std::collections::BTreeSet;

use appliance_cluster::records::author;
use appliance_planner::nets::entries;
use appliance_resources::blocks::{BLOCK, LIST};
use appliance_resources::expiry::EXPIRES;
use appliance_resources::host::sites::{SET_PREFIX, SITES_OF};
use appliance_resources::protection::COMMAND;
use appliance_resources::{Kind, ResourceKey};
use appliance_storage::Key;
use serde_json::{Value, json};

use super::block_audit::Audit;
use super::transaction::{Action, Change};
use super::{Write, expiry, site_sets};
use crate::error::ApiError;
use crate::options::{DeleteOptions, WriteOptions};
use crate::testing::TestRegistry;

/// The first write can be committed before the second has read its object, so a single round could miss the race.
const ROUNDS: usize = 10;

async fn put(node: &TestRegistry, kind: Kind, metadata: Value, spec: Value) -> ResourceKey {
    let key = ResourceKey::global(kind, metadata["name"].as_str().unwrap());
    node.put_object(
        json!({"apiVersion": kind.api_version(), "kind": kind.name(), "metadata": metadata, "spec": spec}),
    )
    .await;
    key
}

/// Stores a blocked list with 192.0.2.0/24, and then says that 192.0.2.0/25 is never blocked.
async fn put_list_to_correct(node: &TestRegistry) -> ResourceKey {
    let metadata = json!({"name": "list-bad.1", "labels": {BLOCK: "true", LIST: "bad"}});
    let list = put(node, Kind::GlobalNetworkSet, metadata, json!({"nets": ["192.0.2.0/24"]})).await;
    put(node, Kind::SafetySettings, json!({"name": "default"}), json!({"neverBlock": ["192.0.2.0/25"]}))
        .await;
    list
}

fn exists(node: &TestRegistry, key: &ResourceKey) -> bool {
    node.registry.reader().get(&Key::from(key.path())).unwrap().is_some()
}

async fn correct_on_two_nodes(node: &TestRegistry, list: &ResourceKey) {
    let (mut leader, mut command) = (Audit::default(), Audit::default());
    let (first, second) =
        tokio::join!(biased; leader.update(&node.registry, "n1"), command.update(&node.registry, "n2"));
    assert_eq!(first, Ok(BTreeSet::from([list.clone()])));
    assert_eq!(second.err(), None);
}

/// Runs `task` after a deletion was proposed, so that it usually still reads the object.
async fn delete_during<T>(
    node: &TestRegistry,
    key: &ResourceKey,
    task: impl Future<Output = Result<T, ApiError>>,
) {
    let write = Write::by_node(&node.registry, author::node("n2", ""));
    let changes = [Change { key: key.clone(), action: Action::Delete(DeleteOptions::default()) }];
    let options = WriteOptions::default();
    let (deletion, result) = tokio::join!(biased; write.transact(&changes, &options), task);
    assert!(deletion.is_ok());
    assert_eq!(result.err().filter(|error| !error.is_not_found()), None);
}

#[tokio::test]
async fn two_nodes_shorten_a_list_at_the_same_time() {
    for _ in 0..ROUNDS {
        let node = TestRegistry::start_upgraded().await;
        let list = put_list_to_correct(&node).await;
        correct_on_two_nodes(&node, &list).await;
        let stored = node.registry.current(&list).unwrap().resource;
        assert_eq!(entries(&stored).map(|net| net.to_string()).collect::<Vec<_>>(), ["192.0.2.128/25"]);
    }
}

#[tokio::test]
async fn deleted_list_does_not_return_without_the_networks_that_are_never_blocked() {
    for _ in 0..ROUNDS {
        let node = TestRegistry::start_upgraded().await;
        let list = put_list_to_correct(&node).await;
        delete_during(&node, &list, Audit::default().update(&node.registry, "n1")).await;
        assert!(!exists(&node, &list));
    }
}

#[tokio::test]
async fn deleted_rule_does_not_return_when_one_of_its_periods_ends() {
    for _ in 0..ROUNDS {
        let node = TestRegistry::start_upgraded().await;
        let ending =
            json!({"action": "Allow", "metadata": {"annotations": {EXPIRES: "2100-01-01T00:00:00Z"}}});
        let metadata = json!({"name": "allow-all", "annotations": {COMMAND: "allow"}});
        let spec = json!({"ingress": [ending, {"action": "Allow"}]});
        let policy = put(&node, Kind::GlobalNetworkPolicy, metadata, spec).await;
        let now = "2101-01-01T00:00:00Z".parse().unwrap();
        delete_during(
            &node,
            &policy,
            expiry::ExpiryIndex::default().remove_expired(&node.registry, "n1", now),
        )
        .await;
        assert!(!exists(&node, &policy));
    }
}

#[tokio::test]
async fn deleted_set_does_not_return_when_the_addresses_of_its_sites_change() {
    for _ in 0..ROUNDS {
        let node = TestRegistry::start_upgraded().await;
        let metadata =
            json!({"name": format!("{SET_PREFIX}edge"), "annotations": {SITES_OF: "role == 'edge'"}});
        let set = put(&node, Kind::GlobalNetworkSet, metadata, json!({"nets": ["192.0.2.7"]})).await;
        delete_during(&node, &set, site_sets::update(&node.registry, "n1")).await;
        assert!(!exists(&node, &set));
    }
}
