//! Chooses the addresses that a PolicyTest tries for a network such as `0.0.0.0/0`, which has too many to try each.
//!
//! It divides the addresses into classes that policy treats alike: two addresses are in one class if each rule and each network set has both
//! or none of them. One address of each class is enough.

use std::collections::BTreeSet;
use std::net::IpAddr;
use std::sync::Arc;

use appliance_resources::address::{ByFamily, Family, range_of};
use appliance_resources::compact::CompactSort;
use appliance_resources::{AnyResource, EntityRule, Kind, Port, Rule};
use ipnet::IpNet;

use crate::evaluator::{AddressClasses, AddressSet, Objects};
use crate::tracer::PreparedPolicy;

/// Where the treatment of clients and servers can change.
pub(super) struct Boundaries {
    classes: ByFamily<AddressClasses>,
    /// One source port of each range that rules distinguish. Empty if no rule has source ports.
    pub(super) source_ports: BTreeSet<u16>,
}

impl Boundaries {
    /// From the networks in rules, sets, routes and NAT rules, and from the addresses of endpoints, in all these states.
    pub(super) fn new(policies: &[&PreparedPolicy]) -> Boundaries {
        let states: Vec<&Objects> = policies.iter().map(|policy| policy.objects()).collect();
        let translated = policies.iter().flat_map(|policy| policy.nat_nets());
        let mut of_hosts: Vec<Vec<String>> =
            translated.map(|nets| nets.iter().map(IpNet::to_string).collect()).collect();
        of_hosts.extend(
            policies.iter().flat_map(|policy| policy.routed_networks()).map(|net| vec![net.to_string()]),
        );

        let objects = || states.iter().flat_map(|state| state.all()).map(|(_, object)| object);
        let lists: BTreeSet<&[String]> =
            objects().flat_map(lists_of_object).chain(of_hosts.iter().map(Vec::as_slice)).collect();

        // The states share their unchanged network sets, so keep each only once.
        let mut sets: Vec<_> = states.iter().flat_map(|state| network_sets(state)).cloned().collect();
        sets.compact_sort_by_key(Arc::as_ptr);
        sets.dedup_by_key(|set| Arc::as_ptr(set));
        sets.extend(lists.into_iter().map(|nets| Arc::new(AddressSet::parse(nets))));
        Boundaries {
            classes: ByFamily::from_fn(|family| AddressClasses::new(&sets, family)),
            source_ports: objects().flat_map(AnyResource::rules).flat_map(source_ports).collect(),
        }
    }

    /// One address of each class in a network.
    pub(super) fn parts(&self, net: IpNet) -> impl Iterator<Item = IpAddr> {
        let family = Family::of(&net);
        let (first, last) = range_of(&net);
        self.classes.get(family).one_of_each(first, last).map(move |value| family.address(value))
    }
}

fn network_sets(objects: &Objects) -> impl Iterator<Item = &Arc<AddressSet>> {
    let sets = objects.of_kind(Kind::GlobalNetworkSet).chain(objects.of_kind(Kind::NetworkSet));
    sets.filter_map(|(key, _)| objects.addresses(key))
}

/// The lists of networks in an object that is no network set. Each address of an endpoint is a list, because it can have its
/// own interface.
fn lists_of_object(object: &AnyResource) -> Vec<&[String]> {
    match object {
        AnyResource::HostEndpoint(endpoint) => endpoint.spec.expected_ips.chunks(1).collect(),
        AnyResource::WorkloadEndpoint(endpoint) => endpoint.spec.ip_networks.chunks(1).collect(),
        AnyResource::FelixConfiguration(configuration) => {
            let spec = &configuration.spec;
            let ports = spec.failsafe_inbound_host_ports.iter().chain(&spec.failsafe_outbound_host_ports);
            ports.flatten().map(|port| port.net.as_slice()).collect()
        }
        _ => object.rules().flat_map(nets_of_rule).filter(|nets| !nets.is_empty()).collect(),
    }
}

/// The lists of networks in a rule. The addresses of its selectors are those of other objects.
fn nets_of_rule(rule: &Rule) -> impl Iterator<Item = &[String]> {
    let Rule {
        action: _,
        ip_version: _,
        protocol: _,
        icmp: _,
        not_protocol: _,
        not_icmp: _,
        source,
        destination,
        http: _,
        metadata: _,
    } = rule;

    [source, destination].into_iter().flat_map(|end| {
        let EntityRule {
            nets,
            selector: _,
            namespace_selector: _,
            services: _,
            ports: _,
            not_nets,
            not_selector: _,
            not_ports: _,
            service_accounts: _,
            interfaces: _,
            domains: _,
        } = end;
        [nets.as_slice(), not_nets.as_slice()]
    })
}

/// A port before each range of source ports, its first port, and the one after it.
fn source_ports(rule: &Rule) -> impl Iterator<Item = u16> {
    let ports = rule.source.ports.iter().chain(&rule.source.not_ports);
    ports.flat_map(|port| match port {
        Port::Range { min, max } => vec![1, (*min).max(1), max.saturating_add(1)],
        Port::Named(_) => Vec::new(),
    })
}
