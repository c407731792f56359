//! Removes the blocks, and the rules of commands such as `allow`, that have expired. The hosts do not need this, unless their
//! clocks are not set.

use std::collections::BTreeMap;
use std::time::Duration;

use appliance_cluster::housekeeping_clock::HousekeepingClock;
use appliance_cluster::records::author;
use appliance_consensus::{LeaderTask, Pace};
use appliance_planner::rule::periods;
use appliance_resources::expiry::{EXPIRES, Time};
use appliance_resources::{Kind, ResourceKey};
use appliance_storage::{Key, Record, Revision};

use super::transaction::Change;
use super::{Write, if_unchanged};
use crate::changed_keys::Position;
use crate::error::ApiError;
use crate::parallel::off_runtime;
use crate::registry::Registry;
use crate::{bans, open_trial, stored};

const INTERVAL: Duration = Duration::from_secs(1);

/// Objects in one transaction.
const BATCH_MAX: usize = 1_000;

/// The objects other than bans that can expire, in one state of the store.
#[derive(Default)]
pub struct Known {
    position: Position,
    /// The revision and the end of each.
    objects: BTreeMap<Key, (Revision, Time)>,
}

/// Runs on every member until it is aborted; only the leader does anything.
pub async fn run(registry: Registry, clock: HousekeepingClock, node_name: String) {
    registry.raft().repeat_as_leader(RemoveExpired { registry: &registry, clock, node_name }).await;
}

struct RemoveExpired<'a> {
    registry: &'a Registry,
    clock: HousekeepingClock,
    node_name: String,
}

impl LeaderTask for RemoveExpired<'_> {
    type State = Known;

    const PACE: Pace = Pace::Pause(INTERVAL);

    async fn step(&mut self, known: &mut Known) {
        let now = self.clock.now().into();
        if let Err(error) = known.remove_expired(self.registry, &self.node_name, now).await {
            tracing::debug!("cannot delete expired objects, will try again: {error}");
        }
    }
}

impl Known {
    /// Removes what has expired at this time.
    pub async fn remove_expired(
        &mut self,
        registry: &Registry,
        node_name: &str,
        now: Time,
    ) -> Result<(), ApiError> {
        if self.position == Position::START || self.position.is_before_restore(registry.reader()) {
            // This update reads all objects, and can take seconds.
            off_runtime(|| self.update(registry))?;
        } else if Position::newest(registry.reader()) != self.position {
            self.update(registry)?;
        }

        let expired = self.objects.iter().filter(|(_, (_, end))| *end <= now);
        let edits = expired.map(|(key, (revision, _))| (key.clone(), *revision)).collect();
        // Bans have a history of their own, so they do not share a revision with other objects.
        for expired in [edits, registry.bans().ended(registry.reader(), now)?] {
            let changes = Known::changes(registry, &expired, now)?;
            if !changes.is_empty() {
                let write = Write::by_node(registry, author::node(node_name, "expired"));
                if_unchanged::commit(&write, &changes).await?;
            }
        }
        Ok(())
    }

    /// An object on trial stays until the trial has ended.
    fn changes(registry: &Registry, expired: &[(Key, Revision)], now: Time) -> Result<Vec<Change>, ApiError> {
        if expired.is_empty() {
            return Ok(Vec::new());
        }
        let trial = open_trial::read(registry.reader())?;
        let is_on_trial = |key: &Key| trial.as_ref().is_some_and(|trial| trial.value.changes(key));
        let mut changes = Vec::new();
        for (key, revision) in expired.iter().filter(|(key, _)| !is_on_trial(key)).take(BATCH_MAX) {
            let Some(key) = key.as_str().and_then(ResourceKey::parse) else { continue };
            // A list can be large, and nothing remains of it.
            let policy = if key.kind == Kind::GlobalNetworkPolicy {
                Some(registry.current(&key)?.resource)
            } else {
                None
            };
            changes.push(match policy.and_then(|policy| periods::remainder(policy, now)) {
                Some(rest) => if_unchanged::replace(rest, *revision),
                None => if_unchanged::delete(key, *revision),
            });
        }
        Ok(changes)
    }

    /// Decodes the objects that have changed.
    fn update(&mut self, registry: &Registry) -> Result<(), ApiError> {
        let (reader, kinds) =
            (registry.reader(), [Kind::GlobalNetworkPolicy, Kind::GlobalNetworkSet, Kind::NatPolicy]);
        let (position, keys) =
            registry.bans().changed_others(reader, &kinds, self.position, &self.objects)?;
        for key in keys {
            match reader.get(&key)?.and_then(|record| Some((record.mod_revision, end(&record)?))) {
                Some(ending) => self.objects.insert(key, ending),
                None => self.objects.remove(&key),
            };
        }
        self.position = position;
        Ok(())
    }
}

/// When an object or a part of it is removed.
fn end(record: &Record) -> Option<Time> {
    str::from_utf8(&record.value).ok().filter(|text| text.contains(EXPIRES))?;
    if bans::records::decode(&record.key, &record.value).is_some() {
        return None;
    }
    let object = stored::decode(&ResourceKey::parse(record.key.as_str()?)?, &record.value).ok()?;
    if object.meta().deletion_timestamp.is_some() {
        return None;
    }
    periods::next_end(&object)
}
