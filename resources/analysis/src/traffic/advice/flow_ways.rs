//! Reconstructs the packets of a denied flow, so that the advice for it can be tested.
//!
//! A host records only the addresses, the protocol and the port of a flow, but the evaluator also needs the interfaces and the NAT. So this
//! file lists the *ways* that the flow can have taken, each a list of its first packet at one host after the other. It then chooses a way on
//! which the host denies the packet for the recorded reason.
//!
//! A forwarded flow is recorded after DNAT. If a client dials port 8080 of the host, the record has port 80 of a container. The destinations
//! that the client can have *dialled* are therefore tried first.

use std::net::SocketAddr;

use appliance_resources::compact::CompactSort;
use appliance_resources::kinds::host_endpoint::ANY_INTERFACE;
use appliance_resources::network::HostNetwork;
use appliance_resources::packet::{CLIENT_PORT, ICMP, ICMP_V6, IcmpMessage, Packet, Path, TransportMessage};
use appliance_resources::rule::verdict::Verdict;

use crate::evaluator::Steps;
use crate::tracer::{PacketAt, Peer, PreparedPolicy, Question};
use crate::traffic::flow::{Decision, Direction, Flow, Key};

/// Upper limit for the addresses and ports of Kubernetes services that are tried for one flow.
const SERVICE_PORTS_MAX: usize = 8;

/// The way of a denied flow from its host on. It is empty if the way is not known.
pub fn flow_way(state: &PreparedPolicy, flow: &Flow) -> Vec<PacketAt> {
    if !state.has_host(&flow.host) {
        return Vec::new();
    }

    denied_way(state, flow).unwrap_or_default()
}

/// The most probable way on which the host of a flow denies it, from that host on. The state must know the host.
///
/// Returns `None` if the host does not deny the flow, or if it is not certain which service the client has dialled.
pub(super) fn denied_way(state: &PreparedPolicy, flow: &Flow) -> Option<Vec<PacketAt>> {
    let denial = |way: &Vec<PacketAt>| {
        let evaluation =
            state.evaluator(&flow.host).connection(&way.first()?.packet, Steps::OnlyMatches).request;
        (evaluation.verdict == Verdict::Deny).then(|| Decision::of(flow.decision.verdict, &evaluation))
    };
    let has_recorded_cause = |way: &&Vec<PacketAt>| denial(way).as_ref() == Some(&flow.decision);

    // The ways through a published port that leads to the recorded server.
    let mut translated = Vec::new();
    if flow.direction == Direction::Forwarded
        && let Some(network) = state.network(&flow.host)
    {
        let ways_of = |key| routed_ways(state, flow, key).iter().find(has_recorded_cause).cloned();
        let dialled = dialled_keys(network, flow.key);
        translated.extend(dialled.iter().copied().filter_map(ways_of));

        // A rule for the wrong service, or for all pods, would open more than this client has asked for.
        if translated.len() > 1 || (translated.is_empty() && may_mean_balancer(network, flow, &dialled)) {
            return None;
        }
    }

    // The ways on which the client has dialled the recorded server itself.
    let mut direct = routed_ways(state, flow, flow.key);
    direct.push(vec![at_any_interface(flow)]);
    for at in direct.iter_mut().filter_map(|way| way.first_mut()) {
        at.packet.names.destination = flow.domain.iter().cloned().collect();
    }

    // If no way has the recorded cause, the policy has changed since. The first direct way then counts, if it is still denied.
    let recorded = translated.iter().chain(&direct).find(has_recorded_cause);
    recorded.or(direct.first()).filter(|way| denial(way).is_some()).cloned()
}

/// Whether the client of a flow can have dialled the address of a load balancer.
fn may_mean_balancer(network: &HostNetwork, flow: &Flow, dialled: &[Key]) -> bool {
    let has_balancer = dialled.iter().any(|key| !network.is_own(key.destination))
        || network.nat.iter().any(|rule| rule.is_outline);

    has_balancer && !network.has_pod(flow.key.source)
}

