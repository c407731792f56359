//! Tests of `/cluster/` with a real store and Raft log: tokens, credentials and the certificate authority.

use appliance_cluster::access::role::Role;
use appliance_cluster::access::token::JoinToken;
use appliance_cluster::pki::certificate::Certificate;
use appliance_cluster::records::{
    self, CredentialRecord, MemberId, MemberRecord, RemovedRecord, TokenRecord, author, feature_level,
    record_store,
};
use appliance_consensus::transport::member_uri;
use appliance_storage::Op;
use serde_json::{Value, json};
use time::{Duration, OffsetDateTime};

use crate::harness::{Harness, Reply, endpoint};
use crate::stopped_clock::StoppedClock;

/// A cluster with the record of member n1.
pub(super) async fn cluster_of_n1() -> Harness {
    let harness = Harness::start().await;
    let record = MemberRecord {
        peer: vec!["10.0.0.1:2380".to_owned()],
        api: vec!["127.0.0.1:6443".to_owned(), "10.0.0.1:6443".to_owned()],
        version: "0.1.0".to_owned(),
        feature_level: feature_level::FLOOR,
        protocol: appliance_consensus::transport::PROTOCOL,
        ..MemberRecord::new(MemberId(1), "n1", OffsetDateTime::now_utc())
    };
    put(&harness, record_store::put(records::member_key(MemberId(1)), &record).expect("encodes")).await;
    harness
}

async fn put(harness: &Harness, op: Op) {
    let author = author::node("n1", "test");
    harness.cluster.records.txn(author, Vec::new(), vec![op]).await.expect("written");
}

/// Sends a request with a bearer token.
async fn as_bearer(harness: &Harness, method: &str, path: &str, token: &str, body: Value) -> Reply {
    let value = format!("Bearer {token}");
    let body = if body.is_null() { String::new() } else { body.to_string() };
    harness.anonymous().send(method, path, &[("authorization", &value)], body).await
}

/// The revision of the store. The status of raft is published a moment later.
fn revision(harness: &Harness) -> u64 {
    harness.cluster.records.reader().revision().0
}

#[tokio::test]
async fn join_token_is_shown_once_and_stored_as_a_hash() {
    let harness = cluster_of_n1().await;
    let made = harness
        .post(
            "/cluster/tokens",
            json!({"ttlSeconds": 600, "uses": 2, "role": "node", "description": "rack 3"}),
        )
        .await;
    assert_eq!(made.code, 201);
    let made = made.value();
    let text = made["token"].as_str().expect("a token");
    let token: JoinToken = text.parse().expect("well-formed");
    assert_eq!(made["join"], format!("appliance run --join 10.0.0.1:6443 --token {text}"));
    assert_eq!(Some(token.pin.clone()), harness.cluster.keyring.keys().borrow().pin());

    let key = records::token_key(&token.id);
    let record = harness.cluster.records.get_local::<TokenRecord>(&key).expect("read").expect("kept");
    assert_eq!(record.value.check(OffsetDateTime::now_utc(), &token.secret), Ok(()));
    let stored = harness.cluster.records.reader().get(&key).expect("read").expect("kept").value;
    let secret = text.split('.').nth(2).expect("a secret");
    assert!(!String::from_utf8_lossy(&stored).contains(secret), "only the hash is kept");

    let listed = harness.get("/cluster/tokens").await.value();
    let item = &listed["items"][0];
    assert_eq!((item["id"].as_str(), item["usesLeft"].as_u64()), (Some(token.id.as_str()), Some(2)));
    assert_eq!((&item["description"], &item["createdBy"]), (&json!("rack 3"), &json!("root")));
    assert!(item.get("hash").is_none() && item.get("token").is_none(), "{item}");

    let path = format!("/cluster/tokens/{}", token.id);
    assert_eq!(harness.delete(&path, Value::Null).await.summary(), "200");
    let again = harness.delete(&path, Value::Null).await.summary();
    assert_eq!(again, format!("404 NotFound: there is no token {}", token.id));
    assert_eq!(harness.get("/cluster/tokens").await.value(), json!({"items": []}));
}

