//! The limit for the cost of network sets, in writes and previews.

use appliance_dataplane::policy::LOOKUP_COST;
use appliance_registry::testing::{costly_policy, with_role};
use serde_json::json;

use crate::harness::Harness;

#[tokio::test]
async fn writes_and_previews_have_the_same_limit() {
    let api = Harness::start_upgraded().await;
    let nets: Vec<String> = (0..LOOKUP_COST).map(|host| format!("10.0.0.{host}/32")).collect();
    for name in 0..100 {
        let set = with_role("GlobalNetworkSet", &format!("s{name}"), &json!({"nets": nets}));
        assert_eq!(api.post("globalnetworksets", set).await.code, 201);
    }
    let large = costly_policy("GlobalNetworkPolicy", 700);
    for (path, body) in [
        ("globalnetworkpolicies", large.clone()),
        ("globalnetworkpolicies?dryRun=All", large.clone()),
        ("stagedglobalnetworkpolicies", costly_policy("StagedGlobalNetworkPolicy", 700)),
        ("/apis/appliance/v1/impacts", json!({"spec": {"objects": [large]}})),
        (
            "/apis/appliance/v1/traces",
            json!({"spec": {"from": "10.0.0.1", "to": "10.0.0.2:80", "objects": [large]}}),
        ),
    ] {
        let refused = api.post(path, body).await.summary();
        assert!(refused.starts_with("400 ") && refused.contains("the limit is 2000000"), "{path}: {refused}");
    }
    assert_eq!(api.post("globalnetworkpolicies", costly_policy("GlobalNetworkPolicy", 500)).await.code, 201);
}
