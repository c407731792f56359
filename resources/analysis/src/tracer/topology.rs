//! Which host and which interface has an address, as far as the cluster knows.
//!
//! HostEndpoints name the addresses of their interfaces, or hosts report them. Other interfaces and addresses are unknown.

use std::collections::{BTreeMap, BTreeSet};
use std::net::{IpAddr, Ipv4Addr, Ipv6Addr};
use std::sync::Arc;

use appliance_resources::always_open::AlwaysOpen;
use appliance_resources::kinds::host_endpoint::ANY_INTERFACE;
use appliance_resources::nat::NatRule;
use appliance_resources::network::HostNetwork;
use appliance_resources::{AnyResource, HostEndpoint, ReportedAddresses, parse_net};

use crate::evaluator::{Host, Objects};

/// A host of the cluster, in addition to what its objects say.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Member {
    /// The name of its node.
    pub name: String,
    /// The addresses at which other members reach it.
    pub addresses: BTreeSet<IpAddr>,
    /// The connections that its policy cannot close.
    pub always_open: AlwaysOpen,
    /// Whether its description is only a claim.
    pub is_restricted: bool,
    /// Its network, as it describes it.
    pub network: HostNetwork,
    /// The names that packets have, for each `interfaceName` that stands for other interfaces.
    pub real_interfaces: BTreeMap<String, Vec<String>>,
}

/// An address of a host or of a workload.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) struct Site {
    pub(super) node: String,
    pub(super) address: IpAddr,
    /// The interface of the host that has the address, or that leads to the workload. `None` if it is not known.
    pub(super) interface: Option<String>,
    pub(super) is_workload: bool,
}

/// All known addresses.
#[derive(Debug, Default)]
pub(super) struct Topology {
    sites: Vec<Site>,
    /// The positions of the sites with an address.
    by_address: BTreeMap<IpAddr, Vec<usize>>,
    /// The named interfaces of each node, except for those of workloads.
    interfaces: BTreeMap<String, BTreeSet<String>>,
    members: Arc<BTreeMap<String, Member>>,
    pub(super) reported: Arc<ReportedAddresses>,
}

impl Topology {
    /// A cluster whose objects are not known yet.
    pub(super) fn new(reported: &ReportedAddresses, members: Vec<Member>) -> Topology {
        let members = Arc::new(members.into_iter().map(|member| (member.name.clone(), member)).collect());
        Topology { members, reported: Arc::new(reported.clone()), ..Topology::default() }
    }

    pub(super) fn without_nat(&self) -> Topology {
        let mut members: Vec<Member> = self.members.values().cloned().collect();
        for member in &mut members {
            member.network.nat.clear();
        }
        Topology::new(&self.reported, members)
    }

    /// The network of a node, if the node has described it.
    pub(super) fn network(&self, node: &str) -> Option<&HostNetwork> {
        Some(&self.members.get(node)?.network).filter(|network| network.is_described())
    }

    pub(super) fn real_interfaces(&self, node: &str, interface: &str) -> Option<&[String]> {
        self.members.get(node)?.real_interfaces.get(interface).map(Vec::as_slice)
    }

    pub(super) fn nat(&self, node: &str) -> &[NatRule] {
        self.members.get(node).map_or(&[], |member| &member.network.nat)
    }

    /// The same hosts with these objects. The HostEndpoints must have the reported addresses already.
    pub(super) fn with_objects(&self, objects: &Objects) -> Topology {
        let (members, reported) = (&self.members, &self.reported);
        let mut topology =
            Topology { members: members.clone(), reported: reported.clone(), ..Topology::default() };
        let mut endpoints: Vec<&HostEndpoint> = Vec::new();
        for (_, object) in objects.all() {
            match object {
                AnyResource::HostEndpoint(endpoint) => endpoints.push(endpoint),
                AnyResource::WorkloadEndpoint(endpoint) => {
                    let spec = &endpoint.spec;
                    for net in spec.ip_networks.iter().filter_map(|net| parse_net(net)) {
                        topology.add(&spec.node, Some(&spec.interface_name), net.addr(), true);
                    }
                }
                _ => {}
            }
        }
        // Only the first entry for an address of a node counts, so those with a known interface come first.
        reported
            .iter()
            .for_each(|(node, interface, address)| topology.add(node, Some(interface), address, false));
        endpoints.sort_by_key(|endpoint| match endpoint.spec.interface_name.as_str() {
            ANY_INTERFACE => 2,
            "" => 1,
            _ => 0,
        });
        for endpoint in endpoints {
            topology.add_endpoint(endpoint);
        }
        for member in members.values() {
            topology.interfaces.entry(member.name.clone()).or_default();
            member.addresses.iter().for_each(|address| topology.add(&member.name, None, *address, false));
        }
        topology
    }

