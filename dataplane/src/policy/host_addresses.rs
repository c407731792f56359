//! Adds the addresses that hosts report to the HostEndpoints without `expectedIPs`.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use appliance_resources::{AnyResource, InterfaceAddresses, Kind, ReportedAddresses, ResourceKey};

/// What the hosts report, and the endpoints that depend on it.
#[derive(Clone, Debug, Default)]
pub(crate) struct HostAddresses {
    reported: ReportedAddresses,
    /// The HostEndpoints without `expectedIPs`.
    endpoints: BTreeMap<ResourceKey, Arc<AnyResource>>,
    /// The node and the name of each, so that a report costs the same in a cluster of any size.
    by_node: BTreeSet<(String, String)>,
}

impl HostAddresses {
    /// Stores an endpoint, or its absence. Returns it with the addresses that rules use.
    pub(crate) fn on_endpoint(
        &mut self,
        key: &ResourceKey,
        endpoint: Option<Arc<AnyResource>>,
    ) -> Option<Arc<AnyResource>> {
        if let Some(node) = self.endpoints.remove(key).as_deref().and_then(reporting_node) {
            self.by_node.remove(&(node.to_owned(), key.name.clone()));
        }
        let endpoint = endpoint?;
        let Some(node) = reporting_node(&endpoint) else { return Some(endpoint) };
        self.by_node.insert((node.to_owned(), key.name.clone()));
        let completed = self.complete(&endpoint);
        self.endpoints.insert(key.clone(), endpoint);
        Some(completed)
    }

    /// Stores what a host reports. Returns the endpoints with other addresses than before.
    pub(crate) fn on_report(
        &mut self,
        node: &str,
        interfaces: InterfaceAddresses,
    ) -> Vec<(ResourceKey, Arc<AnyResource>)> {
        if !self.reported.set(node, interfaces) {
            return Vec::new();
        }
        let names = self.by_node.range((node.to_owned(), String::new())..).take_while(|(of, _)| of == node);
        let changed = names.filter_map(|(_, name)| {
            self.endpoints.get_key_value(&ResourceKey::global(Kind::HostEndpoint, name))
        });
        changed.map(|(key, endpoint)| (key.clone(), self.complete(endpoint))).collect()
    }

    fn complete(&self, endpoint: &Arc<AnyResource>) -> Arc<AnyResource> {
        let mut completed = AnyResource::clone(endpoint);
        self.reported.complete(&mut completed);
        // If the host reports nothing, the copy would only use memory.
        if reporting_node(&completed).is_some() { Arc::clone(endpoint) } else { Arc::new(completed) }
    }
}

/// The node that reports the addresses of a HostEndpoint without `expectedIPs`. `None` for all other resources.
fn reporting_node(endpoint: &AnyResource) -> Option<&str> {
    match endpoint {
        AnyResource::HostEndpoint(endpoint) if endpoint.spec.expected_ips.is_empty() => {
            Some(&endpoint.spec.node)
        }
        _ => None,
    }
}

#[test]
fn report_changes_only_the_endpoints_that_its_node_has_now() {
    let mut addresses = HostAddresses::default();
    let key = |name| ResourceKey::global(Kind::HostEndpoint, name);
    for (name, node) in [("moved", "h1"), ("own", "h1"), ("deleted", "h1"), ("other", "h10"), ("moved", "h0")]
    {
        let mut endpoint = appliance_resources::HostEndpoint::default();
        endpoint.spec.node = node.to_owned();
        addresses.on_endpoint(&key(name), Some(Arc::new(endpoint.into())));
    }
    addresses.on_endpoint(&key("deleted"), None);
    for (node, name) in [("h0", "moved"), ("h1", "own"), ("h10", "other")] {
        let changed = addresses.on_report(node, serde_json::from_str(r#"{"eth0": ["10.0.0.1"]}"#).unwrap());
        assert_eq!(Vec::from_iter(changed.into_iter().map(|(key, _)| key)), [key(name)]);
    }
}
