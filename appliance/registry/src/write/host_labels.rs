//! Keeps the labels of a protected host equal on its Node and on its endpoint. So `label node` changes which policies apply.

use appliance_resources::protection::{self, HOST, OBSERVE, OUTGOING, PROTECTED};
use appliance_resources::{AnyResource, Kind, Labels, ResourceKey};
use appliance_storage::{Key, Op, Reader, Record};

use super::plan::{Plan, encode, unchanged};
use crate::error::ApiError;
use crate::registry::Current;

impl Plan {
    /// Repeats at the other object what a write changes in the labels of one, unless the write has that object too.
    pub(super) fn follow_labels(
        &mut self,
        reader: &Reader,
        next: &AnyResource,
        stored: Option<&Record>,
    ) -> Result<(), ApiError> {
        let (node, other) = match next {
            AnyResource::Node(node) => (&node.metadata.name, protection::endpoint_key(&node.metadata.name)),
            AnyResource::HostEndpoint(endpoint) if is_of_protected_host(next, &endpoint.spec.node) => {
                (&endpoint.spec.node, ResourceKey::global(Kind::Node, &endpoint.spec.node))
            }
            _ => return Ok(()),
        };
        let key = Key::from(other.path());
        let Some(record) = reader.get(&key)?.filter(|_| !self.changed.contains_key(&key)) else {
            return Ok(());
        };
        let Current { mut resource, record } = Current::of(other.kind, record)?;
        if other.kind == Kind::HostEndpoint && !is_of_protected_host(&resource, node) {
            return Ok(());
        }
        let before = stored.map(|stored| Current::of(next.kind(), stored.clone())).transpose()?;
        let before = before.map(|before| before.resource.meta().labels.clone()).unwrap_or_default();
        // A manifest of the Node that lacks these must not open the host.
        let own: &[&str] =
            if other.kind == Kind::HostEndpoint { &[PROTECTED, HOST, OUTGOING, OBSERVE] } else { &[] };
        if repeat(&before, &next.meta().labels, &mut resource.meta_mut().labels, own) {
            resource.meta_mut().resource_version = None;
            self.compare.push(unchanged(&record));
            self.ops.push(Op::Put { key, value: encode(&resource)? });
        }
        Ok(())
    }
}

fn is_of_protected_host(object: &AnyResource, node: &str) -> bool {
    matches!(object, AnyResource::HostEndpoint(endpoint) if endpoint.is_protected() && endpoint.spec.node == node)
        && object.key() == protection::endpoint_key(node)
}

/// Makes the change from `before` to `after` in `other`, which keeps the labels `own`. Returns whether that has an effect.
fn repeat(before: &Labels, after: &Labels, other: &mut Labels, own: &[&str]) -> bool {
    let old = other.clone();
    other
        .retain(|key, _| own.contains(&key.as_str()) || after.contains_key(key) || !before.contains_key(key));
    let changed = after.iter().filter(|(key, value)| {
        before.get(*key) != Some(value) && protection::check_label(key, value).is_ok()
    });
    other.extend(changed.map(|(key, value)| (key.clone(), value.clone())));
    *other != old
}
