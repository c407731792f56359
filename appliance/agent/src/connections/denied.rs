//! Evaluates each open connection of this host as if its client opened it again.

use std::cmp::Reverse;
use std::collections::BTreeMap;
use std::io;
use std::net::IpAddr;

use appliance_analysis::evaluator::{Evaluator, Host};
use appliance_analysis::tracer::Tracer;
use appliance_dataplane::connections::{CONNECTIONS_MAX, Connection, Connections};
use appliance_dataplane::dns::Names;
use appliance_host::network;
use appliance_host::sockets::connections::established;
use appliance_protocol::queries::impact::Example;
use appliance_registry::parallel::MayContinue;
use appliance_resources::network::HostNetwork;
use appliance_resources::rule::verdict::Verdict;

use super::messages::{Found, Purpose, Search};

/// Maximum number of examples in the answer of a node.
const EXAMPLES_MAX: usize = 10;

/// Finds the denied connections, and ends them if the search asks for it. `host` has no interfaces yet.
pub(crate) fn search(
    policy: &Tracer,
    host: Host,
    dns: &Names,
    search: &Search,
    may_continue: MayContinue<'_>,
) -> io::Result<Found> {
    let network = network::read()?;
    let evaluator = policy.evaluator_for(Host { interfaces: network.addresses(), ..host });
    let mut kernel = Connections::open()?;
    let sockets = established()?.into_iter().map(|socket| (socket.local, socket.remote));
    let connections = kernel.list(sockets.collect())?;
    let mut found = Found::default();
    if connections.len() >= CONNECTIONS_MAX {
        found.problem = Some(format!("has checked only its first {CONNECTIONS_MAX} connections"));
    }
    let ends_them = matches!(search.purpose, Purpose::Sever);
    let mut counts = BTreeMap::new();
    for connection in connections.into_iter().take_while(|_| may_continue()) {
        let is_denied = is_denied(&evaluator, &mut kernel, &network, dns, &connection);
        if is_denied != Ok(true) {
            found.problem = is_denied.err().or(found.problem);
            continue;
        }
        let Connection { client, server, final_server, .. } = connection;
        let yours = connection.is_tcp() && search.operator.owns(client, final_server);
        if ends_them
            && !yours
            && let Err(error) = kernel.sever(&connection)
        {
            found.problem = Some(format!("cannot end a connection from {client} to {server}: {error}"));
            continue;
        }
        found.count += usize::from(!(ends_them && yours));
        *counts.entry((client.ip(), connection.message().server(server.ip()), yours)).or_default() += 1;
    }
    if ends_them && found.count > 0 {
        tracing::info!(
            "{} has ended {} connections that the policy denies",
            search.operator.name,
            found.count
        );
    }
    Ok(Found { examples: examples(counts), ..found })
}

/// A wrong guess must not end an allowed connection. The error says why the verdict is not known; it has no address, because
/// viewers see it.
fn is_denied(
    evaluator: &Evaluator,
    kernel: &mut Connections,
    network: &HostNetwork,
    dns: &Names,
    connection: &Connection,
) -> Result<bool, String> {
    let port = connection.server.port();
    let mut denies = |connection: &Connection| {
        let mut packets = kernel
            .first_packets(connection, network, None)
            .map_err(|error| format!("has no route for a connection to port {port}: {error}"))?;
        dns.add_to(&mut packets);
        match packets.iter().position(|packet| evaluator.verdict(packet) == Verdict::Allow) {
            None => Ok(true),
            Some(0) => Ok(false),
            Some(_) => Err(format!(
                "has a connection to port {port} whose verdict depends on the interface where it arrives"
            )),
        }
    };
    Ok(denies(connection)? && (connection.is_client_known || denies(&connection.reversed())?))
}

fn examples(counts: BTreeMap<(IpAddr, String, bool), usize>) -> Vec<Example> {
    let example = |((from, to, yours), count)| Example { from, to, count, yours };
    let mut examples: Vec<Example> = counts.into_iter().map(example).collect();
    examples.sort_by_key(|example| Reverse((example.yours, example.count)));
    examples.truncate(EXAMPLES_MAX);
    examples
}
