//! Tests of the schema, and a value with all fields of a kind.

use serde_json::json;

use super::*;
use crate::meta::{kind::Kind, resource::AnyResource};

fn check_gnp(value: Value, spelling: Spelling) -> (Value, Findings) {
    let Value::Object(mut object) = value else { panic!("an object") };
    let findings = check(&mut object, AnyResource::fields(Kind::GlobalNetworkPolicy), spelling);
    (Value::Object(object), findings)
}

fn unknown(unknown: &[UnknownField]) -> Vec<String> {
    unknown.iter().map(UnknownField::path).collect()
}

#[test]
fn fields_are_found_by_path() {
    for path in ["metadata.name", "metadata.labels.role", "spec.order", "spec.ingress"] {
        assert!(Kind::GlobalNetworkPolicy.has_field(path), "{path}");
    }
    for path in ["", "foo", "spec.foo", "spec.order.foo", "spec.ingress.action", "metadata.labels.a.b"] {
        assert!(!Kind::GlobalNetworkPolicy.has_field(path), "{path}");
    }
}

#[test]
fn all_errors_are_reported_with_their_paths() {
    let (_, findings) = check_gnp(
        json!({"kind": "GlobalNetworkPolicy", "metadata": {"name": 1, "labels": {"a": 1}}, "bogus": 1,
            "spec": {"order": "1", "ingress": [{"action": "allow"}, {"protocol": "tcp", "bogus": {}}], "types": "Ingress"}}),
        Spelling::Exact,
    );
    let paths: Vec<&str> = findings.errors.0.iter().map(|error| error.path.as_str()).collect();
    assert_eq!(
        paths,
        [
            "metadata.name",
            "metadata.labels[a]",
            "spec.order",
            "spec.ingress[0].action",
            "spec.ingress[1].protocol",
            "spec.ingress[1].action",
            "spec.types"
        ]
    );
    assert_eq!(unknown(&findings.unknown), ["bogus", "spec.ingress[1].bogus"]);
}

#[test]
fn case_of_field_names_is_corrected_if_allowed() {
    let given = json!({"Kind": "x", "Spec": {"Order": 1, "PREDNAT": true}});
    let (value, findings) = check_gnp(given.clone(), Spelling::AnyCase);
    assert_eq!(value, json!({"kind": "x", "spec": {"order": 1, "preDNAT": true}}));
    assert!(findings.errors.is_empty() && findings.unknown.is_empty());
    let (_, findings) = check_gnp(given, Spelling::Exact);
    assert_eq!(unknown(&findings.unknown), ["Kind", "Spec"]);
}

#[test]
fn same_field_in_upper_and_lower_case_is_a_duplicate() {
    let (_, findings) = check_gnp(json!({"spec": {"order": 1, "Order": 2}}), Spelling::AnyCase);
    assert_eq!(findings.errors.to_string(), "spec.order: Duplicate value: given twice, also as \"Order\"");
}

/// Calls `check` with each shape in these fields.
fn every_shape(fields: Fields, check: &mut impl FnMut(&'static Shape)) {
    fn visit(shape: &'static Shape, check: &mut impl FnMut(&'static Shape)) {
        check(shape);
        match shape {
            Shape::List(item) => visit(item, check),
            Shape::Object(fields) => fields.known().for_each(|field| visit(&field.shape, check)),
            _ => {}
        }
    }
    fields.known().for_each(|field| visit(&field.shape, check));
}

#[test]
fn placeholders_are_valid() {
    for kind in Kind::ALL {
        every_shape(AnyResource::fields(*kind), &mut |shape| {
            let mut value = placeholder(shape);
            let mut checker = Checker { spelling: Spelling::Exact, findings: Findings::default() };
            checker.check_or_replace(&mut value, shape, "placeholder");
            assert_eq!(checker.findings.errors.to_string(), "[]", "{kind}: {value}");
        });
    }
}

/// A value with all possible fields.
fn full(shape: &Shape) -> Value {
    match shape {
        Shape::Any => json!(1),
        Shape::String => json!("text"),
        Shape::Bool => json!(true),
        Shape::Integer(_, max) => json!(max),
        Shape::Number => json!(1.5),
        // The last word that is not another spelling of an earlier one.
        Shape::Enum(words) => {
            json!(words.iter().find(|word| word.eq_ignore_ascii_case(words[words.len() - 1])))
        }
        Shape::NumberOrString(_, example) => serde_json::from_str(example).unwrap(),
        Shape::List(item) => json!([full(item)]),
        Shape::Object(fields) => full_object(*fields),
        Shape::AnyObject | Shape::StringMap => json!({"key": "value"}),
    }
}

pub(crate) fn full_object(fields: Fields) -> Value {
    fields.known().map(|field| (field.name.to_owned(), full(&field.shape))).collect()
}

#[test]
fn types_have_all_fields_of_the_schema() {
    for kind in Kind::ALL {
        let mut value = full_object(AnyResource::fields(*kind));
        value["kind"] = json!(kind.name());
        value["apiVersion"] = json!(kind.api_version());
        let decoded = crate::AnyResource::from_value(value.clone(), crate::Unknown::Refuse).unwrap();
        assert_eq!(decoded.to_value(), value, "{kind}");
    }
}

#[test]
fn null_fields_are_removed() {
    let (value, findings) = check_gnp(
        json!({"metadata": {"labels": {"a": null}}, "spec": {"order": null, "ingress": null}}),
        Spelling::Exact,
    );
    assert_eq!(value, json!({"metadata": {"labels": {"a": ""}}, "spec": {}}));
    assert!(findings.errors.is_empty());
}
