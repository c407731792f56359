//! Tests of trials in the API, without a dataplane.

use std::sync::Arc;
use std::time::{Duration, Instant};

use appliance_agent::trials::in_force::TrialInForce;
use appliance_cluster::access::role::Role;
use appliance_cluster::records::{OPEN_TRIAL, author};
use appliance_registry::open_trial;
use appliance_resources::{Kind, ResourceKey};
use appliance_storage::Key;
use serde_json::{Value, json};

use crate::harness::{Harness, Reply, endpoint, policy};

const TRIALS: &str = "/apis/appliance/v1/trials";

fn object(kind: &str, mut object: Value) -> Value {
    object["apiVersion"] = "projectcalico.org/v3".into();
    object["kind"] = kind.into();
    object
}

fn trial(name: &str, put: Vec<Value>, delete: &[(&str, &str)]) -> Value {
    let delete: Vec<Value> = delete.iter().map(|(kind, name)| json!({"kind": kind, "name": name})).collect();
    json!({"metadata": {"name": name}, "spec": {"duration": "60s", "put": put, "delete": delete}})
}

/// Starts a trial that the host enforces at once.
async fn start(api: &Harness, trial: Value) -> Reply {
    let name = trial["metadata"]["name"].as_str().expect("a name").to_owned();
    let connections = Some(Default::default());
    api.in_force.send_replace(Some(Arc::new(TrialInForce {
        name,
        revision: u64::MAX,
        since: Instant::now(),
        connections,
    })));
    api.post(TRIALS, trial).await
}

/// An admin on a new connection over the network.
fn admin(api: &Harness) -> Harness {
    api.as_role("root", Role::Admin)
}

async fn decide(api: &Harness, name: &str, decision: &str) -> Reply {
    api.merge(&format!("{TRIALS}/{name}"), json!({"spec": {"decision": decision}})).await
}

fn has_open_trial(api: &Harness) -> bool {
    api.registry.reader().get(&Key::from(OPEN_TRIAL)).expect("read").is_some()
}

#[tokio::test]
async fn confirmed_trial_writes_all_objects_in_its_revision() {
    let api = Harness::start_upgraded().await;
    assert_eq!(api.post("hostendpoints", endpoint("old")).await.code, 201);
    let put = vec![
        object("GlobalNetworkPolicy", policy("p", "ops")),
        object("Tier", json!({"metadata": {"name": "ops"}})),
    ];
    let started = start(&api, trial("t", put, &[("HostEndpoint", "old")])).await;
    assert_eq!(started.code, 201, "{}", started.summary());
    let status = started.value()["status"].clone();
    assert_eq!((&status["phase"], &status["startedBy"]), (&json!("Open"), &json!("root")));
    assert_eq!(api.get("globalnetworkpolicies/p").await.code, 404, "a trial writes no objects");
    let old = api.get("hostendpoints/old").await;
    assert_eq!(old.code, 200);
    let warning = "299 - \"this is the stored policy; trial t is open, and changes HostEndpoint(old)\"";
    assert_eq!(old.headers["warning"], warning);
    assert_eq!(api.get("hostendpoints").await.headers["warning"], warning);
    assert!(!api.get("tiers/default").await.headers.contains_key("warning"), "another object");

    let confirmed = decide(&admin(&api), "t", "Confirm").await;
    assert_eq!(confirmed.code, 200, "{}", confirmed.summary());
    assert_eq!(confirmed.value()["status"]["phase"], "Confirmed");
    for path in ["globalnetworkpolicies/p", "tiers/ops"] {
        assert_eq!(api.get(path).await.version(), confirmed.version(), "{path}");
    }
    assert_eq!(api.get("hostendpoints/old").await.code, 404);
    assert!(!has_open_trial(&api));
    let again = decide(&admin(&api), "t", "Confirm").await;
    assert_eq!(
        (again.code, again.version()),
        (200, confirmed.version()),
        "a repeated request changes nothing"
    );
    assert_eq!(decide(&api, "t", "Abort").await.code, 422, "the decision is final");
}

