//! Keeps the labels of a protected host equal on its Node and on its endpoint. So `label node` changes which policies apply.
//!
//! The labels of a Node select settings, so only a user who may write Nodes changes them through the endpoint.

use appliance_analysis::evaluator::Changes;
use appliance_resources::kinds::felix_configuration::NODE_PREFIX;
use appliance_resources::node_configuration::is_specific;
use appliance_resources::protection::{
    self, FORWARD, GUESTS, HOST, OBSERVE, OUTGOING, PROTECTED, is_own_endpoint,
};
use appliance_resources::{AnyResource, FelixConfiguration, Kind, Labels, ResourceKey};
use appliance_storage::{Compare, Key, Op, Reader, Record};

use super::plan::{Plan, encode, unchanged};
use crate::error::ApiError;
use crate::policy_cache::changes;
use crate::registry::{Current, Registry};
use crate::warnings::objects::Objects;

/// The labels that an endpoint keeps. A manifest of the Node that lacks them must not open the host.
const OF_ENDPOINT: [&str; 6] = [PROTECTED, HOST, OUTGOING, FORWARD, GUESTS, OBSERVE];

impl Registry {
    /// Adds the endpoints that will follow the labels of the Nodes in a change that is not stored yet.
    pub fn add_following_endpoints(&self, changes: &mut Changes) {
        let following = |node: &AnyResource| {
            let key = protection::endpoint_key(&node.meta().name);
            let before = self.current(&node.key()).ok()?.resource;
            let mut endpoint = self.current(&key).ok()?.resource;

            let has_changed = repeat(
                &before.meta().labels,
                &node.meta().labels,
                &mut endpoint.meta_mut().labels,
                &OF_ENDPOINT,
            );
            (has_changed && !changes.contains_key(&key)).then_some((key, Some(endpoint)))
        };

        let nodes = changes.values().flatten().filter(|object| object.kind() == Kind::Node);
        let endpoints: Vec<_> = nodes.filter_map(following).collect();
        changes.extend(endpoints);
    }
}

impl Plan {
    /// Repeats at the other object what a write changes in the labels of one, unless the write has that object too.
    pub(super) fn follow_labels(
        &mut self,
        reader: &Reader,
        next: &AnyResource,
        stored: Option<&Record>,
    ) -> Result<(), ApiError> {
        let other = match next {
            AnyResource::Node(node) => protection::endpoint_key(&node.metadata.name),
            AnyResource::HostEndpoint(endpoint) if self.labels_nodes && is_own_endpoint(endpoint) => {
                ResourceKey::global(Kind::Node, &endpoint.spec.node)
            }
            _ => return Ok(()),
        };
        let (key, after) = (Key::from(other.path()), &next.meta().labels);
        let mut before = labels(next.kind(), stored)?;
        if self.changed.contains_key(&key) || before == *after {
            return Ok(());
        }
        // An endpoint on trial cannot follow.
        self.relies_on.push(key.clone());
        let Some(record) = reader.get(&key)? else {
            self.compare.push(Compare::Absent { key });
            return Ok(());
        };
        let Current { mut resource, record } = Current::of(other.kind, record)?;
        let own: &[&str] = match &resource {
            AnyResource::HostEndpoint(endpoint) if is_own_endpoint(endpoint) => &OF_ENDPOINT,
            AnyResource::HostEndpoint(_) => return Ok(()),
            _ => &[],
        };
        if stored.is_none() {
            // The Node keeps these labels for the next protection. If that one lacks them, the user has opened the host.
            before.extend([OUTGOING, FORWARD].map(|key| (key.to_owned(), String::new())));
        }
        if repeat(&before, after, &mut resource.meta_mut().labels, own) {
            resource.meta_mut().resource_version = None;
            self.compare.push(unchanged(&record));
            self.ops.push(Op::Put { key, value: encode(&resource)? });
        }
        Ok(())
    }

    /// The Nodes that follow their endpoints, and whose new labels select other settings.
    pub(super) fn nodes_with_other_settings(&self, reader: &Reader) -> Result<Vec<AnyResource>, ApiError> {
        let prefix = Key::from(ResourceKey::prefix(Kind::Node, None));
        let is_following = |op: &&Op| op.key().starts_with(&prefix) && !self.changed.contains_key(op.key());
        let following: Vec<Op> = self.ops.iter().filter(is_following).cloned().collect();
        let mut found = Vec::new();
        if following.is_empty() {
            return Ok(found);
        }
        let mut configurations: Vec<FelixConfiguration> =
            Objects::new(reader, &self.ops).all(Kind::FelixConfiguration).unwrap_or_default();
        configurations.retain(|configuration| !configuration.metadata.name.starts_with(NODE_PREFIX));
        for node in changes::of_write(&following).into_values().flatten() {
            let (name, after) = (&node.meta().name, &node.meta().labels);
            let before = labels(Kind::Node, reader.get(&Key::from(node.key().path()))?.as_ref())?;
            if configurations
                .iter()
                .any(|one| is_specific(one, name, &before) != is_specific(one, name, after))
            {
                found.push(node);
            }
        }
        Ok(found)
    }
}

fn labels(kind: Kind, stored: Option<&Record>) -> Result<Labels, ApiError> {
    match stored {
        Some(record) => Ok(Current::of(kind, record.clone())?.resource.meta().labels.clone()),
        None => Ok(Labels::new()),
    }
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
