//! The work for the warnings of a write must not grow with the objects that earlier writes have stored.

use appliance_cluster::records::author;
use appliance_resources::{Kind, ResourceKey};
use serde_json::{Value, json};

use super::decoded::DECODED;
use super::objects::Objects;
use super::policy_order::POLICIES_MAX;
use super::selectors::{self, Matcher};
use super::{Kept, SshPorts, Written, after_write, overridden_rules};
use crate::options::DeleteOptions;
use crate::testing::TestRegistry;
use crate::write::Write;

async fn write(node: &TestRegistry, kept: &Kept, kind: Kind, name: &str, spec: Value) -> Vec<String> {
    node.put(kind.name(), name, spec).await;
    warnings(node, kept, kind, name)
}

fn warnings(node: &TestRegistry, kept: &Kept, kind: Kind, name: &str) -> Vec<String> {
    after_write(
        node.registry.reader(),
        kept,
        &[],
        &[ResourceKey::global(kind, name)],
        &SshPorts { node: "n1", ports: Vec::new() },
    )
    .iter()
    .map(ToString::to_string)
    .collect()
}

fn from_all(port: usize) -> Value {
    let rule = json!({"action": "Allow", "protocol": "TCP", "source": {"selector": "all()"}, "destination": {"ports": [port]}});
    json!({"ingress": [rule]})
}

#[tokio::test]
async fn write_decodes_as_many_objects_after_many_writes_as_after_few() {
    let (node, kept) = (TestRegistry::start().await, Kept::default());
    let mut decoded = Vec::new();
    for number in 0..30 {
        let name = format!("o{number}");
        DECODED.set(0);
        write(&node, &kept, Kind::HostEndpoint, &name, json!({"node": "n1", "interfaceName": name})).await;
        write(&node, &kept, Kind::GlobalNetworkSet, &name, json!({"nets": [format!("10.0.{number}.0/24")]}))
            .await;
        write(&node, &kept, Kind::GlobalNetworkPolicy, &name, from_all(1_000 + number)).await;
        decoded.push(DECODED.get());
    }
    assert!(decoded[2] > 0 && decoded[2..].iter().all(|count| *count == decoded[2]), "{decoded:?}");
}

#[tokio::test]
async fn policy_is_compared_only_with_the_sets_that_have_its_label() {
    let node = TestRegistry::start().await;
    let kept = Kept::default();
    let key = ResourceKey::global(Kind::GlobalNetworkPolicy, "p");
    let check = || {
        let objects = Objects::new(node.registry.reader(), &[]).with_decoded(&kept.labelled);
        let matcher = Matcher::new(&objects);
        (selectors::check(&objects, &Written([&key].into()), &matcher).len(), matcher.comparisons())
    };
    let put_set = async |number: usize, label: usize| {
        let metadata = json!({"name": format!("s{number:02}"), "labels": {"set": label.to_string()}});
        let spec = json!({"nets": ["10.0.0.0/8"]});
        node.put_object(json!({"apiVersion": "projectcalico.org/v3", "kind": "GlobalNetworkSet", "metadata": metadata, "spec": spec})).await;
    };

    node.put("HostEndpoint", "e", json!({"node": "n1", "interfaceName": "eth0"})).await;
    for number in 0..20 {
        put_set(number, number).await;
    }
    let rule = json!({"action": "Allow", "source": {"selector": "set == '19'"}});
    node.put("GlobalNetworkPolicy", "p", json!({"ingress": [rule]})).await;
    assert_eq!(check(), (0, 2), "no warning, after one comparison with the endpoint and one with a set");

    put_set(19, 0).await;
    assert_eq!(check().0, 1, "the set has lost the label");
    put_set(3, 19).await;
    assert_eq!(check(), (0, 2));
}

#[tokio::test]
async fn kept_objects_follow_changes_and_deletions() {
    let (node, kept) = (TestRegistry::start().await, Kept::default());
    let lacks_source = || {
        warnings(&node, &kept, Kind::GlobalNetworkPolicy, "p")
            .iter()
            .any(|text| text.contains("matches no packet"))
    };
    node.put("HostEndpoint", "e", json!({"node": "n1", "interfaceName": "eth0"})).await;
    node.put("GlobalNetworkPolicy", "p", from_all(80)).await;
    assert!(lacks_source());
    for (nets, is_lacking) in
        [(json!(["10.0.0.0/8"]), false), (json!([]), true), (json!(["10.0.0.0/8"]), false)]
    {
        node.put("GlobalNetworkSet", "s", json!({"nets": nets})).await;
        assert_eq!(lacks_source(), is_lacking, "{nets}");
    }
    let key = ResourceKey::global(Kind::GlobalNetworkSet, "s");
    Write::by_node(&node.registry, author::node("n1", ""))
        .delete(&key, &DeleteOptions::default())
        .await
        .unwrap();
    assert!(lacks_source());
}

#[tokio::test]
async fn comparison_of_policies_decodes_each_once_and_ends_at_its_limit() {
    let node = TestRegistry::start().await;
    let kept = Kept::default();
    let decoded_for = async |number: usize| {
        let key = ResourceKey::global(Kind::GlobalNetworkPolicy, format!("p{number}"));
        node.put(key.kind.name(), &key.name, from_all(1_000 + number)).await;

        DECODED.set(0);
        overridden_rules(node.registry.reader(), &kept, &[], &[key]);
        DECODED.get()
    };

    for number in 0..POLICIES_MAX {
        assert_eq!(decoded_for(number).await, 1);
    }
    assert_eq!(decoded_for(POLICIES_MAX).await, 0);
}
