//! The open connections of this host: lists them, finds their interfaces, and ends them.
//!
//! The deletion of a conntrack entry does not end a connection: the next packet of the server creates a new entry. So
//! `conntrack` marks the entry, and the ruleset denies marked connections. If a process of this host has the
//! connection, `sockets` closes it, so that both ends get an error at once.

mod connection;
mod conntrack;
mod sockets;
pub(crate) mod stale_nat;

use std::collections::BTreeSet;
use std::io;
use std::net::{IpAddr, SocketAddr};

use appliance_resources::network::HostNetwork;
use appliance_resources::packet::{LOOPBACK, Packet, Path};

pub use self::connection::{Connection, Progress};
use self::conntrack::Conntrack;
use appliance_host::routes::Routes;

/// Maximum number of connections in a list. They need about 12 MB.
pub const CONNECTIONS_MAX: usize = 50_000;

/// The connections in the network namespace of the calling thread. All calls block.
pub struct Connections {
    conntrack: Conntrack,
    routes: Routes,
}

impl Connections {
    /// Opens the netlink sockets.
    pub fn open() -> io::Result<Connections> {
        Ok(Connections { conntrack: Conntrack::open()?, routes: Routes::open()? })
    }

    /// Lists the open connections. `sockets` are the local and the remote end of each TCP socket of this host: conntrack does not
    /// know untracked connections, and those without a packet since it was switched on.
    pub fn list(&mut self, sockets: BTreeSet<(SocketAddr, SocketAddr)>) -> io::Result<Vec<Connection>> {
        let mut connections = Vec::new();
        for_each_open(&mut self.conntrack, sockets, |connection, _| {
            if connections.len() < CONNECTIONS_MAX {
                connections.push(connection);
            }
        })?;
        Ok(connections.into_iter().map(with_client).collect())
    }

    /// Calls `each` for the open connections that a server has accepted. That leaves out half-open scans and stray datagrams.
    /// `sockets` are as for [`Connections::list`].
    pub fn for_each_established(
        &mut self,
        sockets: BTreeSet<(SocketAddr, SocketAddr)>,
        mut each: impl FnMut(Connection),
    ) -> io::Result<()> {
        for_each_open(&mut self.conntrack, sockets, |connection, is_answered| {
            // Conntrack has missed the handshake of a connection that is older than the first rule.
            if is_answered || !connection.is_client_known {
                each(with_client(connection));
            }
        })
    }

    /// Ends all open connections that have a known client and match, and returns their number. It keeps no list, so their number
    /// has no limit. `sockets` are as for [`Connections::list`].
    pub fn sever_matching(
        &mut self,
        sockets: BTreeSet<(SocketAddr, SocketAddr)>,
        matches: impl Fn(&Connection) -> bool,
    ) -> io::Result<usize> {
        let mut count = 0;
        // The listing occupies its socket until it ends, so it cannot share that socket with `sever`.
        for_each_open(&mut Conntrack::open()?, sockets, |connection, _| {
            // This check comes first, because the search for the client can need requests to the kernel.
            if !matches(&connection) && !matches(&connection.reversed()) {
                return;
            }
            let connection = with_client(connection);
            let is_wanted = connection.is_client_known && matches(&connection);
            if is_wanted && self.sever(&connection).is_ok() {
                count += 1;
            }
        })?;
        Ok(count)
    }

    /// Calls `each` for all tracked connections, also for those that have just ended.
    pub fn for_each(&mut self, mut each: impl FnMut(Connection, Progress)) -> io::Result<()> {
        self.conntrack.list(|connection, progress| each(with_client(connection), progress))
    }

    /// The packets with which the client could open the connection again, the most probable one first.
    ///
    /// Conntrack does not record the arriving interface, so the packets differ in that. The first choice is the interface at which a
    /// sample has `seen` a packet. The next is the one at which the replies leave; the kernel is asked for that route, because
    /// `network` lacks most routes of a large router. The others allow for asymmetric routes: another uplink, or the interface that
    /// has the destination address.
    pub fn first_packets(
        &mut self,
        connection: &Connection,
        network: &HostNetwork,
        seen: Option<&str>,
    ) -> io::Result<Vec<Packet>> {
        let Connection { client, server, final_server, .. } = *connection;
        let (from, to) = self.routes.interfaces(client.ip(), final_server.ip())?;

        // Each interface has a route to link-local addresses, so the route does not identify the link. If this host's end of the
        // connection is link-local, the interface with that address is the link.
        let on_link = |own: SocketAddr| match own.ip() {
            IpAddr::V6(address) if address.is_unicast_link_local() => network.interface_with(own.ip()),
            _ => None,
        };
        let to = to.as_deref().map(|routed| on_link(client).unwrap_or(routed));

        let translated_to = (final_server != server).then_some(final_server);
        let packet = |from: Option<&str>| Packet {
            translated_to,
            ..connection.message().first_packet(Path::between(from, to), client.ip(), server)
        };

        let Some(routed) = from.as_deref() else { return Ok(vec![packet(None)]) };
        let mut arrivals = Vec::from_iter(seen);
        if let Some(link) = on_link(server) {
            arrivals.push(link);
        } else {
            arrivals.push(routed);
            arrivals.extend(network.possible_arrivals(client.ip(), server.ip()));
            arrivals.extend(network.interface_with(server.ip()).filter(|name| *name != LOOPBACK));
        }
        arrivals.dedup();
        Ok(arrivals.into_iter().map(|name| packet(Some(name))).collect())
    }

    /// Ends a connection.
    pub fn sever(&mut self, connection: &Connection) -> io::Result<()> {
        // The socket is first, because the mark would stop its reset packet.
        let is_closed = connection.sockets().any(|(local, remote)| sockets::destroy(local, remote).is_ok());
        match &connection.entry {
            _ if is_closed => Ok(()),
            Some(entry) => self.conntrack.mark_severed(connection, entry),
            None => Err(io::Error::other("the kernel does not track it, and cannot close its socket")),
        }
    }
}

/// Calls `each` for the open connections that conntrack knows, and then for the other `sockets`. Its second argument says whether
/// the server has answered.
fn for_each_open(
    conntrack: &mut Conntrack,
    mut sockets: BTreeSet<(SocketAddr, SocketAddr)>,
    mut each: impl FnMut(Connection, bool),
) -> io::Result<()> {
    conntrack.list(|connection, Progress { is_open, is_answered, .. }| {
        for socket in connection.sockets() {
            sockets.remove(&socket);
        }
        if is_open {
            each(connection, is_answered);
        }
    })?;
    for (local, remote) in sockets {
        let is_answered = true;
        each(Connection::of_socket(local, remote), is_answered);
    }
    Ok(())
}

/// Finds the client of a connection whose first packet the kernel has not seen. If this host listens on its port, the other end is
/// the client. Otherwise the end with the higher port is the guess.
fn with_client(connection: Connection) -> Connection {
    if connection.is_client_known {
        return connection;
    }
    let reversed = connection.reversed();
    let is_accepted = |found: &&Connection| sockets::is_accepted(found.final_server, found.final_client);
    let accepted = [&connection, &reversed].into_iter().find(is_accepted).cloned();
    match accepted {
        Some(accepted) => Connection { is_client_known: true, ..accepted },
        None if connection.client.port() < connection.server.port() => reversed,
        None => connection,
    }
}