#[tokio::test]
async fn invalid_token_requests_are_refused() {
    let harness = cluster_of_n1().await;
    let before = revision(&harness);
    for (body, expected) in [
        (json!({"ttlSeconds": 59}), "ttlSeconds: must be between 60 (1m) and 2592000 (30d)"),
        (json!({"ttlSeconds": 2_592_001}), "ttlSeconds: must be between"),
        (json!({"ttlSeconds": -1}), "invalid value"),
        (json!({"uses": 0}), "uses: must be at least 1"),
        (json!({"role": "king"}), "role: \"king\" is not supported"),
        (json!({"description": "x".repeat(257)}), "description: is longer"),
        (json!({"tll": 5}), "unknown field"),
        (json!([]), "the body is not a JSON object"),
    ] {
        let message = harness.post("/cluster/tokens", body).await.summary();
        assert!(message.starts_with("400 BadRequest") && message.contains(expected), "{message}");
    }
    assert_eq!(revision(&harness), before);
    let large = harness.post("/cluster/tokens", json!({"description": "x".repeat(70_000)})).await;
    assert_eq!(large.code, 413);
    let unknown = harness.get("/cluster/nothing").await;
    assert_eq!(unknown.code, 404);
}

/// Only the response contains the token, so an error after the write would leave an unusable token.
#[tokio::test]
async fn failed_request_creates_no_token() {
    let harness = cluster_of_n1().await;
    let unreadable = Op::Put { key: records::member_key(MemberId(1)), value: b"[]".to_vec() };
    put(&harness, unreadable).await;
    let before = revision(&harness);
    assert_eq!(harness.post("/cluster/tokens", json!({})).await.code, 500);
    let credential = json!({"role": "viewer", "kind": "token"});
    assert_eq!(harness.post("/cluster/credentials", credential).await.code, 500);
    assert_eq!(revision(&harness), before);
}

#[tokio::test]
async fn credential_is_issued_only_when_the_server_address_is_known() {
    let harness = Harness::start().await;
    let before = revision(&harness);
    for kind in ["token", "certificate"] {
        let reply = harness.post("/cluster/credentials", json!({"role": "viewer", "kind": kind})).await;
        assert_eq!(reply.code, 503, "{}", reply.summary());
        assert!(reply.headers.contains_key("retry-after"));
    }
    assert_eq!(revision(&harness), before);
}

#[tokio::test]
async fn node_gets_no_member_list() {
    let harness = cluster_of_n1().await;
    let node = harness.as_role("system:node:n1", Role::Node("n1".to_owned()));
    let reply = node.get("/cluster/status").await;
    assert_eq!(
        (reply.code, reply.value()),
        (
            200,
            json!({"cluster": harness.cluster.cluster_id, "quorum": true, "leader": ["0000000000000001", ["10.0.0.1:2380"]]})
        )
    );
    assert!(harness.get("/cluster/status").await.value()["members"].is_array());
}

#[tokio::test]
async fn administration_needs_the_admin_role() {
    let harness = cluster_of_n1().await;
    let node = harness.as_role("system:node:n1", Role::Node("n1".to_owned()));
    let others = [
        ("olga", harness.as_role("olga", Role::Operator)),
        ("vera", harness.as_role("vera", Role::Viewer)),
        ("system:node:n1", node),
    ];
    for (method, path) in [
        ("GET", "/cluster/tokens"),
        ("POST", "/cluster/tokens"),
        ("DELETE", "/cluster/tokens/aa"),
        ("GET", "/cluster/ca"),
        ("POST", "/cluster/ca/rotate"),
        ("GET", "/cluster/credentials"),
        ("POST", "/cluster/credentials"),
        ("DELETE", "/cluster/credentials/aa"),
        ("GET", "/cluster/snapshot"),
    ] {
        for (name, other) in &others {
            let message = other.send(method, path, &[], "").await.summary();
            assert!(
                message.starts_with(&format!("403 Forbidden: User {name:?} cannot")),
                "{path}: {message}"
            );
        }
        assert_eq!(harness.anonymous().send(method, path, &[], "").await.code, 401, "{path}");
    }
}

#[tokio::test]
async fn api_shows_no_secrets() {
    let harness = cluster_of_n1().await;
    harness.post("/cluster/credentials", json!({"role": "admin", "kind": "token"})).await;
    let key = harness.cluster.keyring.keys().borrow().node.key.clone();
    for path in ["/apis/appliance/v1/ca", "/appliance/v1/ca", "/apis/appliance/v1/tokens", "/cluster/ca/key"]
    {
        assert_eq!(harness.get(path).await.code, 404, "{path}");
    }
    let lists =
        ["/apis/appliance/v1/nodereports", "tiers", "/cluster/ca", "/cluster/credentials", "/metrics"];
    for path in lists {
        let body = String::from_utf8_lossy(&harness.get(path).await.body).into_owned();
        for secret in ["PRIVATE", "sealedKey", "\"hash\"", key.lines().nth(1).expect("a line")] {
            assert!(!body.contains(secret), "{path} shows {secret}");
        }
    }
}