/// What the client of a forwarded flow can have dialled: the published addresses and ports that DNAT translates to the recorded server.
fn dialled_keys(network: &HostNetwork, key: Key) -> Vec<Key> {
    let Key { source, destination, protocol, port } = key;
    let arriving = network.arriving(source, destination);

    // Another node has translated what arrives through a tunnel of the pod network.
    if network.pod_tunnels().any(|(tunnel, _)| arriving.contains(&tunnel)) {
        return Vec::new();
    }

    // Pods dial the ClusterIP of a service, and other clients dial one of its other addresses.
    let is_from_pod = network.has_kubernetes_rules && network.has_pod(source);
    let published = network.published().filter(|found| {
        (found.target, found.target_port, found.protocol) == (Some(destination), port, protocol)
            && found.at.is_some_and(|at| network.is_cluster_ip(at)) == is_from_pod
    });

    let dialled = published.filter_map(|found| match found.at {
        Some(at) => Some(Key { destination: at.addr(), port: found.port, ..key }),
        None => at_own_address(network, &arriving, key, found.port),
    });

    // The forward of a whole address keeps the port, and lists none as published.
    let of_whole_address =
        if network.own_nat.is_empty() { None } else { at_own_address(network, &arriving, key, port) };
    let dialled = dialled.chain(of_whole_address);

    // A service of Kubernetes can have several outer addresses, which the caller must tell apart. Otherwise the first one is enough.
    let count = if network.has_kubernetes_rules && !is_from_pod { SERVICE_PORTS_MAX } else { 1 };

    let mut keys = Vec::from_iter(dialled.take(count));
    keys.dedup();
    keys
}

/// The flow as it was dialled at `port` of the host, with the first of the host's addresses at which DNAT leads to the recorded server. A
/// forward can be for only one address. Those of the `arriving` interfaces are tried first.
fn at_own_address(network: &HostNetwork, arriving: &[&str], key: Key, port: u16) -> Option<Key> {
    let mut links =
        Vec::from_iter(network.links().filter(|(_, net)| net.addr().is_ipv4() == key.source.is_ipv4()));
    links.compact_sort_by_key(|(name, _)| !arriving.contains(name));

    let leads_to_server = |dialled: &Key| {
        let received = arriving
            .iter()
            .map(|name| network.receive(name, first_message(*dialled), key.source, dialled.destination));
        received
            .flat_map(|received| received.packets)
            .any(|packet| packet.translated_to.is_some_and(|to| to.ip() == key.destination))
    };
    links.into_iter().map(|(_, net)| Key { destination: net.addr(), port, ..key }).find(leads_to_server)
}

/// The ways that the routes give to a connection with this `key`. Each begins at the flow's host, and has the flow's direction there.
pub(super) fn routed_ways(state: &PreparedPolicy, flow: &Flow, key: Key) -> Vec<Vec<PacketAt>> {
    let message = first_message(key);
    let Ok(mut question) = Question::new(&message.client(key.source), &message.server(key.destination))
    else {
        return Vec::new();
    };
    question.via = Some(flow.host.clone());
    question.assumptions.tries_all_uplinks = true;

    // Only the connection of a named host passes the NAT router of its site. An address stands for the packets that have it.
    let mut ways = Vec::new();
    if flow.direction == Direction::Outgoing {
        ways = state.ways(&Question { from: Peer::Node(flow.host.clone()), ..question.clone() });
        ways.retain(|way| way.first().is_some_and(|at| at.packet.source.ip() == key.source));
    }
    if ways.is_empty() {
        ways = state.ways(&question);
    }

    let from_host =
        |way: Vec<PacketAt>| Vec::from_iter(way.into_iter().skip_while(|at| at.host != flow.host));
    let ways = ways.into_iter().map(from_host);
    ways.filter(|way| way.first().is_some_and(|at| has_direction(&at.packet, flow.direction))).collect()
}

/// Whether a host can record this packet as a flow in this direction. A translated packet can be incoming or forwarded.
fn has_direction(packet: &Packet, direction: Direction) -> bool {
    match packet.path {
        Path::Out { .. } | Path::Loopback => direction == Direction::Outgoing,
        _ if packet.translated_to.is_some() => direction != Direction::Outgoing,
        Path::In { .. } => direction == Direction::Incoming,
        Path::Through { .. } => direction == Direction::Forwarded,
    }
}

/// The packet for a host whose stored network does not explain the flow, as after a change of its address.
fn at_any_interface(flow: &Flow) -> PacketAt {
    let any = Some(ANY_INTERFACE);
    let path = match flow.direction {
        Direction::Incoming => Path::between(any, None),
        Direction::Outgoing => Path::between(None, any),
        Direction::Forwarded => Path::between(any, any),
    };
    let message = first_message(flow.key);
    let server = SocketAddr::new(flow.key.destination, message.port);

    PacketAt { host: flow.host.clone(), packet: message.first_packet(path, flow.key.source, server) }
}

/// The protocol and the ports of the first packet of a flow. The record lacks the client's port, so a usual one takes its place.
fn first_message(Key { protocol, port, .. }: Key) -> TransportMessage {
    match (protocol, u8::try_from(port)) {
        (ICMP | ICMP_V6, Ok(r#type)) => TransportMessage {
            protocol,
            source_port: 0,
            port: 0,
            icmp: Some(IcmpMessage { r#type, code: 0 }),
        },
        _ => TransportMessage {
            protocol,
            source_port: if port == 0 { 0 } else { CLIENT_PORT },
            port,
            icmp: None,
        },
    }
}
