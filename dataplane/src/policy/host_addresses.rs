//! Adds the addresses that hosts report to the HostEndpoints without `expectedIPs`, and finds the hosts on the links of this one.
//!
//! A host on the same link can send from its IPv6 link-local address, such as fe80::1. That address identifies it only on this link. So a
//! selector that matches such a *neighbour* needs the address together with the interface of this host.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use appliance_host::interfaces::Interfaces;
use appliance_resources::{AnyResource, InterfaceAddresses, Kind, Links, ReportedAddresses, ResourceKey};

use crate::policy::desired::LinkLocal;

/// What the hosts report, and the endpoints that depend on it.
#[derive(Clone, Debug, Default)]
pub(crate) struct HostAddresses {
    reported: ReportedAddresses,
    /// The HostEndpoints without `expectedIPs`.
    endpoints: BTreeMap<ResourceKey, Reporter>,
    /// The node and the name of each of these endpoints. With this index, a report costs the same in a cluster of any size.
    by_node: BTreeSet<(String, String)>,
    /// The networks of this host.
    links: Links,
    /// The endpoints that have link-local addresses on these links.
    neighbours: BTreeMap<Arc<ResourceKey>, LinkLocal>,
}

/// Which reported addresses an endpoint has.
#[derive(Clone, Debug)]
struct Reporter {
    node: Box<str>,
    interface: Box<str>,
    /// Only the endpoint of a protected host has link-local addresses.
    is_protected: bool,
}

impl HostAddresses {
    /// Stores an endpoint, or its absence. Returns the addresses that its host reports, if the endpoint names none.
    pub(crate) fn on_endpoint(
        &mut self,
        key: &ResourceKey,
        endpoint: Option<&AnyResource>,
    ) -> Option<Vec<String>> {
        if let Some(earlier) = self.endpoints.remove(key) {
            self.by_node.remove(&(earlier.node.into(), key.name.clone()));
        }
        self.neighbours.remove(key);

        let reporter = Reporter::of(endpoint?)?;
        let addresses = self.addresses(&reporter);
        self.by_node.insert((reporter.node.to_string(), key.name.clone()));
        self.endpoints.insert(key.clone(), reporter);
        self.update_neighbour(key);
        Some(addresses)
    }

    /// Stores what a host reports. If that has changed, returns the endpoints that depend on it, with their addresses.
    pub(crate) fn on_report(
        &mut self,
        node: &str,
        interfaces: InterfaceAddresses,
    ) -> Vec<(ResourceKey, Vec<String>)> {
        if !self.reported.set(node, interfaces) {
            return Vec::new();
        }
        let names = self.by_node.range((node.to_owned(), String::new())..).take_while(|(of, _)| of == node);
        let changed = names.filter_map(|(_, name)| {
            self.endpoints.get_key_value(&ResourceKey::global(Kind::HostEndpoint, name))
        });
        let changed = Vec::from_iter(changed.map(|(key, reporter)| (key.clone(), self.addresses(reporter))));

        for (key, _) in &changed {
            self.update_neighbour(key);
        }
        changed
    }

    /// Stores the networks of this host.
    pub(crate) fn on_interfaces(&mut self, interfaces: &Interfaces) {
        let mut links = Links::new();
        for (name, interface) in interfaces {
            links.extend(interface.networks.iter().map(|net| (name.clone(), *net)));
        }

        if links != self.links {
            self.links = links;
            let keys = Vec::from_iter(self.endpoints.keys().cloned());
            for key in &keys {
                self.update_neighbour(key);
            }
        }
    }

    /// The endpoints that have link-local addresses on the links of this host.
    pub(crate) fn neighbours(&self) -> &BTreeMap<Arc<ResourceKey>, LinkLocal> {
        &self.neighbours
    }

    /// Updates the entry of one endpoint in `neighbours`.
    fn update_neighbour(&mut self, key: &ResourceKey) {
        let Some(reporter) = self.endpoints.get(key).filter(|reporter| reporter.is_protected) else { return };

        let mut found = LinkLocal::new();
        for (address, interface) in self.reported.of_node_on_links(&reporter.node, &self.links) {
            found.entry(address).or_default().insert(interface.to_owned());
        }

        if found.is_empty() {
            self.neighbours.remove(key);
        } else {
            self.neighbours.insert(Arc::new(key.clone()), found);
        }
    }

    fn addresses(&self, reporter: &Reporter) -> Vec<String> {
        self.reported
            .of_interface(&reporter.node, &reporter.interface)
            .iter()
            .map(ToString::to_string)
            .collect()
    }
}

impl Reporter {
    /// `None` unless this is a HostEndpoint without `expectedIPs`.
    fn of(endpoint: &AnyResource) -> Option<Reporter> {
        let AnyResource::HostEndpoint(endpoint) = endpoint else { return None };

        endpoint.spec.expected_ips.is_empty().then(|| Reporter {
            node: endpoint.spec.node.as_str().into(),
            interface: endpoint.spec.interface_name.as_str().into(),
            is_protected: endpoint.is_protected(),
        })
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
        addresses.on_endpoint(&key(name), Some(&endpoint.into()));
    }
    addresses.on_endpoint(&key("deleted"), None);
    for (node, name) in [("h0", "moved"), ("h1", "own"), ("h10", "other")] {
        let changed = addresses.on_report(node, serde_json::from_str(r#"{"eth0": ["10.0.0.1"]}"#).unwrap());
        assert_eq!(Vec::from_iter(changed.into_iter().map(|(key, _)| key)), [key(name)]);
    }
}
