//! A task of the leader that keeps the network sets behind `site-of:` up to date.
//!
//! A rule with `site-of:web1` admits the address at which the cluster sees web1, such as the public address of its NAT router. The rule
//! selects a network set with that address. When the address changes, or other hosts match, this task rewrites the set.

use std::collections::BTreeSet;
use std::time::Duration;

use appliance_analysis::evaluator::Changes;
use appliance_cluster::records::{ABSENT, MEMBERS, NETWORKS, OPEN_TRIAL, author};
use appliance_consensus::{LeaderTask, Pace};
use appliance_planner::sites;
use appliance_planner::source::Source;
use appliance_resources::compact::CollectMap;
use appliance_resources::host::sites::SET_PREFIX;
use appliance_resources::{Kind, ResourceKey};
use appliance_storage::{Key, Reader, Revision};

use super::transaction::Change;
use super::{Write, if_unchanged};
use crate::error::ApiError;
use crate::parallel::off_runtime;
use crate::planner_source::StoreSource;
use crate::registry::Registry;

const INTERVAL: Duration = Duration::from_secs(1);

/// Runs on every member until it is aborted; only the leader does anything.
pub async fn run(registry: Registry, node_name: String) {
    registry.raft().repeat_as_leader(UpdateSets { registry: &registry, node_name }).await;
}

struct UpdateSets<'a> {
    registry: &'a Registry,
    node_name: String,
}

impl LeaderTask for UpdateSets<'_> {
    /// The revision of the store up to which the sets are correct.
    type State = Revision;

    const PACE: Pace = Pace::Pause(INTERVAL);

    async fn step(&mut self, checked: &mut Revision) {
        let revision = self.registry.reader().revision();
        if has_new_input(self.registry.reader(), *checked)
            && let Err(error) = update(self.registry, &self.node_name).await
        {
            tracing::debug!("cannot update the addresses of sites, will try again: {error}");
            return;
        }
        *checked = revision;
    }
}

/// Writes the sets whose addresses have changed.
pub async fn update(registry: &Registry, node_name: &str) -> Result<(), ApiError> {
    let changes = off_runtime(|| changes(registry))?;
    if !changes.is_empty() {
        let write = Write::by_node(registry, author::node(node_name, "addresses of sites"));
        if_unchanged::commit(&write, &changes).await?;
    }
    Ok(())
}

/// Adds the sets whose addresses will follow a change of endpoints, so that PolicyTests and previews judge the final state.
pub(crate) fn add_following(registry: &Registry, changes: &mut Changes) -> Result<(), ApiError> {
    let mut endpoints = changes.iter().filter(|(key, _)| key.kind == Kind::HostEndpoint).peekable();
    if endpoints.peek().is_none() {
        return Ok(());
    }
    let endpoints = endpoints.map(|(key, endpoint)| (key.clone(), endpoint.clone())).collect_map();
    let source = StoreSource::new(registry)?.with_changes(endpoints);

    // Refresh each set that is stored or written, as if the changes of the endpoints were in force.
    let stored = registry.reader().keys(&set_prefix());
    let written = changes.keys().filter(|key| Key::from(key.path()).starts_with(&set_prefix())).cloned();
    let keys: BTreeSet<ResourceKey> =
        stored.iter().filter_map(|key| ResourceKey::parse(key.as_str()?)).chain(written).collect();
    for key in keys {
        let set = match changes.get(&key) {
            Some(changed) => changed.clone(),
            None => source.get(&key)?,
        };
        if let Some(mut set) = set
            && sites::refresh(&source, &mut set)?
        {
            changes.insert(key, Some(set));
        }
    }
    Ok(())
}

/// The changes that bring the stored sets up to date. A set on trial stays as it is until the trial has ended.
fn changes(registry: &Registry) -> Result<Vec<Change>, ApiError> {
    let source = StoreSource::new(registry)?;

    let mut changes = Vec::new();
    for key in
        registry.reader().keys(&set_prefix()).iter().filter_map(|key| ResourceKey::parse(key.as_str()?))
    {
        // The revision is read before the set, so a change between both reads causes a conflict.
        let Some(record) = registry.reader().get(&Key::from(key.path()))? else { continue };
        let Some(mut set) = source.get(&key)? else { continue };
        if source.on_trial().contains_key(&key) {
            continue;
        }

        let is_changed = sites::refresh(&source, &mut set)?;
        if is_changed {
            changes.push(if_unchanged::replace(set, record.mod_revision));
        }
    }
    Ok(changes)
}

/// Whether the cluster has such sets, and a record on which they depend may have changed since the revision `checked`.
fn has_new_input(reader: &Reader, checked: Revision) -> bool {
    let endpoints = Key::from(ResourceKey::prefix(Kind::HostEndpoint, None));
    let inputs = [set_prefix(), endpoints, MEMBERS.into(), ABSENT.into(), NETWORKS.into(), OPEN_TRIAL.into()];
    let is_input = |key: &Key| inputs.iter().any(|prefix| key.starts_with(prefix));
    reader.has_any(&set_prefix())
        && reader
            .recent_events(checked)
            .is_none_or(|(_, events)| events.iter().any(|event| is_input(&event.key)))
}

/// The common prefix of the keys of these sets.
fn set_prefix() -> Key {
    Key::from(ResourceKey::global(Kind::GlobalNetworkSet, SET_PREFIX).path())
}
