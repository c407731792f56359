//! The objects as they are after a write: those of the store, and the changes of a dry run.

use std::collections::BTreeMap;
use std::sync::Arc;

use appliance_cluster::records::{self, reported_addresses};
use appliance_resources::{
    AnyResource, EndpointPort, Kind, Labels, ReportedAddresses, ResourceKey, Unknown, labels,
};
use appliance_storage::{Key, Op, Reader};
use serde::Deserialize;
use serde::de::{DeserializeOwned, IgnoredAny};

use super::decoded::{Decoded, decode};
use crate::stored::prefix;

/// A write does not wait until more objects of a kind are read. Then nothing is said about them.
pub(super) const OBJECTS_MAX: usize = 50_000;

pub(crate) struct Objects<'a> {
    reader: &'a Reader,
    /// The new values of a dry run; `None` for deleted objects.
    unstored: BTreeMap<&'a Key, Option<&'a [u8]>>,
    labelled: Decoded<Labelled>,
}

impl<'a> Objects<'a> {
    pub(crate) fn new(reader: &'a Reader, unstored: &'a [Op]) -> Objects<'a> {
        let change = |op: &'a Op| match op {
            Op::Put { key, value } => Some((key, Some(value.as_slice()))),
            Op::Delete { key } => Some((key, None)),
            Op::Get { .. } => None,
        };
        Objects {
            reader,
            unstored: unstored.iter().filter_map(change).collect(),
            labelled: Decoded::default(),
        }
    }

    /// The same with the objects that earlier writes have decoded.
    pub(super) fn with_decoded(self, labelled: &Decoded<Labelled>) -> Objects<'a> {
        Objects { labelled: labelled.clone(), ..self }
    }

    /// One object. `None` if it does not exist or cannot be read.
    pub(crate) fn get<T: DeserializeOwned>(&self, key: &ResourceKey) -> Option<T> {
        let key = Key::from(key.path());
        match self.unstored.get(&key) {
            Some(value) => decode((*value)?),
            None => decode(&self.reader.get(&key).ok()??.value),
        }
    }

    /// The same with the type of its kind.
    pub(crate) fn resource(&self, key: &ResourceKey) -> Option<AnyResource> {
        AnyResource::from_value(self.get(key)?, Unknown::Keep).ok()
    }

    /// All objects of a kind, in the order of their names. `None` if there are more than `max`, or if they cannot be read.
    pub(super) fn labelled(&self, kind: Kind, max: usize) -> Option<Vec<Arc<Labelled>>> {
        self.all_from(&self.labelled, kind, max)
    }

    /// The same for a kind with few objects, which are decoded at each call.
    pub(crate) fn all<T: DeserializeOwned>(&self, kind: Kind) -> Option<Vec<T>> {
        let all = self.all_from(&Decoded::default(), kind, OBJECTS_MAX)?;
        all.into_iter().map(Arc::into_inner).collect()
    }

    /// The same with the objects that earlier writes have decoded.
    fn all_from<T: DeserializeOwned>(
        &self,
        decoded: &Decoded<T>,
        kind: Kind,
        max: usize,
    ) -> Option<Vec<Arc<T>>> {
        let mut all = decoded.all(self.reader, kind, max)?;
        if self.unstored_of(kind).next().is_some() {
            all.retain(|(key, _)| !self.unstored.contains_key(key));
            for (key, value) in self.unstored_of(kind) {
                all.extend(value.and_then(decode).map(|object| (key.clone(), Arc::new(object))));
            }
            all.sort_by(|(one, _), (other, _)| one.cmp(other));
        }
        Some(all.into_iter().map(|(_, object)| object).collect())
    }

    fn unstored_of(&self, kind: Kind) -> impl Iterator<Item = (&'a Key, Option<&'a [u8]>)> {
        let prefix = prefix(kind);
        self.unstored
            .iter()
            .filter(move |(key, _)| key.starts_with(&prefix))
            .map(|(key, value)| (*key, *value))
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
                .labelled(Kind::HostEndpoint, OBJECTS_MAX)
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
    pub(crate) fn with_inherited_labels(
        mut self: Arc<Self>,
        profiles: &BTreeMap<String, Arc<Labelled>>,
    ) -> Arc<Labelled> {
        if self.metadata.namespace.is_none() && self.spec.profiles.is_empty() {
            return self;
        }
        let Labelled { metadata, spec } = Arc::make_mut(&mut self);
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
