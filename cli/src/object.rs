//! Helpers for API objects in the form of `serde_json::Value`. They read fields, choose the namespace, and decide which metadata a request,
//! an update, an export or a comparison contains.
//!
//! All commands use these functions, so that `apply`, `replace`, `label`, `patch` and `diff` treat every field alike.

use appliance_resources::{Kind, ResourceKey};
use serde_json::{Map, Value, json};

/// The namespace if neither the manifest nor the command line names one.
const DEFAULT_NAMESPACE: &str = "default";
/// Metadata that a manifest can set. The rest is accepted and ignored, as in calicoctl.
const WRITABLE: [&str; 5] = ["name", "namespace", "labels", "annotations", "resourceVersion"];
/// Metadata that an update takes from the manifest. Labels that the manifest does not contain are removed.
const REPLACED: [&str; 2] = ["labels", "annotations"];
/// Metadata that `--export` leaves out, because it is different in each cluster.
const NOT_EXPORTED: [&str; 9] = [
    "namespace",
    "uid",
    "resourceVersion",
    "generation",
    "creationTimestamp",
    "deletionTimestamp",
    "deletionGracePeriodSeconds",
    "managedFields",
    "selfLink",
];

/// The flags `-n` and `-A`.
#[derive(Clone, Copy, Debug, Default)]
pub(crate) struct NamespaceFlags<'a> {
    pub(crate) namespace: Option<&'a str>,
    pub(crate) all_namespaces: bool,
}

impl NamespaceFlags<'_> {
    /// The flags of a command without `-A`.
    pub(crate) fn without_all(namespace: Option<&str>) -> NamespaceFlags<'_> {
        NamespaceFlags { namespace, all_namespaces: false }
    }

    /// The namespace of an object in a manifest that names `namespace`.
    pub(crate) fn namespace_of_document(
        self,
        kind: Kind,
        namespace: Option<&str>,
    ) -> Result<Option<String>, String> {
        let namespace = namespace.filter(|namespace| !namespace.is_empty());
        match (kind.namespaced(), namespace, self.namespace) {
            (false, Some(_), _) => Err(format!(
                "namespace should not be specified for a non-namespaced resource. {} is not a namespaced resource",
                kind.name()
            )),
            (false, None, Some(_)) => Err(format!("{} is not namespaced", kind.name())),
            (false, None, None) => Ok(None),
            (true, Some(document), Some(flag)) if document != flag => {
                Err(format!("resource namespace does not match client namespace. {document} != {flag}"))
            }
            (true, document, flag) => Ok(Some(document.or(flag).unwrap_or(DEFAULT_NAMESPACE).to_string())),
        }
    }

    /// The object with a name from the command line.
    pub(crate) fn target_of_name(self, kind: Kind, name: &str) -> Result<ResourceKey, String> {
        self.check(kind)?;
        if self.all_namespaces {
            return Err("cannot use --all-namespace flag for getting a single resource".to_string());
        }
        if name.is_empty() {
            return Err("resource name may not be empty".to_string());
        }
        Ok(ResourceKey { kind, namespace: self.namespace_of_document(kind, None)?, name: name.to_string() })
    }

    /// The namespace of a list. `None` means all namespaces, or a kind without namespaces.
    pub(crate) fn namespace_of_list(self, kind: Kind) -> Result<Option<String>, String> {
        self.check(kind)?;
        if self.all_namespaces { Ok(None) } else { self.namespace_of_document(kind, None) }
    }

    fn check(self, kind: Kind) -> Result<(), String> {
        if !kind.namespaced() && (self.all_namespaces || self.namespace.is_some()) {
            return Err(format!("{} is not namespaced", kind.name()));
        }
        if self.all_namespaces && self.namespace.is_some() {
            return Err("cannot use both --namespace and --all-namespaces flags at the same time".to_string());
        }
        Ok(())
    }
}

/// Removes the metadata that only the server can set.
pub(crate) fn without_server_fields(mut object: Value) -> Value {
    if let Some(metadata) = metadata_mut(&mut object) {
        metadata.retain(|name, value| WRITABLE.contains(&name.as_str()) && !value.is_null());
    }
    object
}

