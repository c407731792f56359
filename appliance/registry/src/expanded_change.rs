//! Completes a change that a client only asks about, and calculates the policy before and after it.
//!
//! A real write changes more than the objects that the client sends. For example, a new label of a Node is copied to its HostEndpoint. The
//! hosts also enforce objects that are not stored: those of the open trial, and their local rules. [`Registry::expand`] adds all of these
//! to a preview. The plan, the PolicyTests, the search for affected clients and the check for a lock-out all begin here, so they judge the
//! same two [`States`].

use std::collections::BTreeSet;
use std::sync::Arc;

use appliance_analysis::evaluator::Changes;
use appliance_analysis::tracer::PreparedPolicy;
use appliance_cluster::records;
use appliance_resources::protection::endpoint_key;
use appliance_resources::{AnyResource, Kind, TrialDeletion};
use serde_json::Value;

use crate::error::ApiError;
use crate::policy_cache::changes;
use crate::registry::Registry;
use crate::stored;
use crate::write::{assumed_addresses, site_sets};

/// A change, together with the objects that are in force before it although they are not in the prepared policy.
#[derive(Clone, Default)]
pub struct ExpandedChange {
    /// The written and the deleted objects, and those whose labels or addresses follow them.
    pub changes: Changes,
    /// The other objects of the open trial.
    pub on_trial: Changes,
    /// The local rules of this host.
    pub local: Changes,
    /// The stored bans that the change deletes. They are added to the state before the change, because the prepared policy has no bans.
    pub ended_bans: Changes,

    /// The objects that are in force before the change in place of the stored ones.
    pub undone: Changes,
    /// The hosts whose rules follow the change, or `None` for all hosts. For example, a removed host keeps its last rules, and a host that
    /// the history guard holds back begins with other rules than the stored ones.
    pub hosts: Option<BTreeSet<String>>,
}

/// The policy that is in force before a change, and after it.
#[derive(Clone)]
pub struct States {
    pub before: Arc<PreparedPolicy>,
    pub after: Arc<PreparedPolicy>,
}

impl Registry {
    /// Adds what the write pipeline would add to these changes, and the objects that are in force beside the store. Expanding the `changes`
    /// of the result again adds nothing.
    pub fn expand(&self, mut changes: Changes) -> Result<ExpandedChange, ApiError> {
        self.add_followers(&mut changes);
        assumed_addresses::add(self.reader(), &mut changes, None)?;
        site_sets::add_following(self, &mut changes)?;

        // A question about the objects of the trial itself compares them with the stored ones.
        let mut on_trial = self.open_trial_changes()?;
        on_trial.retain(|key, _| !changes.contains_key(key));

        let ended_bans = self.ended_bans(&changes)?;
        let local = self.local_rules().changes();
        Ok(ExpandedChange { changes, on_trial, local, ended_bans, ..ExpandedChange::default() })
    }

    /// The objects that the open trial writes or deletes. There are none without a trial.
    pub fn open_trial_changes(&self) -> Result<Changes, ApiError> {
        match self.open_trial_name()? {
            Some(name) => self.trial_changes(&name),
            None => Ok(Changes::new()),
        }
    }

    /// The stored bans that `changes` deletes, as they are before the deletion.
    fn ended_bans(&self, changes: &Changes) -> Result<Changes, ApiError> {
        let mut bans = Changes::new();
        for (key, _) in changes.iter().filter(|(key, object)| object.is_none() && key.names_ban()) {
            if let Some(record) = self.reader().get(&key.path().into())? {
                bans.insert(key.clone(), stored::decode(key, &record.value).ok());
            }
        }
        Ok(bans)
    }

