//! Finds the objects that users have added or changed since the cluster was created, by comparing the store with the default objects.

use appliance_resources::{AnyResource, Kind, ResourceKey};
use appliance_storage::{Key, Reader};

use crate::error::ApiError;
use crate::stored;

/// The stored objects that are not among `defaults`, or differ from them.
pub fn differences(reader: &Reader, defaults: &[AnyResource]) -> Result<Vec<ResourceKey>, ApiError> {
    let keys = reader.keys(&Key::all()).into_iter().filter_map(|key| ResourceKey::parse(key.as_str()?));
    let mut differing = Vec::new();

    // ClusterInformation and trials only describe the cluster and its past, so they do not count.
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
        differing.extend((!is_default).then_some(key));
    }

    Ok(differing)
}

/// Whether two objects have the same labels, annotations and spec.
fn has_same_content(stored: AnyResource, mut default: AnyResource) -> bool {
    default.set_defaults();
    let content = |mut object: AnyResource| {
        // The node keeps these addresses equal to those of its host, so they are no change of a user.
        if let AnyResource::Node(node) = &mut object {
            node.spec.addresses.clear();
        }
        let meta = object.meta();
        (meta.labels.clone(), meta.annotations.clone(), object.to_value()["spec"].take())
    };

    content(stored) == content(default)
}
