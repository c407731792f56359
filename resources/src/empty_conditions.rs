//! Finds the conditions that are present but empty, such as `nets: []`.
//!
//! As in Calico, such a condition counts as omitted, so the object matches more than its author has in mind. Manifests and the
//! API give the same warnings.

use serde_json::Value;

use crate::field_error::{FieldWarning, WARNINGS_MAX};
use crate::meta::kind::Kind;
use crate::meta::resource::AnyResource;
use crate::schema::{Shape, join};

/// The warnings about an object or a merge patch. Decoding removes nulls, so this search must run before it.
pub fn find(kind: Kind, object: &Value) -> Vec<FieldWarning> {
    let mut warnings = Vec::new();
    if let Some(shape) = AnyResource::fields(kind).shape("spec") {
        search(kind, &object["spec"], shape, "spec", &mut warnings);
    }
    warnings
}

fn search(kind: Kind, value: &Value, shape: &Shape, path: &str, warnings: &mut Vec<FieldWarning>) {
    // Most values contain nothing empty. Returning early saves building the paths of their fields.
    if warnings.len() >= WARNINGS_MAX || !contains_empty(value) {
        return;
    }

    match (shape, value) {
        _ if is_empty(value) => {
            warnings.extend(effect(kind, path).map(|effect| warning(path, shape, effect)))
        }
        (Shape::Object(fields), Value::Object(members)) => {
            for (name, member) in members {
                let Some(shape) = fields.shape(name) else { continue };
                search(kind, member, shape, &join(path, name), warnings);
            }
        }
        (Shape::List(shape), Value::Array(items)) if shape.is_nested() => {
            for (index, item) in items.iter().enumerate() {
                search(kind, item, shape, &format!("{path}[{index}]"), warnings);
            }
        }
        _ => {}
    }
}

fn contains_empty(value: &Value) -> bool {
    match value {
        Value::Object(members) => members.values().any(contains_empty),
        Value::Array(items) => items.is_empty() || items.iter().any(contains_empty),
        _ => is_empty(value),
    }
}

fn is_empty(value: &Value) -> bool {
    match value {
        Value::Null => true,
        Value::String(text) => text.trim().is_empty(),
        Value::Array(items) => items.is_empty(),
        _ => false,
    }
}

/// What the field at this path does if it is empty. `None` if the field is no condition.
pub(crate) fn effect(kind: Kind, path: &str) -> Option<&'static str> {
    let (parent, name) = path.rsplit_once('.')?;
    let is_in_rule = kind != Kind::StagedKubernetesNetworkPolicy
        && (parent.starts_with("spec.ingress[") || parent.starts_with("spec.egress["))
        && !path.contains(".metadata");
    let is_in_port = kind == Kind::NatPolicy || parent.starts_with("spec.failsafe");

    Some(match name {
        _ if is_in_rule && name.starts_with("not") => "excludes nothing",
        "nets" | "selector" | "source" | "destination" if is_in_rule => "matches every address",
        "ports" if is_in_rule => "matches every port",
        _ if is_in_rule => "matches every packet",
        "from" | "net" if is_in_port => "matches every address",
        "on" | "interface" if is_in_port => "matches every interface",
        "protocol" if kind == Kind::NatPolicy => "matches both TCP and UDP",
        "selector" | "namespaceSelector" | "serviceAccountSelector"
            if parent == "spec" && kind.has_field("spec.ingress") =>
        {
            "matches every endpoint"
        }
        _ => return None,
    })
}

/// The warning about an empty field with this effect.
pub(crate) fn warning(path: &str, shape: &Shape, effect: &str) -> FieldWarning {
    let what = if matches!(shape, Shape::List(_)) { "has no entries" } else { "has no value" };
    FieldWarning::new(path, format!("{what}, so it {effect}"))
}
