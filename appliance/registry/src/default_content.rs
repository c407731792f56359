//! Finds the objects that users have added to a new cluster, or have changed.

use appliance_resources::{AnyResource, Kind, ResourceKey};
use appliance_storage::{Key, Reader};

use crate::error::ApiError;
use crate::stored;

/// The stored objects that are not among `defaults`, or differ from them.
pub fn differences(reader: &Reader, defaults: &[AnyResource]) -> Result<Vec<ResourceKey>, ApiError> {
    let keys = reader.keys(&Key::all()).into_iter().filter_map(|key| ResourceKey::parse(key.as_str()?));
    let mut found = Vec::new();
    // The excluded kinds describe the cluster and its past.
    for key in
        keys.filter(|key| key.kind.is_stored() && !matches!(key.kind, Kind::ClusterInformation | Kind::Trial))
    {
        let is_default = match defaults.iter().find(|default| default.key() == key) {
            Some(default) => reader
                .get(&Key::from(key.path()))?
                .and_then(|record| stored::decode(&key, &record.value).ok())
                .is_some_and(|stored| has_same_content(stored, default.clone())),
            None => false,
        };
        found.extend((!is_default).then_some(key));
    }
    Ok(found)
}

fn has_same_content(stored: AnyResource, mut default: AnyResource) -> bool {
    default.set_defaults();
    let content = |mut object: AnyResource| {
        // They follow those of the host.
        if let AnyResource::Node(node) = &mut object {
            node.spec.addresses.clear();
        }
        let meta = object.meta();
        (meta.labels.clone(), meta.annotations.clone(), object.to_value()["spec"].take())
    };
    content(stored) == content(default)
}
