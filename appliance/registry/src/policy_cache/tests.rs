//! What the copies of the policy contain, share and keep.

use std::sync::Arc;

use appliance_cluster::records::reported_addresses;
use appliance_resources::blocks::BLOCK;
use appliance_resources::expiry::Time;
use appliance_resources::{AnyResource, Kind, ResourceKey};
use appliance_storage::{Author, Key, Op, Revision};
use serde_json::{Value, json};
use tokio::task::spawn_blocking;

use super::cache::KEPT_ON_RESTRICTED_HOST;
use super::host_policy::HostScope;
use super::prepared::CachedPolicy;
use crate::bans::Bans;
use crate::registry::Registry;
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
    let scope = HostScope {
        node: "h1".to_owned(),
        revision,
        needs_all_endpoints: false,
        is_excluded: Box::new(|key| key.name == "other"),
    };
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
async fn host_has_only_the_other_hosts_that_its_rules_select() {
    let node = TestRegistry::start().await;
    for host in ["h1", "h2", "h3"] {
        let spec = json!({"node": host, "interfaceName": "eth0"});
        node.put_object(with_role("HostEndpoint", host, &spec)).await;
        node.put("Node", host, json!({})).await;
        node.put("FelixConfiguration", &format!("node.{host}"), json!({})).await;

        let value = json!({"interfaces": {"eth0": [host.replace('h', "10.0.0.")]}}).to_string().into_bytes();
        let report = Op::Put { key: reported_addresses::key(host), value };
        node.cluster.records.txn(Author::default(), Vec::new(), vec![report]).await.unwrap();
    }
    let inheriting = json!({"node": "h4", "expectedIPs": ["10.0.0.4"], "profiles": ["shop"]});
    node.put("HostEndpoint", "h4", inheriting).await;

    for (source, expected) in [
        (json!({}), "10.0.0.1"),
        (json!({"selector": "role == 'h2'"}), "10.0.0.1 10.0.0.2 10.0.0.4"),
        (json!({"notSelector": "role == 'h3'"}), "10.0.0.1 10.0.0.3 10.0.0.4"),
        (json!({"selector": "role != 'h2'"}), "10.0.0.1 10.0.0.3 10.0.0.4"),
        (json!({"ports": ["postgres"]}), "10.0.0.1 10.0.0.2 10.0.0.3 10.0.0.4"),
        (json!({"notPorts": ["postgres"]}), "10.0.0.1 10.0.0.2 10.0.0.3 10.0.0.4"),
        (json!({"ports": [5432]}), "10.0.0.1"),
        (json!({"namespaceSelector": "global()"}), "10.0.0.1 10.0.0.2 10.0.0.3 10.0.0.4"),
    ] {
        let rule = json!({"action": "Allow", "protocol": "TCP", "source": source});
        node.put("GlobalNetworkPolicy", "own", json!({"ingress": [rule]})).await;
        let host = of_host(&node).await;

        let addresses = host.policy.of_kind(Kind::HostEndpoint).map(|object| match object {
            AnyResource::HostEndpoint(endpoint) => endpoint.spec.expected_ips.join(","),
            _ => String::new(),
        });
        assert_eq!(Vec::from_iter(addresses).join(" "), expected, "{source}");
        assert_eq!(
            [Kind::Node, Kind::FelixConfiguration].map(|kind| host.policy.of_kind(kind).count()),
            [1, 1]
        );
    }
}

#[tokio::test]
async fn restricted_host_does_not_keep_the_complete_policy() {
    let node = with_two_policies().await;

    let kept = Arc::downgrade(&node.registry.policy().await.unwrap());
    assert_eq!(kept.strong_count(), 1);

    let restricted = Registry::new(node.raft.clone(), node.registry.reader().clone()).on_restricted_host();
    let released = Arc::downgrade(&restricted.policy().await.unwrap());
    tokio::time::pause();
    tokio::time::sleep(2 * KEPT_ON_RESTRICTED_HOST).await;
    assert_eq!([kept.strong_count(), released.strong_count()], [1, 0]);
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
