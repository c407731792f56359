//! A small view of endpoints, network sets and profiles, with only the fields that the warnings need to match selectors against them.

use std::collections::BTreeMap;
use std::sync::Arc;

use appliance_resources::{EndpointPort, Labels, ReportedAddresses, labels};
use serde::Deserialize;
use serde::de::IgnoredAny;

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

impl AsRef<Metadata> for Labelled {
    fn as_ref(&self) -> &Metadata {
        &self.metadata
    }
}

impl Labelled {
    /// Whether this endpoint is a HostEndpoint. A WorkloadEndpoint has a namespace.
    pub(crate) fn is_host(&self) -> bool {
        self.metadata.namespace.is_none()
    }

    /// Whether this object has any address, so that a rule which selects it can match a packet.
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
