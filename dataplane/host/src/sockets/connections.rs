//! Lists the established TCP connections of this host.
//!
//! The node uses the list to find connections that it must end, and to tell whether an SSH session was opened after a trial began.

use std::collections::BTreeSet;
use std::io;
use std::net::{IpAddr, SocketAddr};
use std::str::FromStr;

use crate::sockets::table::{self, Transport};

/// A TCP connection. IPv4 addresses in IPv6 form are written as IPv4.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct TcpConnection {
    /// The end on this host.
    pub local: SocketAddr,
    /// The other end.
    pub remote: SocketAddr,
}

impl TcpConnection {
    /// Whether both ends are on this host. Such a connection does not meet the policy of an interface to the network.
    pub fn is_internal(&self) -> bool {
        self.local.ip() == self.remote.ip() || self.remote.ip().is_loopback()
    }
}

/// Parses the value of `SSH_CONNECTION`: address and port of the client, then those of the server.
impl FromStr for TcpConnection {
    type Err = String;

    fn from_str(text: &str) -> Result<TcpConnection, String> {
        let words: Vec<&str> = text.split_whitespace().collect();
        let end = |address: &str, port: &str| {
            // A link-local address has its interface at the end.
            let address: IpAddr = address.split('%').next()?.parse().ok()?;
            Some(SocketAddr::new(address.to_canonical(), port.parse().ok()?))
        };
        let connection = match words[..] {
            [client, client_port, server, server_port] => {
                end(client, client_port).zip(end(server, server_port))
            }
            _ => None,
        };
        let (remote, local) =
            connection.ok_or_else(|| format!("{text:?} is not a value of SSH_CONNECTION"))?;
        Ok(TcpConnection { local, remote })
    }
}

/// Lists the established connections.
pub fn established() -> io::Result<BTreeSet<TcpConnection>> {
    let rows = table::read(Transport::Tcp)?.into_iter().filter(|row| row.state == table::ESTABLISHED);
    Ok(rows.map(|row| TcpConnection { local: row.local, remote: row.remote }).collect())
}

#[cfg(test)]
mod tests {
    use std::net::{TcpListener, TcpStream};

    use super::*;

    #[test]
    fn connections_of_this_process_are_listed() {
        for address in ["127.0.0.1:0", "[::1]:0"] {
            let listener = TcpListener::bind(address).expect("bound");
            let client = TcpStream::connect(listener.local_addr().expect("an address")).expect("connected");
            let _server = listener.accept().expect("accepted");
            let (from, to) =
                (client.local_addr().expect("an address"), client.peer_addr().expect("an address"));
            let session = format!("{} {} {} {}", from.ip(), from.port(), to.ip(), to.port());
            let connection: TcpConnection = session.parse().expect("a connection");
            assert_eq!(connection, TcpConnection { local: to, remote: from });
            assert!(established().expect("the list").contains(&connection), "{connection:?}");
        }
    }

    #[test]
    fn malformed_values_are_no_connections() {
        for text in ["", "10.0.0.1 22", "10.0.0.1 x 10.0.0.2 22", "a 1 b 2", "10.0.0.1 1 10.0.0.2 22 5"] {
            assert!(text.parse::<TcpConnection>().is_err(), "{text}");
        }
    }
}
