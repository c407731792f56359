//! Which host and which interface has an address, as far as the cluster knows.
//!
//! HostEndpoints name the addresses of their interfaces, or hosts report them. The description of a host's network adds
//! the addresses that no selector finds. A [`Site`] is one such address with its owner, and is unrelated to the sites of `site-of:`.
//! An attacker may control a *restricted* host, so what it says about itself is only a *claim*.

use std::collections::{BTreeMap, BTreeSet};
use std::net::{IpAddr, Ipv4Addr, Ipv6Addr};
use std::sync::Arc;

use appliance_resources::compact::{CollectMap, CompactSort};
use appliance_resources::host::nat::NatRule;
use appliance_resources::host::sites::Visibility;
use appliance_resources::kinds::host_endpoint::ANY_INTERFACE;
use appliance_resources::network::{HostNetwork, ReservedPort, is_internal_bridge_address};
use appliance_resources::packet::always_open::AlwaysOpen;
use appliance_resources::protection::Scope;
use appliance_resources::{AnyResource, HostEndpoint, Kind, ReportedAddresses, parse_net};
use ipnet::IpNet;

use crate::evaluator::{ClusterPolicy, Host, Objects};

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
    /// How the other members see it.
    pub visibility: Visibility,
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
    /// Whether the address has a meaning only for the guests of the host.
    pub(super) is_internal: bool,
    pub(super) known: Known,
}

/// How the cluster knows an address.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Known {
    AsWorkload,
    AsEndpoint,
    AsMember,
    FromDescription,
}

/// All known addresses.
#[derive(Debug, Default)]
pub(super) struct Topology {
    sites: Vec<Site>,
    /// The positions of the sites with an address.
    by_address: BTreeMap<IpAddr, Vec<usize>>,
    /// The positions of the sites of a node.
    by_node: BTreeMap<String, Vec<usize>>,
    /// The named interfaces of each node, except for those of workloads.
    interfaces: BTreeMap<String, BTreeSet<String>>,
    /// The networks of the guest bridges of each node that is not restricted.
    pub(super) guest_networks: BTreeMap<String, Vec<IpNet>>,
    members: Arc<BTreeMap<String, Member>>,
    /// The networks of the members that have NAT of ours, with that NAT.
    translating: BTreeMap<String, HostNetwork>,
    pub(super) reported: Arc<ReportedAddresses>,
}

impl Topology {
    /// A cluster whose objects are not known yet.
    pub(super) fn new(reported: &ReportedAddresses, mut members: Vec<Member>) -> Topology {
        // With such a claim, a restricted host could make a test pass that says what it must not reach.
        for member in members.iter_mut().filter(|member| member.is_restricted) {
            member.network.output_nat.clear();
            member.network.source_nat.clear();
        }

        let members = Arc::new(members.into_iter().map(|member| (member.name.clone(), member)).collect());
        Topology { members, reported: Arc::new(reported.clone()), ..Topology::default() }
    }

    /// The same members after a change of their networks. Their objects are not known yet.
    pub(super) fn with_networks(&self, change: impl Fn(&str, &mut HostNetwork)) -> Topology {
        let mut members: Vec<Member> = self.members.values().cloned().collect();
        for member in &mut members {
            change(&member.name, &mut member.network);
        }
        Topology::new(&self.reported, members)
    }

    /// The same members, one of which has other ports for the cluster. `None` if the node is no member, or has these ports already.
    pub(super) fn with_cluster_ports(&self, node: &str, ports: &BTreeSet<u16>) -> Option<Topology> {
        if self.members.get(node)?.always_open.inbound == *ports {
            return None;
        }

        let mut members = BTreeMap::clone(&self.members);
        members.get_mut(node)?.always_open.inbound.clone_from(ports);
        Some(Topology::new(&self.reported, members.into_values().collect()))
    }

    pub(super) fn add_own_nat(&mut self, policy: &ClusterPolicy) {
        let with_nat = |member: &Member| {
            Some((member.name.clone(), self.with_own_nat(&member.name, &member.network, policy)?))
        };

        self.translating = self.members.values().filter_map(with_nat).collect();
    }

    /// A network with the NAT that the policy gives to the host. `None` if there is no such NAT.
    pub(super) fn with_own_nat(
        &self,
        node: &str,
        network: &HostNetwork,
        policy: &ClusterPolicy,
    ) -> Option<HostNetwork> {
        let nat = policy.nat_of(node);
        if nat.is_empty() {
            return None;
        }

        let cluster_ports = self.members.get(node).into_iter().flat_map(|member| &member.always_open.inbound);
        let mut reserved = policy.reserved_ports_of(node);
        reserved.extend(cluster_ports.map(|port| ReservedPort { port: *port, net: None, interface: None }));

        let advertised = self.members.get(node).map(|member| member.always_open.advertised.clone());

        Some(network.with_own_nat(nat, &reserved, &advertised.unwrap_or_default()))
    }

    fn network_of<'a>(&'a self, member: &'a Member) -> &'a HostNetwork {
        self.translating.get(&member.name).unwrap_or(&member.network)
    }

