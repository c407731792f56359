//! Copies each change of a protected host's labels between its Node and its HostEndpoint.
//!
//! A user labels a host, but the store has two objects for it: policies select the endpoint, and settings (FelixConfigurations) select
//! the Node. So `label node web1 role=web` must also put `role=web` on the endpoint, or the rules for that role would not apply to web1.
//!
//! The object that the user does not write is the *follower*. It gets only the change, in the same revision, and keeps its other labels.
//! A Node follows only if the user may write Nodes, because the right to write endpoints must not be enough to choose a host's settings.

use appliance_analysis::evaluator::Changes;
use appliance_resources::kinds::felix_configuration::NODE_PREFIX;
use appliance_resources::node_configuration::is_specific;
use appliance_resources::protection::{
    self, FORWARD, GUESTS, HOST, OBSERVE, OUTGOING, PROTECTED, is_own_endpoint,
};
use appliance_resources::{AnyResource, FelixConfiguration, Kind, Labels, ResourceKey};
use appliance_storage::{Compare, Key, Op, Reader, Record};

use super::plan::{WritePlan, encode, unchanged};
use crate::error::ApiError;
use crate::policy_cache::changes;
use crate::registry::{Current, Registry};
use crate::warnings::objects::Objects;

/// An endpoint does not lose these labels with its Node, because a manifest of the Node that lacks them must not open the host.
const PROTECTION_LABELS: [&str; 6] = [PROTECTED, HOST, OUTGOING, FORWARD, GUESTS, OBSERVE];

/// The labels of an object before and after a write.
struct LabelChange<'a> {
    before: &'a Labels,
    after: &'a Labels,
}

impl LabelChange<'_> {
    /// Makes the same change in the labels of the follower. Returns whether that has an effect.
    fn copy_to(&self, follower: &mut AnyResource) -> bool {
        // A user can give another endpoint the name that `protect` would choose.
        if matches!(follower, AnyResource::HostEndpoint(endpoint) if !is_own_endpoint(endpoint)) {
            return false;
        }

        let is_endpoint = follower.kind() == Kind::HostEndpoint;
        let labels = &mut follower.meta_mut().labels;
        let original = labels.clone();

        for key in self.before.keys() {
            let must_stay = is_endpoint && PROTECTION_LABELS.contains(&key.as_str());
            if !self.after.contains_key(key) && !must_stay {
                labels.remove(key);
            }
        }

        for (key, value) in self.after {
            let is_new = self.before.get(key) != Some(value);
            let user_may_set = protection::check_label(key, value).is_ok();
            if is_new && user_may_set {
                labels.insert(key.clone(), value.clone());
            }
        }

        *labels != original
    }
}

impl WritePlan {
    /// Adds the update of the follower to a plan that replaces `stored` by `written`. `stored` is `None` for a new object.
    pub(super) fn follow_labels(
        &mut self,
        reader: &Reader,
        written: &AnyResource,
        stored: Option<&Record>,
    ) -> Result<(), ApiError> {
        let Some(follower_key) = follower_of(written) else { return Ok(()) };
        if follower_key.kind == Kind::Node && !self.labels_nodes {
            return Ok(());
        }

        let mut before = stored_labels(written.kind(), stored)?;
        let after = &written.meta().labels;

        let user_writes_both = self.changed.contains_key(&Key::from(follower_key.path()));
        if user_writes_both || before == *after {
            return Ok(());
        }

        // After `unprotect`, the Node keeps these two labels for the next `protect`. If the new endpoint lacks one, the user has
        // opened that direction, and the Node must lose the label too. So a new object counts as if it had had both, with no value.
        if stored.is_none() {
            before.extend([OUTGOING, FORWARD].map(|key| (key.to_owned(), String::new())));
        }

        self.update_follower(reader, &follower_key, &LabelChange { before: &before, after })
    }