/// The stored object after an update: spec, labels and annotations from the manifest, everything else as stored.
pub(crate) fn merge_into_stored(stored: &Value, manifest: &Value) -> Value {
    let mut object = manifest.clone();
    let metadata =
        |object: &Value| object.get("metadata").and_then(Value::as_object).cloned().unwrap_or_default();
    let kept = metadata(stored).into_iter().filter(|(name, _)| !REPLACED.contains(&name.as_str()));
    let replaced = metadata(manifest).into_iter().filter(|(name, _)| REPLACED.contains(&name.as_str()));
    object["metadata"] = Value::Object(kept.chain(replaced).collect());
    // Nodes write the status. A manifest neither sets nor clears it.
    match stored.get("status") {
        Some(status) => object["status"] = status.clone(),
        None => {
            object.as_object_mut().and_then(|fields| fields.shift_remove("status"));
        }
    }
    object
}

/// Removes the record of which client has set which field, from an object or from the items of a list.
pub(crate) fn remove_managed_fields(object: &mut Value) {
    if let Some(metadata) = metadata_mut(object) {
        metadata.shift_remove("managedFields");
    }
    if let Some(Value::Array(items)) = object.get_mut("items") {
        items.iter_mut().for_each(remove_managed_fields);
    }
}

/// Removes the metadata that is different in each cluster.
pub(crate) fn without_cluster_fields(mut object: Value) -> Value {
    if let Some(metadata) = metadata_mut(&mut object) {
        metadata.retain(|name, _| !NOT_EXPORTED.contains(&name.as_str()));
    }
    object
}

/// Removes the metadata that every write changes, so that two versions can be compared.
pub(crate) fn without_volatile_fields(mut object: Value) -> Value {
    if let Some(metadata) = metadata_mut(&mut object) {
        let volatile = ["uid", "resourceVersion", "generation", "creationTimestamp", "managedFields"];
        metadata.retain(|name, _| !volatile.contains(&name.as_str()));
    }
    object
}

/// The `resourceVersion` of an object, or the empty string.
pub(crate) fn version(object: &Value) -> &str {
    object.pointer("/metadata/resourceVersion").and_then(Value::as_str).unwrap_or_default()
}

/// Sets the `resourceVersion`, which is the precondition of an update.
pub(crate) fn set_version(object: &mut Value, version: &str) {
    if let Some(metadata) = metadata_mut(object) {
        metadata.insert("resourceVersion".to_string(), json!(version));
    }
}

/// Removes the `resourceVersion` and returns it, unless it is empty.
pub(crate) fn take_version(object: &mut Value) -> Option<String> {
    let version = metadata_mut(object)?.shift_remove("resourceVersion")?;
    version.as_str().filter(|version| !version.is_empty()).map(str::to_string)
}

/// The key of an object that a node returned.
pub(crate) fn key(kind: Kind, object: &Value) -> ResourceKey {
    let namespace = object.pointer("/metadata/namespace").and_then(Value::as_str).map(str::to_string);
    ResourceKey { kind, namespace, name: name(object).to_string() }
}

/// The name of an object, or the empty string.
pub(crate) fn name(object: &Value) -> &str {
    object.pointer("/metadata/name").and_then(Value::as_str).unwrap_or_default()
}

/// The text of a field. A missing field is empty, and the values of an array are separated by commas.
pub(crate) fn text(object: &Value, pointer: &str) -> String {
    match object.pointer(pointer) {
        None | Some(Value::Null) => String::new(),
        Some(Value::String(text)) => text.clone(),
        Some(Value::Array(values)) => {
            values.iter().map(|value| text(value, "")).collect::<Vec<_>>().join(",")
        }
        Some(other) => other.to_string(),
    }
}

/// The entries of a map of strings, such as labels, as `key=value`.
pub(crate) fn pairs(object: &Value, pointer: &str) -> Vec<String> {
    let entries = object.pointer(pointer).and_then(Value::as_object).into_iter().flatten();
    entries.map(|(key, value)| format!("{key}={}", value.as_str().unwrap_or_default())).collect()
}

