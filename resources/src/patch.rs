//! Patches for JSON documents: RFC 7386 (merge patch) and RFC 6902 (JSON patch).
//!
//! They work on any JSON; decoding and validation check the result. Clients send patches, so the number of operations,
//! the copied bytes and the depth are limited. Otherwise a few copy operations could produce a huge document.

use json_patch::{Patch, PatchOperation};
use serde_json::{Map, Value};

/// Maximum number of operations, as in Kubernetes.
const OPERATIONS_MAX: usize = 10_000;
/// Maximum size of everything that the operations of a patch copy and move: the size of the largest request.
const MOVED_BYTES_MAX: usize = 3 * 1024 * 1024;
/// Maximum depth of a document. serde_json cannot read deeper ones.
const DEPTH_MAX: usize = 127;

/// Why a JSON patch was not applied. The document is unchanged.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum PatchError {
    /// The patch is not a list of operations.
    #[error("not a JSON patch: {0}")]
    Malformed(String),
    /// The patch has this number of operations, which is too many.
    #[error("the patch has {0} operations, the limit is {OPERATIONS_MAX}; send several patches")]
    TooLong(usize),
    /// The operation with this number, from 0, would make the document too large or too deep.
    #[error("operation {0} would make the document too large or too deep")]
    TooLarge(usize),
    /// An operation failed, because its path does not exist or its test is false.
    #[error("{0}")]
    Failed(String),
}

/// Applies a merge patch: objects are merged, `null` deletes a member, and other values replace it.
pub fn merge(document: &mut Value, patch: &Value) {
    let Value::Object(changes) = patch else {
        *document = patch.clone();
        return;
    };
    if !document.is_object() {
        *document = Value::Object(Map::new());
    }
    let Value::Object(members) = document else { return };
    for (name, change) in changes {
        if change.is_null() {
            // Keep the order of the other members.
            members.shift_remove(name);
        } else {
            merge(members.entry(name.clone()).or_insert(Value::Null), change);
        }
    }
}

/// Applies all operations of a JSON patch, or none.
pub fn json(document: &mut Value, patch: &Value) -> Result<(), PatchError> {
    if let Some(count) = patch.as_array().map(Vec::len).filter(|count| *count > OPERATIONS_MAX) {
        return Err(PatchError::TooLong(count));
    }
    let patch: Patch =
        serde_json::from_value(patch.clone()).map_err(|error| PatchError::Malformed(error.to_string()))?;

    // Work on a copy, so that an error leaves the document unchanged.
    let mut changed = document.clone();
    let mut moved = 0;
    for (index, operation) in patch.0.iter().enumerate() {
        moved += moved_bytes(&changed, operation);
        if moved > MOVED_BYTES_MAX || depth_after(&changed, operation) > DEPTH_MAX {
            return Err(PatchError::TooLarge(index));
        }
        json_patch::patch(&mut changed, std::slice::from_ref(operation)).map_err(|error| {
            let path = operation.path().as_str();
            PatchError::Failed(format!("operation {index} at {path:?}: {}", error.kind))
        })?;
    }
    *document = changed;
    Ok(())
}

/// The value that an operation copies or moves.
fn source<'a>(document: &'a Value, operation: &PatchOperation) -> Option<&'a Value> {
    match operation {
        PatchOperation::Copy(copy) => document.pointer(copy.from.as_str()),
        PatchOperation::Move(shift) => document.pointer(shift.from.as_str()),
        _ => None,
    }
}

fn moved_bytes(document: &Value, operation: &PatchOperation) -> usize {
    source(document, operation).map_or(0, |value| value.to_string().len())
}

/// The depth of the document at the changed path, after the operation.
fn depth_after(document: &Value, operation: &PatchOperation) -> usize {
    let inside = match operation {
        PatchOperation::Add(add) => depth(&add.value),
        PatchOperation::Replace(replace) => depth(&replace.value),
        other => source(document, other).map_or(0, depth),
    };
    operation.path().as_str().matches('/').count() + inside
}

/// The number of levels of a value. The recursion is bounded, because the depth of every value has been limited before.
fn depth(value: &Value) -> usize {
    match value {
        Value::Array(items) => 1 + items.iter().map(depth).max().unwrap_or(0),
        Value::Object(members) => 1 + members.values().map(depth).max().unwrap_or(0),
        _ => 0,
    }
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    /// The rows of a table with `;;` between the columns.
    fn rows(table: &'static str) -> impl Iterator<Item = Vec<&'static str>> {
        let lines = table.lines().filter(|line| !line.starts_with('#') && !line.trim().is_empty());
        lines.map(|line| line.split(";;").map(str::trim).collect())
    }

    fn parse(text: &str) -> Value {
        serde_json::from_str(text).unwrap_or_else(|error| panic!("{text}: {error}"))
    }

    #[test]
    fn merge_patch_follows_rfc_7386() {
        for row in rows(include_str!("../testdata/patch/merge.txt")) {
            let mut document = parse(row[0]);
            merge(&mut document, &parse(row[1]));
            assert_eq!(document, parse(row[2]), "{row:?}");
        }
    }

    #[test]
    fn json_patch_follows_rfc_6902() {
        for row in rows(include_str!("../testdata/patch/json.txt")) {
            let before = parse(row[0]);
            let mut document = before.clone();
            match json(&mut document, &parse(row[1])) {
                Ok(()) => assert_eq!(document, parse(row[2]), "{row:?}"),
                Err(error) => {
                    assert_eq!(error.to_string(), row[2], "{row:?}");
                    assert_eq!(document, before, "a patch that fails changes nothing");
                }
            }
        }
    }

    #[test]
    fn members_keep_their_order_after_a_patch() {
        let mut document = json!({"c": 1, "b": 2, "a": 3});
        merge(&mut document, &json!({"b": null, "d": 4, "c": 5}));
        assert_eq!(document.to_string(), r#"{"c":5,"a":3,"d":4}"#);
    }

    #[test]
    fn patch_with_too_many_operations_is_refused() {
        let patch = |count: usize| Value::Array(vec![json!({"op": "test", "path": "/a", "value": 1}); count]);
        assert_eq!(json(&mut json!({"a": 1}), &patch(OPERATIONS_MAX)), Ok(()));
        assert_eq!(json(&mut json!({"a": 1}), &patch(OPERATIONS_MAX + 1)), Err(PatchError::TooLong(10_001)));
    }

    #[test]
    fn patch_cannot_make_a_document_huge() {
        // Each operation doubles the document.
        let copies: Vec<Value> =
            (0..100).map(|n| json!({"op": "copy", "from": "", "path": format!("/{n}")})).collect();
        let error = json(&mut json!({"a": "xxxxxxxx"}), &Value::Array(copies)).unwrap_err();
        assert!(matches!(error, PatchError::TooLarge { .. }), "{error}");
        // Each pair of operations adds one level, with short paths.
        let nest = |n: usize| if n.is_multiple_of(2) { ("/a", "/b/a", "/a") } else { ("/b", "/a/b", "/b") };
        let moves: Vec<Value> = (0..5_000)
            .flat_map(|n| {
                let (from, path, fresh) = nest(n);
                [
                    json!({"op": "move", "from": from, "path": path}),
                    json!({"op": "add", "path": fresh, "value": {}}),
                ]
            })
            .collect();
        let error = json(&mut json!({"a": {}, "b": {}}), &Value::Array(moves)).unwrap_err();
        assert!(matches!(error, PatchError::TooLarge { .. }), "{error}");
    }
}