    fn update_follower(
        &mut self,
        reader: &Reader,
        follower_key: &ResourceKey,
        change: &LabelChange<'_>,
    ) -> Result<(), ApiError> {
        let key = Key::from(follower_key.path());

        // A follower in an open trial would miss the change, so a guard refuses the write in that case.
        self.relies_on.push(key.clone());

        let Some(record) = reader.get(&key)? else {
            // A follower that is created before this write commits would miss the change too.
            self.compare.push(Compare::Absent { key });
            return Ok(());
        };
        let Current { resource: mut follower, record } = Current::of(follower_key.kind, record)?;

        if change.copy_to(&mut follower) {
            follower.meta_mut().resource_version = None;
            self.compare.push(unchanged(&record));
            self.ops.push(Op::Put { key, value: encode(&follower)? });
        }
        Ok(())
    }

    /// The Nodes that are followers in this plan, and whose new labels select other settings. A trial must include these Nodes, or
    /// its confirmation would store settings that no host has tried.
    pub(super) fn nodes_with_other_settings(&self, reader: &Reader) -> Result<Vec<AnyResource>, ApiError> {
        let node_prefix = Key::from(ResourceKey::prefix(Kind::Node, None));
        let is_of_follower =
            |op: &&Op| op.key().starts_with(&node_prefix) && !self.changed.contains_key(op.key());
        let follower_ops: Vec<Op> = self.ops.iter().filter(is_of_follower).cloned().collect();
        if follower_ops.is_empty() {
            return Ok(Vec::new());
        }

        // The settings that are named after one node do not depend on its labels.
        let mut configurations: Vec<FelixConfiguration> =
            Objects::new(reader, &self.ops).all(Kind::FelixConfiguration).unwrap_or_default();
        configurations.retain(|configuration| !configuration.metadata.name.starts_with(NODE_PREFIX));

        let mut nodes = Vec::new();
        for node in changes::of_write(&follower_ops).into_values().flatten() {
            let stored = reader.get(&Key::from(node.key().path()))?;
            let before = stored_labels(Kind::Node, stored.as_ref())?;
            let after = &node.meta().labels;

            let selects = |configuration, labels| is_specific(configuration, &node.meta().name, labels);
            if configurations.iter().any(|one| selects(one, &before) != selects(one, after)) {
                nodes.push(node);
            }
        }
        Ok(nodes)
    }
}

impl Registry {
    /// Adds the followers of the objects in these changes. A preview such as `--impact` needs this, because it makes no write.
    pub(crate) fn add_followers(&self, changes: &mut Changes) {
        let written = changes.values().flatten();
        let followers = Vec::from_iter(written.filter_map(|object| self.relabelled_follower(object)));

        for follower in followers {
            changes.entry(follower.key()).or_insert(Some(follower));
        }
    }

    /// The follower after a write of this object. `None` if there is none, or if its labels stay the same.
    fn relabelled_follower(&self, written: &AnyResource) -> Option<AnyResource> {
        let mut follower = self.current(&follower_of(written)?).ok()?.resource;
        let stored = self.current(&written.key()).map(|stored| stored.resource.meta().labels.clone());

        let change = LabelChange { before: &stored.unwrap_or_default(), after: &written.meta().labels };
        change.copy_to(&mut follower).then_some(follower)
    }
}

/// The object that follows this one. It need not exist.
fn follower_of(written: &AnyResource) -> Option<ResourceKey> {
    match written {
        AnyResource::Node(node) => Some(protection::endpoint_key(&node.metadata.name)),
        AnyResource::HostEndpoint(endpoint) if is_own_endpoint(endpoint) => {
            Some(ResourceKey::global(Kind::Node, &endpoint.spec.node))
        }
        _ => None,
    }
}

fn stored_labels(kind: Kind, stored: Option<&Record>) -> Result<Labels, ApiError> {
    match stored {
        Some(record) => Ok(Current::of(kind, record.clone())?.resource.meta().labels.clone()),
        None => Ok(Labels::new()),
    }
}