#[tokio::test]
async fn bearer_token_authenticates_until_it_is_revoked() {
    let harness = cluster_of_n1().await;
    let asked = json!({"user": "ci", "role": "operator", "ttlSeconds": 3600, "kind": "token"});
    let made = harness.post("/cluster/credentials", asked).await;
    assert_eq!(made.code, 201);
    let made = made.value();
    let (id, token) = (made["id"].as_str().expect("id"), made["token"].as_str().expect("token"));
    assert!(token.starts_with("ab1."), "{token}");
    assert!(made["ca"].as_str().is_some_and(|ca| ca.contains("BEGIN CERTIFICATE")));
    assert_eq!(made["servers"], json!(["https://127.0.0.1:6443", "https://10.0.0.1:6443"]));

    let list = "/apis/projectcalico.org/v3/hostendpoints";
    let created = as_bearer(&harness, "POST", list, token, endpoint("a")).await;
    assert_eq!(created.code, 201);
    let refused = as_bearer(&harness, "GET", "/cluster/tokens", token, Value::Null).await.summary();
    assert!(refused.starts_with("403 Forbidden: User \"ci\""), "{refused}");

    let wrong = format!("{}0", &token[..token.len() - 1]);
    let wrong = if wrong == token { format!("{}1", &token[..token.len() - 1]) } else { wrong };
    for invalid in [wrong.as_str(), "", "ab1", &token.replace("ab1", "at1"), &format!("{token}.x")] {
        assert_eq!(as_bearer(&harness, "GET", list, invalid, Value::Null).await.code, 401, "{invalid}");
    }
    let header = format!("bEARER {token}");
    let accepted = harness.anonymous().send("GET", list, &[("authorization", &header)], "").await;
    assert_eq!(accepted.code, 200);
    let basic = harness.anonymous().send("GET", list, &[("authorization", "Basic eDp5")], "").await;
    assert_eq!(basic.code, 401);

    let items = harness.get("/cluster/credentials").await.value();
    assert_eq!(items["items"][0]["user"], "ci");
    assert_eq!(harness.delete(&format!("/cluster/credentials/{id}"), Value::Null).await.code, 200);
    assert_eq!(
        as_bearer(&harness, "GET", list, token, Value::Null).await.code,
        401,
        "revoked at once on this member"
    );
}

#[tokio::test]
async fn watch_ends_with_its_token_or_certificate() {
    let harness = cluster_of_n1().await;
    let made = harness.post("/cluster/credentials", json!({"role": "viewer", "kind": "token"})).await.value();
    let (id, token) = (made["id"].as_str().expect("id"), made["token"].as_str().expect("token"));
    let bearer = format!("Bearer {token}");
    let path = "hostendpoints?watch=1";
    let mut by_token = harness.anonymous().watch_with(path, &[("authorization", &bearer)]).await;
    let mut by_certificate =
        harness.with_expiry(OffsetDateTime::now_utc() + Duration::seconds(5)).watch(path).await;
    let mut by_long_certificate =
        harness.with_expiry(OffsetDateTime::now_utc() + Duration::DAY).watch(path).await;
    harness.post("hostendpoints", endpoint("a")).await;
    for events in [&mut by_token, &mut by_long_certificate] {
        assert!(events.summary().await.starts_with("ADDED a@"));
    }

    assert_eq!(harness.delete(&format!("/cluster/credentials/{id}"), Value::Null).await.code, 200);
    for events in [&mut by_token, &mut by_certificate] {
        let mut last = events.next().await.expect("a reason");
        while last["type"] == "ADDED" {
            last = events.next().await.expect("a reason");
        }
        assert_eq!((&last["type"], &last["object"]["code"]), (&json!("ERROR"), &json!(401)), "{last}");
        assert_eq!(last["object"]["reason"], "Unauthorized");
        assert_eq!(events.summary().await, "end");
    }
    let ended = harness.with_expiry(OffsetDateTime::now_utc() - Duration::SECOND);
    assert_eq!(ended.get("hostendpoints").await.code, 401, "the certificate has expired");
    harness.post("hostendpoints", endpoint("b")).await;
    assert!(by_long_certificate.summary().await.starts_with("ADDED b@"));
}

