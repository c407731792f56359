//! The objects of a cluster at one revision, with what is cached for each: whether it is valid, its parsed addresses and its title. This file
//! also calculates the labels that selectors see, which include those that an endpoint inherits from its profiles.

use std::collections::BTreeMap;
use std::sync::{Arc, OnceLock};

use appliance_planner::as_command;
use appliance_resources::compact::CollectMap;
use appliance_resources::expiry::Time;
use appliance_resources::kinds::felix_configuration::NODE_PREFIX;
use appliance_resources::kinds::tier::{DEFAULT_TIER_ORDER, values_without_object};
use appliance_resources::nat::admission::{self, Keys};
use appliance_resources::protection::{COMMENT, configuration_key};
use appliance_resources::{
    AnyResource, FelixConfiguration, HostEndpoint, Kind, Labels, Profile, ResourceKey, TierAction,
    WorkloadEndpoint, labels,
};

use super::address_set::AddressSet;
use crate::words;

/// The objects by key. Each revision has a copy, so the copies share the keys too.
#[derive(Clone, Default)]
pub(crate) struct Objects {
    by_key: BTreeMap<Arc<ResourceKey>, Arc<Object>>,
    /// The revisions that have the same endpoints share this index.
    endpoints_by_node: Arc<OnceLock<EndpointsByNode>>,
}

type EndpointsByNode = BTreeMap<String, Vec<Arc<ResourceKey>>>;

/// An object with its cached properties. The revisions that have the same object share this value.
struct Object {
    resource: AnyResource,
    expires: bool,
    is_usable: OnceLock<bool>,
    addresses: OnceLock<Arc<AddressSet>>,
    title: OnceLock<Option<Box<str>>>,
}

impl Object {
    fn new(mut resource: AnyResource) -> Object {
        // This label only repeats `spec.tier`, and its map is a fifth of the memory of a short policy.
        if resource.policy().is_some() && resource.meta().labels.keys().eq([labels::TIER]) {
            resource.meta_mut().labels = Labels::new();
        }

        let expires = resource.expiries().next().is_some();
        Object {
            resource,
            expires,
            is_usable: OnceLock::new(),
            addresses: OnceLock::new(),
            title: OnceLock::new(),
        }
    }
}

/// The new state of some objects. `None` stands for a deletion.
pub type Changes = BTreeMap<ResourceKey, Option<AnyResource>>;

/// The labels of an object, with those that it inherits.
pub(crate) type AllLabels<'a> = BTreeMap<&'a str, &'a str>;

impl Objects {
    /// Adds the changes of the *admissions*: the policies that are derived from each NatPolicy to allow its connections, and are not stored.
    pub(crate) fn with_admissions(&self, mut changes: Changes) -> Changes {
        // A caller can try another version of a derived policy, which must then stay as it is.
        let is_derived =
            |object: &Option<AnyResource>| object.as_ref().is_some_and(|object| object.meta().is_derived);
        let of_stored = changes.iter().filter(|(_, object)| !is_derived(object));
        let affected: Vec<Keys> = of_stored.filter_map(|(key, _)| Keys::of(key)).collect();

        for keys in affected {
            let key = self.admission_key(&changes, &keys);
            let policy = self.get_after(&changes, &keys.nat).and_then(|nat| admission::policy(nat, &key));

            if self.get(&keys.fallback).is_some() {
                changes.insert(keys.fallback, None);
            }
            changes.insert(key, policy);
        }
        changes
    }

    /// The key that the policy of a NatPolicy has after these changes. It is the usual one, unless a stored policy has taken that.
    pub(crate) fn admission_key(&self, changes: &Changes, keys: &Keys) -> ResourceKey {
        let is_taken = self.get_after(changes, &keys.usual).is_some_and(|policy| !policy.meta().is_derived);

        if is_taken { keys.fallback.clone() } else { keys.usual.clone() }
    }

    fn get_after<'a>(&'a self, changes: &'a Changes, key: &ResourceKey) -> Option<&'a AnyResource> {
        match changes.get(key) {
            Some(changed) => changed.as_ref(),
            None => self.get(key),
        }
    }

    pub(super) fn change(&mut self, changes: Changes) {
        if changes.keys().any(|key| matches!(key.kind, Kind::HostEndpoint | Kind::WorkloadEndpoint)) {
            self.endpoints_by_node = Arc::default();
        }

        for (key, object) in changes {
            match object {
                Some(resource) => self.by_key.insert(Arc::new(key), Arc::new(Object::new(resource))),
                None => self.by_key.remove(&key),
            };
        }
    }

