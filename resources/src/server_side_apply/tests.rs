//! Tests of conflicts, removed fields and owners.

use serde_json::json;

use super::*;
use crate::decode::Unknown;

const TIME: &str = "2026-01-01T00:00:00Z";

fn policy(metadata: Value, spec: Value) -> Value {
    json!({"apiVersion": "projectcalico.org/v3", "kind": "GlobalNetworkPolicy", "metadata": metadata, "spec": spec})
}

fn writer(manager: &str) -> Writer<'_> {
    Writer { manager, time: TIME }
}

/// The object as it is stored.
fn stored(applied: Applied) -> AnyResource {
    let mut resource = AnyResource::from_value(applied.object, Unknown::Refuse).unwrap();
    resource.meta_mut().managed_fields = applied.managed;
    resource
}

fn apply_to(
    current: Option<&AnyResource>,
    spec: Value,
    manager: &str,
    force: bool,
) -> Result<AnyResource, Vec<String>> {
    let wanted = policy(json!({"name": "p"}), spec);
    let applied = apply(Kind::GlobalNetworkPolicy, current, &wanted, writer(manager), force);
    applied.map(stored).map_err(|conflicts| {
        conflicts.iter().map(|conflict| format!("{} {}", conflict.manager, conflict.field)).collect()
    })
}

fn spec(resource: &AnyResource) -> Value {
    resource.to_value()["spec"].clone()
}

#[test]
fn field_that_is_not_applied_again_is_removed() {
    let first = apply_to(None, json!({"order": 1, "selector": "a == 'b'"}), "a", false).unwrap();
    let expected = json!({"f:spec": {"f:order": {}, "f:selector": {}}});
    assert_eq!(serde_json::to_value(&first.meta().managed_fields[0].fields).unwrap(), expected);

    let second = apply_to(Some(&first), json!({"order": 2}), "a", false).unwrap();
    assert_eq!(spec(&second), json!({"order": 2}));
    let again = apply_to(Some(&second), json!({"order": 2}), "a", false).unwrap();
    assert_eq!(again, second, "nothing changes");
}

#[test]
fn other_value_for_a_field_of_another_program_is_a_conflict() {
    let first = apply_to(None, json!({"order": 1}), "a", false).unwrap();
    let same = apply_to(Some(&first), json!({"order": 1}), "b", false).unwrap();
    assert_eq!(same.meta().managed_fields.len(), 2, "both own the field");
    assert_eq!(
        apply_to(Some(&same), json!({"order": 2}), "c", false).unwrap_err(),
        ["a .spec.order", "b .spec.order"]
    );

    let forced = apply_to(Some(&same), json!({"order": 2}), "c", true).unwrap();
    let managers: Vec<&str> =
        forced.meta().managed_fields.iter().map(|entry| entry.manager.as_str()).collect();
    assert_eq!((spec(&forced), managers), (json!({"order": 2}), vec!["c"]));
}

#[test]
fn programs_contribute_items_to_a_set_but_replace_rules_as_a_whole() {
    let ingress = json!([{"action": "Allow"}]);
    let first = apply_to(None, json!({"types": ["Ingress"], "ingress": ingress}), "a", false).unwrap();
    let second = apply_to(Some(&first), json!({"types": ["Egress"]}), "b", false).unwrap();
    assert_eq!(spec(&second)["types"], json!(["Ingress", "Egress"]));
    let third = apply_to(Some(&second), json!({"ingress": ingress}), "a", false).unwrap();
    assert_eq!(spec(&third)["types"], json!(["Egress"]));
    let rules = json!({"ingress": [{"action": "Deny"}]});
    assert_eq!(apply_to(Some(&third), rules, "b", false).unwrap_err(), ["a .spec.ingress"]);
}

#[test]
fn fields_of_an_object_without_owners_belong_to_its_creator() {
    let old = AnyResource::from_value(policy(json!({"name": "p"}), json!({"order": 1})), Unknown::Refuse);
    let old = old.unwrap();
    let conflicts = apply_to(Some(&old), json!({"order": 2}), "kubectl", false).unwrap_err();
    assert_eq!(conflicts, ["before-first-apply .spec.order"]);

    // But kubectl owns what it has applied without --server-side.
    let applied = policy(json!({"name": "p"}), json!({"order": 1, "selector": "all()"})).to_string();
    let annotations = json!({"kubectl.kubernetes.io/last-applied-configuration": applied});
    let old =
        policy(json!({"name": "p", "annotations": annotations}), json!({"order": 1, "selector": "all()"}));
    let old = AnyResource::from_value(old, Unknown::Refuse).unwrap();
    let new = apply_to(Some(&old), json!({"order": 2}), "kubectl", false).unwrap();
    assert_eq!(spec(&new), json!({"order": 2}), "the selector is removed");
}

#[test]
fn other_write_takes_over_the_fields_that_it_changes() {
    let old = apply_to(None, json!({"order": 1, "selector": "all()"}), "a", false).unwrap();
    let mut new = old.clone();
    let AnyResource::GlobalNetworkPolicy(policy) = &mut new else { panic!("a policy") };
    policy.spec.order = Some(7.0);
    let managed = update(&old, &new, writer("editor"));
    let fields: Vec<Value> =
        managed.iter().map(|entry| serde_json::to_value(&entry.fields).unwrap()).collect();
    assert_eq!(fields, [json!({"f:spec": {"f:selector": {}}}), json!({"f:spec": {"f:order": {}}})]);
    assert_eq!((managed[1].manager.as_str(), managed[1].operation.as_str()), ("editor", "Update"));
    assert_eq!(update(&old, &old, writer("editor")), old.meta().managed_fields);
}

#[test]
fn large_set_gains_and_loses_many_networks_at_once() {
    let nets = |numbers: std::ops::Range<u32>| -> BTreeSet<String> {
        numbers.map(|number| format!("{}/32", std::net::Ipv4Addr::from(number))).collect()
    };
    let set = |numbers| json!({"apiVersion": "projectcalico.org/v3", "kind": "GlobalNetworkSet", "metadata": {"name": "a"}, "spec": {"nets": nets(numbers)}});
    let writer = Writer { manager: "a", time: "2026-01-01T00:00:00Z" };
    let first = super::apply(Kind::GlobalNetworkSet, None, &set(0..10_000), writer, false).unwrap();
    let mut stored = AnyResource::from_value(first.object, Unknown::Refuse).unwrap();
    stored.meta_mut().managed_fields = first.managed;
    let second =
        super::apply(Kind::GlobalNetworkSet, Some(&stored), &set(5_000..15_000), writer, false).unwrap();
    let mut found: Vec<String> = serde_json::from_value(second.object["spec"]["nets"].clone()).unwrap();
    found.sort();
    assert!(found.iter().eq(&nets(5_000..15_000)));
}
