//! Finds the node names that have rights before a host has joined with them.
//!
//! For example, after `allow 5432/tcp` for the host db1, any host that joins as db1 gets that rule. A restricted host must not gain rights
//! by choosing its own name, so a shared token does not give it such a name.

use appliance_resources::host::sites::SET_PREFIX;
use appliance_resources::{Kind, ResourceKey, protection};
use appliance_storage::Key;
use serde_json::Value;

use crate::records::record_store::{RecordStore, RecordStoreError};

/// Describes what gives this name its rights, for the refusal. `None` if the name is free.
pub(crate) fn find(records: &RecordStore, name: &str) -> Result<Option<String>, RecordStoreError> {
    // Commands accept an id in place of a name, so a command for this host would find the member with that id.
    if let Ok(id) = name.parse()
        && records.host_local(id)?.is_some()
    {
        return Ok(Some("a member id".to_owned()));
    }

    let reader = records.reader();
    let field = |value: &[u8], pointer: &str| {
        serde_json::from_slice::<Value>(value).ok()?.pointer_mut(pointer).map(Value::take)
    };
    // Most endpoints are ruled out without parsing them.
    let names_node = |value: &[u8]| {
        String::from_utf8_lossy(value).contains(name) && field(value, "/spec/node") == Some(name.into())
    };
    let (_, endpoints) = reader.list_several(
        &[Kind::HostEndpoint, Kind::WorkloadEndpoint].map(|kind| Key::from(ResourceKey::prefix(kind, None))),
    )?;
    if endpoints.iter().any(|endpoint| names_node(&endpoint.value)) {
        return Ok(Some("endpoints".to_owned()));
    }

    let selector = protection::selector(name);
    let (_, policies) = reader.list(&Key::from(ResourceKey::prefix(Kind::GlobalNetworkPolicy, None)))?;
    if policies.iter().any(|policy| String::from_utf8_lossy(&policy.value).contains(&selector)) {
        return Ok(Some("rules".to_owned()));
    }

    let (_, sites) =
        reader.list(&Key::from(ResourceKey::global(Kind::GlobalNetworkSet, SET_PREFIX).path()))?;
    if sites.iter().any(|set| String::from_utf8_lossy(&set.value).contains(&selector)) {
        return Ok(Some("rules with site-of:".to_owned()));
    }

    let settings = ResourceKey::global(Kind::FelixConfiguration, format!("node.{name}"));
    if reader.get(&Key::from(settings.path()))?.is_some() {
        return Ok(Some(settings.to_string()));
    }

    let node = reader.get(&Key::from(ResourceKey::global(Kind::Node, name).path()))?;
    let has_labels = node.is_some_and(|node| field(&node.value, "/metadata/labels").is_some());
    Ok(has_labels.then(|| "a Node with labels".to_owned()))
}
