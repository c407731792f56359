//! Serializes a [`ForeignDrop`], the rule of another program that has dropped a flow, as fields in the JSON of that flow.
//!
//! All fields are strings, even the numeric `handle`, because members of the last release send and expect them so.

use std::sync::Arc;

use appliance_resources::host::other_firewalls::ForeignDrop;
use serde::{Deserialize, Deserializer, Serialize, Serializer};

#[derive(Default, Serialize, Deserialize)]
#[serde(default, rename_all = "camelCase")]
struct Fields {
    /// Present exactly if the flow has a foreign drop. It is empty if the table is not known.
    #[serde(skip_serializing_if = "Option::is_none")]
    table: Option<String>,
    #[serde(skip_serializing_if = "String::is_empty")]
    chain: String,
    #[serde(skip_serializing_if = "Option::is_none")]
    handle: Option<String>,
    #[serde(skip_serializing_if = "String::is_empty")]
    comment: String,
    #[serde(skip_serializing_if = "Option::is_none")]
    program: Option<String>,
}

pub(super) fn serialize<S: Serializer>(
    drop: &Option<Arc<ForeignDrop>>,
    serializer: S,
) -> Result<S::Ok, S::Error> {
    let Some(ForeignDrop { table, chain, handle, comment, program }) = drop.as_deref().cloned() else {
        return Fields::default().serialize(serializer);
    };

    let handle = handle.map(|handle| handle.to_string());
    Fields { table: Some(table), chain, handle, comment, program }.serialize(serializer)
}

pub(super) fn deserialize<'de, D: Deserializer<'de>>(
    deserializer: D,
) -> Result<Option<Arc<ForeignDrop>>, D::Error> {
    let Fields { table, chain, handle, comment, program } = Fields::deserialize(deserializer)?;

    let handle = handle.and_then(|handle| handle.parse().ok());
    Ok(table.map(|table| Arc::new(ForeignDrop { table, chain, handle, comment, program })))
}
