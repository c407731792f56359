//! Creates the [`Evaluator`] of a host from the prepared policy. The methods differ in where the host's interfaces come from: the caller, the
//! endpoints, or the description of the host's network.

use std::collections::BTreeMap;
use std::net::IpAddr;
use std::sync::Arc;

use appliance_resources::HostEndpoint;
use appliance_resources::network::HostNetwork;

use super::PreparedPolicy;
use crate::evaluator::{Evaluator, Host, KernelForwarding, LinkLocalHosts};

impl PreparedPolicy {
    /// The evaluator for a host whose interfaces the caller knows.
    pub fn evaluator_for(&self, host: Host) -> Evaluator {
        let find = || Arc::new(LinkLocalHosts::new(self.objects(), Arc::clone(&self.topology.reported)));

        Evaluator::in_cluster(host, &self.policy)
            .with_link_local(Arc::clone(self.link_local_hosts.get_or_init(find)))
    }

    /// The evaluator of a host, with the interfaces that the cluster knows.
    pub(crate) fn evaluator_of(&self, node: &str) -> Evaluator {
        self.evaluator_for(self.topology.host(node))
    }

    /// The same for a member, with these interfaces instead of those that the cluster knows.
    pub fn evaluator_with(
        &self,
        node: &str,
        interfaces: BTreeMap<String, Vec<IpAddr>>,
        protected: BTreeMap<String, String>,
    ) -> Evaluator {
        self.evaluator_for(Host { interfaces, protected, ..self.topology.host(node) })
    }

    /// The evaluator of a host with this network.
    pub fn evaluator_in(&self, node: &str, network: &HostNetwork) -> Evaluator {
        self.evaluator_for(self.host_in(node, network))
    }

    /// The evaluator of a known host as a trace sees it. It is prepared once.
    pub(crate) fn evaluator(&self, node: &str) -> &Evaluator {
        // `Topology` knows each node that a route can have.
        let cached = self.evaluators.get(node).expect("the node is known");
        cached.get_or_init(|| self.new_evaluator(node))
    }

    pub(super) fn new_evaluator(&self, node: &str) -> Evaluator {
        match self.network(node) {
            Some(network) => self.evaluator_for(self.host_with_expected_addresses(node, network)),
            None => self.evaluator_of(node),
        }
    }

    /// The host with its network, and with the interfaces and addresses that only an endpoint names, such as a floating address. A trace can
    /// ask about these too.
    fn host_with_expected_addresses(&self, node: &str, network: &HostNetwork) -> Host {
        let mut host = self.host_in(node, network);
        for (name, mut addresses) in self.topology.host(node).interfaces {
            if network.interfaces.contains_key(&name) {
                addresses.retain(|address| network.interface_with(*address).is_none());
            }
            host.interfaces.entry(name).or_default().extend(addresses);
        }
        host
    }

    fn host_in(&self, node: &str, network: &HostNetwork) -> Host {
        let mut host = self.topology.host(node);
        host.interfaces = network.addresses();
        host.links = network.to_links();
        host.found_bridges = network.found_bridges();
        host.forwarding = KernelForwarding::of(network);
        host.protected = self.inherited_endpoints(node, network);
        host.always_open.resolvers.clone_from(&network.resolvers);
        host
    }

    /// The HostEndpoint of each interface that gets the packets of the one that the endpoint names, as its bridge does.
    fn inherited_endpoints(&self, node: &str, network: &HostNetwork) -> BTreeMap<String, String> {
        let mut endpoints = BTreeMap::new();
        for (_, HostEndpoint { metadata, spec }) in self.objects().host_endpoints_of(node) {
            let names = match self.topology.real_interfaces(node, &spec.interface_name) {
                Some(reported) => reported.iter().map(String::as_str).collect(),
                None => network.above(&spec.interface_name),
            };
            for name in names {
                endpoints.entry(name.to_owned()).or_insert_with(|| metadata.name.clone());
            }
        }
        endpoints
    }
}
