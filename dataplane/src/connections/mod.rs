//! The open connections of this host: lists them, finds their interfaces, and ends them.
//!
//! The deletion of a conntrack entry does not end a connection: the next packet of the server creates a new entry. So
//! `conntrack` marks the entry, and the chain of each endpoint denies marked connections. If a process of this host has the
//! connection, `sockets` closes it, so that both ends get an error at once.

mod connection;
mod conntrack;
mod routes;
mod sockets;

use std::collections::BTreeSet;
use std::io;
use std::net::SocketAddr;

use appliance_resources::evaluator::{Packet, Path};

pub use self::connection::Connection;
use self::conntrack::Conntrack;
use self::routes::Routes;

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
    pub fn list(&mut self, mut sockets: BTreeSet<(SocketAddr, SocketAddr)>) -> io::Result<Vec<Connection>> {
        let mut connections = Vec::new();
        self.conntrack.list(|connection, is_open| {
            for socket in connection.sockets() {
                sockets.remove(&socket);
            }
            if is_open && connections.len() < CONNECTIONS_MAX {
                connections.push(connection);
            }
        })?;
        let room = CONNECTIONS_MAX - connections.len();
        connections.extend(
            sockets.into_iter().take(room).map(|(local, remote)| Connection::of_socket(local, remote)),
        );
        Ok(connections.into_iter().map(Connection::with_probable_client).collect())
    }

    /// The packet with which the client would open the connection again. It arrives where the answers leave.
    pub fn first_packet(&mut self, connection: &Connection) -> io::Result<Packet> {
        let Connection { client, server, final_server, .. } = *connection;
        let path = match self.routes.interfaces(client.ip(), final_server.ip())? {
            (None, None) => Path::Loopback,
            (None, Some(to)) => Path::Out { to },
            (Some(from), None) => Path::In { from },
            (Some(from), Some(to)) => Path::Through { from, to },
        };
        let translated_to = (final_server != server).then_some(final_server);
        Ok(Packet { translated_to, ..connection.message().first_packet(path, client.ip(), server) })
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