#[tokio::test]
async fn bearer_token_expires_and_does_not_replace_a_certificate() {
    let harness = cluster_of_n1().await;
    let made = harness.post("/cluster/credentials", json!({"role": "admin", "kind": "token"})).await.value();
    let (id, token) = (made["id"].as_str().expect("id"), made["token"].as_str().expect("token"));
    let key = records::credential_key(id);
    let stored = harness.cluster.records.get_local::<CredentialRecord>(&key).expect("read").expect("kept");

    let header = format!("Bearer {token}");
    let viewer = harness.as_role("vera", Role::Viewer);
    let reply = viewer.send("GET", "/cluster/tokens", &[("authorization", &header)], "").await;
    assert_eq!(reply.code, 403, "a certificate has priority over a token");

    let expires = OffsetDateTime::now_utc() - Duration::SECOND;
    let record = CredentialRecord { expires, ..stored.value };
    put(&harness, record_store::put(key, &record).expect("encodes")).await;
    assert_eq!(as_bearer(&harness, "GET", "/cluster/tokens", token, Value::Null).await.code, 401);

    let _clock = StoppedClock::new();
    assert_eq!(
        as_bearer(&harness, "GET", "/readyz", token, Value::Null).await.code,
        200,
        "probes need no authentication"
    );
}

#[tokio::test]
async fn certificate_is_issued_for_a_given_or_a_new_key() {
    let harness = cluster_of_n1().await;
    let asked = json!({"user": "olga", "role": "operator", "ttlSeconds": 3600});
    let made = harness.post("/cluster/credentials", asked).await.value();
    let read = Certificate::from_pem(made["certificate"].as_str().expect("PEM")).expect("read");
    assert_eq!(read.common_name, "olga");
    let key = rcgen::KeyPair::from_pem(made["key"].as_str().expect("a key")).expect("PEM");
    assert_eq!(read.public_key, key.public_key_raw());

    let own = rcgen::KeyPair::generate().expect("key");
    let request = rcgen::CertificateParams::new(Vec::new()).expect("params").serialize_request(&own);
    let request = request.expect("request").pem().expect("PEM");
    let made = harness.post("/cluster/credentials", json!({"role": "viewer", "csr": request})).await.value();
    let read = Certificate::from_pem(made["certificate"].as_str().expect("PEM")).expect("read");
    assert_eq!((read.public_key.as_slice(), &made["key"]), (own.public_key_raw(), &Value::Null));

    for (body, expected) in [
        (json!({}), "missing field `role`"),
        (json!({"role": "node"}), "role: \"node\" is not one of admin, operator, viewer"),
        (json!({"role": "admin", "csr": "nonsense"}), "invalid certificate request"),
        (json!({"role": "admin", "csr": "x", "kind": "token"}), "csr: not allowed for a bearer token"),
        (json!({"role": "admin", "user": "system:node:n1"}), "is reserved"),
        (json!({"role": "admin", "user": "root"}), "is reserved"),
        (json!({"role": "admin", "user": "a b"}), "user: must have"),
        (json!({"role": "admin", "user": ""}), "user: must have"),
        (json!({"role": "admin", "ttlSeconds": 99_999_999}), "ttlSeconds"),
        (json!({"role": "admin", "kind": "password"}), "unknown variant"),
    ] {
        let message = harness.post("/cluster/credentials", body).await.summary();
        assert!(message.starts_with("400 BadRequest") && message.contains(expected), "{message}");
    }
}