/// The items of a list object.
pub(crate) fn items(list: &Value) -> &[Value] {
    array(list, "/items")
}

/// The values of an array. A missing array is empty.
pub(crate) fn array<'a>(object: &'a Value, pointer: &str) -> &'a [Value] {
    object.pointer(pointer).and_then(Value::as_array).map(Vec::as_slice).unwrap_or_default()
}

fn metadata_mut(object: &mut Value) -> Option<&mut Map<String, Value>> {
    object.get_mut("metadata").and_then(Value::as_object_mut)
}

#[cfg(test)]
mod tests {
    use super::*;

    /// The namespace in the document, with `-n`, and with `-A` for lists.
    #[test]
    fn namespaces_follow_calicoctl() {
        let of = |document, namespace| {
            let flags = NamespaceFlags { namespace, all_namespaces: false };
            flags.namespace_of_document(Kind::WorkloadEndpoint, document).map(Option::unwrap)
        };
        assert_eq!(of(None, None).unwrap(), "default");
        assert_eq!(of(None, Some("ns")).unwrap(), "ns");
        assert_eq!(of(Some("ns1"), None).unwrap(), "ns1");
        assert_eq!(of(Some("ns1"), Some("ns1")).unwrap(), "ns1");
        let mismatch = "resource namespace does not match client namespace. test != prod";
        assert_eq!(of(Some("test"), Some("prod")).unwrap_err(), mismatch);

        let all = NamespaceFlags { namespace: None, all_namespaces: true };
        assert_eq!(all.namespace_of_list(Kind::WorkloadEndpoint), Ok(None));
        let single = "cannot use --all-namespace flag for getting a single resource";
        assert_eq!(all.target_of_name(Kind::WorkloadEndpoint, "x").unwrap_err(), single);
        let both = NamespaceFlags { namespace: Some("x"), all_namespaces: true };
        let message = "cannot use both --namespace and --all-namespaces flags at the same time";
        assert_eq!(both.namespace_of_list(Kind::WorkloadEndpoint).unwrap_err(), message);
        assert_eq!(all.namespace_of_list(Kind::HostEndpoint).unwrap_err(), "HostEndpoint is not namespaced");
        let document = "namespace should not be specified for a non-namespaced resource. HostEndpoint is not a \
                        namespaced resource";
        assert_eq!(
            NamespaceFlags::default().namespace_of_document(Kind::HostEndpoint, Some("x")).unwrap_err(),
            document
        );
        assert_eq!(
            NamespaceFlags::default().target_of_name(Kind::Tier, "").unwrap_err(),
            "resource name may not be empty"
        );
    }

    #[test]
    fn update_keeps_server_metadata_and_replaces_labels() {
        let stored = json!({"kind": "K", "metadata": {"name": "a", "uid": "u", "creationTimestamp": "t",
            "resourceVersion": "5", "labels": {"type": "database"}, "annotations": {"a": "b"}, "finalizers": ["f"]},
            "spec": {"node": "host1", "profiles": ["p"]}});
        let forged = json!({"kind": "K", "metadata": {"name": "a", "uid": "forged", "generation": 3, "finalizers": [],
            "labels": {"type": "frontend"}}, "spec": {"node": "host2"}});
        let expected = json!({"kind": "K", "metadata": {"name": "a", "uid": "u", "creationTimestamp": "t",
            "resourceVersion": "5", "finalizers": ["f"], "labels": {"type": "frontend"}}, "spec": {"node": "host2"}});
        assert_eq!(merge_into_stored(&stored, &without_server_fields(forged)), expected);
    }

    #[test]
    fn export_contains_no_cluster_metadata() {
        let object = json!({"metadata": {"name": "a", "namespace": "n", "uid": "u", "resourceVersion": "1",
            "creationTimestamp": "t", "generation": 2, "labels": {"k": "v"}}, "spec": {}});
        assert_eq!(
            without_cluster_fields(object),
            json!({"metadata": {"name": "a", "labels": {"k": "v"}}, "spec": {}})
        );
    }
}
