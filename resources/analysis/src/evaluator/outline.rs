//! Tells whether hosts have the same policy, so that a search needs to visit only one of them. The *outline* of a host has all that its
//! evaluator would take from the objects, and comparing outlines is much faster than preparing an evaluator for each host.

use std::sync::Arc;

use appliance_resources::compact::CollectMap;
use appliance_resources::kinds::felix_configuration::FelixConfigurationSpec;
use appliance_resources::nat::Nat;
use appliance_resources::protection::{Scope, configuration_key};
use appliance_resources::{AnyResource, HostEndpoint, Kind, Labels, ResourceKey};

use super::blocks::Blocks;
use super::cluster_policy::{ClusterPolicy, Placement};

/// Everything that the evaluator of a host takes from the objects.
#[derive(PartialEq)]
pub(crate) struct PolicyOutline<'a> {
    endpoints: Vec<EndpointOutline<'a>>,
    settings: Option<&'a FelixConfigurationSpec>,
    /// The labels of the Node, if a FelixConfiguration can depend on them.
    labels: Option<Labels>,
    nat: Vec<Nat>,
    blocks: Arc<Blocks>,
}

#[derive(PartialEq)]
enum EndpointOutline<'a> {
    /// The endpoint depends on its addresses or is invalid, so no other one is like it.
    Unique(&'a ResourceKey),
    Ordinary {
        /// The result of each distinct selector of the policies.
        selected: Vec<bool>,
        interface: &'a str,
        profiles: &'a [String],
        scope: Option<Scope>,
        is_observed: bool,
    },
}

impl ClusterPolicy {
    /// The outline of each of these hosts. It also holds for the `others`, which must differ from this state only in their policies.
    pub(crate) fn outlines(&self, hosts: &[&str], others: &[&ClusterPolicy]) -> Vec<PolicyOutline<'_>> {
        let objects = &self.objects;
        let mut selectors = Vec::from_iter(self.with_distinct_selectors());
        for other in others {
            selectors.extend(other.with_distinct_selectors());
        }
        let selects_nodes = objects.configurations().any(|found| found.spec.node_selector.is_some());

        let mut endpoints = hosts.iter().map(|host| (*host, Vec::new())).collect_map();
        for (key, object) in
            objects.of_kind(Kind::HostEndpoint).chain(objects.of_kind(Kind::WorkloadEndpoint))
        {
            if let AnyResource::HostEndpoint(found) = object
                && let Some(own) = endpoints.get_mut(found.spec.node.as_str())
            {
                own.push(self.endpoint_outline(key, found, &selectors));
            } else if let AnyResource::WorkloadEndpoint(found) = object
                && let Some(own) = endpoints.get_mut(found.spec.node.as_str())
            {
                own.push(EndpointOutline::Unique(key));
            }
        }

        let mut outlines = Vec::with_capacity(hosts.len());
        for host in hosts {
            outlines.push(PolicyOutline {
                endpoints: endpoints.remove(*host).unwrap_or_default(),
                settings: match objects.get(&configuration_key(host)) {
                    Some(AnyResource::FelixConfiguration(own)) => Some(&own.spec),
                    _ => None,
                },
                labels: selects_nodes.then(|| objects.node_labels(host)),
                nat: self.nat_of(host),
                blocks: self.blocks(host),
            });
        }
        outlines
    }

    fn endpoint_outline<'a>(
        &self,
        key: &'a ResourceKey,
        endpoint: &'a HostEndpoint,
        selectors: &[&Placement],
    ) -> EndpointOutline<'a> {
        if endpoint.spec.interface_name.is_empty() || !self.objects.is_usable(key) {
            return EndpointOutline::Unique(key);
        }

        let labels = self.objects.host_endpoint_labels(endpoint);
        EndpointOutline::Ordinary {
            selected: selectors.iter().map(|policy| policy.selects(&labels)).collect(),
            interface: &endpoint.spec.interface_name,
            profiles: &endpoint.spec.profiles,
            scope: Scope::of(endpoint),
            is_observed: endpoint.is_observed(),
        }
    }
}