    fn add_endpoint(&mut self, endpoint: &HostEndpoint) {
        let (node, name) = (&endpoint.spec.node, endpoint.spec.interface_name.as_str());
        let interfaces = self.interfaces.entry(node.clone()).or_default();
        if !name.is_empty() && name != ANY_INTERFACE {
            interfaces.insert(name.to_owned());
        }
        for address in endpoint.spec.expected_ips.iter().filter_map(|text| text.parse().ok()) {
            match name {
                ANY_INTERFACE => self.add(node, None, address, false),
                // The address stands for its interface, which has no other name here.
                "" => self.add(node, Some(&address.to_string()), address, false),
                name => self.add(node, Some(name), address, false),
            }
        }
    }

    fn add(&mut self, node: &str, interface: Option<&str>, address: IpAddr, is_workload: bool) {
        if self.site(node, address).is_some() {
            return;
        }
        let interfaces = self.interfaces.entry(node.to_owned()).or_default();
        interfaces.extend(interface.filter(|_| !is_workload).map(str::to_owned));
        self.by_address.entry(address).or_default().push(self.sites.len());
        let interface = interface.map(str::to_owned);
        self.sites.push(Site { node: node.to_owned(), address, interface, is_workload });
    }

    /// Where a node has an address.
    pub(super) fn site(&self, node: &str, address: IpAddr) -> Option<&Site> {
        self.with_address(address).find(|site| site.node == node)
    }

    /// All places with an address. Several nodes can have the same one.
    pub(super) fn with_address(&self, address: IpAddr) -> impl Iterator<Item = &Site> {
        self.by_address.get(&address).into_iter().flatten().map(|position| &self.sites[*position])
    }

    /// The addresses of a node itself. Those of its endpoints are preferred, because their interface is known.
    pub(super) fn of_node(&self, node: &str) -> Vec<&Site> {
        let own: Vec<&Site> =
            self.sites.iter().filter(|site| site.node == node && !site.is_workload).collect();
        let known: Vec<&Site> = own.iter().copied().filter(|site| site.interface.is_some()).collect();
        if known.is_empty() { own } else { known }
    }

    /// The addresses of a HostEndpoint.
    pub(super) fn of_endpoint(&self, endpoint: &HostEndpoint) -> Vec<&Site> {
        let spec = &endpoint.spec;
        let addresses = spec.expected_ips.iter().filter_map(|text| text.parse().ok());
        addresses.filter_map(|address| self.site(&spec.node, address)).collect()
    }

    pub(super) fn nodes(&self) -> impl Iterator<Item = &str> {
        self.interfaces.keys().map(String::as_str)
    }

    pub(super) fn has_node(&self, name: &str) -> bool {
        self.interfaces.contains_key(name)
    }

    /// Whether the node belongs to the cluster. Without any member, nothing is known about that.
    pub(super) fn is_member(&self, node: &str) -> bool {
        self.members.is_empty() || self.members.contains_key(node)
    }

    /// The named interfaces of a node, except for those of workloads.
    pub(super) fn interfaces(&self, node: &str) -> impl Iterator<Item = &str> {
        self.interfaces.get(node).into_iter().flatten().map(String::as_str)
    }

    /// Whether a node has an interface with this name, also for a workload.
    pub(super) fn has_interface(&self, node: &str, name: &str) -> bool {
        self.interfaces(node).any(|known| known == name)
            || self.sites.iter().any(|site| site.node == node && site.interface.as_deref() == Some(name))
    }

    /// What the evaluator needs to know about a node.
    pub(super) fn host(&self, node: &str) -> Host {
        let mut interfaces: BTreeMap<String, Vec<IpAddr>> =
            self.interfaces(node).map(|interface| (interface.to_owned(), Vec::new())).collect();
        for site in self.sites.iter().filter(|site| site.node == node && !site.is_workload) {
            let interface = site.interface.clone().unwrap_or_else(|| ANY_INTERFACE.to_owned());
            // An endpoint can name addresses that its interface does not have at present.
            let reported = self.reported.of_interface(node, &interface);
            if reported.is_empty() || reported.contains(&site.address) {
                interfaces.entry(interface).or_default().push(site.address);
            }
        }
        interfaces.insert("lo".to_owned(), vec![Ipv4Addr::LOCALHOST.into(), Ipv6Addr::LOCALHOST.into()]);
        let mut always_open = match self.members.get(node) {
            Some(member) => member.always_open.clone(),
            None => AlwaysOpen::for_node(BTreeSet::new(), BTreeSet::new()),
        };
        if let Some(network) = self.network(node) {
            always_open.resolvers.clone_from(&network.resolvers);
        }
        Host { name: node.to_owned(), interfaces, always_open, ..Host::default() }
    }
}