    /// The network of a node, if the node has described it.
    pub(super) fn network(&self, node: &str) -> Option<&HostNetwork> {
        Some(self.network_of(self.members.get(node)?)).filter(|network| network.is_described())
    }

    /// The networks of all members. Those that are not described have only their DNAT rules.
    pub(super) fn networks(&self) -> impl Iterator<Item = &HostNetwork> {
        self.members.values().map(|member| self.network_of(member))
    }

    pub(super) fn visibility(&self, node: &str) -> Option<&Visibility> {
        Some(&self.members.get(node)?.visibility)
    }

    pub(super) fn real_interfaces(&self, node: &str, interface: &str) -> Option<&[String]> {
        self.members.get(node)?.real_interfaces.get(interface).map(Vec::as_slice)
    }

    pub(super) fn nat(&self, node: &str) -> &[NatRule] {
        self.members.get(node).map_or(&[], |member| &self.network_of(member).nat)
    }

    pub(super) fn output_nat(&self, node: &str) -> &[NatRule] {
        self.members.get(node).map_or(&[], |member| &member.network.output_nat)
    }

    /// The same hosts with these objects. The HostEndpoints must have the reported addresses already.
    pub(super) fn with_objects(&self, objects: &Objects) -> Topology {
        let (members, reported) = (&self.members, &self.reported);
        let mut topology =
            Topology { members: members.clone(), reported: reported.clone(), ..Topology::default() };

        let mut endpoints: Vec<&HostEndpoint> = Vec::new();
        for (_, object) in objects.of_kind(Kind::HostEndpoint).chain(objects.of_kind(Kind::WorkloadEndpoint))
        {
            match object {
                AnyResource::HostEndpoint(endpoint) => endpoints.push(endpoint),
                AnyResource::WorkloadEndpoint(endpoint) => {
                    let spec = &endpoint.spec;
                    for net in spec.ip_networks.iter().filter_map(|net| parse_net(net)) {
                        topology.add(&spec.node, Some(&spec.interface_name), net.addr(), Known::AsWorkload);
                    }
                }
                _ => {}
            }
        }

        // Only the first entry for an address of a node counts, so those with a known interface come first.
        for (node, interface, address) in reported.iter() {
            topology.add(node, Some(interface), address, Known::AsEndpoint);
        }
        endpoints.compact_sort_by_key(|endpoint| match endpoint.spec.interface_name.as_str() {
            ANY_INTERFACE => 2,
            "" => 1,
            _ => 0,
        });

        for endpoint in &endpoints {
            topology.add_endpoint(endpoint);
        }

        for member in members.values() {
            topology.interfaces.entry(member.name.clone()).or_default();
            for address in &member.addresses {
                topology.add(&member.name, None, *address, Known::AsMember);
            }
        }

        topology.add_described();
        topology.find_guests(&endpoints);
        topology
    }

    /// Adds the other addresses of the hosts. A restricted host cannot claim one that is known otherwise.
    fn add_described(&mut self) {
        let members = Arc::clone(&self.members);
        let mut claims = Vec::new();
        for member in members.values() {
            for (_, net) in member.network.links() {
                if member.is_restricted {
                    claims.push((&member.name, net.addr()));
                } else {
                    self.add(&member.name, None, net.addr(), Known::FromDescription);
                }
            }
        }

        claims.retain(|(_, address)| !self.by_address.contains_key(address));
        for (node, address) in claims {
            self.add(node, None, address, Known::FromDescription);
        }
    }

    /// Finds the networks of the guest bridges, and the addresses that have a meaning only there.
    fn find_guests(&mut self, endpoints: &[&HostEndpoint]) {
        let scopes: BTreeMap<&str, Scope> = endpoints
            .iter()
            .filter_map(|endpoint| Some((endpoint.spec.node.as_str(), Scope::of(endpoint)?)))
            .collect_map();
        let of_members: BTreeSet<IpAddr> =
            self.members.values().flat_map(|member| &member.addresses).copied().collect();
        let unprotected = Scope::default();
        for site in self.sites.iter_mut().filter(|site| !site.is_workload) {
            let Some(member) = self.members.get(&site.node) else { continue };
            let described = member.network.links().find(|(_, net)| net.addr() == site.address);
            let reported = site.interface.as_deref().map(|name| (name, site.address.into()));
            let Some((interface, net)) = described.or(reported) else { continue };
            let scope = scopes.get(site.node.as_str()).unwrap_or(&unprotected);
            let is_guest_bridge = scope.bridge(interface).is_some();
            if !is_guest_bridge {
                continue;
            }
            // A claim must not take an address of the host out of the PolicyTests.
            if member.is_restricted && site.known != Known::FromDescription {
                continue;
            }
            site.is_internal =
                is_internal_bridge_address(net, of_members.range(net.network()..=net.broadcast()).copied());
            if !member.is_restricted {
                self.guest_networks.entry(site.node.clone()).or_default().push(net);
            }
        }
    }

    /// Whether only a restricted host says that it has the address.
    pub(super) fn is_claim(&self, site: &Site) -> bool {
        site.known == Known::FromDescription
            && self.members.get(&site.node).is_some_and(|member| member.is_restricted)
    }

