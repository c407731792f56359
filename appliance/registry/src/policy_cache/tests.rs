//! What the copies of the policy contain, share and keep.

use std::sync::Arc;

use appliance_resources::blocks::BLOCK;
use appliance_resources::expiry::Time;
use appliance_resources::{AnyResource, Kind, ResourceKey};
use appliance_storage::{Author, Key, Op, Revision};
use serde_json::{Value, json};
use tokio::task::spawn_blocking;

use super::host_policy::HostScope;
use super::prepared::CachedPolicy;
use crate::bans::Bans;
use crate::stored;
use crate::testing::{TestRegistry, TwoHistories, put_ban, with_role};

async fn with_two_policies() -> TestRegistry {
    let node = TestRegistry::start().await;
    for name in ["own", "other"] {
        node.put("GlobalNetworkPolicy", name, json!({"order": 1})).await;
    }
    node
}

async fn of_host_at(node: &TestRegistry, revision: Revision) -> Arc<CachedPolicy> {
    let registry = node.registry.clone();
    let scope = HostScope { revision, is_excluded: Box::new(|key| key.name == "other") };
    spawn_blocking(move || registry.host_policy(scope)).await.unwrap().unwrap().prepared
}

async fn of_host(node: &TestRegistry) -> Arc<CachedPolicy> {
    of_host_at(node, node.registry.reader().revision()).await
}

fn find<'a>(prepared: &'a CachedPolicy, name: &str) -> Option<&'a AnyResource> {
    prepared.policy.of_kind(Kind::GlobalNetworkPolicy).find(|policy| policy.meta().name == name)
}

fn share_own_policy(one: &CachedPolicy, other: &CachedPolicy) -> bool {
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

    let copies = [&host.policy, &search.policy].map(Arc::downgrade);
    drop((host, search));
    assert_eq!(copies.map(|policy| policy.strong_count()), [0, 0]);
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

#[tokio::test]
async fn next_copy_reads_only_the_changes_and_equals_a_new_one() {
    let node = with_two_policies().await;
    let reader = node.registry.reader();
    let bans = Bans::default();
    let policy = |name| Key::from(ResourceKey::global(Kind::GlobalNetworkPolicy, name).path());
    let ban = || put_ban(1, Time(0));
    let steps = [
        vec![ban()],
        vec![Op::Put { key: ban().key().clone(), value: b"{}".to_vec() }],
        vec![ban(), Op::Delete { key: policy("other") }],
        vec![Op::Put { key: policy("new"), value: b"unreadable".to_vec() }],
    ];
    let mut earlier = CachedPolicy::read(reader, &bans, &CachedPolicy::default()).unwrap();

    for (order, ops) in steps.into_iter().enumerate() {
        node.put("GlobalNetworkPolicy", "changed", json!({"order": order})).await;
        node.cluster.records.txn(Author::default(), Vec::new(), ops).await.unwrap();

        let next = CachedPolicy::read(reader, &bans, &earlier).unwrap();

        let new = CachedPolicy::read(reader, &bans, &CachedPolicy::default()).unwrap();
        assert_eq!((next.revision, &next.records), (new.revision, &new.records));
        assert!(
            next.policy.of_kind(Kind::GlobalNetworkPolicy).eq(new.policy.of_kind(Kind::GlobalNetworkPolicy))
        );

        // A list parses each key again.
        let parsed_again = next.records.keys().filter(|key| Arc::strong_count(key) == 1);
        assert!(parsed_again.count() <= 2, "step {order}");
        earlier = next;
    }
}

#[test]
fn copy_from_before_a_restore_gives_nothing_to_the_next() {
    let with_order = |order: u32| {
        let key = Key::from(ResourceKey::global(Kind::GlobalNetworkPolicy, "own").path());
        let policy = with_role("GlobalNetworkPolicy", "own", &json!({"order": order}));
        Op::Put { key, value: policy.to_string().into_bytes() }
    };
    let mut store = TwoHistories::begin_with(with_order(1));
    let bans = Bans::default();
    let complete = CachedPolicy::read(&store.reader(), &bans, &CachedPolicy::default()).unwrap();
    let partial = CachedPolicy::new(complete.revision, complete.list(), &complete, Time(0));

    store.replace_by(with_order(2));

    for earlier in [complete, partial] {
        let next = CachedPolicy::read(&store.reader(), &bans, &earlier).unwrap();
        assert_eq!(next.revision, earlier.revision);
        assert_eq!(find(&next, "own").unwrap().policy().unwrap().order, Some(2.0));
    }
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
