//! Tests of restricted hosts, revocation and theft, with the certificates that the API really issues.

use appliance_cluster::pki::certificate::Certificate;
use appliance_cluster::records::{self, CaRecord, MemberId};
use appliance_cluster::testing::upgrade;
use appliance_storage::Op;
use serde_json::{Value, json};

use super::join_tests::{Host, token};
use super::tests::cluster_of_n1;
use crate::harness::{Harness, Reply, endpoint};

const EDGE: &str = "00000000000000ee";
const OTHER: &str = "0000000000000044";

async fn start() -> Harness {
    let api = cluster_of_n1().await;
    upgrade(&api.cluster).await;
    api
}

async fn join(api: &Harness, host: &Host, token_request: Value) -> Value {
    let reply = host.join(api, &token(api, token_request).await).await;
    assert_eq!(reply.code, 200, "{}", reply.summary());
    reply.value()
}

fn assert_refused(reply: &Reply, code: u16, text: &str) {
    assert!(reply.code == code && reply.summary().contains(text), "{}", reply.summary());
}

fn is_restricted(api: &Harness, id: &str) -> bool {
    let id: MemberId = id.parse().expect("an id");
    api.cluster.records.host_local(id).expect("read").expect("a member").value.restricted
}

async fn certificate(api: &Harness, user: &str) -> (Harness, Value) {
    let reply = api.post("/cluster/credentials", json!({"user": user, "role": "admin"})).await;
    assert_eq!(reply.code, 201, "{}", reply.summary());
    let issued = reply.value();
    (api.with_certificate(&issued["certificate"]), issued["id"].clone())
}

async fn is_admin(client: &Harness) -> bool {
    client.get("/cluster/tokens").await.code == 200
}

#[tokio::test]
async fn restricted_host_gets_only_its_node_certificate_and_cannot_join_its_way_out() {
    let api = start().await;
    let host = Host::new("edge", EDGE);
    let joined = join(&api, &host, json!({"restricted": true})).await;
    let mut responses = vec![joined.clone()];
    let edge = api.with_certificate(&joined["certificate"]);

    // It claims to replace a voter, or takes the id of one.
    let voter = "0000000000000001";
    for request in [
        host.replacement_of(voter),
        Host::new("edge", OTHER).replacement_of(voter),
        Host::new("edge", voter).replacement_of(EDGE),
    ] {
        let reply = edge.post("/cluster/join", request).await;
        // A request for its own id is a repeated join.
        assert!([200, 403, 409].contains(&reply.code), "{}", reply.summary());
        responses.extend((reply.code == 200).then(|| reply.value()));
    }
    // It renews its certificate, and replaces its data.
    for request in [host.replacement_of(EDGE), Host::new("edge", OTHER).replacement_of(EDGE)] {
        responses.push(edge.post("/cluster/join", request).await.value());
    }
    for response in responses {
        let secrets = ["apiCertificate", "adminCertificate", "sealKey"].map(|field| &response[field]);
        assert_eq!(secrets, [&Value::Null; 3]);
        let certificate =
            Certificate::from_pem(response["certificate"].as_str().expect("issued")).expect("readable");
        assert!(certificate.is_restricted && certificate.hosts.is_empty(), "{certificate:?}");
    }
    assert!(is_restricted(&api, OTHER));
    assert_eq!(api.raft.status().group().collect::<Vec<_>>(), [1]);
    assert_eq!(api.post("/cluster/members/edge/promote", json!({})).await.code, 409);
}

