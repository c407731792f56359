//! What the copies of the policy contain, share and keep.

use std::sync::Arc;

use appliance_resources::blocks::BLOCK;
use appliance_resources::{AnyResource, Kind, ResourceKey};
use appliance_storage::{Key, Revision};
use serde_json::{Value, json};
use tokio::task::spawn_blocking;

use super::host_policy::HostScope;
use super::prepared::Prepared;
use crate::stored;
use crate::testing::TestRegistry;

async fn with_two_policies() -> TestRegistry {
    let node = TestRegistry::start().await;
    for name in ["own", "other"] {
        node.put("GlobalNetworkPolicy", name, json!({"order": 1})).await;
    }
    node
}

async fn of_host_at(node: &TestRegistry, revision: Revision) -> Arc<Prepared> {
    let registry = node.registry.clone();
    let scope = HostScope { revision, is_excluded: Box::new(|key| key.name == "other") };
    spawn_blocking(move || registry.host_policy(scope)).await.unwrap().unwrap().prepared
}

async fn of_host(node: &TestRegistry) -> Arc<Prepared> {
    of_host_at(node, node.registry.reader().revision()).await
}

fn find<'a>(prepared: &'a Prepared, name: &str) -> Option<&'a AnyResource> {
    prepared.tracer.of_kind(Kind::GlobalNetworkPolicy).find(|policy| policy.meta().name == name)
}

fn share_own_policy(one: &Prepared, other: &Prepared) -> bool {
    std::ptr::eq(find(one, "own").unwrap(), find(other, "own").unwrap())
}

#[tokio::test]
async fn host_shares_its_policies_with_the_complete_copy_and_has_no_others() {
    let node = with_two_policies().await;
    let first = of_host(&node).await;
    assert!(share_own_policy(&first, &node.registry.policy().await.unwrap()));

    node.put("GlobalNetworkPolicy", "own", json!({"order": 2})).await;
    let complete = node.registry.policy().await.unwrap();
    let second = of_host(&node).await;
    assert!(share_own_policy(&second, &complete));
    assert_eq!([&first, &second, &complete].map(|copy| find(copy, "other").is_some()), [false, false, true]);
}

#[tokio::test]
async fn search_shares_the_policies_of_the_host_and_neither_copy_is_kept() {
    let node = with_two_policies().await;
    let host = of_host(&node).await;
    let search = node.registry.temporary_policy().unwrap();
    assert!(share_own_policy(&host, &search));
    assert!(find(&search, "other").is_some());

    let tracers = [&host.tracer, &search.tracer].map(Arc::downgrade);
    drop((host, search));
    assert_eq!(tracers.map(|tracer| tracer.strong_count()), [0, 0]);
}

#[tokio::test]
async fn host_gets_the_revision_of_its_kernel_beside_a_newer_copy() {
    let node = with_two_policies().await;
    let enforced = node.registry.reader().revision();
    node.put("GlobalNetworkPolicy", "own", json!({"order": 2})).await;
    let complete = node.registry.policy().await.unwrap();
    let host = of_host_at(&node, enforced).await;
    let orders = [host, complete].map(|copy| find(&copy, "own").unwrap().policy().unwrap().order);
    assert_eq!(orders, [Some(1.0), Some(2.0)]);
}

#[test]
fn only_the_label_of_a_set_makes_a_block() {
    let is_block = |kind, metadata: Value| {
        let key = Key::from(ResourceKey::global(kind, "a").path());
        stored::is_block(&key, json!({"metadata": metadata, "spec": {}}).to_string().as_bytes())
    };
    assert!(is_block(Kind::GlobalNetworkSet, json!({"labels": {BLOCK: "true"}})));
    assert!(!is_block(Kind::GlobalNetworkSet, json!({"annotations": {BLOCK: "true"}})));
    assert!(!is_block(Kind::HostEndpoint, json!({"labels": {BLOCK: "true"}})));
}