    pub(crate) fn all(&self) -> impl Iterator<Item = (&ResourceKey, &AnyResource)> + Clone {
        self.by_key.iter().map(|(key, object)| (&**key, &object.resource))
    }

    pub(crate) fn of_kind(&self, kind: Kind) -> impl Iterator<Item = (&ResourceKey, &AnyResource)> {
        let rest = self.by_key.range::<ResourceKey, _>(ResourceKey::global(kind, "")..);
        rest.take_while(move |(key, _)| key.kind == kind).map(|(key, object)| (&**key, &object.resource))
    }

    /// The HostEndpoints and the WorkloadEndpoints of a node, in the order of their keys.
    pub(crate) fn endpoints_of(
        &self,
        node: &str,
    ) -> impl Iterator<Item = (&ResourceKey, &AnyResource)> + use<'_> {
        let by_node = self.endpoints_by_node.get_or_init(|| {
            let mut by_node = EndpointsByNode::new();
            for (key, object) in &self.by_key {
                let node = match &object.resource {
                    AnyResource::HostEndpoint(endpoint) => &endpoint.spec.node,
                    AnyResource::WorkloadEndpoint(endpoint) => &endpoint.spec.node,
                    _ => continue,
                };
                by_node.entry(node.clone()).or_default().push(Arc::clone(key));
            }
            by_node
        });