#[tokio::test]
async fn name_with_endpoints_needs_a_token_that_names_it() {
    let api = start().await;
    let mut object = endpoint("db-eth0");
    object["spec"]["node"] = "db".into();
    assert_eq!(api.post("hostendpoints", object).await.code, 201);
    let (any, named) = (json!({"restricted": true}), json!({"restricted": true, "nodeName": "db"}));
    let (any, named) = (token(&api, any).await, token(&api, named).await);
    assert_refused(&Host::new("db", EDGE).join(&api, &any).await, 403, "--restricted --node-name db");
    assert_refused(&Host::new("web", EDGE).join(&api, &named).await, 403, "only for the node name db");
    assert_eq!(Host::new("db", EDGE).join(&api, &named).await.code, 200);
    assert_refused(&Host::new(EDGE, OTHER).join(&api, &any).await, 403, "a member id");
    assert_eq!(Host::new("d", OTHER).join(&api, &any).await.code, 200);
    assert_refused(&api.post("/cluster/tokens", json!({"nodeName": "a b"})).await, 400, "nodeName");
}

#[tokio::test]
async fn host_below_the_floor_cannot_join() {
    let api = Harness::start().await;
    let mut old = Host::new("old", OTHER).request(&token(&api, json!({})).await);
    old["featureLevel"] = 14.into();

    let refused = api.anonymous().post("/cluster/join", old).await;
    assert!(
        refused.code == 426 && refused.summary().contains("install the version of the members"),
        "{}",
        refused.summary()
    );
}

#[tokio::test]
async fn restriction_ends_the_old_certificates_rights_for_good() {
    let api = start().await;
    let joined = join(&api, &Host::new("edge", EDGE), json!({})).await;
    let [admin, node] = ["adminCertificate", "certificate"].map(|field| api.with_certificate(&joined[field]));
    let reads_its_node = async || node.get("nodes/edge").await.code != 403;
    assert_eq!(api.post("/cluster/members/edge/restrict", json!({"dryRun": true})).await.code, 200);
    assert!(is_admin(&admin).await && reads_its_node().await);
    assert_eq!(api.post("/cluster/members/edge/restrict", json!({})).await.code, 200);
    assert!(!is_admin(&admin).await && !reads_its_node().await);
    assert_eq!(api.post("/cluster/members/edge/unrestrict", json!({})).await.code, 200);
    assert!(!is_admin(&admin).await && reads_its_node().await);
}

#[tokio::test]
async fn certificates_are_revoked_by_id_by_user_and_by_host() {
    let api = start().await;
    let host =
        api.with_certificate(&join(&api, &Host::new("edge", EDGE), json!({})).await["adminCertificate"]);
    let (first, id) = certificate(&api, "alice").await;
    let clients = [first, certificate(&api, "alice").await.0, certificate(&api, "bob").await.0, host];
    let valid = async || {
        [
            is_admin(&clients[0]).await,
            is_admin(&clients[1]).await,
            is_admin(&clients[2]).await,
            is_admin(&clients[3]).await,
        ]
    };
    assert_eq!(valid().await, [true; 4]);
    assert_eq!(api.get("/cluster/credentials").await.value()["items"].as_array().map(Vec::len), Some(3));

    let mut watch = clients[0].watch("hostendpoints?watch=true").await;
    api.delete(&format!("/cluster/credentials/{}", id.as_str().expect("an id")), Value::Null).await;
    assert_eq!(valid().await, [false, true, true, true]);
    assert_eq!(watch.summary().await, "ERROR Unauthorized");
    api.post("/cluster/revocations", json!({"user": "alice"})).await;
    assert_eq!(valid().await, [false, false, true, true]);
    api.post("/cluster/revocations", json!({"host": "edge"})).await;
    assert_eq!(valid().await, [false, false, true, false]);
    assert_refused(
        &api.post("/cluster/revocations", json!({"user": "alice"})).await,
        404,
        "no recorded credential",
    );
}

