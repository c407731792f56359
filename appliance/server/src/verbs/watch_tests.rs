//! Tests of watches, through the API of a node with a real store.

use std::collections::BTreeMap;

use serde_json::json;

use crate::harness::{Harness, endpoint, policy};
use crate::rng::{Rng, seed};

#[tokio::test]
async fn watch_without_a_version_starts_with_the_state() {
    let api = Harness::start().await;
    let a = api.post("hostendpoints", endpoint("a")).await.version();
    for query in ["watch=1", "watch=true&resourceVersion=0"] {
        let mut events = api.watch(&format!("hostendpoints?{query}")).await;
        assert_eq!(events.summary().await, format!("ADDED a@{a}"), "{query}");
    }
}

#[tokio::test]
async fn removed_member_serves_only_its_own_state() {
    let api = Harness::removed().await;
    let initial = "sendInitialEvents=true&resourceVersionMatch=NotOlderThan";
    for query in ["", "&resourceVersion=7", &format!("&{initial}"), &format!("&{initial}&resourceVersion=0")]
    {
        let refused = api.get(&format!("hostendpoints?watch=1{query}")).await.summary();
        assert!(
            refused.starts_with("503 ServiceUnavailable") && refused.contains("removed"),
            "{query}: {refused}"
        );
    }
    let own = "hostendpoints?watch=1&resourceVersion=0&allowWatchBookmarks=true&timeoutSeconds=1";
    assert_eq!(api.watch(own).await.summary().await, "end", "without a bookmark");
    assert_eq!(api.get("hostendpoints?resourceVersion=0").await.code, 200);
}

#[tokio::test]
async fn each_change_is_sent_once_and_in_order() {
    let api = Harness::start().await;
    let start = api.get("hostendpoints").await.version();
    let mut live = api.watch(&format!("hostendpoints?watch=1&resourceVersion={start}")).await;
    let a = api.post("hostendpoints", endpoint("a")).await.version();
    assert_eq!(live.summary().await, format!("ADDED a@{a}"));
    let patched = api.merge("hostendpoints/a", json!({"metadata": {"labels": {"x": "y"}}})).await.version();
    api.post("tiers", json!({"metadata": {"name": "elsewhere"}, "spec": {"order": 5}})).await;
    api.delete("hostendpoints/a", json!({})).await;
    let gone = api.get("hostendpoints").await.version();
    let mut replayed = api.watch(&format!("hostendpoints?watch=1&resourceVersion={a}")).await;
    for events in [&mut live, &mut replayed] {
        assert_eq!(events.summary().await, format!("MODIFIED a@{patched}"));
        assert_eq!(events.summary().await, format!("DELETED a@{gone}"));
    }
}

#[tokio::test]
async fn object_that_stops_matching_is_deleted_for_the_watcher() {
    let api = Harness::start().await;
    let mut events = api.watch("hostendpoints?watch=1&labelSelector=app%3Dweb").await;
    let a = api.post("hostendpoints", endpoint("a")).await.version();
    assert_eq!(events.summary().await, format!("ADDED a@{a}"));
    let left = api.merge("hostendpoints/a", json!({"metadata": {"labels": {"app": "db"}}})).await.version();
    let event = events.next().await.expect("an event");
    assert_eq!(
        (&event["type"], &event["object"]["metadata"]["resourceVersion"]),
        (&json!("DELETED"), &json!(left))
    );
    assert_eq!(event["object"]["metadata"]["labels"]["app"], "web", "the last state that matched");
    let back = api.merge("hostendpoints/a", json!({"metadata": {"labels": {"app": "web"}}})).await.version();
    assert_eq!(events.summary().await, format!("ADDED a@{back}"));
}

#[tokio::test]
async fn watch_of_one_name_gets_no_other_object() {
    let api = Harness::start().await;
    let mut events = api.watch("hostendpoints?watch=1&fieldSelector=metadata.name%3Da").await;
    api.post("hostendpoints", endpoint("ab")).await;
    let a = api.post("hostendpoints", endpoint("a")).await.version();
    assert_eq!(events.summary().await, format!("ADDED a@{a}"));
}

