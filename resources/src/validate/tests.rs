//! Tests with the tables in `testdata/validate`. Each case has all its errors with their exact text. An id that starts
//! with `calico/` names a rule of Calico's own validation. A case that differs on purpose has a comment.

use std::collections::BTreeSet;

use proptest::prelude::*;
use serde_json::{Value, json};

use crate::{
    decode::{DecodeError, Unknown},
    meta::{kind::Kind, resource::AnyResource},
    schema::tests::full_object,
    yaml,
};

const TABLES: &[(&str, &str)] = &[
    ("rule.yaml", include_str!("../../testdata/validate/rule.yaml")),
    ("policy.yaml", include_str!("../../testdata/validate/policy.yaml")),
    ("endpoint.yaml", include_str!("../../testdata/validate/endpoint.yaml")),
    ("other.yaml", include_str!("../../testdata/validate/other.yaml")),
    ("stored.yaml", include_str!("../../testdata/validate/stored.yaml")),
];

/// The cases of all tables.
fn cases() -> Vec<(String, Value)> {
    let mut cases = Vec::new();
    for (file, table) in TABLES {
        let Value::Array(rows) = yaml::to_value(table).unwrap_or_else(|error| panic!("{file}: {error}"))
        else {
            panic!("{file} is a list of cases");
        };
        cases.extend(rows.into_iter().map(|row| (format!("{file}: {}: {row}", row["id"]), row)));
    }
    cases
}

/// The object of a case. A rule is put into an ingress policy, and a spec into an object of its kind.
fn object(case: &Value) -> Value {
    let (kind, mut metadata, spec) = if let Some(rule) = case.get("rule") {
        (Kind::GlobalNetworkPolicy, json!({"name": "p"}), json!({"ingress": [expand(rule)]}))
    } else if let Some(rule) = case.get("egressRule") {
        (Kind::GlobalNetworkPolicy, json!({"name": "p"}), json!({"egress": [expand(rule)]}))
    } else {
        let kind = Kind::from_name(case["kind"].as_str().unwrap_or("HostEndpoint")).unwrap();
        (kind, json!({"name": "default"}), expand(&case["spec"]))
    };
    if let Some(changes) = case.get("metadata") {
        crate::patch::merge(&mut metadata, &expand(changes));
    }
    let mut object = json!({"apiVersion": kind.api_version(), "kind": kind.name(), "metadata": metadata});
    if !spec.is_null() {
        object["spec"] = spec;
    }
    object
}

/// Expands `$repeat: [text, count]` to a long text, and `$times: [value, count]` to a long list.
fn expand(value: &Value) -> Value {
    let count = |pair: &Value| usize::try_from(pair[1].as_u64().unwrap()).unwrap();
    match value {
        Value::Object(members) if members.contains_key("$repeat") => {
            let pair = &members["$repeat"];
            json!(pair[0].as_str().unwrap().repeat(count(pair)))
        }
        Value::Object(members) if members.contains_key("$times") => {
            let pair = &members["$times"];
            // `#` is replaced by the number of the item, so that all items are different.
            let item = |index: usize| {
                let text = pair[0].to_string().replace('#', &index.to_string());
                serde_json::from_str::<Value>(&text).unwrap()
            };
            (0..count(pair)).map(item).collect()
        }
        Value::Object(members) => members.iter().map(|(key, value)| (key.clone(), expand(value))).collect(),
        Value::Array(items) => items.iter().map(expand).collect(),
        other => other.clone(),
    }
}

/// The errors of decoding, or of validation if decoding has none.
fn errors(object: Value) -> Vec<String> {
    match AnyResource::from_value(object, Unknown::Refuse) {
        Ok(mut resource) => {
            resource.set_defaults();
            let errors = resource.validate_write(None).err().unwrap_or_default();
            errors.0.iter().map(ToString::to_string).collect()
        }
        Err(DecodeError::Invalid { errors, .. }) => errors.0.iter().map(ToString::to_string).collect(),
        Err(other) => vec![other.to_string()],
    }
}

#[test]
fn every_case_has_exactly_its_errors() {
    let mut wrong = Vec::new();
    for (name, case) in cases() {
        let expected: Vec<String> =
            serde_json::from_value(case.get("errors").cloned().unwrap_or(json!([]))).unwrap();
        let found = errors(object(&case));
        if found != expected {
            wrong.push(format!("{name}\n  expected {expected:#?}\n  found {found:#?}"));
        }
    }
    assert!(wrong.is_empty(), "{}", wrong.join("\n"));
}

#[test]
fn every_rule_of_calico_has_a_case() {
    let ids: BTreeSet<String> =
        cases().iter().map(|(_, case)| case["id"].as_str().unwrap().to_owned()).collect();
    // Of 99 rules, one has no case here, because it depends on the existing tiers.
    assert_eq!(ids.iter().filter(|id| id.starts_with("calico/")).count(), 98);
}

#[test]
fn valid_objects_are_unchanged_after_storing() {
    for (name, case) in cases().into_iter().filter(|(_, case)| case.get("errors").is_none()) {
        let mut resource = AnyResource::from_value(object(&case), Unknown::Refuse).unwrap();
        resource.set_defaults();
        let stored = resource.to_value();
        let again = AnyResource::from_value(stored.clone(), Unknown::Refuse).unwrap();
        assert_eq!(again, resource, "{name}");
        assert_eq!(again.to_value(), stored, "{name}");
    }
}

/// Puts `odd` at a place in the value that `seed` selects.
fn put_somewhere(value: &mut Value, seed: usize, odd: Value) {
    let parts: Vec<&mut Value> = match value {
        Value::Array(items) => items.iter_mut().collect(),
        Value::Object(members) => members.values_mut().collect(),
        _ => Vec::new(),
    };
    let count = parts.len();
    match parts.into_iter().nth(seed % (count + 1)) {
        Some(part) => put_somewhere(part, seed / (count + 1), odd),
        None => *value = odd,
    }
}

fn odd_value() -> impl Strategy<Value = Value> {
    prop_oneof![
        Just(Value::Null),
        any::<bool>().prop_map(Value::from),
        any::<i64>().prop_map(Value::from),
        any::<f64>().prop_map(Value::from),
        ".{0,12}".prop_map(Value::from),
        "[-a-z0-9.:/*(){}'=! ]{0,12}".prop_map(Value::from),
        Just(json!([])),
        Just(json!({})),
        Just(json!([null, {"a": [1]}])),
    ]
}

proptest! {
    #[test]
    fn validation_does_not_panic_on_random_values(
        kind in prop::sample::select(Kind::ALL),
        odd in prop::collection::vec((any::<usize>(), odd_value()), 1..4),
    ) {
        let mut object = full_object(AnyResource::fields(kind));
        object["kind"] = json!(kind.name());
        object["apiVersion"] = json!(kind.api_version());
        for (seed, value) in odd {
            put_somewhere(&mut object["spec"], seed, value);
        }
        match AnyResource::from_value(object, Unknown::Keep) {
            Ok(mut resource) => {
                resource.set_defaults();
                // The object can be written and read back.
                let again = AnyResource::from_value(resource.to_value(), Unknown::Keep).unwrap();
                prop_assert_eq!(&again, &resource);
                let _ = resource.validate();
            }
            Err(error) => prop_assert!(!error.to_string().is_empty()),
        }
    }
}
