//! Decides which endpoint applies to each interface of the host. A HostEndpoint names its interface or has one of its addresses, and a
//! WorkloadEndpoint names the interface that leads to its workload.

use std::collections::{BTreeMap, BTreeSet};
use std::net::IpAddr;

use appliance_resources::compact::CollectMap;
use appliance_resources::kinds::host_endpoint::ANY_INTERFACE;
use appliance_resources::{AnyResource, HostEndpoint, Kind, ResourceKey, WorkloadEndpoint};

use super::host::{Host, Settings};
use super::objects::Objects;

/// The endpoint of each interface.
pub(super) struct Interfaces {
    /// The endpoints that belong to single interfaces.
    pub(super) own: BTreeMap<String, ResourceKey>,
    /// The HostEndpoint `*`.
    pub(super) any: Option<ResourceKey>,
    /// Workload interfaces without an endpoint are closed.
    pub(super) closes_unknown_workloads: bool,
}

impl Interfaces {
    pub(super) fn new(host: &Host, settings: &Settings, objects: &Objects) -> Interfaces {
        let endpoints: Vec<_> = objects.host_endpoints_of(&host.name).collect();
        let find = |matches: &dyn Fn(&HostEndpoint) -> bool| {
            // The endpoints are sorted by name, and the first one wins.
            endpoints.iter().find(|(_, endpoint)| matches(endpoint)).map(|(key, _)| (*key).clone())
        };

        let named = endpoints.iter().map(|(_, endpoint)| endpoint.spec.interface_name.as_str());
        let names = named.chain(host.interfaces.keys().map(String::as_str));
        let mut own: BTreeMap<String, ResourceKey> = BTreeMap::new();
        for name in names
            .filter(|name| !name.is_empty() && *name != ANY_INTERFACE && settings.can_have_endpoint(name))
        {
            let addresses = host.interfaces.get(name).map(Vec::as_slice).unwrap_or_default();
            // If no endpoint matches the interface, it keeps the one that it had under an earlier name or address.
            let earlier = || find(&|endpoint| host.protected.get(name) == Some(&endpoint.metadata.name));
            if let Some(key) = find(&|endpoint| is_at(endpoint, name, addresses)).or_else(earlier) {
                own.insert(name.to_owned(), key);
            }
        }

        own.extend(workloads(host, settings, objects));

        let has_workloads = objects.of_kind(Kind::WorkloadEndpoint).next().is_some();
        Interfaces {
            own,
            any: find(&|endpoint| endpoint.spec.interface_name == ANY_INTERFACE),
            closes_unknown_workloads: has_workloads || !host.always_open.workloads_without_endpoints,
        }
    }

    /// All endpoints that have an interface.
    pub(super) fn endpoints(&self) -> BTreeSet<ResourceKey> {
        self.own.values().chain(&self.any).cloned().collect()
    }
}

/// Whether the endpoint belongs to the interface. Its addresses count only if it names no interface.
fn is_at(endpoint: &HostEndpoint, interface: &str, addresses: &[IpAddr]) -> bool {
    let spec = &endpoint.spec;
    if !spec.interface_name.is_empty() {
        return spec.interface_name == interface;
    }
    spec.expected_ips.iter().filter_map(|text| text.parse().ok()).any(|address| addresses.contains(&address))
}

/// The interfaces of workloads. If two endpoints have the same interface, the one with the lowest id wins, as in Calico.
fn workloads(host: &Host, settings: &Settings, objects: &Objects) -> BTreeMap<String, ResourceKey> {
    let mut found = BTreeMap::new();
    for (key, object) in objects.endpoints_of(&host.name) {
        let AnyResource::WorkloadEndpoint(endpoint) = object else { continue };
        let spec = &endpoint.spec;
        let has_permitted_sources = settings.allows_spoofing || spec.allow_spoofed_source_prefixes.is_empty();
        let is_complete = || !spec.ip_networks.is_empty() && has_permitted_sources && objects.is_usable(key);
        if settings.is_workload(&spec.interface_name) && is_complete() {
            let candidate = (workload_id(endpoint), key.clone());
            let entry = found.entry(spec.interface_name.clone()).or_insert_with(|| candidate.clone());
            if candidate.0 < entry.0 {
                *entry = candidate;
            }
        }
    }
    found.into_iter().map(|(interface, (_, key))| (interface, key)).collect_map()
}

/// The id of a workload endpoint in Calico: orchestrator, workload and endpoint.
fn workload_id(endpoint: &WorkloadEndpoint) -> (String, String, String) {
    let spec = &endpoint.spec;
    let workload = [&spec.pod, &spec.workload, &spec.container_id].into_iter().find(|name| !name.is_empty());
    let namespace = endpoint.metadata.namespace.as_deref().unwrap_or_default();
    let workload = format!("{namespace}/{}", workload.map(String::as_str).unwrap_or_default());
    (spec.orchestrator.clone(), workload, spec.endpoint.clone())
}
