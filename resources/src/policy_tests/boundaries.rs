//! Divides the addresses into classes that policy treats alike: two addresses are in one class if each rule and each network set
//! has both or none of them.

use std::{
    collections::{BTreeMap, BTreeSet},
    net::IpAddr,
};

use ipnet::IpNet;

use crate::{AnyResource, Port, Rule, parse_net};

/// Where the treatment of clients and servers can change.
pub(super) struct Boundaries {
    /// The addresses at which the class changes, in their order, each with the number of the class that begins.
    classes: Vec<(IpAddr, usize)>,
    /// One source port of each range that rules distinguish. Empty if no rule has source ports.
    pub(super) source_ports: BTreeSet<u16>,
}

/// The class of the addresses that no object has.
const UNLISTED: usize = 0;

impl Boundaries {
    /// From the networks in rules and sets, and from the addresses of endpoints.
    pub(super) fn new<'a>(objects: impl Iterator<Item = &'a AnyResource> + Clone) -> Boundaries {
        let lists: BTreeSet<&[String]> = objects.clone().flat_map(lists).collect();
        // At each address: the lists with a network that begins there (1), or that has ended (-1).
        let mut edges: BTreeMap<IpAddr, Vec<(usize, isize)>> = BTreeMap::new();
        for (list, nets) in lists.into_iter().enumerate() {
            for net in nets.iter().filter_map(|net| parse_net(net)) {
                edges.entry(net.network()).or_default().push((list, 1));
                after(net).into_iter().for_each(|end| edges.entry(end).or_default().push((list, -1)));
            }
        }
        let mut open: BTreeMap<usize, isize> = BTreeMap::new();
        let mut classes = BTreeMap::from([(Vec::new(), UNLISTED)]);
        let classify = |(address, edges): (IpAddr, Vec<(usize, isize)>)| {
            edges.into_iter().for_each(|(list, step)| *open.entry(list).or_default() += step);
            open.retain(|_, nets| *nets > 0);
            let next = classes.len();
            (address, *classes.entry(open.keys().copied().collect()).or_insert(next))
        };
        Boundaries {
            classes: edges.into_iter().map(classify).collect(),
            source_ports: objects.flat_map(rules).flat_map(source_ports).collect(),
        }
    }

    /// One address of each class in a network.
    pub(super) fn parts(&self, net: IpNet) -> impl Iterator<Item = IpAddr> {
        let (before, rest) =
            self.classes.split_at(self.classes.partition_point(|(address, _)| *address <= net.network()));
        let first = (net.network(), before.last().map_or(UNLISTED, |(_, class)| *class));
        let inside = rest.iter().copied().take_while(move |(address, _)| *address <= net.broadcast());
        let mut seen = BTreeSet::new();
        std::iter::once(first)
            .chain(inside)
            .filter_map(move |(address, class)| seen.insert(class).then_some(address))
    }
}

/// The address after the last one of a network. IPv6 follows IPv4.
fn after(net: IpNet) -> Option<IpAddr> {
    match net.broadcast() {
        IpAddr::V4(last) => {
            Some(last.to_bits().checked_add(1).map_or(IpAddr::V6(0.into()), |bits| IpAddr::V4(bits.into())))
        }
        IpAddr::V6(last) => last.to_bits().checked_add(1).map(|bits| IpAddr::V6(bits.into())),
    }
}

/// The lists of networks in an object. Each address of an endpoint is a list, because it can have its own interface.
fn lists(object: &AnyResource) -> Vec<&[String]> {
    match object {
        AnyResource::HostEndpoint(endpoint) => endpoint.spec.expected_ips.chunks(1).collect(),
        AnyResource::WorkloadEndpoint(endpoint) => endpoint.spec.ip_networks.chunks(1).collect(),
        AnyResource::GlobalNetworkSet(set) => vec![&set.spec.nets],
        AnyResource::NetworkSet(set) => vec![&set.spec.nets],
        AnyResource::FelixConfiguration(configuration) => {
            let spec = &configuration.spec;
            let ports = spec.failsafe_inbound_host_ports.iter().chain(&spec.failsafe_outbound_host_ports);
            ports.flatten().map(|port| port.net.as_slice()).collect()
        }
        _ => {
            let ends = rules(object).flat_map(|rule| [&rule.source, &rule.destination]);
            ends.flat_map(|end| [&end.nets[..], &end.not_nets]).filter(|nets| !nets.is_empty()).collect()
        }
    }
}

fn rules(object: &AnyResource) -> impl Iterator<Item = &Rule> {
    let lists = match object {
        AnyResource::Profile(profile) => Some([&profile.spec.ingress, &profile.spec.egress]),
        _ => object.policy().map(|policy| [&policy.ingress, &policy.egress]),
    };
    lists.into_iter().flatten().flatten()
}

/// A port before each range of source ports, its first port, and the one after it.
fn source_ports(rule: &Rule) -> impl Iterator<Item = u16> {
    let ports = rule.source.ports.iter().chain(&rule.source.not_ports);
    ports.flat_map(|port| match port {
        Port::Range { min, max } => vec![1, (*min).max(1), max.saturating_add(1)],
        Port::Named(_) => Vec::new(),
    })
}
