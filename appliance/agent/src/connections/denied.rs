//! Finds the open connections of this host that the policy denies, for a preview or for `sever`. Each connection in conntrack is evaluated
//! as if its client opened it again.

use std::cmp::Reverse;
use std::collections::{BTreeMap, BTreeSet};
use std::io;
use std::net::IpAddr;

use appliance_analysis::evaluator::{Host, KernelForwarding};
use appliance_analysis::traffic::Direction;
use appliance_dataplane::connections::{CONNECTIONS_MAX, Connection, Connections};
use appliance_dataplane::dns::Names;
use appliance_host::network;
use appliance_host::sockets::connections::established;
use appliance_protocol::queries::impact::Example;
use appliance_registry::expanded_change::States;
use appliance_registry::parallel::MayContinue;
use appliance_resources::compact::CompactSort;
use appliance_resources::network::HostNetwork;
use appliance_resources::packet::{Packet, Path};

use super::changed_host::ChangedHost;
use super::messages::{Found, OPEN_FLOWS_MAX, OpenFlow, Purpose, Search, flow_key};

/// Maximum number of examples in the answer of a node.
const EXAMPLES_MAX: usize = 10;

/// Finds the denied connections, and ends them if the search asks for it. The operator's own SSH sessions are listed, but never ended. This
/// function adds the interfaces of `host` itself.
pub fn search(
    states: &States,
    host: Host,
    dns: &Names,
    search: &Search,
    may_continue: MayContinue<'_>,
) -> io::Result<Found> {
    let network = network::read()?;
    let forwarding = KernelForwarding::for_open_connections(&network);
    let host = Host {
        interfaces: network.addresses(),
        links: network.to_links(),
        found_bridges: network.found_bridges(),
        forwarding,
        ..host
    };
    let host = ChangedHost::new(states, host, &network);

    let mut kernel = Connections::open()?;
    let sockets = established()?.into_iter().map(|socket| (socket.local, socket.remote));
    let connections = kernel.list(sockets.collect())?;
    let mut found = Found::default();
    if connections.len() >= CONNECTIONS_MAX {
        found.problem = Some(format!("has checked only its first {CONNECTIONS_MAX} connections"));
    }

    let ends_them = matches!(search.purpose, Purpose::Sever);
    let mut counts = BTreeMap::new();
    let mut flows = BTreeSet::new();
    for connection in connections.into_iter().take_while(|_| may_continue()) {
        let flow = match denied_flow(&host, &mut kernel, &network, dns, &connection) {
            Ok(Some(flow)) => flow,
            Ok(None) => continue,
            Err(problem) => {
                found.problem = Some(problem);
                continue;
            }
        };

        let Connection { client, server, final_server, .. } = connection;
        let is_yours = connection.is_tcp() && search.operator.owns(client, final_server);
        if ends_them
            && !is_yours
            && let Err(error) = kernel.sever(&connection)
        {
            found.problem = Some(format!("cannot end a connection from {client} to {server}: {error}"));
            continue;
        }

        let is_spared = ends_them && is_yours;
        if !is_spared {
            found.count += 1;
        }
        *counts.entry((client.ip(), connection.message().server(server.ip()), is_yours)).or_default() += 1;
        flows.insert(OpenFlow { is_yours, ..flow });
    }

    if ends_them && found.count > 0 {
        let operator = &search.operator.name;
        tracing::info!("{operator} has ended {} connections that the policy denies", found.count);
    }
    found.has_all_flows = flows.len() <= OPEN_FLOWS_MAX;
    found.flows = flows.into_iter().rev().take(OPEN_FLOWS_MAX).collect();
    Ok(Found { examples: examples(counts), ..found })
}

/// The flow of a connection, if the policy after the change denies it.
///
/// Conntrack does not know at which interface a connection has arrived, and sometimes not which end is the client. A wrong guess must not
/// end an allowed connection, so all possibilities must be denied. The error says why the verdict is not known. It names no address,
/// because users with the role viewer see it.
fn denied_flow(
    host: &ChangedHost,
    kernel: &mut Connections,
    network: &HostNetwork,
    dns: &Names,
    connection: &Connection,
) -> Result<Option<OpenFlow>, String> {
    let port = connection.server.port();

    // Returns the possible first packets, the most probable one first, if all are denied. Returns none if the most probable one passes.
    let mut denied_packets = |connection: &Connection| {
        let mut packets = kernel
            .first_packets(connection, network, None)
            .map_err(|error| format!("has no route for a connection to port {port}: {error}"))?;
        dns.add_to(&mut packets);
        match packets.iter().position(|packet| host.denial(packet).is_none()) {
            None => Ok(packets),
            Some(0) => Ok(Vec::new()),
            Some(_) => Err(format!(
                "has a connection to port {port} whose verdict depends on the interface where it arrives"
            )),
        }
    };

    let packets = denied_packets(connection)?;
    let Some(first) = packets.first() else { return Ok(None) };
    if !connection.is_client_known && denied_packets(&connection.reversed())?.is_empty() {
        return Ok(None);
    }

    Ok(Some(OpenFlow {
        is_yours: false,
        was_allowed: packets.iter().any(|packet| host.allowed_before(packet)),
        direction: direction(first, network),
        key: flow_key(connection),
    }))
}

/// The direction of the connection with this first packet. A connection to a published port counts as incoming.
pub(crate) fn direction(first: &Packet, network: &HostNetwork) -> Direction {
    match first.path {
        Path::Out { .. } => Direction::Outgoing,
        Path::Through { .. } if !network.is_own(first.destination.ip()) => Direction::Forwarded,
        _ => Direction::Incoming,
    }
}

/// The most important examples: those of the operator, then the most frequent ones. The key of `counts` is the client, the server, and
/// whether the connections are the operator's.
fn examples(counts: BTreeMap<(IpAddr, String, bool), usize>) -> Vec<Example> {
    let example = |((from, to, yours), count)| Example { from, to, count, yours };
    let mut examples: Vec<Example> = counts.into_iter().map(example).collect();
    examples.compact_sort_by_key(|example| Reverse((example.yours, example.count)));
    examples.truncate(EXAMPLES_MAX);
    examples
}
