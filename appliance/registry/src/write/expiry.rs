//! A task of the leader that removes expired blocks, and the expired rules of commands such as `allow --for`, from the store.
//!
//! The kernel of each host ends them on time by itself. The hosts depend on this task only if their clocks are not set.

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

/// Upper limit for the objects in one transaction.
const BATCH_MAX: usize = 1_000;

/// The objects other than bans that can expire, in one state of the store.
#[derive(Default)]
pub struct ExpiryIndex {
    position: Position,
    /// The revision of each object, and the time at which it or one of its parts expires.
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
    type State = ExpiryIndex;

    const PACE: Pace = Pace::Pause(INTERVAL);

    async fn step(&mut self, index: &mut ExpiryIndex) {
        let now = self.clock.now().into();
        if let Err(error) = index.remove_expired(self.registry, &self.node_name, now).await {
            tracing::debug!("cannot delete expired objects, will try again: {error}");
        }
    }
}

impl ExpiryIndex {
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

        let ended = self.objects.iter().filter(|(_, (_, end))| *end <= now);
        let other_than_bans = ended.map(|(key, (revision, _))| (key.clone(), *revision)).collect();
        // Bans have a history of their own, so they do not share a revision with other objects.
        for expired in [other_than_bans, registry.bans().ended(registry.reader(), now)?] {
            let changes = ExpiryIndex::changes(registry, &expired, now)?;
            if !changes.is_empty() {
                let write = Write::by_node(registry, author::node(node_name, "expired"));
                if_unchanged::commit(&write, &changes).await?;
            }
        }
        Ok(())
    }

    /// The changes for one batch of expired objects. A policy keeps what has not expired, and other objects are deleted. An object on trial
    /// stays until the trial has ended.
    fn changes(registry: &Registry, expired: &[(Key, Revision)], now: Time) -> Result<Vec<Change>, ApiError> {
        if expired.is_empty() {
            return Ok(Vec::new());
        }
        let trial = open_trial::read(registry.reader())?;
        let is_on_trial = |key: &Key| trial.as_ref().is_some_and(|trial| trial.value.changes(key));

        let mut changes = Vec::new();
        for (key, revision) in expired.iter().filter(|(key, _)| !is_on_trial(key)).take(BATCH_MAX) {
            let Some(key) = key.as_str().and_then(ResourceKey::parse) else { continue };

            // Only a policy can expire in part. Other objects need not be decoded, which matters for a large list.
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
        let reader = registry.reader();
        let kinds = [Kind::GlobalNetworkPolicy, Kind::GlobalNetworkSet, Kind::NatPolicy];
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

/// The time at which an object or its next part expires. `None` for a permanent object, a ban, or an object that is being deleted.
fn end(record: &Record) -> Option<Time> {
    // Most objects have no end, and need not be decoded.
    let may_expire = str::from_utf8(&record.value).is_ok_and(|text| text.contains(EXPIRES));
    if !may_expire || bans::records::decode(&record.key, &record.value).is_some() {
        return None;
    }
    let object = stored::decode(&ResourceKey::parse(record.key.as_str()?)?, &record.value).ok()?;
    if object.meta().deletion_timestamp.is_some() {
        return None;
    }
    periods::next_end(&object)
}