    pub(super) fn is_guest_of(&self, node: &str, address: IpAddr) -> bool {
        self.guest_networks.get(node).into_iter().flatten().any(|net| net.contains(&address))
    }

    /// The described networks of the hosts that are not restricted.
    pub(super) fn trusted_networks(&self) -> impl Iterator<Item = (&str, &HostNetwork)> {
        let trusted =
            self.members.values().filter(|member| !member.is_restricted && member.network.is_described());
        trusted.map(|member| (member.name.as_str(), self.network_of(member)))
    }

    pub(super) fn is_restricted(&self, node: &str) -> bool {
        self.members.get(node).is_some_and(|member| member.is_restricted)
    }

    fn add_endpoint(&mut self, endpoint: &HostEndpoint) {
        let (node, name) = (&endpoint.spec.node, endpoint.spec.interface_name.as_str());
        let interfaces = self.interfaces.entry(node.clone()).or_default();
        if !name.is_empty() && name != ANY_INTERFACE {
            interfaces.insert(name.to_owned());
        }

        for address in endpoint.spec.expected_ips.iter().filter_map(|text| text.parse().ok()) {
            match name {
                ANY_INTERFACE => self.add(node, None, address, Known::AsEndpoint),
                // The address stands for its interface, which has no other name here.
                "" => self.add(node, Some(&address.to_string()), address, Known::AsEndpoint),
                name => self.add(node, Some(name), address, Known::AsEndpoint),
            }
        }
    }

    fn add(&mut self, node: &str, interface: Option<&str>, address: IpAddr, known: Known) {
        let is_workload = known == Known::AsWorkload;
        if self.site(node, address).is_some() {
            return;
        }

        let interfaces = self.interfaces.entry(node.to_owned()).or_default();
        if !is_workload && let Some(name) = interface {
            interfaces.insert(name.to_owned());
        }
        self.by_address.entry(address).or_default().push(self.sites.len());
        self.by_node.entry(node.to_owned()).or_default().push(self.sites.len());
        let interface = interface.map(str::to_owned);
        self.sites.push(Site {
            node: node.to_owned(),
            address,
            interface,
            is_workload,
            is_internal: false,
            known,
        });
    }

    /// Where a node has an address.
    pub(super) fn site(&self, node: &str, address: IpAddr) -> Option<&Site> {
        self.all_with_address(address).find(|site| site.node == node)
    }

    /// The endpoints and members with an address. Several can have the same one.
    pub(super) fn with_address(&self, address: IpAddr) -> impl Iterator<Item = &Site> {
        self.all_with_address(address).filter(|site| site.known != Known::FromDescription)
    }

    /// The same, and the hosts whose description has the address.
    pub(super) fn all_with_address(&self, address: IpAddr) -> impl Iterator<Item = &Site> {
        self.by_address.get(&address).into_iter().flatten().map(|position| &self.sites[*position])
    }

    /// The addresses of a node and of its workloads.
    fn all_of_node(&self, node: &str) -> impl Iterator<Item = &Site> {
        self.by_node.get(node).into_iter().flatten().map(|position| &self.sites[*position])
    }

    /// The addresses of a node itself. Those of its endpoints are preferred, because their interface is known.
    pub(super) fn of_node(&self, node: &str) -> Vec<&Site> {
        let mut own: Vec<&Site> = self.all_of_node(node).filter(|site| !site.is_workload).collect();
        prefer(&mut own, |site| !site.is_internal);
        prefer(&mut own, |site| site.interface.is_some());
        if own.iter().any(|site| site.known == Known::AsEndpoint) {
            own.retain(|site| site.known != Known::FromDescription);
        }
        own
    }

    /// The addresses of a HostEndpoint.
    pub(super) fn of_endpoint(&self, endpoint: &HostEndpoint) -> Vec<&Site> {
        let spec = &endpoint.spec;
        let addresses = spec.expected_ips.iter().filter_map(|text| text.parse().ok());
        let mut sites: Vec<&Site> = addresses.filter_map(|address| self.site(&spec.node, address)).collect();
        prefer(&mut sites, |site| !site.is_internal);
        sites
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
            || self.network(node).is_some_and(|network| network.interfaces.contains_key(name))
            || self.all_of_node(node).any(|site| site.interface.as_deref() == Some(name))
    }

    /// What the evaluator needs to know about a node.
    pub(super) fn host(&self, node: &str) -> Host {
        let mut interfaces: BTreeMap<String, Vec<IpAddr>> =
            self.interfaces(node).map(|interface| (interface.to_owned(), Vec::new())).collect_map();
        let is_own = |site: &&Site| matches!(site.known, Known::AsEndpoint | Known::AsMember);
        for site in self.all_of_node(node).filter(is_own) {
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

/// Keeps only the preferred items, if there are any.
pub(super) fn prefer<T>(items: &mut Vec<T>, is_preferred: impl Fn(&T) -> bool) {
    if items.len() > 1 && items.iter().any(&is_preferred) {
        items.retain(is_preferred);
    }
}