#[tokio::test]
async fn policies_can_be_watched_by_tier() {
    let api = Harness::start().await;
    api.post("tiers", json!({"metadata": {"name": "ops"}, "spec": {"order": 5}})).await;
    let mut events = api.watch("globalnetworkpolicies?watch=1&fieldSelector=spec.tier%3Dops").await;
    api.post("globalnetworkpolicies", policy("p", "default")).await;
    let moved = api.merge("globalnetworkpolicies/p", json!({"spec": {"tier": "ops"}})).await;
    assert_eq!(moved.code, 200, "{}", moved.summary());
    assert_eq!(events.summary().await, format!("ADDED p@{}", moved.version()));
}

#[tokio::test]
async fn streamed_list_ends_with_a_bookmark() {
    let api = Harness::start().await;
    let a = api.post("hostendpoints", endpoint("a")).await.version();
    let query = "watch=1&sendInitialEvents=true&resourceVersionMatch=NotOlderThan&allowWatchBookmarks=true";
    let mut events = api.watch(&format!("hostendpoints?{query}")).await;
    assert_eq!(events.summary().await, format!("ADDED a@{a}"));
    let end = events.next().await.expect("a bookmark");
    assert_eq!(end["type"], "BOOKMARK");
    assert_eq!(end["object"]["metadata"]["annotations"]["k8s.io/initial-events-end"], "true");
    assert_eq!(end["object"]["metadata"]["resourceVersion"], a);
    let refused = api.get("hostendpoints?watch=1&sendInitialEvents=true").await;
    assert_eq!(refused.code, 422);
}

#[tokio::test]
async fn watch_ends_with_a_bookmark_at_its_timeout() {
    let api = Harness::start().await;
    let now = api.post("tiers", json!({"metadata": {"name": "t"}, "spec": {"order": 5}})).await.version();
    let query = format!("watch=1&resourceVersion={now}&timeoutSeconds=1&allowWatchBookmarks=true");
    let mut events = api.watch(&format!("hostendpoints?{query}")).await;
    assert_eq!(events.summary().await, format!("BOOKMARK @{now}"));
    assert_eq!(events.summary().await, "end");
}

#[tokio::test]
async fn longest_possible_timeout_is_accepted() {
    let api = Harness::start().await;
    let path = format!("hostendpoints?watch=1&timeoutSeconds={}", i64::MAX);
    let mut events = api.watch(&path).await;
    let a = api.post("hostendpoints", endpoint("a")).await.version();
    assert_eq!(events.summary().await, format!("ADDED a@{a}"));
}

#[tokio::test]
async fn shutdown_ends_watches() {
    let api = Harness::start().await;
    let mut events = api.watch("hostendpoints?watch=1").await;
    assert_eq!(api.load.watches(), 1);
    api.shutdown.cancel();
    assert_eq!(events.summary().await, "end");
    drop(events);
    assert_eq!(api.load.watches(), 0);
}

#[tokio::test]
async fn compacted_revision_is_expired() {
    let api = Harness::start().await;
    for name in ["a", "b"] {
        api.post("hostendpoints", endpoint(name)).await;
    }
    let before = api.registry.reader().revision();
    let compact = appliance_storage::Command::Compact { before };
    api.raft.propose(compact.encode()).await.expect("compacts");
    let mut events = api.watch("hostendpoints?watch=1&resourceVersion=1").await;
    let event = events.next().await.expect("an error");
    assert_eq!((&event["type"], &event["object"]["code"]), (&json!("ERROR"), &json!(410)));
    assert_eq!(event["object"]["reason"], "Expired");
    assert_eq!(events.summary().await, "end");
}

