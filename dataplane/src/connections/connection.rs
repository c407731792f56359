//! One open connection.

use std::net::{IpAddr, SocketAddr};

use appliance_resources::packet::live_trace::Flow;
use appliance_resources::packet::{ICMP, ICMP_V6, IcmpMessage, TCP, TransportMessage, WITH_PORTS};

/// A connection of this host, or one that it forwards. Protocols without ports have the port 0.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Connection {
    /// The end that has opened it.
    pub client: SocketAddr,
    /// The destination in the packets of the client.
    pub server: SocketAddr,
    /// The destination after NAT.
    pub final_server: SocketAddr,
    /// False if the kernel has not seen the first packet, and the client is a guess.
    pub is_client_known: bool,
    /// The source after NAT.
    pub(super) final_client: SocketAddr,
    pub(super) protocol: u8,
    pub(super) icmp: Option<IcmpMessage>,
    /// `None` if conntrack does not know the connection.
    pub(super) entry: Option<Entry>,
}

/// How far a tracked connection has come.
#[derive(Clone, Copy, Debug)]
pub struct Progress {
    /// The number of its entry.
    pub id: u32,
    /// Whether it belongs to another one, so that policy has not decided about it.
    pub is_related: bool,
    /// Whether the server has answered. TCP needs the whole handshake.
    pub is_answered: bool,
    /// Whether policy has let it open, and it is still open.
    pub is_open: bool,
}

/// The attributes of a conntrack entry that a change of it needs.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) struct Entry {
    pub(super) tuple: Vec<u8>,
    pub(super) zone: Option<Vec<u8>>,
    /// Whether it has the label of our NAT.
    pub(super) is_of_nat: bool,
}

impl Connection {
    pub(super) fn of_socket(local: SocketAddr, remote: SocketAddr) -> Connection {
        Connection {
            client: remote,
            server: local,
            final_server: local,
            is_client_known: false,
            final_client: remote,
            protocol: TCP,
            icmp: None,
            entry: None,
        }
    }

    /// The connection that a packet opens.
    pub fn of_flow(flow: &Flow) -> Connection {
        let icmp = flow.icmp_type.map(|r#type| IcmpMessage { r#type, code: 0 });
        Connection {
            is_client_known: true,
            protocol: flow.protocol,
            icmp,
            ..Connection::of_socket(flow.destination, flow.source)
        }
    }

    /// A new connection from any port of the client. For ICMP, `port` is the type.
    pub fn to_port(client: IpAddr, server: IpAddr, protocol: u8, port: u16) -> Connection {
        /// One of the ports that Linux gives to clients.
        const CLIENT_PORT: u16 = 50_000;
        let icmp_type = u8::try_from(port).ok().filter(|_| [ICMP, ICMP_V6].contains(&protocol));
        let [from, to] = if WITH_PORTS.contains(&protocol) { [CLIENT_PORT, port] } else { [0, 0] };
        Connection::of_flow(&Flow {
            source: (client, from).into(),
            destination: (server, to).into(),
            protocol,
            icmp_type,
        })
    }

    /// The same connection, as if the server had opened it.
    pub fn reversed(&self) -> Connection {
        let Connection { client, server, final_client, final_server, .. } = *self;
        Connection {
            client: final_server,
            server: final_client,
            final_client: server,
            final_server: client,
            ..self.clone()
        }
    }

    /// Whether the protocol is TCP.
    pub fn is_tcp(&self) -> bool {
        self.protocol == TCP
    }

    /// The protocol and the ports in the packets of the client.
    pub fn message(&self) -> TransportMessage {
        TransportMessage {
            protocol: self.protocol,
            source_port: self.client.port(),
            port: self.server.port(),
            icmp: self.icmp,
        }
    }

    /// The local and the remote end of the TCP sockets of the server and the client.
    pub(super) fn sockets(&self) -> impl Iterator<Item = (SocketAddr, SocketAddr)> {
        [(self.final_server, self.final_client), (self.client, self.server)]
            .into_iter()
            .filter(|_| self.is_tcp())
    }
}
