//! Each way to make the same change meets the same guards: each verb, as a dry run and for real, alone and in a transaction.

use appliance_resources::Status;
use appliance_storage::Revision;
use serde_json::{Value, json};

use crate::harness::{Harness, Reply};
use crate::stopped_clock::StoppedClock;

const TRANSACTIONS: &str = "/apis/appliance/v1/transactions";
const POLICIES: &str = "globalnetworkpolicies";
const FINALIZER: &str = "example.com/wait";

#[derive(Clone, Copy, Debug)]
enum Way {
    Create,
    Replace,
    Patch,
    ServerSideApply,
    Delete,
    DeleteCollection,
    Transaction(&'static str),
}

const CREATES: [Way; 4] =
    [Way::Create, Way::ServerSideApply, Way::Transaction("create"), Way::Transaction("apply")];
const UPDATES: [Way; 5] =
    [Way::Replace, Way::Patch, Way::ServerSideApply, Way::Transaction("replace"), Way::Transaction("apply")];
const DELETIONS: [Way; 3] = [Way::Delete, Way::DeleteCollection, Way::Transaction("delete")];

fn object(kind: &str, name: &str, spec: Value) -> Value {
    let is_own = ["PolicyTest", "SafetySettings", "Trial"].contains(&kind);
    let version = if is_own { "appliance/v1" } else { "projectcalico.org/v3" };
    json!({"apiVersion": version, "kind": kind, "metadata": {"name": name}, "spec": spec})
}

fn policy(name: &str, order: u32, action: &str) -> Value {
    object("GlobalNetworkPolicy", name, json!({"order": order, "ingress": [{"action": action}]}))
}

fn endpoint(name: &str, interface: &str) -> Value {
    let spec = json!({"node": "n9", "interfaceName": interface, "expectedIPs": ["10.0.0.9"]});
    object("HostEndpoint", name, spec)
}

fn with_finalizer(mut object: Value) -> Value {
    object["metadata"]["finalizers"] = json!([FINALIZER]);
    object
}

fn revision(api: &Harness) -> Revision {
    api.registry.reader().revision()
}

async fn apply(api: &Harness, objects: &[Value]) {
    let operations = objects.iter().map(|object| json!({"operation": "apply", "object": object}));
    let reply = api.post(TRANSACTIONS, json!({"operations": Vec::from_iter(operations)})).await;
    assert_eq!(reply.code, 200, "{}", reply.summary());
}

/// A cluster whose test requires what the only policy does with port 80 of the endpoint `web`.
///
/// The clock is stopped, because a write waits only half a second for the PolicyTests.
async fn tested(policy: Value) -> (Harness, StoppedClock) {
    let api = Harness::start_upgraded().await;
    let clock = StoppedClock::new();

    let case = json!({"from": {"nets": ["192.0.2.1/32"]}, "to": {"nets": ["10.0.0.9/32"]}, "protocol": "TCP",
        "ports": [80], "expect": policy["spec"]["ingress"][0]["action"]});
    apply(&api, &[endpoint("web", "eth0"), policy, object("PolicyTest", "t", json!({"cases": [case]}))])
        .await;
    (api, clock)
}

async fn write(api: &Harness, way: Way, policy: &Value, dry_run: bool) -> Reply {
    let name = policy["metadata"]["name"].as_str().expect("a name");
    let query = if dry_run { "dryRun=All" } else { "" };
    let (one, all) = (format!("{POLICIES}/{name}?{query}"), format!("{POLICIES}?{query}"));
    match way {
        Way::Create => api.post(&all, policy.clone()).await,
        Way::Replace => {
            let mut policy = policy.clone();
            policy["metadata"]["resourceVersion"] =
                api.get(&format!("{POLICIES}/{name}")).await.version().into();
            api.put(&one, policy).await
        }
        Way::Patch => api.merge(&one, policy.clone()).await,
        Way::ServerSideApply => {
            let headers = [("content-type", "application/apply-patch+yaml")];
            api.send("PATCH", &format!("{one}&fieldManager=m&force=true"), &headers, policy.to_string()).await
        }
        Way::Delete => api.delete(&one, Value::Null).await,
        Way::DeleteCollection => {
            api.delete(&format!("{all}&fieldSelector=metadata.name={name}"), Value::Null).await
        }
        Way::Transaction(operation) => {
            let body = json!({"operations": [{"operation": operation, "object": policy}]});
            api.post(&format!("{TRANSACTIONS}?{query}"), body).await
        }
    }
}

/// Whether a guard lets dry runs pass. `docs/yaml/api.md` lists these.
#[derive(Clone, Copy, PartialEq)]
enum DryRuns {
    Refused,
    Pass,
}

/// Checks that each way is refused with this code and text, and writes nothing.
async fn assert_refused(
    api: &Harness,
    ways: &[Way],
    policy: &Value,
    expected: (u16, &str),
    dry_runs: DryRuns,
) {
    let before = revision(api);
    for way in ways {
        for dry_run in [true, false] {
            let reply = write(api, *way, policy, dry_run).await;
            let context = format!("{way:?}, dry run: {dry_run}: {}", reply.summary());
            if dry_run && dry_runs == DryRuns::Pass {
                assert!(reply.code < 300, "{context}");
            } else {
                assert!(reply.code == expected.0 && reply.summary().contains(expected.1), "{context}");
            }
            assert_eq!(revision(api), before, "{context}");
        }
    }
}

#[tokio::test]
async fn broken_test_refuses_each_way() {
    let (api, _clock) = tested(policy("allow", 10, "Allow")).await;
    for (ways, policy) in [
        (&CREATES[..], policy("deny", 1, "Deny")),
        (&UPDATES, policy("allow", 10, "Deny")),
        (&DELETIONS, policy("allow", 10, "Allow")),
    ] {
        assert_refused(&api, ways, &policy, (422, "the change breaks 1 test case"), DryRuns::Refused).await;
    }
}

#[tokio::test]
async fn admission_refuses_each_way() {
    let api = Harness::start_upgraded().await;
    apply(&api, &[policy("p", 10, "Allow")]).await;
    let mut without_tier = policy("new", 1, "Allow");
    without_tier["spec"]["tier"] = "absent".into();
    assert_refused(&api, &CREATES, &without_tier, (422, "resource does not exist"), DryRuns::Refused).await;
    let creates = [Way::Create, Way::Transaction("create")];
    assert_refused(&api, &creates, &policy("p", 1, "Deny"), (409, "already exists"), DryRuns::Refused).await;
    for (ways, name) in [(&CREATES[..], "new"), (&UPDATES, "p")] {
        let mut invalid = policy(name, 1, "Allow");
        invalid["spec"]["selector"] = "a ==".into();
        assert_refused(&api, ways, &invalid, (422, "spec.selector"), DryRuns::Refused).await;
    }
}

#[tokio::test]
async fn required_trial_refuses_each_real_write() {
    let api = Harness::start_upgraded().await;
    let settings = object("SafetySettings", "default", json!({"requireTrial": true}));
    apply(&api, &[policy("p", 10, "Allow"), settings]).await;
    for (ways, name) in [(&CREATES[..], "new"), (&UPDATES, "p"), (&DELETIONS, "p")] {
        assert_refused(&api, ways, &policy(name, 1, "Deny"), (403, "require a trial"), DryRuns::Pass).await;
    }
}

#[tokio::test]
async fn open_trial_refuses_each_real_write() {
    let api = Harness::start_upgraded().await;
    apply(&api, &[policy("p", 10, "Allow")]).await;
    let spec = json!({"duration": "10m", "put": [policy("p", 11, "Allow"), policy("new", 12, "Allow")]});
    let started = api.post("/apis/appliance/v1/trials", object("Trial", "t", spec)).await;
    assert_eq!(started.code, 201, "{}", started.summary());
    for (ways, name) in [(&CREATES[..], "new"), (&UPDATES, "p"), (&DELETIONS, "p")] {
        assert_refused(&api, ways, &policy(name, 1, "Deny"), (429, "part of trial t"), DryRuns::Pass).await;
    }
}

#[tokio::test]
async fn with_a_finalizer_only_its_removal_breaks_the_test() {
    let allow = with_finalizer(policy("allow", 10, "Allow"));
    for way in DELETIONS {
        let (api, _clock) = tested(allow.clone()).await;
        for dry_run in [true, false] {
            let marked = write(&api, way, &allow, dry_run).await;
            assert_eq!(marked.code, 200, "{way:?}, dry run: {dry_run}: {}", marked.summary());
        }
        let finished = json!({"metadata": {"name": "allow", "finalizers": null}});
        assert_refused(&api, &[Way::Patch], &finished, (422, "breaks 1 test case"), DryRuns::Refused).await;
    }
}

#[tokio::test]
async fn refused_deletion_of_a_node_deletes_none_of_its_endpoints() {
    let (api, _clock) = tested(policy("deny", 10, "Deny")).await;
    // They need several transactions, and `web` is in the last one.
    let mut others =
        Vec::from_iter((0..501).map(|number| endpoint(&format!("e{number}"), &format!("x{number}"))));
    others.push(with_finalizer(endpoint("held", "eth1")));
    for other in &mut others {
        other["spec"]["expectedIPs"] = Value::Null;
    }
    others.push(object("Node", "n9", json!({})));
    apply(&api, &others).await;
    let before = revision(&api);
    for path in ["nodes/n9?dryRun=All", "nodes/n9"] {
        let refused: Status = serde_json::from_value(api.delete(path, Value::Null).await.value()).unwrap();
        assert!(refused.code == 422 && refused.message.contains("breaks 1 test case"), "{refused:?}");
        assert_eq!(revision(&api), before, "{path}");
    }
}

#[tokio::test]
async fn change_cause_is_the_reason_of_each_way() {
    let api = Harness::start_upgraded().await;
    let caused = |name: &str, cause: &str| {
        let mut policy = policy(name, 1, "Allow");
        policy["metadata"]["annotations"] = json!({"kubernetes.io/change-cause": cause});
        policy
    };
    let reason = || api.registry.reader().author(revision(&api)).unwrap().expect("an author").reason;
    let ways = CREATES.into_iter().zip(["a", "b", "c", "d"]).chain(UPDATES.map(|way| (way, "a")));
    for (number, (way, name)) in ways.enumerate() {
        let cause = format!("ticket {number}");
        assert!(write(&api, way, &caused(name, &cause), false).await.code < 300, "{way:?}");
        assert_eq!(reason(), cause, "{way:?}");
    }
    apply(&api, &[caused("x", "one"), caused("y", "two"), caused("z", "one"), caused("b", "ticket 1")]).await;
    assert_eq!(reason(), "one; two");
}

#[tokio::test]
async fn request_that_an_open_trial_has_delayed_can_still_be_repeated() {
    let api = Harness::start_upgraded().await;
    apply(&api, &[policy("p", 10, "Allow")]).await;
    let trial = object("Trial", "t", json!({"duration": "10m", "put": [policy("p", 11, "Allow")]}));
    assert_eq!(api.post("/apis/appliance/v1/trials", trial).await.code, 201);
    let headers = [("appliance-request", "00112233445566778899aabbccddeeff")];
    let delete = async || api.send("DELETE", "globalnetworkpolicies/p", &headers, "").await.code;
    assert_eq!(delete().await, 429);
    assert_eq!(api.delete("/apis/appliance/v1/trials/t", Value::Null).await.code, 200);
    assert_eq!([delete().await, delete().await], [200, 200]);
}