#[tokio::test]
async fn watch_from_a_future_revision_waits_for_it() {
    let api = Harness::start().await;
    let future = api.registry.reader().revision().0 + 2;
    let mut events = api.watch(&format!("hostendpoints?watch=1&resourceVersion={future}")).await;
    for name in ["a", "b"] {
        api.post("hostendpoints", endpoint(name)).await;
    }
    let c = api.post("hostendpoints", endpoint("c")).await.version();
    assert_eq!(events.summary().await, format!("ADDED c@{c}"), "a and b are not after the revision");

    let mut events = api.watch("hostendpoints?watch=1&resourceVersion=1000000").await;
    // The clock jumps to the next deadline as soon as all tasks wait.
    tokio::time::pause();
    let event = events.next().await.expect("an error");
    assert_eq!((&event["type"], &event["object"]["code"]), (&json!("ERROR"), &json!(410)));
    assert_eq!(events.summary().await, "end");
}

#[tokio::test]
async fn events_can_be_tables() {
    let api = Harness::start().await;
    api.post("hostendpoints", endpoint("a")).await;
    let accept = [("accept", "application/json;as=Table;v=v1;g=meta.k8s.io")];
    let reply = api.send("GET", "hostendpoints?watch=1&timeoutSeconds=1", &accept, "").await;
    let event = reply.value();
    assert_eq!(event["object"]["kind"], "Table");
    assert_eq!(event["object"]["rows"][0]["cells"], json!(["a", "n1", "eth0"]));
    let yaml = api.send("GET", "hostendpoints?watch=1", &[("accept", "application/yaml")], "").await;
    assert_eq!(yaml.code, 406);
}

async fn change_objects(api: &Harness, seed: u64) {
    let mut rng = Rng::new(seed);
    for _ in 0..40 {
        let path = format!("hostendpoints/e{}", rng.below(4));
        let app = ["web", "db"][usize::try_from(rng.below(2)).expect("small")];
        match rng.below(3) {
            0 => drop(api.post("hostendpoints", endpoint(&path["hostendpoints/".len()..])).await),
            1 => drop(api.merge(&path, json!({"metadata": {"labels": {"app": app}}})).await),
            _ => drop(api.delete(&path, json!({})).await),
        }
    }
}

/// The state of a client that applies each event: name to version.
async fn state_from_events(mut events: crate::harness::Events) -> BTreeMap<String, String> {
    let mut state = BTreeMap::new();
    loop {
        let event = events.next().await.expect("an event");
        let text = |field: &str| event["object"]["metadata"][field].as_str().expect("text").to_owned();
        let (name, version) = (text("name"), text("resourceVersion"));
        let known = match event["type"].as_str() {
            Some("DELETED") => state.remove(&name),
            _ => state.insert(name.clone(), version),
        };
        assert_eq!(known.is_none(), event["type"] == "ADDED", "{event}");
        if name == "last" {
            return state;
        }
    }
}

#[tokio::test]
async fn state_built_from_events_equals_the_list() {
    let api = Harness::start().await;
    let seed = seed();
    let queries = ["", "&labelSelector=app%3Dweb", "&labelSelector=app!%3Ddb", "&labelSelector=app"];
    let open = async |query: &str| api.watch(&format!("hostendpoints?watch=1{query}")).await;
    let mut watches = Vec::new();
    for round in 0..2 {
        for query in queries {
            watches.push((query, open(query).await));
        }
        tokio::join!(change_objects(&api, seed + round), change_objects(&api, seed + round + 100));
    }
    api.post("hostendpoints", endpoint("last")).await;
    for (query, events) in watches {
        let list = api.get(&format!("hostendpoints?{}", query.trim_start_matches('&'))).await.value();
        let items = list["items"].as_array().expect("items").iter();
        let text = |item: &serde_json::Value, field: &str| {
            item["metadata"][field].as_str().expect("text").to_owned()
        };
        let listed: BTreeMap<_, _> = items.map(|i| (text(i, "name"), text(i, "resourceVersion"))).collect();
        assert_eq!(state_from_events(events).await, listed, "{query}");
    }
}
