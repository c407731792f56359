//! The protected hosts that are nodes of Kubernetes, and how rules name them, their pods and their ports.

use std::collections::{BTreeMap, BTreeSet};

use appliance_resources::Kind;
use appliance_resources::address::Family;
use appliance_resources::network::HostNetwork;
use appliance_resources::packet::TCP;
use appliance_resources::services::{KUBELET_PORT, port_text};
use ipnet::IpNet;

use crate::access::Inventory;
use crate::tracer::PreparedPolicy;

/// The names of the ports that every cluster gets. MetalLB may be installed later, and its nodes would then fail to agree without any error.
const USUAL_PORTS: [&str; 2] = ["kubeadm", "metallb"];

/// The ports of a node that pods need: the API and the kubelet.
const PORTS_FOR_PODS: &str = "6443/tcp,10250/tcp";
const API_AND_KUBELET: [u16; 2] = [6443, KUBELET_PORT];

/// The TCP ports that are added if a node listens there: BGP, Cilium's health checks and Hubble, the registry of k3s, Typha, the tunnel and
/// the join of k0s, the node exporter, the supervisor of RKE2, and the API, the datastore and the agent of MicroK8s.
const OPTIONAL_PORTS: [u16; 12] = [179, 4240, 4244, 5001, 5473, 8132, 9443, 9100, 9345, 16443, 19001, 25000];

/// Upper limit for the ports of the nodes to which services lead.
const SERVICE_PORTS_MAX: usize = 16;

/// A route with a shorter prefix can lead to other machines than the pods of one node.
const SUBNET_PREFIX_MIN: u8 = 22;
const SUBNET_PREFIX_MIN_V6: u8 = 64;

/// The interface with the addresses of all services, if kube-proxy uses IPVS.
const IPVS_INTERFACE: &str = "kube-ipvs0";

/// The interface of the DNS cache on each node.
const DNS_CACHE_INTERFACE: &str = "nodelocaldns";

/// The protected hosts that are nodes of Kubernetes. There is at least one.
pub(super) struct Nodes<'a> {
    state: &'a PreparedPolicy,
    inventories: &'a BTreeMap<String, Inventory>,
    pub(super) networks: BTreeMap<&'a str, &'a HostNetwork>,
    /// Whether a member that is restricted or not protected is a node too.
    has_other_node: bool,
}

impl<'a> Nodes<'a> {
    pub(super) fn find(
        state: &'a PreparedPolicy,
        inventories: &'a BTreeMap<String, Inventory>,
    ) -> Option<Nodes<'a>> {
        // The workloads that a user describes in YAML have the same interfaces as Calico's pods.
        let has_workloads = state.of_kind(Kind::WorkloadEndpoint).next().is_some();
        let is_node = |network: &HostNetwork| {
            network.has_kubernetes_rules || (network.is_kubernetes_node() && !has_workloads)
        };

