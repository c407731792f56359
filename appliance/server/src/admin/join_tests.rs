//! Tests of `POST /cluster/join` with a real store and Raft log.

use appliance_cluster::access::role::Role;
use appliance_cluster::pki::certificate::Certificate;
use appliance_cluster::records::{
    self, JOIN_PROTOCOL, MEMBERS, MemberId, MemberRecord, RemovedRecord, author, feature_level, record_store,
};
use appliance_consensus::transport::member_uri;
use serde_json::{Value, json};

use crate::harness::{Harness, Reply};

/// A host that joins.
pub(super) struct Host {
    name: &'static str,
    member: &'static str,
    csr: String,
}

impl Host {
    pub(super) fn new(name: &'static str, member: &'static str) -> Host {
        let key = rcgen::KeyPair::generate().expect("a key");
        let request = rcgen::CertificateParams::default().serialize_request(&key).expect("a request");
        Host { name, member, csr: request.pem().expect("PEM") }
    }

    pub(super) fn request(&self, token: &str) -> Value {
        json!({
            "token": token, "member": self.member, "name": self.name, "csr": self.csr,
            "adminCsr": self.csr, "featureLevel": feature_level::FLOOR,
            "peer": ["10.0.0.9:2380"], "api": ["10.0.0.9:6443"], "version": "0.1.0", "protocol": JOIN_PROTOCOL,
            "nowMs": author::now_ms(),
        })
    }

    /// The request of a member that lost its data and joins again.
    pub(super) fn replacement_of(&self, old: &str) -> Value {
        let mut request = self.request("");
        request["replaces"] = json!(old);
        request
    }

    pub(super) async fn join(&self, api: &Harness, token: &str) -> Reply {
        api.anonymous().post("/cluster/join", self.request(token)).await
    }
}

pub(super) async fn token(api: &Harness, body: Value) -> String {
    let made = api.post("/cluster/tokens", body).await;
    assert_eq!(made.code, 201, "{}", made.summary());
    made.value()["token"].as_str().expect("a token").to_owned()
}

fn members(api: &Harness) -> Vec<(String, String)> {
    let found = api.cluster.records.list_local::<MemberRecord>(MEMBERS).expect("read");
    found.into_iter().map(|member| (member.value.id.to_string(), member.value.name)).collect()
}

#[tokio::test]
async fn join_adds_a_member_and_can_be_repeated() {
    let api = Harness::start().await;
    let token = token(&api, json!({"uses": 1})).await;
    let host = Host::new("n2", "00000000000000ff");

    let first = host.join(&api, &token).await;
    assert_eq!(first.code, 200, "{}", first.summary());
    let answer = first.value();
    assert_eq!(answer["cluster"], api.cluster.cluster_id.as_str());
    let certificate = Certificate::from_pem(answer["certificate"].as_str().expect("PEM")).expect("readable");
    assert_eq!(certificate.uris.len(), 1);
    assert!(certificate.uris[0].ends_with("/00000000000000ff"), "{:?}", certificate.uris);

    assert_eq!(members(&api), [("00000000000000ff".to_owned(), "n2".to_owned())]);

    // If the response was lost, the same request gets the same response, although the token is used up.
    let again = host.join(&api, &token).await;
    assert_eq!(again.code, 200, "{}", again.summary());
    assert_eq!(again.value()["members"], answer["members"]);
    assert_eq!(members(&api).len(), 1);

    let other = Host::new("n3", "0000000000000033").join(&api, &token).await;
    assert!(other.code == 403 && other.summary().contains("used up, by n2"), "{}", other.summary());
}

#[tokio::test]
async fn refused_join_has_a_reason_and_no_effect() {
    let api = Harness::start().await;
    let token = token(&api, json!({})).await;
    assert_eq!(Host::new("n2", "00000000000000ff").join(&api, &token).await.code, 200);
    let before = members(&api);

    let pin = token.rsplit('.').next().expect("a pin");
    let wrong = format!("at1.0000000000.{}.{pin}", "0".repeat(32));
    for (name, member, token, code, expected) in [
        ("n3", "0000000000000033", wrong.as_str(), 401, "not valid"),
        ("n3", "0000000000000033", "nonsense", 401, "not valid"),
        ("n2", "0000000000000033", token.as_str(), 409, "belongs to member 00000000000000ff;"),
        ("n3", "00000000000000ff", token.as_str(), 409, "has another key or name"),
    ] {
        let reply = Host::new(name, member).join(&api, token).await;
        assert!(reply.code == code && reply.summary().contains(expected), "{}", reply.summary());
    }
    let mut invalid = Host::new("n3", "0000000000000033").request(&token);
    invalid["csr"] = json!("no request");
    let reply = api.anonymous().post("/cluster/join", invalid).await;
    assert_eq!(reply.code, 400, "{}", reply.summary());

    // Only the certificate of the old member allows its replacement.
    let replacement = Host::new("n2", "0000000000000044").replacement_of("00000000000000ff");
    let reply = api.anonymous().post("/cluster/join", replacement).await;
    assert!(
        reply.code == 403 && reply.summary().contains("has no certificate of member"),
        "{}",
        reply.summary()
    );
    assert_eq!(members(&api), before);
}

