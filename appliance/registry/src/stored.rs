//! Decodes stored objects for enforcement and for the evaluator, also those that another version wrote.

use appliance_resources::blocks::BLOCK;
use appliance_resources::{AnyResource, DecodeError, FieldErrors, Kind, Labels, ResourceKey, Unknown};
use appliance_storage::Key;
use serde::Deserialize;
use serde_json::Value;

/// The prefix of all Calico resources. Our own kinds have another prefix.
pub const POLICY_PREFIX: &str = "/calico/resources/v3/projectcalico.org/";

/// Why a record could not be decoded.
#[derive(Debug, thiserror::Error)]
pub enum Unreadable {
    #[error("cannot be read from the store: {0}")]
    Json(serde_json::Error),
    #[error("Validation failed: {0}")]
    Resource(String),
}

#[cfg(test)]
thread_local! {
    /// The records that this thread has decoded.
    pub(crate) static DECODED: std::cell::Cell<usize> = const { std::cell::Cell::new(0) };
}

/// Decodes a record, and sets defaults that older versions did not know.
pub fn decode(key: &ResourceKey, value: &[u8]) -> Result<AnyResource, Unreadable> {
    #[cfg(test)]
    DECODED.set(DECODED.get() + 1);

    let mut resource = match AnyResource::from_stored(key.kind, value) {
        Some(resource) => resource,
        None => decode_any(value)?,
    };
    if resource.key() != *key {
        return Err(Unreadable::Resource(format!("the record describes {}", resource.key())));
    }
    resource.set_defaults();
    Ok(resource)
}

fn decode_any(value: &[u8]) -> Result<AnyResource, Unreadable> {
    let object = serde_json::from_slice(value).map_err(Unreadable::Json)?;
    let decoded = AnyResource::from_value(object, Unknown::Keep).or_else(|error| match &error {
        DecodeError::Invalid { errors, .. } => readable_part(value, errors).ok_or(error),
        _ => Err(error),
    });
    decoded.map_err(|error| Unreadable::Resource(error.to_string()))
}

/// Decodes an object that is not in the store, and sets the same defaults.
pub fn decode_unstored(object: Value) -> Result<AnyResource, String> {
    let mut resource = AnyResource::from_value(object, Unknown::Keep).map_err(|error| error.to_string())?;
    resource.set_defaults();
    Ok(resource)
}

/// Salvages an object whose spec has values that this version cannot read, for example because a newer version wrote them.
///
/// The fields with such values are removed. That alone could leave endpoints more open than intended, so an unknown field is added in their
/// place, which closes the endpoints that depend on the object. A policy that loses its selector applies to all endpoints.
fn readable_part(value: &[u8], errors: &FieldErrors) -> Option<AnyResource> {
    let mut object: Value = serde_json::from_slice(value).ok()?;
    let spec = object.get_mut("spec")?.as_object_mut()?;
    let paths: Vec<&str> =
        errors.0.iter().map(|error| error.path.strip_prefix("spec.")).collect::<Option<_>>()?;

    // Remove each field of the spec that contains an error: `ingress` for the path `ingress[0].action`.
    spec.retain(|name, _| !paths.iter().any(|path| path.split(['.', '[']).next() == Some(name)));

    // Name the unknown field after the first error. A plain name gets a suffix, because it would be a known field.
    let first = paths.first()?;
    let unknown =
        if first.contains(['.', '[']) { (*first).to_owned() } else { format!("{first} with this value") };
    spec.insert(unknown, Value::Null);
    AnyResource::from_value(object, Unknown::Keep).ok()
}

/// The common beginning of the keys of a kind, in all namespaces.
pub(crate) fn prefix(kind: Kind) -> Key {
    Key::from(ResourceKey::prefix(kind, None))
}

/// The prefixes of all objects that the hosts enforce.
pub fn enforced_prefixes() -> [Key; 3] {
    [Key::from(POLICY_PREFIX), prefix(Kind::ClusterAccess), prefix(Kind::NatPolicy)]
}

/// Whether a key has one of the [`enforced_prefixes`].
pub fn is_enforced(key: &Key) -> bool {
    key.as_bytes().starts_with(POLICY_PREFIX.as_bytes())
        || key
            .as_str()
            .and_then(ResourceKey::parse)
            .is_some_and(|key| matches!(key.kind, Kind::ClusterAccess | Kind::NatPolicy))
}

/// Decodes a record if it is a block. Other network sets can be large, so they are not decoded.
pub fn with_block_label(key: &Key, value: &[u8]) -> Option<AnyResource> {
    if !is_block(key, value) {
        return None;
    }
    decode(&ResourceKey::parse(key.as_str()?)?, value).ok()
}

/// Whether a record is a block. Only its labels are decoded, because a block can have very many networks.
pub(crate) fn is_block(key: &Key, value: &[u8]) -> bool {
    #[derive(Deserialize)]
    struct Set {
        metadata: Metadata,
    }
    #[derive(Deserialize)]
    struct Metadata {
        #[serde(default)]
        labels: Labels,
    }

    // Most objects need not be parsed.
    if !str::from_utf8(value).is_ok_and(|text| text.contains(BLOCK)) {
        return false;
    }

    let kind = key.as_str().and_then(ResourceKey::parse).map(|key| key.kind);
    kind == Some(Kind::GlobalNetworkSet)
        && serde_json::from_slice::<Set>(value).is_ok_and(|set| set.metadata.labels.contains_key(BLOCK))
}

#[cfg(test)]
mod tests {
    use appliance_resources::Kind;
    use serde_json::json;

    use super::*;

    #[test]
    fn policy_with_a_value_of_a_newer_version_selects_its_endpoints() {
        let global = ResourceKey::global(Kind::GlobalNetworkPolicy, "p");
        let namespaced = ResourceKey::namespaced(Kind::NetworkPolicy, "prod", "p");
        for (key, on_forward) in [(global, json!(true)), (namespaced, Value::Null)] {
            let metadata = json!({"name": key.name, "namespace": key.namespace});
            let policy = |spec| json!({"apiVersion": "projectcalico.org/v3", "kind": key.kind.name(), "metadata": metadata, "spec": spec});
            let decode = |value: Value| decode(&key, value.to_string().as_bytes());
            let rules = json!([{"action": "Reject"}]);
            let newer = json!({"selector": "a == 'b'", "applyOnForward": on_forward, "ingress": rules});
            let resource = decode(policy(newer)).expect("a policy");
            assert!(resource.meta().unknown_fields.in_spec().join(" ").ends_with("spec.ingress[0].action"));
            let spec = resource.policy().expect("a policy");
            assert_eq!(spec.selector, "a == 'b'");
            assert_eq!(spec.apply_on_forward, on_forward == true);
            let everywhere = decode(policy(json!({"selector": 7, "ingress": rules}))).expect("a policy");
            assert!(!everywhere.meta().unknown_fields.in_spec().is_empty(), "it cannot be enforced");
            assert_eq!(everywhere.policy().expect("a policy").selector, "");
        }
    }
}
