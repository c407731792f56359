//! Reads `identity.json` in format 1, which the releases with clusters of only one member wrote.

use serde_json::{Map, Value, json};

use crate::records::MemberId;

pub(super) const FORMAT_1: u64 = 1;

/// Replaces the number `nodeId` of format 1 by the hexadecimal text `memberId`. The other fields are the same in both formats.
pub(super) fn convert_member_id(fields: &mut Map<String, Value>) {
    let id = fields.remove("nodeId").and_then(|id| id.as_u64()).unwrap_or_default();
    fields.insert("memberId".to_owned(), json!(MemberId(id)));
}
