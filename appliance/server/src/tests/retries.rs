//! A request that is repeated with the same id has one effect.

use appliance_cluster::access::role::Role;
use appliance_cluster::records::proposal::{self, WhenBusy};
use appliance_cluster::records::record_store::new_request_id;
use appliance_storage::{Author, Command};
use serde_json::{Value, json};

use crate::harness::{Harness, Reply, endpoint};

const ID: &str = "00112233445566778899aabbccddeeff";

/// Sends a request with a request id.
async fn send(api: &Harness, id: &str, method: &str, path: &str, body: &Value) -> Reply {
    let content_type = match method {
        "PATCH" => "application/json-patch+json",
        _ => "application/json",
    };
    let headers = [("appliance-request", id), ("content-type", content_type)];
    api.send(method, path, &headers, body.to_string()).await
}

async fn revision(api: &Harness) -> String {
    api.get("hostendpoints").await.version()
}

#[tokio::test]
async fn repeated_create_makes_one_object() {
    let api = Harness::start().await;
    let first = send(&api, ID, "POST", "hostendpoints", &endpoint("a")).await;
    let before = revision(&api).await;
    let second = send(&api, ID, "POST", "hostendpoints", &endpoint("a")).await;
    assert_eq!((first.code, second.code), (201, 201), "{}", second.summary());
    assert_eq!(first.value(), second.value());
    assert_eq!(revision(&api).await, before);
    let other = send(&api, &ID.replace("00", "01"), "POST", "hostendpoints", &endpoint("a")).await;
    assert_eq!(other.code, 409);
    let eve = api.as_role("eve", Role::Admin);
    assert_eq!(send(&eve, ID, "POST", "hostendpoints", &endpoint("a")).await.code, 409);
}

#[tokio::test]
async fn repeated_replace_gets_the_first_answer() {
    let api = Harness::start().await;
    let mut object = api.post("hostendpoints", endpoint("a")).await.value();
    object["spec"]["interfaceName"] = "eth1".into();
    let first = send(&api, ID, "PUT", "hostendpoints/a", &object).await;
    assert_eq!(first.code, 200, "{}", first.summary());
    let second = send(&api, ID, "PUT", "hostendpoints/a", &object).await;
    assert_eq!((second.code, second.value()), (200, first.value()));
    api.merge("hostendpoints/a", json!({"spec": {"interfaceName": "eth2"}})).await;
    api.post("hostendpoints", endpoint("ab")).await;
    let before = revision(&api).await;
    let third = send(&api, ID, "PUT", "hostendpoints/a", &object).await;
    assert_eq!((third.code, third.value()), (200, first.value()));
    assert_eq!(revision(&api).await, before);
    assert_eq!(api.get("hostendpoints/a").await.value()["spec"]["interfaceName"], "eth2");
    assert_eq!(api.put("hostendpoints/a", object).await.code, 409, "without the id it is a conflict");
}

#[tokio::test]
async fn repeated_patch_is_applied_once() {
    let api = Harness::start().await;
    let mut object = endpoint("a");
    object["spec"]["expectedIPs"] = json!(["192.0.2.1"]);
    api.post("hostendpoints", object).await;
    let add = json!([{"op": "add", "path": "/spec/expectedIPs/-", "value": "192.0.2.2"}]);
    let first = send(&api, ID, "PATCH", "hostendpoints/a", &add).await;
    let second = send(&api, ID, "PATCH", "hostendpoints/a", &add).await;
    assert_eq!((first.code, second.code), (200, 200), "{} {}", first.summary(), second.summary());
    assert_eq!(second.value(), first.value());
    let stored = api.get("hostendpoints/a").await.value();
    assert_eq!(stored["spec"]["expectedIPs"], json!(["192.0.2.1", "192.0.2.2"]));
}

#[tokio::test]
async fn repeated_delete_keeps_a_newer_object() {
    let api = Harness::start().await;
    api.post("hostendpoints", endpoint("a")).await;
    let first = send(&api, ID, "DELETE", "hostendpoints/a", &json!({})).await;
    let second = send(&api, ID, "DELETE", "hostendpoints/a", &json!({})).await;
    assert_eq!((first.code, second.code), (200, 200), "{}", second.summary());
    assert_eq!(first.value(), second.value());
    let newer = api.post("hostendpoints", endpoint("a")).await;
    assert_eq!(send(&api, ID, "DELETE", "hostendpoints/a", &json!({})).await.code, 200);
    assert_eq!(api.get("hostendpoints/a").await.value(), newer.value());
}

#[tokio::test]
async fn repeated_create_generates_the_same_name() {
    let api = Harness::start().await;
    let mut object = endpoint("");
    object["metadata"]["generateName"] = "web-".into();
    let first = send(&api, ID, "POST", "hostendpoints", &object).await;
    let second = send(&api, ID, "POST", "hostendpoints", &object).await;
    assert_eq!((first.code, second.value()), (201, first.value()));
}

#[tokio::test]
async fn repeated_request_is_refused_again() {
    let api = Harness::start().await;
    api.post("hostendpoints", endpoint("a")).await;
    for _ in 0..2 {
        assert_eq!(send(&api, ID, "POST", "hostendpoints", &endpoint("a")).await.code, 409);
        assert_eq!(send(&api, ID, "DELETE", "hostendpoints/b", &json!({})).await.code, 404);
    }
    let invalid = send(&api, "xyz", "POST", "hostendpoints", &endpoint("c")).await;
    assert_eq!(invalid.summary(), "400 BadRequest: Appliance-Request is not 32 hexadecimal digits");
}

/// The store keeps 8,192 results. After as many writes it knows only the ids.
#[tokio::test]
async fn request_without_a_stored_result_is_not_repeated() {
    let api = Harness::start().await;
    let mut object = endpoint("a");
    object["spec"]["expectedIPs"] = json!(["192.0.2.1"]);
    api.post("hostendpoints", object).await;
    let add = json!([{"op": "add", "path": "/spec/expectedIPs/-", "value": "192.0.2.2"}]);
    let other = ID.replace("00", "01");
    assert_eq!(send(&api, ID, "PATCH", "hostendpoints/a", &add).await.code, 200);
    assert_eq!(send(&api, &other, "POST", "hostendpoints", &endpoint("b")).await.code, 201);
    let before = revision(&api).await;
    let raft = api.registry.raft();
    for _ in 0..82 {
        let writes = (0..100).map(|_| async {
            let author = Author { request: Some(new_request_id()), ..Author::default() };
            let (compare, then, otherwise) = (Vec::new(), Vec::new(), Vec::new());
            let command = Command::Txn { author, compare, then, otherwise };
            proposal::propose(raft, command.encode(), WhenBusy::Wait).await.expect("applied");
        });
        futures_util::future::join_all(writes).await;
    }
    for (id, method, path, body) in
        [(ID, "PATCH", "hostendpoints/a", &add), (&other, "POST", "hostendpoints", &endpoint("b"))]
    {
        let again = send(&api, id, method, path, body).await;
        assert_eq!((again.code, &again.value()["reason"]), (504, &json!("Timeout")), "{}", again.summary());
        assert!(again.summary().contains("no longer stored"), "{}", again.summary());
    }
    assert_eq!(revision(&api).await, before, "nothing was changed");
    let stored = api.get("hostendpoints/a").await.value();
    assert_eq!(stored["spec"]["expectedIPs"], json!(["192.0.2.1", "192.0.2.2"]));
}
