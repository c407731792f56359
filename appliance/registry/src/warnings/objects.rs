//! The objects as they are after a write: those of the store, and the changes of a dry run.

use std::collections::BTreeMap;

use appliance_cluster::records::{self, reported_addresses};
use appliance_resources::{
    AnyResource, EndpointPort, Kind, Labels, ReportedAddresses, ResourceKey, Unknown, labels,
};
use appliance_storage::{Key, Op, Reader};
use serde::Deserialize;
use serde::de::{DeserializeOwned, IgnoredAny};

use crate::bans::records::has_owner;

/// A write does not wait until more objects of a kind are read. Then nothing is said about them.
const OBJECTS_MAX: usize = 50_000;

pub(crate) struct Objects<'a> {
    reader: &'a Reader,
    /// The new values of a dry run; `None` for deleted objects.
    unstored: BTreeMap<&'a Key, Option<&'a [u8]>>,
}

impl<'a> Objects<'a> {
    pub(crate) fn new(reader: &'a Reader, unstored: &'a [Op]) -> Objects<'a> {
        let change = |op: &'a Op| match op {
            Op::Put { key, value } => Some((key, Some(value.as_slice()))),
            Op::Delete { key } => Some((key, None)),
            Op::Get { .. } => None,
        };
        Objects { reader, unstored: unstored.iter().filter_map(change).collect() }
    }

    /// One object. `None` if it does not exist or cannot be read.
    pub(crate) fn get<T: DeserializeOwned>(&self, key: &ResourceKey) -> Option<T> {
        let key = Key::from(key.path());
        match self.unstored.get(&key) {
            Some(value) => serde_json::from_slice((*value)?).ok(),
            None => serde_json::from_slice(&self.reader.get(&key).ok()??.value).ok(),
        }
    }

    /// The same with the type of its kind.
    pub(crate) fn resource(&self, key: &ResourceKey) -> Option<AnyResource> {
        AnyResource::from_value(self.get(key)?, Unknown::Keep).ok()
    }

    /// The number of stored objects of a kind, but at most one more than `max`. It reads no object.
    pub(crate) fn count(&self, kind: Kind, max: usize) -> usize {
        let prefix = Key::from(ResourceKey::prefix(kind, None));
        if kind == Kind::GlobalNetworkSet {
            // No selector matches a block, so many bans must not switch the warnings off.
            return self.reader.keys(&prefix).into_iter().filter(|key| !has_owner(key)).take(max + 1).count();
        }
        self.reader.count(&prefix, max + 1)
    }

    /// All objects of a kind, in the order of their names. `None` if there are too many, or if they cannot be read.
    pub(crate) fn all<T: DeserializeOwned>(&self, kind: Kind) -> Option<Vec<T>> {
        self.all_within(kind, usize::MAX)
    }

    /// The same, but also `None` if the objects have more than `bytes_max` together.
    pub(crate) fn all_within<T: DeserializeOwned>(&self, kind: Kind, bytes_max: usize) -> Option<Vec<T>> {
        if self.count(kind, OBJECTS_MAX) > OBJECTS_MAX {
            return None;
        }
        let prefix = Key::from(ResourceKey::prefix(kind, None));
        let (_, stored) =
            self.reader.list_again(std::slice::from_ref(&prefix), |key| !has_owner(key), |_| None).ok()?;
        let mut values: BTreeMap<&Key, &[u8]> =
            stored.iter().map(|record| (&record.key, &*record.value)).collect();
        for (key, value) in self.unstored.iter().filter(|(key, _)| key.starts_with(&prefix)) {
            match value {
                Some(value) => values.insert(key, value),
                None => values.remove(key),
            };
        }
        if values.len() > OBJECTS_MAX || values.values().map(|value| value.len()).sum::<usize>() > bytes_max {
            return None;
        }
        Some(values.into_values().filter_map(|value| serde_json::from_slice(value).ok()).collect())
    }

    /// The addresses that hosts report for their endpoints. `None` if they cannot be read.
    pub(crate) fn reported_addresses(&self) -> Option<ReportedAddresses> {
        reported_addresses::all(self.reader).ok()
    }
}

impl Objects<'_> {
    /// Whether the cluster has a member with this name, or an endpoint of a host with this name.
    pub(crate) fn has_host(&self, name: &str) -> bool {
        self.reader.contains(&records::name_key(name))
            || self
                .all::<Labelled>(Kind::HostEndpoint)
                .is_none_or(|endpoints| endpoints.iter().any(|endpoint| endpoint.spec.node == name))
    }
}

/// An endpoint, a network set or a profile, with the fields that the checks need. Reading all fields takes much longer.
#[derive(Clone, Debug, Default, Deserialize)]
#[serde(default)]
pub(crate) struct Labelled {
    pub(crate) metadata: Metadata,
    pub(crate) spec: Spec,
}

#[derive(Clone, Debug, Default, Deserialize)]
#[serde(default)]
pub(crate) struct Metadata {
    pub(crate) name: String,
    pub(crate) namespace: Option<String>,
    pub(crate) labels: Labels,
}

#[derive(Clone, Debug, Default, Deserialize)]
#[serde(default, rename_all = "camelCase")]
pub(crate) struct Spec {
    pub(crate) node: String,
    pub(crate) interface_name: String,
    #[serde(rename = "expectedIPs")]
    pub(crate) expected_ips: Vec<String>,
    pub(crate) profiles: Vec<String>,
    pub(crate) ports: Vec<EndpointPort>,
    labels_to_apply: Labels,
    service_account_name: String,
    /// Only their number matters.
    ip_networks: Vec<IgnoredAny>,
    nets: Vec<IgnoredAny>,
}

impl Labelled {
    /// Whether this endpoint is a HostEndpoint. A WorkloadEndpoint has a namespace.
    pub(crate) fn is_host(&self) -> bool {
        self.metadata.namespace.is_none()
    }

    /// Whether rules with a selector for this object match any address.
    pub(crate) fn has_addresses(&self, reported: &ReportedAddresses) -> bool {
        let Spec { node, interface_name, expected_ips, ip_networks, nets, .. } = &self.spec;
        !expected_ips.is_empty()
            || !ip_networks.is_empty()
            || !nets.is_empty()
            || !reported.of_interface(node, interface_name).is_empty()
    }

    /// Adds the labels that selectors see: those of the profiles, the namespace and the service account. Its own labels have
    /// precedence, then those of the first profile.
    pub(crate) fn with_inherited_labels(mut self, profiles: &BTreeMap<String, Labelled>) -> Labelled {
        let Labelled { metadata, spec } = &mut self;
        let used = spec.profiles.iter().filter_map(|name| profiles.get(name));
        let inherited = used.flat_map(|profile| &profile.spec.labels_to_apply);
        let implied = [
            (labels::NAMESPACE, metadata.namespace.as_deref().unwrap_or_default()),
            (labels::NAMESPACE_NAME, metadata.namespace.as_deref().unwrap_or_default()),
            (labels::SERVICE_ACCOUNT, &spec.service_account_name),
        ];
        let implied = implied.into_iter().filter(|(_, value)| !value.is_empty());
        let inherited = inherited.map(|(label, value)| (label.as_str(), value.as_str()));
        for (label, value) in inherited.chain(implied) {
            metadata.labels.entry(label.to_owned()).or_insert_with(|| value.to_owned());
        }
        self
    }
}