#[tokio::test]
async fn theft_takes_back_what_was_created_with_the_rights_of_the_host() {
    let api = start().await;
    let thief =
        api.with_certificate(&join(&api, &Host::new("edge", EDGE), json!({})).await["adminCertificate"]);
    let (honest, _) = certificate(&api, "honest").await;
    let (child, _) = certificate(&thief, "child").await;
    let (grandchild, _) = certificate(&child, "grandchild").await;
    let accomplice = api.with_certificate(
        &join(&grandchild, &Host::new("accomplice", OTHER), json!({})).await["adminCertificate"],
    );
    let (last, _) = certificate(&accomplice, "last").await;
    assert_eq!(child.post("hostendpoints", endpoint("backdoor")).await.code, 201);
    assert_eq!(honest.post("hostendpoints", endpoint("wanted")).await.code, 201);

    // A plain removal comes first, as it does when nobody knows of the theft yet.
    assert_eq!(api.delete("/cluster/members/edge", Value::Null).await.code, 200);
    assert_eq!(api.post("/cluster/members/edge/stolen", json!({"dryRun": true})).await.code, 200);
    assert!(is_admin(&last).await);
    let reply = api.post("/cluster/members/edge/stolen", json!({})).await.value();
    for client in [&thief, &child, &grandchild, &accomplice, &last] {
        assert!(!is_admin(client).await, "{}", client.caller().name());
    }
    assert!(is_admin(&honest).await && is_restricted(&api, OTHER));
    assert_eq!(api.get("/cluster/tokens").await.value()["items"], json!([]));
    let message = reply["message"].as_str().expect("a message");
    assert!(
        message.contains("backdoor")
            && !message.contains("wanted")
            && message.contains("oldest certificates"),
        "{message}"
    );
    let ca = api.cluster.records.get_local::<CaRecord>(&records::ca_key()).expect("read").expect("a CA");
    assert_eq!(ca.value.exposed, None, "a replica has never had the key");
}

#[tokio::test]
async fn history_has_administrative_actions_only_on_request() {
    let api = start().await;
    let (alice, id) = certificate(&api, "alice").await;
    let secret = token(&alice, json!({})).await;
    assert_eq!(alice.get("/cluster/snapshot").await.code, 200);
    let list = api.get("/apis/appliance/v1/revisions?audit=true").await.value();
    let items = list["items"].as_array().expect("items");
    let by = |action: &str| {
        let found = items
            .iter()
            .find(|item| item["spec"]["action"].as_str().is_some_and(|text| text.starts_with(action)));
        json!(["author", "host", "credential"].map(|field| &found.expect(action)["spec"][field]))
    };
    assert_eq!(by("created certificate"), json!(["root", "n1", null]));
    assert_eq!(
        [by("created token"), by("downloaded a snapshot")],
        [json!(["alice", null, id]), json!(["alice", null, id])]
    );
    assert!(!list.to_string().contains(secret.split('.').nth(2).expect("a secret")));
    assert!(!api.get("/apis/appliance/v1/revisions").await.value().to_string().contains("action"));
}

#[tokio::test]
async fn theft_revokes_the_token_of_a_large_fleet() {
    let api = start().await;
    let token = token(&api, json!({"restricted": true})).await;
    // More hosts than the token remembers.
    for number in 2..22 {
        let host = Host::new(format!("shop{number}").leak(), format!("{number:016x}").leak());
        assert_eq!(host.join(&api, &token).await.code, 200);
    }
    let reply = api.post("/cluster/members/shop2/stolen", json!({})).await.value();
    assert!(
        reply["message"]
            .as_str()
            .is_some_and(|text| text.contains("with the same token") && text.contains("no rotation")),
        "{reply}"
    );
    assert_eq!(Host::new("thief", EDGE).join(&api, &token).await.code, 401);
}

/// A reporter that takes a conflict for a success does not repeat its report.
#[tokio::test]
async fn report_fails_if_its_condition_on_the_member_record_fails() {
    let api = start().await;
    let report = || Op::Delete { key: records::network_key("n1") };
    let mut cluster = api.cluster.clone();
    assert!(cluster.write_report("test", report()).await.is_ok());

    cluster.member = OTHER.parse().expect("an id");

    assert!(cluster.write_report("test", report()).await.is_err());
}
