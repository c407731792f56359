//! Deletes the blocks, and the policies of `ctl allow` and `ctl deny`, that have expired. The hosts do not need this, unless their
//! clocks are not set. Other policies keep their expired rules, because their authors may keep them in files.

use std::collections::BTreeMap;
use std::time::Duration;

use appliance_cluster::records::author;
use appliance_resources::expiry::{EXPIRES, Time};
use appliance_resources::protection::COMMAND;
use appliance_resources::{Kind, ResourceKey};
use appliance_storage::{Key, Record, Revision};

use super::Write;
use super::plan::Refused;
use super::transaction::{Action, Change};
use crate::changed_keys::changed_keys;
use crate::error::ApiError;
use crate::options::{DeleteOptions, WriteOptions};
use crate::policy_cache::prepared::now;
use crate::registry::Registry;
use crate::{open_trial, stored};

const INTERVAL: Duration = Duration::from_secs(1);

/// Objects in one transaction.
const BATCH_MAX: usize = 1_000;

/// The objects that can expire, at one revision.
#[derive(Default)]
pub struct Known {
    revision: Revision,
    /// The revision and the end of each.
    objects: BTreeMap<Key, (Revision, Time)>,
}

/// Runs on every member until it is aborted; only the leader does anything.
pub async fn run(registry: Registry, node_name: String) {
    let mut known = Known::default();
    loop {
        tokio::time::sleep(INTERVAL).await;
        if !registry.raft().status().is_leader() {
            known = Known::default();
            registry.raft().until_leader().await;
        } else if let Err(error) = known.remove_expired(&registry, &node_name, now(registry.reader())).await {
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
        if registry.reader().revision() != self.revision {
            self.update(registry)?;
        }
        let changes = self.deletions(registry, now)?;
        if changes.is_empty() {
            return Ok(());
        }
        let write = Write::by_node(registry, author::node(node_name, "expired"));
        write.transact(&changes, &WriteOptions::default()).await.map(drop).map_err(Refused::into_first)
    }

    /// An object on trial stays until the trial has ended.
    fn deletions(&self, registry: &Registry, now: Time) -> Result<Vec<Change>, ApiError> {
        let mut expired = self.objects.iter().filter(|(_, (_, end))| *end <= now).peekable();
        if expired.peek().is_none() {
            return Ok(Vec::new());
        }
        let trial = open_trial::read(registry.reader())?;
        let deletion = |(key, (revision, _)): (&Key, &(Revision, _))| {
            let is_on_trial = trial.as_ref().is_some_and(|trial| trial.value.changes(key));
            let options = DeleteOptions { resource_version: Some(revision.0), ..DeleteOptions::default() };
            Some(Change { key: ResourceKey::parse(key.as_str()?)?, action: Action::Delete(options) })
                .filter(|_| !is_on_trial)
        };
        Ok(expired.filter_map(deletion).take(BATCH_MAX).collect())
    }

    /// Decodes the objects that have changed.
    fn update(&mut self, registry: &Registry) -> Result<(), ApiError> {
        let (reader, kinds) = (registry.reader(), [Kind::GlobalNetworkPolicy, Kind::GlobalNetworkSet]);
        let (revision, keys) = changed_keys(reader, &kinds, self.revision, self.objects.keys());
        for key in keys {
            match reader.get(&key)?.and_then(|record| Some((record.mod_revision, end(&record)?))) {
                Some(ending) => self.objects.insert(key, ending),
                None => self.objects.remove(&key),
            };
        }
        self.revision = revision;
        Ok(())
    }
}

/// When an object is deleted.
fn end(record: &Record) -> Option<Time> {
    str::from_utf8(&record.value).ok().filter(|text| text.contains(EXPIRES))?;
    let object = stored::decode(&ResourceKey::parse(record.key.as_str()?)?, &record.value).ok()?;
    let metadata = object.meta();
    let is_temporary = object.block().is_some()
        || (metadata.annotations.contains_key(COMMAND)
            && object.rules().all(|rule| rule.options().expires.is_some()));
    object.expiries().max().filter(|_| is_temporary && metadata.deletion_timestamp.is_none())
}
