//! Takes the reason for a write, which the history shows, from the annotation `kubernetes.io/change-cause` of the written objects.
//! Other clients send the reason in an HTTP header, which `kubectl` cannot do.

use std::collections::BTreeSet;

use appliance_cluster::records::author;
use appliance_storage::{Op, Reader};
use serde_json::Value;

const ANNOTATION: &str = "kubernetes.io/change-cause";

/// The distinct causes in the objects of a write, as one text. A cause is skipped if the stored object has it already, because it then
/// belongs to an earlier write.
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
