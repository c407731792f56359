//! Finds out before a write whether it closes SSH on this host, or for the session of the operator.

use std::collections::{BTreeMap, BTreeSet};
use std::net::{IpAddr, Ipv4Addr, Ipv6Addr, SocketAddr};

use appliance_analysis::evaluator::Changes;
use appliance_analysis::tracer::{Peer, Question, Tracer};
use appliance_dataplane::dns::Names;
use appliance_host::interfaces::Interfaces;
use appliance_host::sockets::connections::TcpConnection;
use appliance_resources::network::HostNetwork;
use appliance_resources::packet::{Message, Packet, Path, TCP};
use appliance_resources::rule::verdict::Verdict;
use appliance_resources::{NodeReportStatus, is_visible_to_others};
use serde::Serialize;

use super::local::protected_interfaces;

/// Any port of a client.
const CLIENT_PORT: u16 = 40_000;

/// Stand for a client anywhere (RFC 5737, RFC 3849).
const ANY_CLIENT: [IpAddr; 2] =
    [IpAddr::V4(Ipv4Addr::new(192, 0, 2, 1)), IpAddr::V6(Ipv6Addr::new(0x2001, 0xdb8, 0, 0, 0, 0, 0, 1))];

/// A new SSH connection.
#[derive(PartialEq, Eq, PartialOrd, Ord, Serialize)]
pub struct Login {
    /// `None` for a client anywhere.
    from: Option<IpAddr>,
    to: SocketAddr,
}

/// This host.
pub struct LoginHost {
    pub name: String,
    pub interfaces: Interfaces,
    pub network: HostNetwork,
    pub report: NodeReportStatus,
    pub dns: Names,
}

impl LoginHost {
    /// The logins that a change closes: those like the sessions if there are any, otherwise those at the ports of this host's SSH server.
    pub fn closed(
        &self,
        stored: &Tracer,
        changes: Changes,
        sessions: &[TcpConnection],
        ports: &[u16],
    ) -> BTreeSet<Login> {
        let addresses = self
            .interfaces
            .values()
            .flat_map(|interface| &interface.addresses)
            .filter(|own| is_visible_to_others(own));
        let remote = sessions.iter().filter(|session| !session.is_internal());
        let mut logins: BTreeSet<Login> =
            remote.map(|session| Login { from: Some(session.remote.ip()), to: session.local }).collect();
        if logins.is_empty() {
            for own in addresses {
                logins
                    .extend(ports.iter().map(|port| Login { from: None, to: SocketAddr::new(*own, *port) }));
            }
        }
        let before = protected_interfaces(&self.report, &Changes::new());
        let after = protected_interfaces(&self.report, &changes);
        let changed = stored.with_changes(changes);
        logins.retain(|login| {
            self.verdict(stored, before.clone(), login) == Some(Verdict::Allow)
                && self.verdict(&changed, after.clone(), login) == Some(Verdict::Deny)
        });
        logins
    }

    fn verdict(
        &self,
        policy: &Tracer,
        mut protected: BTreeMap<String, String>,
        login: &Login,
    ) -> Option<Verdict> {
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
        let name = self.arriving(login, name);
        let interfaces: BTreeMap<String, Vec<IpAddr>> = self
            .interfaces
            .iter()
            .map(|(name, interface)| (name.clone(), interface.addresses.iter().copied().collect()))
            .collect();
        let mut packet = Packet::new(
            Path::In { from: name.to_owned() },
            TCP,
            SocketAddr::new(client, CLIENT_PORT),
            login.to,
        );
        packet.names = self.dns.of(client, login.to.ip());
        if let Some(endpoint) = self.related(name).find_map(|other| policy.endpoint_at(&self.name, other)) {
            protected.entry(name.to_owned()).or_insert(endpoint);
        }
        Some(policy.evaluator_with(&self.name, interfaces, protected).verdict(&packet))
    }

    /// The interface at which a login arrives. A client in a VPN can connect to an address of another interface, its `owner`.
    fn arriving<'a>(&'a self, login: &Login, owner: &'a str) -> &'a str {
        let Some(client) = login.from else { return owner };
        let possible = self.network.possible_arrivals(client, login.to.ip());
        match possible.first() {
            Some(routed) if !possible.contains(&owner) => routed,
            _ => owner,
        }
    }

    /// The other names of an interface, and those of the devices below a macvlan and the like. Their endpoints protect it too.
    fn related<'a>(&'a self, name: &'a str) -> impl Iterator<Item = &'a str> {
        let mut found = vec![name];
        let mut next = 0;
        while let Some(upper) = found.get(next).copied() {
            next += 1;
            let Some(interface) = self.interfaces.get(upper) else { continue };
            for other in interface.on_top_of.iter().chain(&interface.alternative_names) {
                if !found.contains(&other.as_str()) {
                    found.push(other);
                }
            }
        }
        found.into_iter()
    }
}

#[cfg(test)]
mod tests {
    use appliance_host::interfaces::Interface;
    use appliance_resources::{AnyResource, ReportedAddresses, Unknown};
    use serde_json::json;

    use super::*;

    #[test]
    fn new_endpoint_closes_ssh_at_the_address_of_a_macvlan_above_it() {
        let (addresses, on_top_of) = (["10.0.0.1".parse().unwrap()].into(), Some("eth0".to_owned()));
        let macvlan = Interface { addresses, on_top_of, ..Interface::default() };
        let interfaces = [("mv0", macvlan), ("eth0", Interface::default()), ("eth1", Interface::default())];
        let interfaces = interfaces.map(|(name, interface)| (name.to_owned(), interface)).into();
        let host = LoginHost {
            name: "h1".to_owned(),
            interfaces,
            network: HostNetwork::default(),
            report: NodeReportStatus::default(),
            dns: Names::default(),
        };
        let stored = Tracer::new(Vec::new(), &ReportedAddresses::default(), Vec::new());
        let closed = |interface: &str| {
            let endpoint = json!({"apiVersion": "projectcalico.org/v3", "kind": "HostEndpoint",
                "metadata": {"name": "e"}, "spec": {"node": "h1", "interfaceName": interface}});
            let endpoint = AnyResource::from_value(endpoint, Unknown::Refuse).unwrap();
            host.closed(&stored, Changes::from([(endpoint.key(), Some(endpoint))]), &[], &[2222]).len()
        };
        assert_eq!([closed("eth0"), closed("eth1")], [1, 0]);
    }
}
