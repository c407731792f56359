//! The established TCP connections of this host, from `/proc/net`.
//!
//! They show whether an SSH session is newer than a trial.

use std::collections::BTreeSet;
use std::io;
use std::net::{IpAddr, Ipv4Addr, Ipv6Addr, SocketAddr};
use std::str::FromStr;

/// The files of the kernel, for IPv4 and IPv6.
const TABLES: [&str; 2] = ["/proc/net/tcp", "/proc/net/tcp6"];

/// The state of an established connection in these files.
const ESTABLISHED: &str = "01";

/// A TCP connection. IPv4 addresses in IPv6 form are written as IPv4.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct TcpConnection {
    pub local: SocketAddr,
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

/// Lists the established connections. A kernel without IPv6 has only the first file.
pub fn established() -> io::Result<BTreeSet<TcpConnection>> {
    let mut connections = parse(&std::fs::read_to_string(TABLES[0])?);
    match std::fs::read_to_string(TABLES[1]) {
        Ok(table) => connections.append(&mut parse(&table)),
        Err(error) if error.kind() == io::ErrorKind::NotFound => {}
        Err(error) => return Err(error),
    }
    Ok(connections)
}

fn parse(table: &str) -> BTreeSet<TcpConnection> {
    let connection = |line: &str| {
        let mut words = line.split_whitespace().skip(1);
        let (local, remote) = (address(words.next()?)?, address(words.next()?)?);
        (words.next()? == ESTABLISHED).then_some(TcpConnection { local, remote })
    };
    table.lines().skip(1).filter_map(connection).collect()
}

/// Parses `0100007F:1F90`. The kernel prints each 32 bits of an address in the byte order of the host.
fn address(text: &str) -> Option<SocketAddr> {
    let (address, port) = text.split_once(':')?;
    let word = |index: usize| {
        let digits = address.get(8 * index..8 * index + 8)?;
        Some(u32::from_str_radix(digits, 16).ok()?.to_ne_bytes())
    };
    let address = match address.len() {
        8 => IpAddr::V4(Ipv4Addr::from(word(0)?)),
        32 => {
            let mut bytes = [0; 16];
            for (index, part) in bytes.chunks_exact_mut(4).enumerate() {
                part.copy_from_slice(&word(index)?);
            }
            IpAddr::V6(Ipv6Addr::from(bytes)).to_canonical()
        }
        _ => return None,
    };
    Some(SocketAddr::new(address, u16::from_str_radix(port, 16).ok()?))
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
        assert_eq!(parse("header\n  0: 0100007F:1F90 zz 01\n\n 1: 00:1 00:1 01"), BTreeSet::new());
        let mapped = address("0000000000000000FFFF00000100007F:0016").expect("an address");
        assert_eq!(mapped, "127.0.0.1:22".parse().expect("an address"));
    }
}
