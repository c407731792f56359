//! Sample packets of the connections that each Kubernetes cluster needs, such as one from a pod to the kubelet. Each stands for all others of
//! its kind. Their verdicts show whether a change breaks the cluster, and whether the advised rules mend it.

use std::net::{IpAddr, Ipv4Addr, Ipv6Addr};

use appliance_resources::address::Family;
use appliance_resources::kinds::host_endpoint::ANY_INTERFACE;
use appliance_resources::network::HostNetwork;
use appliance_resources::packet::{CLIENT_PORT, Packet, Path, TCP, TransportMessage};
use appliance_resources::rule::verdict::Verdict;
use appliance_resources::services::KUBELET_PORT;
use ipnet::IpNet;

use super::nodes::Nodes;
use crate::access::stranger;
use crate::evaluator::Reason;
use crate::tracer::PreparedPolicy;

const TO_KUBELET: TransportMessage =
    TransportMessage { protocol: TCP, source_port: CLIENT_PORT, port: KUBELET_PORT, icmp: None };

/// Upper limit for the nodes with samples.
const NODES_MAX: usize = 64;

/// The source of a pod whose network is not known. It is an address for documentation, which no rule names.
const UNKNOWN_POD: IpAddr = IpAddr::V4(Ipv4Addr::new(192, 0, 2, 253));
const UNKNOWN_POD_V6: IpAddr = IpAddr::V6(Ipv6Addr::new(0x2001, 0xdb8, 0, 0, 0, 0, 0, 0xfffd));

/// A kind of connection.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum Need {
    NodeToNode,
    PodToNode,
    Forwarding,
}

/// The first packet of a connection at one node.
pub(super) struct Sample<'a> {
    pub(super) need: Need,
    host: &'a str,
    network: &'a HostNetwork,
    packet: Packet,
}

impl Sample<'_> {
    pub(super) fn passes(&self, state: &PreparedPolicy) -> bool {
        state.evaluator_in(self.host, self.network).verdict(&self.packet) == Verdict::Allow
    }

    /// Whether it also passes while forwarding is closed.
    pub(super) fn has_rule(&self, state: &PreparedPolicy) -> bool {
        let evaluator = state.evaluator_in(self.host, self.network);
        let evaluation = evaluator.evaluate(&self.packet);

        evaluation.verdict == Verdict::Allow
            && evaluation.stages.iter().any(|stage| stage.reason == Reason::Rule)
    }
}

/// The samples at each node: from another node, from a pod to the node, and the forwarded ones of a pod.
pub(super) fn of<'a>(nodes: &Nodes<'a>) -> Vec<Sample<'a>> {
    let are_routed = nodes.are_routed();

    let mut samples = Vec::new();
    for (&host, &network) in nodes.networks.iter().take(NODES_MAX) {
        let Some((uplink, own)) = main_address(network) else { continue };
        let mut add = |need, path, source, destination: IpAddr| {
            let packet = TO_KUBELET.first_packet(path, source, (destination, TO_KUBELET.port).into());
            samples.push(Sample { need, host, network, packet });
        };

        // The client is another node. A single node stands in for that one itself, because its rule must be ready for the next node.
        let mut others = nodes
            .networks
            .iter()
            .filter(|(name, _)| **name != host)
            .filter_map(|(_, other)| main_address(other));
        let client =
            others.find(|(_, other)| other.is_ipv4() == own.is_ipv4()).map_or(own, |(_, other)| other);
        add(Need::NodeToNode, Path::between(Some(uplink), None), client, own);

        // A pattern matches itself, so it can stand for its interfaces.
        let family = Family::of_address(own);
        let pod = pod_address(network, family).unwrap_or(family.select(UNKNOWN_POD, UNKNOWN_POD_V6));
        let interface = network.local_pod_interfaces().pop_first().unwrap_or(ANY_INTERFACE);
        if are_routed && client != own {
            add(Need::Forwarding, Path::between(Some(uplink), Some(interface)), client, pod);
        }
        add(Need::PodToNode, Path::between(Some(interface), None), pod, own);
        add(
            Need::Forwarding,
            Path::between(Some(interface), Some(uplink)),
            pod,
            family.address(stranger(family)),
        );
    }
    samples
}

/// An address at which other nodes reach this one, with its interface. An uplink is preferred.
fn main_address(network: &HostNetwork) -> Option<(&str, IpAddr)> {
    let is_for_nodes = |(name, net): &(&str, IpNet)| {
        !net.addr().is_loopback() && !network.leads_to_pods(name) && !network.has_containers(name)
    };
    let is_uplink = |name: &str, net: &IpNet| network.routing.uplinks(Family::of(net)).contains(&name);

    let (name, net) = network.links().filter(is_for_nodes).min_by_key(|(name, net)| !is_uplink(name, net))?;
    Some((name, net.addr()))
}

fn pod_address(network: &HostNetwork, family: Family) -> Option<IpAddr> {
    let mut networks = network.local_pod_routes().chain(network.known_pod_networks());
    let net = networks.find(|net| Family::of(net) == family)?;

    // The first addresses of a subnet belong to the host.
    net.hosts().take(3).last()
}