#[tokio::test]
async fn objects_of_a_trial_are_checked_like_those_of_a_transaction() {
    let api = Harness::start_upgraded().await;
    let mut unknown = object("HostEndpoint", endpoint("a"));
    unknown["spec"]["bogus"] = 1.into();
    let put = vec![
        object("GlobalNetworkPolicy", policy("p", "missing")),
        unknown,
        object("HostEndpoint", endpoint("b")),
    ];
    let refused = start(&api, trial("t", put, &[("HostEndpoint", "none")])).await;
    let causes = refused.value()["details"]["causes"].clone();
    let fields: Vec<&str> =
        causes.as_array().expect("causes").iter().map(|cause| cause["field"].as_str().unwrap()).collect();
    assert_eq!(fields, ["spec.put[0].spec.tier", "spec.put[1]", "spec.delete[0]"], "{}", refused.summary());
    for (refused, expected) in [
        (trial("t", vec![object("Node", json!({"metadata": {"name": "n"}}))], &[]), "cannot change Node(n)"),
        (trial("t", vec![json!({"kind": "Bogus"})], &[]), "no kind \"Bogus\""),
        (trial("t", Vec::new(), &[("Tier", "default")]), "The built-in tier default cannot be deleted"),
        (trial("t", Vec::new(), &[]), "must put or delete an object"),
        (trial("t", vec![object("Tier", json!({"metadata": {"name": "default"}}))], &[]), "nothing differs"),
    ] {
        let summary = start(&api, refused).await.summary();
        assert!(summary.contains(expected), "{expected}: {summary}");
    }
    assert!(!has_open_trial(&api));
}

#[tokio::test]
async fn caller_needs_the_permission_for_each_object() {
    let api = Harness::start_upgraded().await;
    let operator = api.as_role("olga", Role::Operator);
    let settings = object(
        "FelixConfiguration",
        json!({"metadata": {"name": "default"}, "spec": {"ipv6Support": false}}),
    );
    assert_eq!(start(&operator, trial("t", vec![settings.clone()], &[])).await.code, 403);
    assert_eq!(
        start(&api.as_role("v", Role::Viewer), trial("t", vec![settings.clone()], &[])).await.code,
        403
    );
    assert_eq!(start(&api, trial("t", vec![settings], &[])).await.code, 201);
}

#[tokio::test]
async fn trial_blocks_only_its_own_objects_and_other_trials() {
    let api = Harness::start_upgraded().await;
    assert_eq!(api.post("hostendpoints", endpoint("a")).await.code, 201);
    let mut changed = object("HostEndpoint", endpoint("a"));
    changed["spec"]["interfaceName"] = "eth1".into();
    assert_eq!(
        start(&api, trial("t", vec![changed, object("HostEndpoint", endpoint("b"))], &[])).await.code,
        201
    );

    let patch = json!({"metadata": {"labels": {"x": "y"}}});
    for refused in [
        api.merge("hostendpoints/a", patch.clone()).await,
        api.delete("hostendpoints/a", json!({})).await,
        api.post("hostendpoints", endpoint("b")).await,
        api.post(
            "/apis/appliance/v1/transactions",
            json!({"operations":
            [{"operation": "create", "object": object("HostEndpoint", endpoint("b"))}]}),
        )
        .await,
    ] {
        assert_eq!(refused.code, 429, "{}", refused.summary());
        assert!(refused.summary().contains("part of trial t of root"), "{}", refused.summary());
        assert_eq!(refused.headers["retry-after"], "10");
    }
    assert_eq!(api.post("hostendpoints", endpoint("c")).await.code, 201, "other objects");
    let second = start(&api, trial("u", vec![object("Tier", json!({"metadata": {"name": "x"}}))], &[])).await;
    assert_eq!(second.code, 409);
    assert!(
        second.summary().contains("trial t of root is open, and ends within 65 s"),
        "{}",
        second.summary()
    );

    assert_eq!(decide(&api, "t", "Abort").await.value()["status"]["phase"], "Aborted");
    assert_eq!(api.merge("hostendpoints/a", patch).await.code, 200);
}