#[tokio::test]
async fn removed_member_id_cannot_join_again() {
    let api = Harness::start().await;
    let token = token(&api, json!({})).await;
    let host = Host::new("n2", "00000000000000ff");
    assert_eq!(host.join(&api, &token).await.code, 200);

    assert_eq!(api.delete("/cluster/members/nobody", Value::Null).await.code, 404);
    let removed = api.delete("/cluster/members/n2", Value::Null).await;
    assert_eq!(removed.code, 200, "{}", removed.summary());
    assert_eq!(members(&api), []);
    api.raft.wait_status(|status| status.learners.is_empty()).await.expect("raft runs");

    let again = host.join(&api, &token).await;
    assert!(again.code == 409 && again.summary().contains("has removed member"), "{}", again.summary());
    let new = Host::new("n2", "0000000000000044").join(&api, &token).await;
    assert_eq!(new.code, 200, "the name can be used again: {}", new.summary());
}

#[tokio::test]
async fn status_lists_members_and_healthy_cluster_refuses_recovery() {
    let api = Harness::start().await;
    let status = api.get("/cluster/status").await.value();
    assert_eq!((&status["quorum"], &status["leader"]), (&json!(true), &json!("0000000000000001")));
    assert_eq!(status["members"][0]["role"], "voter");

    let reseed = api.post("/cluster/reseed", json!({})).await;
    assert!(reseed.code == 409 && reseed.summary().contains("the only copy"), "{}", reseed.summary());
    for (body, expected) in [
        (json!({"cluster": "other"}), "must contain the id"),
        (json!({"cluster": api.cluster.cluster_id}), "has a quorum"),
    ] {
        let recover = api.post("/cluster/recover", body).await;
        assert!(recover.code == 409 && recover.summary().contains(expected), "{}", recover.summary());
    }
}

/// A client with the certificate of a member.
fn as_member(api: &Harness, name: &str, member: u64) -> Harness {
    api.as_role(&format!("system:node:{name}"), Role::Node(name.to_owned()))
        .with_member(member_uri(1, member))
}

async fn change_record(api: &Harness, member: u64, change: impl Fn(&mut MemberRecord)) {
    let key = records::member_key(MemberId(member));
    let found = api.cluster.records.list_local::<MemberRecord>(MEMBERS).expect("read");
    let mut record = found.into_iter().find(|found| found.key == key).expect("a member").value;
    change(&mut record);
    let put = record_store::put(key, &record).expect("encodes");
    let author = author::node("n1", "test");
    api.cluster.records.txn(author, Vec::new(), vec![put]).await.expect("written");
}

#[tokio::test]
async fn removed_member_cannot_rejoin_with_its_certificate() {
    let api = Harness::start().await;
    let token = token(&api, json!({})).await;
    assert_eq!(Host::new("n2", "00000000000000ff").join(&api, &token).await.code, 200);
    let member = as_member(&api, "n2", 0xff);
    let replacement = Host::new("n2", "0000000000000044");

    // The removal has begun, but is not finished.
    change_record(&api, 0xff, |record| record.leaving = true).await;
    let reply = member.post("/cluster/join", replacement.replacement_of("00000000000000ff")).await;
    assert!(reply.code == 403 && reply.summary().contains("has removed member"), "{}", reply.summary());
    assert_eq!(members(&api), [("00000000000000ff".to_owned(), "n2".to_owned())]);

    // The removal is applied after the certificate was checked, and the name still belongs to the removed member.
    assert_eq!(api.delete("/cluster/members/n2", Value::Null).await.code, 200);
    let author = author::node("n1", "test");
    let name_record = record_store::put(records::name_key("n2"), &"00000000000000ff").expect("encodes");
    api.cluster.records.txn(author, Vec::new(), vec![name_record]).await.expect("written");
    let join_service = &api.api.join_service;
    let body = replacement.replacement_of("00000000000000ff").to_string();
    let now = time::OffsetDateTime::now_utc();
    let refusal = join_service.join(member.caller(), body.as_bytes(), now).await;
    let refusal = refusal.map(|_| ()).expect_err("refused").to_string();
    assert!(refusal.contains("has removed member"), "{refusal}");
    assert_eq!(members(&api), []);
}

#[tokio::test]
async fn member_that_lost_its_data_rejoins_and_can_repeat_the_request() {
    let api = Harness::start().await;
    let token = token(&api, json!({})).await;
    assert_eq!(Host::new("n2", "00000000000000ff").join(&api, &token).await.code, 200);
    let member = as_member(&api, "n2", 0xff);
    let replacement = Host::new("n2", "0000000000000044");
    change_record(&api, 0xff, |record| record.demoted = true).await;
    let request = || replacement.replacement_of("00000000000000ff");
    let first = member.post("/cluster/join", request()).await;
    assert_eq!(first.code, 200, "{}", first.summary());
    assert_eq!(members(&api), [("0000000000000044".to_owned(), "n2".to_owned())]);
    let records = api.cluster.records.list_local::<MemberRecord>(MEMBERS).expect("read");
    assert!(records[0].value.demoted, "an operator has demoted this host");
    // The response was lost, so the node repeats the request with the certificate of the replaced member.
    for removed_by_old_version in [false, true] {
        if removed_by_old_version {
            let (key, by) = (records::removed_key(MemberId(0xff)), "member 0000000000000044".to_owned());
            let at = records::whole_seconds(time::OffsetDateTime::now_utc());
            let old = RemovedRecord::new("n2", by, at);
            let put = record_store::put(key, &old).expect("encodes");
            let author = author::node("n1", "test");
            api.cluster.records.txn(author, Vec::new(), vec![put]).await.expect("written");
        }
        let again = member.post("/cluster/join", request()).await;
        assert_eq!(again.code, 200, "{}", again.summary());
        assert_eq!(members(&api).len(), 1);
    }
    // A request with another key is refused, although the certificate is valid.
    let other_key = Host::new("n2", "0000000000000044").replacement_of("00000000000000ff");
    assert_eq!(member.post("/cluster/join", other_key).await.code, 409);
}
