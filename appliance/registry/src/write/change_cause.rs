//! The reason for a write in the annotation `kubernetes.io/change-cause`, because `kubectl` cannot send a header.

use std::collections::BTreeSet;

use appliance_cluster::records::author;
use appliance_storage::{Op, Reader};
use serde_json::Value;

const ANNOTATION: &str = "kubernetes.io/change-cause";

/// The causes that a write sets, each once. A cause that the stored object has already belongs to an earlier write.
pub(crate) fn of_write(reader: &Reader, ops: &[Op]) -> String {
    let cause = |op: &Op| {
        let Op::Put { key, value } = op else { return None };
        let cause = annotation(value)?;
        let stored = reader.get(key).ok()?.and_then(|record| annotation(&record.value));
        (stored.as_ref() != Some(&cause)).then_some(cause)
    };
    let causes: BTreeSet<String> = ops.iter().filter_map(cause).collect();
    author::shortened(&Vec::from_iter(causes).join("; "))
}

fn annotation(object: &[u8]) -> Option<String> {
    // Most objects need not be parsed.
    let text = std::str::from_utf8(object).ok().filter(|text| text.contains(ANNOTATION))?;
    let object: Value = serde_json::from_str(text).ok()?;
    object["metadata"]["annotations"][ANNOTATION].as_str().map(str::to_owned)
}
