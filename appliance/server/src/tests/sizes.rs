//! The limits for the size of objects and transactions, through every verb.

use appliance_resources::{Kind, OBJECT_BYTES_MAX};
use serde_json::{Value, json};

use crate::harness::{Harness, Reply, policy};

const POLICIES: &str = "globalnetworkpolicies";
const TRANSACTIONS: &str = "/apis/appliance/v1/transactions";

/// A policy with this many bytes of text in the annotations of its rules. They are quicker to check than networks.
fn large(name: &str, bytes: usize) -> Value {
    let rule = |bytes| json!({"action": "Allow", "metadata": {"annotations": {"text": "x".repeat(bytes)}}});
    let mut object = policy(name, "default");
    (object["apiVersion"], object["kind"]) = ("projectcalico.org/v3".into(), "GlobalNetworkPolicy".into());
    object["spec"]["ingress"] =
        (0..20).map(|n| rule(bytes / 20 + if n == 0 { bytes % 20 } else { 0 })).collect();
    object
}

/// The bytes of text with which a new policy has exactly the maximum size.
async fn text_of_largest(api: &Harness) -> usize {
    assert_eq!(api.post(POLICIES, large("z", 100)).await.code, 201);
    let prefix = appliance_resources::ResourceKey::global(Kind::GlobalNetworkPolicy, "z").path();
    100 + OBJECT_BYTES_MAX - api.registry.reader().sizes(&prefix.into())[0].1
}

async fn transact(api: &Harness, objects: &[Value]) -> Reply {
    let operations: Vec<_> =
        objects.iter().map(|object| json!({"operation": "apply", "object": object})).collect();
    api.send("POST", TRANSACTIONS, &[], json!({"operations": operations}).to_string()).await
}

#[tokio::test]
async fn each_verb_refuses_an_object_just_above_the_limit() {
    let api = Harness::start_upgraded().await;
    let bytes = text_of_largest(&api).await + 1;
    let (new, mut changed, revision) =
        (large("a", bytes), large("z", bytes), api.registry.reader().revision());
    changed["metadata"]["resourceVersion"] = revision.to_string().into();
    let trial = json!({"metadata": {"name": "t"}, "spec": {"duration": "60s", "put": [new]}});
    let apply = [("content-type", "application/apply-patch+yaml")];
    for reply in [
        api.post(POLICIES, new.clone()).await,
        api.post(&format!("{POLICIES}?dryRun=All"), new.clone()).await,
        api.put(&format!("{POLICIES}/z"), changed.clone()).await,
        api.merge(&format!("{POLICIES}/z"), json!({"spec": changed["spec"]})).await,
        api.send("PATCH", &format!("{POLICIES}/a?fieldManager=m"), &apply, new.to_string()).await,
        transact(&api, std::slice::from_ref(&new)).await,
        api.send("POST", "/apis/appliance/v1/trials", &[], trial.to_string()).await,
    ] {
        let expected = "limit is 4194304 bytes for an object, GlobalNetworkPolicy(";
        assert!(reply.code == 413 && reply.summary().contains(expected), "{}", reply.summary());
    }
    assert_eq!(api.registry.reader().revision(), revision);
}

#[tokio::test]
async fn largest_object_can_be_tried_changed_and_deleted() {
    let api = Harness::start_upgraded().await;
    let (path, bytes) = (format!("{POLICIES}/a"), text_of_largest(&api).await);
    let trial = json!({"metadata": {"name": "t"}, "spec": {"duration": "60s", "put": [large("a", bytes)]}});
    assert_eq!(api.send("POST", "/apis/appliance/v1/trials", &[], trial.to_string()).await.summary(), "201");
    let confirm = api.merge("/apis/appliance/v1/trials/t", json!({"spec": {"decision": "Abort"}})).await;
    assert_eq!(confirm.summary(), "200");

    let created = api.post(POLICIES, large("a", bytes)).await;
    assert!(created.code == 201 && created.body == api.get(&path).await.body);
    assert_eq!(api.post(POLICIES, large("a", 100)).await.code, 409);
    let history_bytes = || api.registry.reader().history_bytes(appliance_storage::Revision::ZERO);
    let before = history_bytes();
    let finalizers = json!({"finalizers": ["a.b/c", "a.b/d"]});
    let changed =
        api.merge(&path, json!({"metadata": finalizers, "spec": large("a", bytes - 31)["spec"]})).await;
    assert!(changed.code == 200 && changed.body == api.get(&path).await.body, "{}", changed.code);
    assert!(history_bytes() < before + 20_000, "the change is stored as a delta");

    assert!(api.delete(&path, json!({})).await.body.len() > OBJECT_BYTES_MAX);
    for finalizers in [json!(["a.b/d"]), json!([])] {
        assert_eq!(api.merge(&path, json!({"metadata": {"finalizers": finalizers}})).await.summary(), "200");
    }
    assert_eq!(api.get(&path).await.code, 404);
}

#[tokio::test]
async fn transaction_just_above_the_limit_of_one_command_is_written() {
    let api = Harness::start_upgraded().await;
    let bytes = text_of_largest(&api).await;
    let reply = transact(&api, &["a", "b", "c", "d"].map(|name| large(name, bytes - 20))).await;
    assert!(reply.code < 300, "{}", reply.summary());
    let first = api.get(&format!("{POLICIES}/a")).await;
    assert_eq!(api.get(&format!("{POLICIES}/d")).await.version(), first.version());
}
