//! Finds out before a write whether it closes SSH on this host, or for the session of the operator.

use std::collections::BTreeMap;
use std::net::{IpAddr, Ipv4Addr, Ipv6Addr, SocketAddr};

use appliance_dataplane::interfaces::Interfaces;
use appliance_resources::evaluator::{Packet, Path, Verdict};
use appliance_resources::is_visible_to_others;
use appliance_resources::tracer::{Message, Peer, Question, Tracer};
use serde::Serialize;

use crate::trials::tcp_connections::TcpConnection;

const TCP: u8 = 6;

/// Any port of a client.
const CLIENT_PORT: u16 = 40_000;

/// Stand for a client anywhere (RFC 5737, RFC 3849).
const ANY_CLIENT: [IpAddr; 2] =
    [IpAddr::V4(Ipv4Addr::new(192, 0, 2, 1)), IpAddr::V6(Ipv6Addr::new(0x2001, 0xdb8, 0, 0, 0, 0, 0, 1))];

/// A new SSH connection.
#[derive(Serialize)]
pub(crate) struct Login {
    /// `None` for a client anywhere.
    from: Option<IpAddr>,
    to: SocketAddr,
}

/// This host.
pub(crate) struct LoginHost {
    pub(crate) name: String,
    pub(crate) interfaces: Interfaces,
}

impl LoginHost {
    /// The logins that a change closes: one like the session if there is one, otherwise those at the ports of this host's SSH server.
    pub(crate) fn closed(
        &self,
        [before, after]: [&Tracer; 2],
        session: Option<TcpConnection>,
        ports: &[u16],
    ) -> Vec<Login> {
        let addresses = self
            .interfaces
            .values()
            .flat_map(|interface| &interface.addresses)
            .filter(|own| is_visible_to_others(own));
        let mut logins: Vec<Login> = match session.filter(|session| !session.is_internal()) {
            Some(session) => vec![Login { from: Some(session.remote.ip()), to: session.local }],
            None => addresses
                .flat_map(|own| {
                    ports.iter().map(|port| Login { from: None, to: SocketAddr::new(*own, *port) })
                })
                .collect(),
        };
        logins.retain(|login| {
            self.verdict(before, login) == Some(Verdict::Allow)
                && self.verdict(after, login) == Some(Verdict::Deny)
        });
        logins
    }

    fn verdict(&self, policy: &Tracer, login: &Login) -> Option<Verdict> {
        let client = login.from.unwrap_or(ANY_CLIENT[usize::from(login.to.is_ipv6())]);
        let Some((name, _)) =
            self.interfaces.iter().find(|(_, interface)| interface.addresses.contains(&login.to.ip()))
        else {
            // The session is on another host.
            let message =
                Message { protocol: TCP, source_port: CLIENT_PORT, port: login.to.port(), icmp: None };
            return policy
                .verdict(&Question::between(Peer::Address(client), Peer::Address(login.to.ip()), message))
                .ok()?;
        };
        let interfaces: BTreeMap<String, Vec<IpAddr>> = self
            .interfaces
            .iter()
            .map(|(name, interface)| (name.clone(), interface.addresses.iter().copied().collect()))
            .collect();
        let packet =
            Packet::new(Path::In { from: name.clone() }, TCP, SocketAddr::new(client, CLIENT_PORT), login.to);
        Some(policy.evaluator_with(&self.name, interfaces).verdict(&packet))
    }
}
