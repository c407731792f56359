//! Undoes what kubectl does to a manifest before it sends it.
//!
//! kubectl reads YAML 1.1, in which a key `on` without quotes is a boolean, so it sends `spec.on` as `spec.true`. Only requests can
//! have that name. The store and the responses always have `on`.

use serde_json::Value;

use crate::meta::kind::Kind;

/// Where `kubectl apply` without `--server-side` keeps the manifest.
const LAST_APPLIED: &str = "/metadata/annotations/kubectl.kubernetes.io~1last-applied-configuration";

const ON: &str = "on";
const ON_AS_BOOLEAN: &str = "true";

/// The manifest that `kubectl apply` has saved in an object or a patch. It has the nulls that kubectl removes from a new object.
pub fn last_applied(kind: Kind, object: &Value) -> Option<Value> {
    let mut manifest = serde_json::from_str(object.pointer(LAST_APPLIED)?.as_str()?).ok()?;
    restore_on(kind, &mut manifest);
    Some(manifest)
}

/// Renames `spec.true` to `spec.on`. If both have a value, `spec.true` stays an unknown field.
pub fn restore_on(kind: Kind, object: &mut Value) {
    let Some(spec) = object.get_mut("spec").and_then(Value::as_object_mut) else { return };
    let Some(value) = spec.get(ON_AS_BOOLEAN) else { return };

    if kind.has_field("spec.on") && spec.get(ON).is_none_or(Value::is_null) {
        spec.insert(ON.to_owned(), value.clone());
        spec.shift_remove(ON_AS_BOOLEAN);
    }
}

/// Renames `spec.true` to `spec.on` in a merge patch.
pub fn restore_on_in_patch(kind: Kind, patch: &mut Value) {
    // If a user only adds quotes around `on`, `kubectl apply` sends `true: null` and omits the unchanged `on`. Renaming that null would
    // delete `on`, and so open the rule at all interfaces.
    let only_adds_quotes = patch["spec"].get(ON_AS_BOOLEAN) == Some(&Value::Null)
        && last_applied(kind, patch).is_some_and(|manifest| !manifest["spec"][ON].is_null());

    if !only_adds_quotes {
        restore_on(kind, patch);
    }
}

/// Adds `spec.true` to the OpenAPI definition of a kind, because kubectl before 1.25 refuses unknown fields without asking the node.
pub fn declare_on_as_boolean(definition: &mut Value) {
    let Some(properties) = definition.pointer_mut("/properties/spec/properties") else { return };
    let Some(mut property) = properties.get(ON).cloned() else { return };

    property["description"] = "The field on, as kubectl sends it if its key has no quotes.".into();
    properties[ON_AS_BOOLEAN] = property;
}
