//! Deletions of objects with finalizers.

use serde_json::{Value, json};

use crate::harness::{Harness, endpoint, policy};

/// An endpoint that only the owner of the finalizer can delete.
fn held(name: &str) -> Value {
    let mut endpoint = endpoint(name);
    endpoint["metadata"]["finalizers"] = json!(["example.com/a", "example.com/b"]);
    endpoint
}

async fn set_finalizers(api: &Harness, path: &str, finalizers: Value) -> crate::harness::Reply {
    api.merge(path, json!({"metadata": {"finalizers": finalizers}})).await
}

#[tokio::test]
async fn object_is_deleted_with_its_last_finalizer() {
    let api = Harness::start().await;
    let created = api.post("hostendpoints", held("a")).await;
    assert_eq!(created.code, 201, "{}", created.summary());
    let mut events = api.watch(&format!("hostendpoints?watch=1&resourceVersion={}", created.version())).await;

    let dry = api.delete("hostendpoints/a", json!({"dryRun": ["All"]})).await.value();
    assert!(dry["metadata"]["deletionTimestamp"].is_string());
    let deleted = api.delete("hostendpoints/a", json!({})).await;
    let metadata = &deleted.value()["metadata"];
    assert_eq!((deleted.code, &metadata["uid"]), (200, &created.value()["metadata"]["uid"]));
    assert!(metadata["deletionTimestamp"].is_string(), "{metadata}");
    let warning = deleted.headers["warning"].to_str().expect("text");
    assert!(warning.contains("removed: example.com/a, example.com/b"), "{warning}");
    assert_eq!(api.get("hostendpoints/a").await.value(), deleted.value());
    assert_eq!(api.delete("hostendpoints/a", json!({})).await.value(), deleted.value(), "nothing changes");
    assert_eq!(
        api.post("hostendpoints", endpoint("a")).await.summary(),
        "409 AlreadyExists: object is being deleted: hostendpoints.projectcalico.org \"a\" already exists"
    );

    let refused = set_finalizers(&api, "hostendpoints/a", json!(["example.com/a", "example.com/c"])).await;
    assert!(refused.summary().starts_with("422") && refused.summary().contains("example.com/c"));
    let one = set_finalizers(&api, "hostendpoints/a", json!(["example.com/b"])).await;
    assert_eq!((one.code, api.get("hostendpoints/a").await.code), (200, 200));
    let last = set_finalizers(&api, "hostendpoints/a", json!(null)).await;
    assert_eq!((last.code, api.get("hostendpoints/a").await.code), (200, 404), "{}", last.summary());

    for expected in ["MODIFIED a@", "MODIFIED a@", "DELETED a@"] {
        let event = events.summary().await;
        assert!(event.starts_with(expected), "{event}");
    }
}

#[tokio::test]
async fn finalizers_can_be_removed_before_the_deletion() {
    let api = Harness::start().await;
    api.post("hostendpoints", held("a")).await;
    assert_eq!(set_finalizers(&api, "hostendpoints/a", json!([])).await.code, 200);
    assert_eq!(api.get("hostendpoints/a").await.code, 200);
    assert_eq!(api.delete("hostendpoints/a", json!({})).await.value()["status"], "Success");
    assert_eq!(api.get("hostendpoints/a").await.code, 404);
}

#[tokio::test]
async fn node_and_its_endpoints_wait_for_their_own_finalizers() {
    let api = Harness::start().await;
    let node = json!({"metadata": {"name": "n1", "finalizers": ["example.com/node"]}});
    assert_eq!(api.post("nodes", node).await.code, 201);
    api.post("hostendpoints", endpoint("free")).await;
    api.post("hostendpoints", held("held")).await;
    assert_eq!(api.delete("nodes/n1", json!({})).await.code, 200);
    for path in ["nodes/n1", "hostendpoints/free", "hostendpoints/held"] {
        assert_eq!(api.get(path).await.code, 200, "{path} stays until the node is deleted");
    }
    let finished = set_finalizers(&api, "nodes/n1", json!([])).await;
    assert_eq!(finished.code, 200, "{}", finished.summary());
    assert_eq!((api.get("nodes/n1").await.code, api.get("hostendpoints/free").await.code), (404, 404));
    let held = api.get("hostendpoints/held").await.value();
    assert!(held["metadata"]["deletionTimestamp"].is_string(), "{held}");
    assert_eq!(set_finalizers(&api, "hostendpoints/held", json!([])).await.code, 200);
    assert_eq!(api.get("hostendpoints/held").await.code, 404);
}

#[tokio::test]
async fn tier_with_policies_stays() {
    let api = Harness::start().await;
    let tier = json!({"metadata": {"name": "ops", "finalizers": ["example.com/a"]}, "spec": {"order": 5}});
    api.post("tiers", tier).await;
    assert_eq!(api.delete("tiers/ops", json!({})).await.code, 200);
    // A policy is created while the tier waits.
    api.post("globalnetworkpolicies", policy("p", "ops")).await;
    assert_eq!(set_finalizers(&api, "tiers/ops", json!([])).await.code, 403);
    api.delete("globalnetworkpolicies/p", json!({})).await;
    assert_eq!(set_finalizers(&api, "tiers/ops", json!([])).await.code, 200);
    assert_eq!(api.get("tiers/ops").await.code, 404);
}

#[tokio::test]
async fn repeated_requests_have_one_effect() {
    let api = Harness::start().await;
    let send = async |id: char, method: &str, body: Value| {
        let id = id.to_string().repeat(32);
        let headers = [("appliance-request", id.as_str()), ("content-type", "application/merge-patch+json")];
        let headers = if method == "DELETE" { &headers[..1] } else { &headers[..] };
        api.send(method, "hostendpoints/a", headers, body.to_string()).await
    };
    api.post("hostendpoints", held("a")).await;
    let first = send('1', "DELETE", json!({})).await;
    assert_eq!(send('1', "DELETE", json!({})).await.value(), first.value());
    let last = json!({"metadata": {"finalizers": []}});
    assert_eq!(send('2', "PATCH", last.clone()).await.code, 200);
    assert_eq!(send('2', "PATCH", last.clone()).await.code, 200, "the first one has deleted the object");
    api.post("hostendpoints", endpoint("a")).await;
    assert_eq!(send('1', "DELETE", json!({})).await.code, 200);
    assert_eq!(api.get("hostendpoints/a").await.code, 200, "the newer object stays");
}