    /// The objects that the join of a host has changed, before and after it. `None` if the history does not have it.
    pub fn expand_join(&self, host: &str) -> Result<Option<(Changes, Changes)>, ApiError> {
        let Some(member) = self.reader().get(&records::name_key(host))? else { return Ok(None) };

        // A host that brings its protection along writes it after the join.
        let endpoint = self.reader().get(&endpoint_key(host).path().into())?;
        let revision = endpoint
            .map_or(member.mod_revision, |endpoint| endpoint.create_revision.max(member.mod_revision));
        let Some(join) = self.history().change(revision)? else { return Ok(None) };

        // The Node stays in both states, because it has the addresses of a host that has not reported any yet.
        let (mut undone, mut changes) = changes::of_past(&join);
        undone.retain(|key, _| key.kind != Kind::Node);
        changes.retain(|key, _| key.kind != Kind::Node);
        Ok(Some((undone, changes)))
    }
}

impl ExpandedChange {
    /// Whether the rules of this host follow the change.
    pub fn applies_to(&self, host: &str) -> bool {
        self.hosts.as_ref().is_none_or(|hosts| hosts.contains(host))
    }

    /// The policy of this host before and after the change. The call blocks.
    pub fn states(&self, stored: &Arc<PreparedPolicy>) -> States {
        self.states_with(stored, self.local.clone())
    }

    /// The policy before and after the change for a host with these local rules. The call blocks.
    pub fn states_with(&self, stored: &Arc<PreparedPolicy>, local: Changes) -> States {
        let mut unstored = self.on_trial.clone();

        unstored.extend(self.undone.clone());
        unstored.extend(self.ended_bans.clone());
        unstored.extend(local);

        let before =
            if unstored.is_empty() { Arc::clone(stored) } else { Arc::new(stored.with_changes(unstored)) };
        let after = Arc::new(before.with_changes(self.changes.clone()));
        States { before, after }
    }

    /// The written objects, for a query to other members. They include the objects that [`Registry::expand`] has added.
    pub fn objects(&self) -> Vec<Value> {
        self.changes.values().flatten().map(AnyResource::to_value).collect()
    }

    /// The deleted objects, for the same query.
    pub fn deletions(&self) -> Vec<TrialDeletion> {
        let deleted = self.changes.iter().filter(|(_, object)| object.is_none());
        let deletions = deleted.map(|(key, _)| TrialDeletion {
            kind: key.kind.name().to_owned(),
            namespace: key.namespace.clone(),
            name: key.name.clone(),
        });
        deletions.collect()
    }
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;
    use crate::testing::TestRegistry;

    fn node(role: &str) -> Value {
        let metadata = json!({"name": "db1", "labels": {"role": role}});
        json!({"apiVersion": "projectcalico.org/v3", "kind": "Node", "metadata": metadata})
    }

    fn endpoint(host: &str, role: &str) -> Value {
        let metadata =
            json!({"name": "protected-db1", "labels": {"role": role, "appliance/protected": "true"}});
        let spec = json!({"node": host, "interfaceName": "*"});
        json!({"apiVersion": "projectcalico.org/v3", "kind": "HostEndpoint", "metadata": metadata, "spec": spec})
    }

    /// The roles of all objects that change with `written`, if the endpoint `protected-db1` belongs to `host`.
    async fn roles(host: &str, written: Value) -> Vec<Value> {
        let cluster = TestRegistry::start_upgraded().await;
        cluster.put_object(node("db")).await;
        cluster.put_object(endpoint(host, "db")).await;

        let change = cluster.registry.expand(changes::of_request(&[written], &[]).unwrap()).unwrap();
        change.objects().iter().map(|object| object["metadata"]["labels"]["role"].clone()).collect()
    }

    #[tokio::test]
    async fn labels_of_a_node_and_of_its_endpoint_follow_each_other() {
        assert_eq!(roles("db1", node("app")).await, ["app", "app"]);
        assert_eq!(roles("db1", endpoint("db1", "app")).await, ["app", "app"]);
    }

    #[tokio::test]
    async fn endpoint_that_only_has_the_name_of_a_protection_does_not_follow() {
        assert_eq!(roles("web1", node("app")).await, ["app"]);
    }
}
