//! Writes while the `SafetySettings` require a trial.

use appliance_cluster::access::role::Role;
use serde_json::{Value, json};

use crate::harness::{Harness, Reply, endpoint, policy};

const TRANSACTIONS: &str = "/apis/appliance/v1/transactions";
const SETTINGS: &str = "/apis/appliance/v1/safetysettings";

fn transaction(mut policy: Value) -> Value {
    policy["kind"] = "GlobalNetworkPolicy".into();
    policy["apiVersion"] = "projectcalico.org/v3".into();
    json!({"operations": [{"operation": "apply", "object": policy}]})
}

/// Writes the same policy in each way that the API offers.
async fn writes(api: &Harness) -> Vec<Reply> {
    let mut changed = policy("p", "default");
    changed["spec"]["order"] = 7.into();
    vec![
        api.post("globalnetworkpolicies", policy("new", "default")).await,
        api.merge("globalnetworkpolicies/p", json!({"spec": {"order": 5}})).await,
        api.post(TRANSACTIONS, transaction(changed)).await,
        api.delete("globalnetworkpolicies/p", Value::Null).await,
    ]
}

#[tokio::test]
async fn last_finalizer_of_a_node_does_not_delete_its_endpoints_without_a_trial() {
    let api = Harness::start_upgraded().await;
    let mut of_node = endpoint("e");
    of_node["spec"]["node"] = "n9".into();
    (of_node["apiVersion"], of_node["kind"]) = ("projectcalico.org/v3".into(), "HostEndpoint".into());
    assert_eq!(api.post("hostendpoints", of_node.clone()).await.code, 201);
    let metadata = json!({"name": "n9", "finalizers": ["example.com/wait"]});
    assert_eq!(api.post("nodes", json!({"metadata": metadata})).await.code, 201);
    let settings = json!({"metadata": {"name": "default"}, "spec": {"requireTrial": true}});
    assert_eq!(api.post(SETTINGS, settings).await.code, 201);
    assert_eq!(api.delete("nodes/n9", Value::Null).await.code, 403, "the mark cannot be undone");
    let node = json!({"apiVersion": "projectcalico.org/v3", "kind": "Node", "metadata": {"name": "n9"}});
    let operations =
        json!([{"operation": "apply", "object": of_node}, {"operation": "delete", "object": node}]);
    let marked = api.post(TRANSACTIONS, json!({"operations": operations})).await;
    assert_eq!(marked.value()["results"][1]["result"], "deleting", "{}", marked.summary());

    let refused = api.merge("nodes/n9", json!({"metadata": {"finalizers": null}})).await;

    assert_eq!(refused.value()["failure"]["cause"], "TrialRequired", "{}", refused.summary());
    assert_eq!(api.get("hostendpoints/e").await.code, 200);
}

#[tokio::test]
async fn direct_changes_are_refused_if_a_trial_is_required() {
    let api = Harness::start_upgraded().await;
    api.post("globalnetworkpolicies", policy("p", "default")).await;
    let mut of_node = endpoint("e");
    of_node["spec"]["node"] = "n9".into();
    assert_eq!(api.post("hostendpoints", of_node).await.code, 201);
    assert_eq!(api.post("nodes", json!({"metadata": {"name": "n9"}})).await.code, 201);
    let settings = json!({"metadata": {"name": "default"},
        "spec": {"requireTrial": true, "exemptUsers": ["deploy-bot"]}});
    assert_eq!(api.post(SETTINGS, settings).await.code, 201);
    for refused in writes(&api.as_role("ana", Role::Operator)).await {
        assert_eq!(refused.code, 403, "{}", refused.summary());
        assert!(refused.summary().contains("add --confirm 60s"), "{}", refused.summary());
    }
    let unchanged = api.merge("globalnetworkpolicies/p", json!({"spec": {"tier": "default"}})).await;
    assert_eq!(unchanged.code, 200, "{}", unchanged.summary());
    let unchanged = api.post(TRANSACTIONS, transaction(policy("p", "default"))).await;
    assert_eq!(unchanged.value()["results"][0]["result"], "unchanged", "{}", unchanged.summary());
    let with_endpoint = api.delete("nodes/n9", Value::Null).await.summary();
    assert!(with_endpoint.contains("require a trial"), "{with_endpoint}");
    let dry_run = api.post("globalnetworkpolicies?dryRun=All", policy("new", "default")).await;
    assert_eq!(dry_run.code, 201, "{}", dry_run.summary());
    let staged = api.post("stagedglobalnetworkpolicies", policy("staged", "default")).await;
    assert_eq!(staged.code, 201, "{}", staged.summary());
    let staged = json!({"metadata": {"name": "staged"}, "spec": {}});
    let staged = api.post("namespaces/n/stagedkubernetesnetworkpolicies", staged).await;
    assert_eq!(staged.code, 201, "{}", staged.summary());
    for accepted in writes(&api.as_role("deploy-bot", Role::Operator)).await {
        assert!(accepted.code < 300, "{}", accepted.summary());
    }
    let other = json!({"metadata": {"name": "other"}, "spec": {}});
    assert_eq!(api.post(SETTINGS, other).await.code, 422, "there is only one object");
}