#[tokio::test]
async fn authority_is_rotated_step_by_step() {
    let harness = cluster_of_n1().await;
    let state = |reply: Reply| {
        let value = reply.value();
        let states: Vec<String> = value["certificates"]
            .as_array()
            .expect("certificates")
            .iter()
            .map(|one| one["state"].as_str().expect("a state").to_owned())
            .collect();
        format!("{} {} {} {}", value["generation"], value["phase"], states.join(","), value["waitingFor"])
    };
    let rotate = async |body: Value| harness.post("/cluster/ca/rotate", body).await;
    assert_eq!(state(harness.get("/cluster/ca").await), r#"1 "stable" current []"#);
    let message = rotate(json!({"finish": true})).await.summary();
    assert_eq!(message, "409 Conflict: no rotation is in progress");

    assert_eq!(state(rotate(json!({})).await), r#"1 "distributing" current,next ["n1"]"#);
    assert_eq!(state(rotate(json!({})).await), r#"1 "distributing" current,next ["n1"]"#, "repeatable");
    let message = rotate(json!({"finish": true})).await.summary();
    assert!(message.starts_with("409 Conflict: the rotation of the CA waits for n1"), "{message}");
    assert_eq!(state(rotate(json!({"force": true})).await), r#"2 "issuing" current,previous ["n1"]"#);
    assert_eq!(state(rotate(json!({"force": true})).await), r#"2 "stable" current,previous ["n1"]"#);
    let message = rotate(json!({})).await.summary();
    assert!(message.starts_with("409 Conflict: the previous rotation is not finished"), "{message}");
    let finished = rotate(json!({"finish": true, "force": true})).await;
    assert_eq!(state(finished), r#"2 "stable" current []"#);
}

#[tokio::test]
async fn certificate_of_a_removed_node_is_not_valid() {
    let harness = cluster_of_n1().await;
    let node = harness.as_role("system:node:gone", Role::Node("gone".to_owned()));
    let own = "/apis/projectcalico.org/v3/nodes/gone";
    assert_eq!(node.get(own).await.code, 404, "authenticated, but there is no such Node");
    let removed = RemovedRecord::new("gone", "root", OffsetDateTime::now_utc());
    put(&harness, record_store::put(records::removed_key(MemberId(7)), &removed).expect("encodes")).await;
    assert_eq!(node.get(own).await.code, 401);
    put(&harness, record_store::put(records::name_key("gone"), &"0000000000000008").expect("encodes")).await;
    assert_eq!(node.get(own).await.code, 404, "a new node has the name");

    // A certificate with a member id is not valid after that member is removed, even if a new member has the same name.
    assert_eq!(node.with_member(member_uri(1, 7)).get(own).await.code, 401, "the removed host");
    assert_eq!(node.with_member(member_uri(1, 8)).get(own).await.code, 404, "the new host");
    let report = "/apis/appliance/v1/nodereports";
    let forged = json!({"metadata": {"name": "gone"}, "status": {"state": "Enforcing", "revision": 1}});
    assert_eq!(node.with_member(member_uri(1, 7)).post(report, forged.clone()).await.code, 401);
    assert_eq!(
        node.with_member(member_uri(1, 8)).post(report, forged).await.code,
        403,
        "the new host is known, but reports are not written"
    );
}

#[tokio::test]
async fn admin_certificate_of_a_removed_member_is_not_valid() {
    let harness = cluster_of_n1().await;
    for id in [MemberId(7), MemberId(8)] {
        let member = MemberRecord::new(id, format!("n{}", id.0), OffsetDateTime::now_utc());
        put(&harness, record_store::put(records::member_key(id), &member).expect("encodes")).await;
    }
    let admin_uri = |member: u64| format!("appliance://{:032x}/admin-of/{member:016x}", 1);
    let (kept, removed) = (harness.with_member(admin_uri(8)), harness.with_member(admin_uri(7)));
    let without_member = harness.with_expiry(tomorrow());
    for admin in [&kept, &removed, &without_member] {
        assert_eq!(admin.get("/cluster/tokens").await.code, 200);
    }
    let mut watch = removed.with_expiry(tomorrow()).watch("hostendpoints?watch=1").await;
    let record = RemovedRecord::new("gone", "root", OffsetDateTime::now_utc());
    put(&harness, record_store::put(records::removed_key(MemberId(7)), &record).expect("encodes")).await;
    for path in ["/cluster/tokens", "/cluster/snapshot", "hostendpoints"] {
        assert_eq!(removed.get(path).await.code, 401, "{path}");
    }
    assert_eq!(watch.summary().await, "ERROR Unauthorized", "the watch ends, too");
    // Certificates of other members stay valid, and so do certificates of an earlier version, which contain no member
    // id.
    for admin in [&kept, &without_member] {
        assert_eq!(admin.get("/cluster/tokens").await.code, 200);
    }
}

fn tomorrow() -> OffsetDateTime {
    OffsetDateTime::now_utc() + Duration::DAY
}

#[tokio::test]
async fn certificate_stays_valid_after_its_member_is_replaced() {
    let harness = cluster_of_n1().await;
    let node = harness.as_role("system:node:n2", Role::Node("n2".to_owned())).with_member(member_uri(1, 7));
    let own = "/apis/projectcalico.org/v3/nodes/n2";
    for (id, successor, code) in [(7, Some(MemberId(8)), 404), (8, Some(MemberId(9)), 404), (9, None, 401)] {
        let removed =
            RemovedRecord { successor, ..RemovedRecord::new("n2", "n2", OffsetDateTime::now_utc()) };
        put(&harness, record_store::put(records::removed_key(MemberId(id)), &removed).expect("encodes"))
            .await;
        assert_eq!(node.get(own).await.code, code, "member {id} is removed");
    }
    // A cycle of replacements is not valid.
    let removed = RemovedRecord {
        successor: Some(MemberId(7)),
        ..RemovedRecord::new("n2", "n2", OffsetDateTime::now_utc())
    };
    put(&harness, record_store::put(records::removed_key(MemberId(9)), &removed).expect("encodes")).await;
    assert_eq!(node.get(own).await.code, 401);
}
