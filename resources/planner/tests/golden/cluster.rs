//! A cluster in memory: its objects at each revision, its members and its open trial.

use std::collections::BTreeMap;
use std::net::IpAddr;

use appliance_analysis::tracer::{Member, PreparedPolicy};
use appliance_planner::source::{PlanError, Source};
use appliance_resources::expiry::Time;
use appliance_resources::host::sites::Visibility;
use appliance_resources::kinds::profile::DEFAULT_ALLOW_PROFILE;
use appliance_resources::network::HostNetwork;
use appliance_resources::packet::always_open::AlwaysOpen;
use appliance_resources::{AnyResource, Kind, ReportedAddresses, ResourceKey, Unknown, patch};
use ipnet::IpNet;
use serde_json::{Value, json};

use crate::host::Host;

pub(crate) type Objects = BTreeMap<ResourceKey, AnyResource>;

/// The new versions of some objects. `None` is a deletion.
pub(crate) type Changes = BTreeMap<ResourceKey, Option<AnyResource>>;

thread_local! {
    /// How often the plans of this thread have listed all policies.
    pub(crate) static POLICY_LISTINGS: std::cell::Cell<usize> = const { std::cell::Cell::new(0) };
}

#[derive(Clone)]
pub(crate) struct Cluster {
    pub(crate) objects: Objects,
    /// The objects after each revision, which is the index.
    pub(crate) history: Vec<Objects>,
    /// The members with the revisions of their joins.
    pub(crate) members: BTreeMap<String, u64>,
    pub(crate) on_trial: Changes,
}

impl Default for Cluster {
    /// A cluster without members, whose revision 1 has created the built-in objects.
    fn default() -> Cluster {
        let mut cluster = Cluster {
            objects: Objects::new(),
            history: vec![Objects::new()],
            members: BTreeMap::new(),
            on_trial: Changes::new(),
        };

        let allow_all = json!({"spec": {"ingress": [{"action": "Allow"}], "egress": [{"action": "Allow"}]}});
        let built_in = [
            (Kind::Tier, "default", json!({"spec": {"order": 1_000_000, "defaultAction": "Deny"}})),
            (Kind::Profile, DEFAULT_ALLOW_PROFILE, allow_all),
        ];
        let built_in = built_in.map(|(kind, name, fields)| {
            let key = ResourceKey::global(kind, name);
            (key.clone(), Some(cluster.patched(&key, &fields)))
        });
        cluster.commit(built_in.into());
        cluster
    }
}

impl Cluster {
    pub(crate) fn revision(&self) -> u64 {
        self.history.len() as u64 - 1
    }

    /// The stored object, or a new one, after a merge patch.
    pub(crate) fn patched(&self, key: &ResourceKey, fields: &Value) -> AnyResource {
        let empty = json!({
            "apiVersion": key.kind.api_version(),
            "kind": key.kind.name(),
            "metadata": {"name": key.name},
        });
        let mut value = self.objects.get(key).map_or(empty, AnyResource::to_value);
        patch::merge(&mut value, fields);

        let mut object = AnyResource::from_value(value, Unknown::Refuse).unwrap();
        object.set_defaults();
        object
    }

    /// Stores the changes as one revision.
    pub(crate) fn commit(&mut self, changes: Changes) {
        let revision = self.revision() + 1;
        for (key, object) in changes {
            if let Some(mut object) = object {
                object.meta_mut().resource_version = Some(revision.to_string());
                self.objects.insert(key, object);
            } else {
                self.objects.remove(&key);
            }
        }
        self.history.push(self.objects.clone());
    }

    /// The objects that a revision has changed.
    pub(crate) fn changed_by(&self, revision: u64) -> Vec<ResourceKey> {
        let before = &self.history[revision as usize - 1];
        let after = &self.history[revision as usize];

        let deleted = before.keys().filter(|key| !after.contains_key(key));
        let written = after.keys().filter(|key| before.get(key) != after.get(key));
        deleted.chain(written).cloned().collect()
    }