        by_node.get(node).into_iter().flatten().filter_map(|key| Some((&**key, self.get(key)?)))
    }

    pub(crate) fn host_endpoints_of(
        &self,
        node: &str,
    ) -> impl Iterator<Item = (&ResourceKey, &HostEndpoint)> + use<'_> {
        self.endpoints_of(node).filter_map(|(key, object)| match object {
            AnyResource::HostEndpoint(endpoint) => Some((key, endpoint)),
            _ => None,
        })
    }

    /// The times at which rules and blocks expire.
    pub(crate) fn expiries(&self) -> impl Iterator<Item = Time> {
        self.by_key.values().filter(|object| object.expires).flat_map(|object| object.resource.expiries())
    }

    pub(crate) fn get(&self, key: &ResourceKey) -> Option<&AnyResource> {
        self.by_key.get(key).map(|object| &object.resource)
    }

    /// The [`words::title`] of a policy. It takes long to find, and `status` needs it for each rule.
    pub(crate) fn title(&self, key: &ResourceKey) -> Option<&str> {
        let object = self.by_key.get(key)?;
        let find = || match object.resource.meta().annotations.contains_key(COMMENT) {
            true => words::title(&object.resource),
            false => as_command::of_policy(&object.resource),
        };
        object.title.get_or_init(|| find().map(Box::from)).as_deref()
    }

    /// The addresses of an endpoint, or the networks of a network set.
    pub(crate) fn addresses(&self, key: &ResourceKey) -> Option<&Arc<AddressSet>> {
        let object = self.by_key.get(key)?;
        let nets = match &object.resource {
            AnyResource::HostEndpoint(endpoint) => &endpoint.spec.expected_ips,
            AnyResource::WorkloadEndpoint(endpoint) => &endpoint.spec.ip_networks,
            AnyResource::GlobalNetworkSet(set) => &set.spec.nets,
            AnyResource::NetworkSet(set) => &set.spec.nets,
            _ => return None,
        };
        Some(object.addresses.get_or_init(|| Arc::new(AddressSet::parse(nets))))
    }

    pub(super) fn configurations(&self) -> impl Iterator<Item = &FelixConfiguration> {
        self.of_kind(Kind::FelixConfiguration).filter_map(|(_, object)| match object {
            AnyResource::FelixConfiguration(configuration) => Some(configuration),
            _ => None,
        })
    }

    /// The FelixConfigurations without those of other nodes, of which there is one for each protected host.
    pub(super) fn configurations_for(&self, node: &str) -> impl Iterator<Item = &FelixConfiguration> {
        // The names of the configurations of single nodes begin with `node.`, and the slash comes after the dot.
        let key = |name| ResourceKey::global(Kind::FelixConfiguration, name);
        let before = self.by_key.range::<ResourceKey, _>(key("")..key(NODE_PREFIX));
        let after = self.by_key.range::<ResourceKey, _>(key("node/")..);

        let shared = before.chain(after).map(|(_, object)| &object.resource);
        self.get(&configuration_key(node)).into_iter().chain(shared).map_while(|object| match object {
            AnyResource::FelixConfiguration(configuration) => Some(configuration),
            _ => None,
        })
    }

    /// The labels of the Node with this name.
    pub(super) fn node_labels(&self, name: &str) -> Labels {
        let node = self.get(&ResourceKey::global(Kind::Node, name));
        node.map(|node| node.meta().labels.clone()).unwrap_or_default()
    }

    pub(super) fn profile(&self, name: &str) -> Option<&Profile> {
        match self.get(&ResourceKey::global(Kind::Profile, name)) {
            Some(AnyResource::Profile(profile)) => Some(profile),
            _ => None,
        }
    }

    /// The order and the default action of a tier. `None` if it does not exist.
    pub(super) fn tier(&self, name: &str) -> Option<(f64, TierAction)> {
        let Some(AnyResource::Tier(tier)) = self.get(&ResourceKey::global(Kind::Tier, name)) else {
            return values_without_object(name);
        };
        let order = tier.spec.order.unwrap_or(DEFAULT_TIER_ORDER);
        Some((order, tier.spec.default_action.unwrap_or(TierAction::Deny)))
    }

    /// Checks these objects, if they exist. The error is the key of the first one that cannot be used.
    pub(super) fn check(&self, keys: impl IntoIterator<Item = ResourceKey>) -> Result<(), ResourceKey> {
        let mut keys = keys.into_iter();
        let unusable = keys.find(|key| self.by_key.get(key).is_some_and(|object| !is_usable(object)));
        match unusable {
            Some(key) => Err(key),
            None => Ok(()),
        }
    }

    /// Whether the object is valid, and has only fields that this version knows.
    pub(super) fn is_usable(&self, key: &ResourceKey) -> bool {
        self.by_key.get(key).is_some_and(|object| is_usable(object))
    }

    pub(crate) fn host_endpoint_labels<'a>(&'a self, endpoint: &'a HostEndpoint) -> AllLabels<'a> {
        self.inherited(borrowed(&endpoint.metadata.labels), &endpoint.spec.profiles)
    }

    /// Only policy gives labels to namespaces and service accounts, so the endpoint cannot have such labels itself.
    pub(crate) fn workload_endpoint_labels<'a>(&'a self, endpoint: &'a WorkloadEndpoint) -> AllLabels<'a> {
        let mut own = borrowed(&endpoint.metadata.labels);
        own.retain(|label, _| {
            !label.starts_with(labels::NAMESPACE_PREFIX) && !label.starts_with(labels::SERVICE_ACCOUNT_PREFIX)
        });
        if let Some(namespace) = endpoint.metadata.namespace.as_deref() {
            own.extend([(labels::NAMESPACE, namespace), (labels::NAMESPACE_NAME, namespace)]);
        }
        let account = endpoint.spec.service_account_name.as_str();
        if !account.is_empty() {
            own.insert(labels::SERVICE_ACCOUNT, account);
        }
        self.inherited(own, &endpoint.spec.profiles)
    }

    /// The labels of a NetworkSet: its own, its namespace, and the labels of the namespace.
    pub(super) fn network_set_labels<'a>(
        &'a self,
        own: &'a Labels,
        namespace: Option<&'a str>,
    ) -> AllLabels<'a> {
        let mut own = borrowed(own);
        let Some(namespace) = namespace else { return own };
        own.extend([(labels::NAMESPACE, namespace), (labels::NAMESPACE_NAME, namespace)]);
        self.inherited(own, &[format!("kns.{namespace}")])
    }

    /// Adds the labels of the profiles. An earlier profile has priority.
    fn inherited<'a>(&'a self, mut own: AllLabels<'a>, profiles: &[String]) -> AllLabels<'a> {
        for profile in profiles.iter().filter_map(|name| self.profile(name)) {
            for (label, value) in &profile.spec.labels_to_apply {
                own.entry(label).or_insert(value);
            }
        }
        own
    }
}

fn borrowed(labels: &Labels) -> AllLabels<'_> {
    labels.iter().map(|(label, value)| (label.as_str(), value.as_str())).collect_map()
}

fn is_usable(Object { resource, is_usable, .. }: &Object) -> bool {
    *is_usable.get_or_init(|| resource.validate().is_ok() && resource.meta().unknown_fields.is_empty())
}