#[tokio::test]
async fn trial_without_a_decision_blocks_nothing_after_its_time() {
    let api = Harness::start_upgraded().await;
    let put = || vec![object("HostEndpoint", endpoint("a"))];
    assert_eq!(start(&api, trial("t", put(), &[])).await.code, 201);
    assert_eq!(api.post("hostendpoints", endpoint("a")).await.code, 429);
    api.registry.trial_clock().advance(Duration::from_secs(65));
    assert_eq!(api.post("hostendpoints", endpoint("a")).await.code, 201, "the next write ends the trial");
    let ended = api.get(&format!("{TRIALS}/t")).await.value()["status"].clone();
    assert_eq!(
        (&ended["phase"], &ended["reason"]),
        (&json!("Expired"), &json!("there was no decision in time"))
    );
    let late = decide(&admin(&api), "t", "Confirm").await;
    assert_eq!(late.code, 409, "{}", late.summary());

    let next = vec![object("HostEndpoint", endpoint("b"))];
    assert_eq!(start(&api, trial("u", next.clone(), &[])).await.code, 201);
    assert_eq!(start(&api, trial("v", next.clone(), &[])).await.code, 409);
    api.registry.trial_clock().advance(Duration::from_secs(65));
    assert_eq!(start(&api, trial("v", next, &[])).await.code, 201, "the next trial ends the old one");
    assert_eq!(api.delete(&format!("{TRIALS}/v"), json!({})).await.code, 200);
    assert!(!has_open_trial(&api), "a deleted trial has ended");
}

#[tokio::test]
async fn confirm_and_expiry_at_once() {
    let api = Harness::start_upgraded().await;
    for (name, confirm_first) in [("a", true), ("b", false)] {
        assert_eq!(
            start(&api, trial(name, vec![object("HostEndpoint", endpoint(name))], &[])).await.code,
            201
        );
        let open = open_trial::read(api.registry.reader()).expect("read").expect("open");
        let expire = async || {
            appliance_registry::write::trial_expiry::expire(&api.registry, &author::node("n1", "test"), &open)
                .await
        };
        if !confirm_first {
            expire().await.expect("ended");
        }
        let confirmed = decide(&admin(&api), name, "Confirm").await;
        assert_eq!(confirmed.code, if confirm_first { 200 } else { 409 }, "{}", confirmed.summary());
        expire().await.expect("the first transaction wins");
        let phase = api.get(&format!("{TRIALS}/{name}")).await.value()["status"]["phase"].clone();
        assert_eq!(phase, if confirm_first { "Confirmed" } else { "Expired" });
        let code = api.get(&format!("hostendpoints/{name}")).await.code;
        assert_eq!(code, if confirm_first { 200 } else { 404 });
    }
}