    /// The policy that the hosts enforce, prepared for the evaluator.
    pub(crate) fn policy(&self, now: Time) -> PreparedPolicy {
        /// The ports of the API and of Raft.
        const CLUSTER_PORTS: [u16; 2] = [6443, 2380];

        let mut reported = ReportedAddresses::default();
        let mut members = Vec::new();
        for name in self.members.keys() {
            let host = Host::named(name);
            let network = host.network.clone().unwrap_or_default();
            let addresses = network
                .interfaces
                .keys()
                .map(|interface| (interface.clone(), host.addresses(interface).into_iter().collect()));
            reported.set(name, addresses.collect::<BTreeMap<_, _>>().into());

            let always_open = AlwaysOpen::for_node(CLUSTER_PORTS.into(), Default::default());
            members.push(Member { name: name.clone(), always_open, network, ..Member::default() });
        }

        let stored = PreparedPolicy::new(self.objects.values().cloned().collect(), &reported, members);
        let in_force = stored.with_changes(self.on_trial.clone());
        in_force.at(now).unwrap_or(in_force)
    }

    fn member(&self, name: &str) -> Option<&'static Host> {
        self.members.contains_key(name).then(|| Host::named(name))
    }
}

impl Source for Cluster {
    fn get(&self, key: &ResourceKey) -> Result<Option<AnyResource>, PlanError> {
        Ok(self.objects.get(key).cloned())
    }

    /// Omits the bans, as the source of a node does.
    fn list(&self, kind: Kind, labels: &str) -> Result<Vec<AnyResource>, PlanError> {
        POLICY_LISTINGS.set(POLICY_LISTINGS.get() + usize::from(kind == Kind::GlobalNetworkPolicy));

        let of_kind = self.objects.values().filter(|object| object.kind() == kind && object.ban().is_none());
        Ok(of_kind.filter(|object| has_labels(object, labels)).cloned().collect())
    }

    fn bans(&self, is_wanted: &dyn Fn(&IpNet) -> bool, limit: usize) -> Result<Vec<AnyResource>, PlanError> {
        let bans = self.objects.values().filter(|object| object.ban().is_some_and(|ban| is_wanted(&ban.net)));
        Ok(bans.take(limit).cloned().collect())
    }

    fn on_trial(&self) -> &Changes {
        &self.on_trial
    }

    fn addresses(&self, host: &str, interface: &str) -> Result<Vec<IpAddr>, PlanError> {
        Ok(self.member(host).map(|host| host.addresses(interface)).unwrap_or_default())
    }

    fn network(&self, host: &str) -> Result<Option<HostNetwork>, PlanError> {
        Ok(self.member(host).and_then(|host| host.network.clone()))
    }

    fn member_addresses(&self) -> Result<Vec<IpAddr>, PlanError> {
        Ok(self.members.keys().flat_map(|name| Host::named(name).visibility().addresses()).collect())
    }

    fn visibility(&self, host: &str) -> Result<Visibility, PlanError> {
        Ok(self.member(host).map(Host::visibility).unwrap_or_default())
    }

    fn joined_after(&self, host: &str, revision: u64) -> Result<bool, PlanError> {
        Ok(self.members.get(host).is_some_and(|joined| *joined > revision))
    }
}

/// Evaluates a label selector of Kubernetes with the terms `key`, `!key` and `key=value`.
fn has_labels(object: &AnyResource, selector: &str) -> bool {
    let labels = &object.meta().labels;
    selector.split(',').filter(|term| !term.is_empty()).all(|term| {
        if let Some((key, value)) = term.split_once('=') {
            labels.get(key).is_some_and(|found| found == value)
        } else if let Some(key) = term.strip_prefix('!') {
            !labels.contains_key(key)
        } else {
            labels.contains_key(term)
        }
    })
}