        let mut nodes = Nodes { state, inventories, networks: BTreeMap::new(), has_other_node: false };
        for host in state.of_kind(Kind::Node).map(|node| node.meta().name.as_str()) {
            let network = inventories.get(host).map(|inventory| &inventory.network).or(state.network(host));
            let Some(network) = network.filter(|network| is_node(network)) else { continue };

            // A restricted host could pose as a node, to get into the rules of the others.
            if state.is_protected(host) && !state.is_restricted(host) {
                nodes.networks.insert(host, network);
            } else {
                nodes.has_other_node = true;
            }
        }
        (!nodes.networks.is_empty()).then_some(nodes)
    }

    pub(super) fn names(&self) -> impl Iterator<Item = &'a str> {
        self.networks.keys().copied()
    }

    /// The label of the nodes, so that a later node needs no rule. Without one, their names.
    pub(super) fn as_peers(&self) -> Vec<String> {
        self.label().map_or_else(|| self.names().map(str::to_owned).collect(), |label| vec![label])
    }

    /// A label that exactly these hosts have.
    pub(super) fn label(&self) -> Option<String> {
        let mut hosts_with = BTreeMap::<String, BTreeSet<&str>>::new();
        for (host, labels) in self.state.endpoint_labels() {
            for (key, value) in labels.into_iter().filter(|(key, _)| !key.contains('/')) {
                hosts_with.entry(format!("{key}={value}")).or_default().insert(host);
            }
        }

        // Another host that gets a label such as `site=berlin` later must not become a node.
        let names_kubernetes = |label: &str| {
            ["k8s", "k3s", "k0s", "kube", "rke", "node", "cluster"].iter().any(|word| label.contains(word))
        };
        let mut labels =
            hosts_with.into_iter().filter(|(label, _)| label.starts_with("role=") || names_kubernetes(label));
        labels.find(|(_, hosts)| hosts.iter().copied().eq(self.names())).map(|(label, _)| label)
    }

    /// The ports that the nodes use among each other, as `allow` takes them.
    pub(super) fn ports(&self) -> Vec<String> {
        let tunnels =
            self.networks.values().flat_map(|network| network.pod_tunnels()).map(|(_, port)| port.to_owned());
        let further = BTreeSet::from_iter(tunnels).into_iter().chain(self.further_ports());

        vec![Vec::from_iter(USUAL_PORTS.map(str::to_owned).into_iter().chain(further)).join(",")]
    }

    /// The part of them that pods use.
    pub(super) fn ports_for_pods(&self) -> Vec<String> {
        vec![Vec::from_iter([PORTS_FOR_PODS.to_owned()].into_iter().chain(self.further_ports())).join(",")]
    }

    /// The ports that only some clusters have.
    fn further_ports(&self) -> impl Iterator<Item = String> {
        let listeners = self
            .names()
            .filter_map(|host| self.inventories.get(host))
            .flat_map(|inventory| &inventory.listeners);
        let optional =
            listeners.filter(|listener| listener.protocol == TCP && OPTIONAL_PORTS.contains(&listener.port));
        let mut ports = BTreeSet::from_iter(optional.map(|listener| (listener.port, TCP)));

        // The API, and each webhook that uses the network of its host, is a service whose endpoint is a node.
        let is_node = |address| self.networks.values().any(|network| network.is_own(address));
        let published = self.networks.values().take(1).flat_map(|network| network.published());
        let to_nodes = published.filter(|one| one.at.is_some() && one.target.is_some_and(is_node));
        ports.extend(
            BTreeSet::from_iter(to_nodes.map(|one| (one.target_port, one.protocol)))
                .into_iter()
                .take(SERVICE_PORTS_MAX),
        );

        // The callers list the API and the kubelet themselves.
        ports.retain(|(port, protocol)| *protocol != TCP || !API_AND_KUBELET.contains(port));
        let dns = self.have_interface(DNS_CACHE_INTERFACE).then(|| "53/tcp,53/udp".to_owned());
        dns.into_iter().chain(ports.into_iter().map(|(port, protocol)| port_text(protocol, port)))
    }

    pub(super) fn pod_interfaces(&self) -> Vec<String> {
        let all = BTreeSet::from_iter(self.networks.values().flat_map(|network| network.pod_interfaces()));

        all.into_iter().map(str::to_owned).collect()
    }

    /// The networks that have all pods and no other machine, as `--from` takes them. Empty if they are not known.
    pub(super) fn pod_networks(&self) -> Vec<String> {
        let mut networks = self.declared_networks();
        if networks.is_empty() && self.are_routed() {
            // The subnets count only if those of each node are known.
            let of_each_node: Option<Vec<_>> = self.names().map(|host| self.subnets_of(host)).collect();
            networks.extend(of_each_node.unwrap_or_default().into_iter().flatten());
        }

        let has_only_pods =
            |net: &IpNet| self.networks.values().all(|network| network.has_only_pods_in(*net));
        if networks.iter().all(has_only_pods) {
            networks.iter().map(IpNet::to_string).collect()
        } else {
            Vec::new()
        }
    }

    /// The subnets of one node's pods: those of its bridge, or else the small networks that another node routes to it.
    fn subnets_of(&self, host: &str) -> Option<BTreeSet<IpNet>> {
        let own = self.networks.get(host)?;
        let mut subnets = own.known_pod_networks();

        let (_, other) = self.networks.iter().find(|(name, _)| **name != host)?;
        for pod in own.local_pod_routes() {
            let routes = other.routing.routes.iter().map(|route| route.to).filter(|net| net.contains(&pod));
            let is_small = |net: &IpNet| {
                net.prefix_len() >= Family::of(net).select(SUBNET_PREFIX_MIN, SUBNET_PREFIX_MIN_V6)
            };
            subnets.extend(routes.filter(is_small).max_by_key(IpNet::prefix_len));
        }
        (!subnets.is_empty()).then_some(subnets)
    }

    /// The pod networks on which all nodes agree that know any.
    fn declared_networks(&self) -> BTreeSet<IpNet> {
        let declared = self.networks.values().map(|network| network.pod_networks.clone());

        declared.filter(|networks| !networks.is_empty()).reduce(|all, next| &all & &next).unwrap_or_default()
    }

    /// Whether the packets of some pods on other nodes arrive without a tunnel.
    pub(super) fn are_routed(&self) -> bool {
        let declared = self.declared_networks();
        let has_direct_route = |network: &&HostNetwork| {
            let mut to_pods = network
                .routing
                .routes
                .iter()
                .filter(|route| declared.iter().any(|net| net.contains(&route.to)));
            to_pods.any(|route| route.interfaces.iter().any(|name| !network.leads_to_pods(name)))
        };

        let has_tunnel = self.networks.values().any(|network| network.pod_tunnels().next().is_some());
        let may_have_others = self.networks.len() > 1 || !declared.is_empty();
        (may_have_others && !has_tunnel)
            || self.pod_interfaces().is_empty()
            || self.networks.values().any(has_direct_route)
    }

    pub(super) fn use_ipvs(&self) -> bool {
        self.have_interface(IPVS_INTERFACE)
    }

    /// What the commands cannot cover.
    pub(super) fn remark(&self) -> Option<&'static str> {
        if self.pod_interfaces().is_empty() && self.pod_networks().is_empty() {
            Some(
                "Neither the interfaces nor the network of the pods are known. The pods need the API and the kubelet, and forwarding must stay open for them.",
            )
        } else if self.are_routed() && (self.declared_networks().is_empty() || self.pod_networks().is_empty())
        {
            Some(
                "The network of all pods is not known, and a new node or pod can get another subnet. Allow forwarding --from the nodes and that whole network.",
            )
        } else if self.has_other_node || self.networks.len() == 1 {
            Some(
                "These rules admit only the hosts that are protected and not restricted. If Kubernetes has other nodes, add their addresses to --from.",
            )
        } else {
            None
        }
    }

    fn have_interface(&self, name: &str) -> bool {
        self.networks.values().any(|network| network.interfaces.contains_key(name))
    }
}