#[tokio::test]
async fn each_refused_confirmation_says_what_to_do() {
    let api = Harness::start_upgraded().await;
    let early = admin(&api);
    let put = vec![object("HostEndpoint", endpoint("a"))];
    let started = api.post(TRIALS, trial("t", put, &[])).await;
    assert_eq!(started.code, 201, "{}", started.summary());
    let in_advance = api.merge(&format!("{TRIALS}/t"), json!({"spec": {"force": true}})).await.summary();
    assert!(in_advance.contains("only together with the decision"), "{in_advance}");
    let check = async |api: &Harness, expected: &str| {
        let refused = decide(api, "t", "Confirm").await.summary();
        assert!(refused.contains(expected), "{expected}: {refused}");
    };
    check(&admin(&api), "n1 does not enforce the change").await;
    let in_force = |revision, since| {
        let (name, connections) = ("t".to_owned(), Some(Default::default()));
        api.in_force.send_replace(Some(Arc::new(TrialInForce { name, revision, since, connections })));
    };
    let created: u64 = started.version().parse().expect("a revision");
    in_force(created - 1, Instant::now());
    check(&admin(&api), "n1 does not enforce the change").await;
    in_force(created, Instant::now());
    check(&early, "This connection is older than the change. Log in again.").await;
    check(&api.as_role("olga", Role::Operator), "only root or an admin can confirm it").await;
    check(&api, "add --at-console").await;
    let session = async |session: &str| {
        let headers = [("content-type", "application/merge-patch+json"), ("appliance-session", session)];
        api.send("PATCH", &format!("{TRIALS}/t"), &headers, r#"{"spec":{"decision":"Confirm"}}"#).await
    };
    assert!(
        session("192.0.2.1 5 192.0.2.2 22")
            .await
            .summary()
            .contains("does not exist any more. Log in again.")
    );
    assert!(session("x").await.summary().contains("not a value of SSH_CONNECTION"));
    in_force(
        created,
        Instant::now().checked_sub(Duration::from_secs(60)).expect("the host has run for longer"),
    );
    check(&admin(&api), "the time of the trial is over").await;
    in_force(created, Instant::now());
    let confirmed = session("console").await;
    assert_eq!(confirmed.value()["status"]["reason"], "confirmed at the console of the host");
}

#[tokio::test]
async fn needed_tier_deleted_meanwhile() {
    let api = Harness::start_upgraded().await;
    assert_eq!(api.post("tiers", json!({"metadata": {"name": "ops"}})).await.code, 201);
    assert_eq!(
        start(&api, trial("t", vec![object("GlobalNetworkPolicy", policy("p", "ops"))], &[])).await.code,
        201
    );
    let ana = api.as_role("ana", Role::Operator);
    assert_eq!(ana.delete("tiers/ops", json!({})).await.code, 200);
    let refused = decide(&admin(&api), "t", "Confirm").await;
    assert_eq!(refused.code, 409);
    assert!(refused.summary().contains("Tier(ops) was changed by ana in revision"), "{}", refused.summary());
    assert!(has_open_trial(&api), "the operator can still abort it");
}

#[tokio::test]
async fn old_trials_are_deleted() {
    let api = Harness::start_upgraded().await;
    for number in 0..22 {
        let name = format!("t{number:02}");
        assert_eq!(
            start(&api, trial(&name, vec![object("HostEndpoint", endpoint("a"))], &[])).await.code,
            201
        );
        assert_eq!(decide(&api, &name, "Abort").await.code, 200);
    }
    let prefix = Key::from(ResourceKey::prefix(Kind::Trial, None));
    let (_, stored) = api.registry.reader().list(&prefix).expect("read");
    assert_eq!(stored.len(), 20);
    assert!(stored[0].key.as_str().is_some_and(|key| key.ends_with("/t02")));
}

/// The command that confirms a trial has its objects twice, and the log limits the size of a command.
#[tokio::test]
async fn largest_trial_can_be_confirmed() {
    let api = Harness::start_upgraded().await;
    let mut random = 1_u32;
    let mut net = || {
        random = random.wrapping_mul(1_664_525).wrapping_add(1_013_904_223);
        std::net::Ipv4Addr::from(random).to_string()
    };
    let mut set = |number: u32| {
        let nets: Vec<String> = (0..3_450).map(|_| net()).collect();
        object(
            "GlobalNetworkSet",
            json!({"metadata": {"name": format!("s{number}")}, "spec": {"nets": nets}}),
        )
    };
    let put: Vec<Value> = (0..18).map(&mut set).collect();
    let bytes = Value::from(put.clone()).to_string().len();
    assert!((1_000_000..1_048_576).contains(&bytes), "{bytes}");
    let started = start(&api, trial("t", put, &[])).await;
    assert_eq!(started.code, 201, "{}", started.summary());
    let confirmed = decide(&admin(&api), "t", "Confirm").await;
    assert_eq!(confirmed.code, 200, "{}", confirmed.summary());
}
