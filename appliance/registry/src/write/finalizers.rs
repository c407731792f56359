//! Objects with finalizers. As in Kubernetes, a deletion only sets their `deletionTimestamp`, and the update that removes the
//! last finalizer deletes them. Until then they are stored, and enforced, like all others.

use appliance_resources::AnyResource;
use appliance_storage::Record;
use serde::Deserialize;
use serde_json::Value;

/// What a deletion does with an object.
pub(crate) enum DeletionStep {
    /// The object has no finalizers.
    Delete,
    /// The object gets a `deletionTimestamp`. This is its new value.
    Mark(Vec<u8>),
    /// The object has a `deletionTimestamp` already, and waits for its finalizers.
    Wait,
}

/// Decides what a deletion at `time` does with an object. An object that cannot be decoded is deleted.
pub(crate) fn deletion_step(record: &Record, time: &str) -> DeletionStep {
    match metadata(record) {
        Metadata { finalizers, .. } if finalizers.is_empty() => DeletionStep::Delete,
        Metadata { deletion_timestamp: Some(_), .. } => DeletionStep::Wait,
        _ => marked(record, time).map_or(DeletionStep::Delete, DeletionStep::Mark),
    }
}

/// Whether the object waits for its finalizers.
pub(crate) fn is_being_deleted(record: &Record) -> bool {
    metadata(record).deletion_timestamp.is_some()
}

/// Whether an update has removed the last finalizer of an object that is being deleted.
pub(crate) fn is_finished(resource: &AnyResource) -> bool {
    resource.meta().deletion_timestamp.is_some() && resource.meta().finalizers.is_empty()
}

/// The finalizers for which a deleted object waits; empty if the object has no `deletionTimestamp`.
pub fn awaited(record: &Record) -> Vec<String> {
    let metadata = metadata(record);
    metadata.deletion_timestamp.map(|_| metadata.finalizers).unwrap_or_default()
}

#[derive(Default, Deserialize)]
#[serde(default, rename_all = "camelCase")]
struct Metadata {
    finalizers: Vec<String>,
    deletion_timestamp: Option<String>,
}

fn metadata(record: &Record) -> Metadata {
    #[derive(Default, Deserialize)]
    #[serde(default)]
    struct Object {
        metadata: Metadata,
    }
    serde_json::from_slice::<Object>(&record.value).unwrap_or_default().metadata
}

/// The value with a `deletionTimestamp`. As in Kubernetes, the mark counts as a change of the object.
fn marked(record: &Record, time: &str) -> Option<Vec<u8>> {
    let mut object: Value = serde_json::from_slice(&record.value).ok()?;
    let metadata = object.get_mut("metadata")?.as_object_mut()?;
    let generation = metadata.get("generation").and_then(Value::as_i64).unwrap_or(0);
    metadata.insert("generation".to_owned(), generation.saturating_add(1).into());
    metadata.insert("deletionTimestamp".to_owned(), time.into());
    metadata.insert("deletionGracePeriodSeconds".to_owned(), 0.into());
    serde_json::to_vec(&object).ok()
}

#[cfg(test)]
mod tests {
    use appliance_storage::Revision;
    use serde_json::json;

    use super::*;

    fn record(metadata: &Value) -> Record {
        Record {
            key: "k".into(),
            value: json!({ "metadata": metadata }).to_string().into_bytes().into(),
            create_revision: Revision(2),
            mod_revision: Revision(2),
            version: 1,
        }
    }

    #[test]
    fn only_objects_with_finalizers_wait() {
        let step = |metadata| match deletion_step(&record(&metadata), "now") {
            DeletionStep::Delete => "delete".to_owned(),
            DeletionStep::Wait => "wait".to_owned(),
            DeletionStep::Mark(value) => String::from_utf8(value).unwrap(),
        };
        assert_eq!(step(json!({"name": "a"})), "delete");
        assert_eq!(step(json!({"finalizers": []})), "delete");
        assert_eq!(step(json!({"finalizers": 7})), "delete", "an unreadable object");
        assert_eq!(step(json!({"finalizers": ["a/b"], "deletionTimestamp": "before"})), "wait");
        let marked: Value =
            serde_json::from_str(&step(json!({"finalizers": ["a/b"], "generation": 1}))).unwrap();
        assert_eq!(
            marked["metadata"],
            json!({"finalizers": ["a/b"], "generation": 2, "deletionTimestamp": "now",
                "deletionGracePeriodSeconds": 0})
        );
    }
}
