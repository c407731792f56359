//! The connections of one case in one state of the cluster.

use std::{
    net::{IpAddr, SocketAddr},
    rc::Rc,
};

use super::{
    ends::{End, Ends, version},
    outcome::{Failure, Outcome},
};
use crate::{
    OnFailure, PolicyTestCase, PolicyTestEnd,
    evaluator::{Path, Verdict},
    tracer::{Comparison, Message, Peer, Question, Tracer},
};

/// Maximum number of connections in a case. Each takes some microseconds.
const CONNECTIONS_MAX: usize = 1_000_000;

/// A case with the addresses of its ends.
pub(super) struct Case<'a> {
    spec: &'a PolicyTestCase,
    tracer: &'a Tracer,
    clients: Rc<End>,
    servers: Rc<End>,
    messages: Vec<Message>,
}

/// A connection to try.
#[derive(Clone, Copy)]
struct Connection {
    client: IpAddr,
    server: IpAddr,
    message: Message,
}

impl<'a> Case<'a> {
    pub(super) fn new(spec: &'a PolicyTestCase, tracer: &'a Tracer, ends: &Ends<'a>) -> Case<'a> {
        let ports = if spec.ports.is_empty() { &[0][..] } else { &spec.ports };
        let mut messages: Vec<Message> =
            ports.iter().map(|port| Message::new(spec.protocol, *port)).collect();
        // An attacker can choose any source port.
        if spec.expect == Verdict::Deny && !spec.ports.is_empty() {
            for usual in messages.clone() {
                messages.extend(
                    ends.boundaries.source_ports.iter().map(|port| Message { source_port: *port, ..usual }),
                );
            }
        }
        Case { spec, tracer, clients: ends.get(&spec.from), servers: ends.get(&spec.to), messages }
    }

    /// Tries all connections.
    pub(super) fn run(&self) -> Outcome {
        match self.connections().find(|connection| !self.is_as_expected(*connection)) {
            Some(connection) => self.failure(connection),
            None => self.problem().unwrap_or(Outcome::Passed),
        }
    }

    /// What a change has broken, and whether this can refuse the change.
    ///
    /// It can if a connection had the expected verdict `before`, or if the case had no failure. So an old failure does not block a
    /// repair, and does not hide a new failure.
    pub(super) fn broken_since(
        &self,
        before: &Case<'_>,
        comparison: &Comparison<'_>,
    ) -> Option<(Outcome, OnFailure)> {
        let mut new_failure = None;
        for connection in self.changed_since(before, comparison) {
            if self.is_as_expected(connection) {
                continue;
            }
            if !before.has(connection) {
                new_failure.get_or_insert(connection);
            } else if before.is_as_expected(connection) {
                return Some((self.failure(connection), OnFailure::Refuse));
            }
        }
        let new_problem = || self.problem().filter(|problem| before.problem().as_ref() != Some(problem));
        match new_failure.map(|connection| self.failure(connection)).or_else(new_problem) {
            None => self.opened_since(before).map(|connection| (self.failure(connection), OnFailure::Warn)),
            Some(empty @ Outcome::Empty(_)) => Some((empty, OnFailure::Warn)),
            Some(outcome) if matches!(before.run(), Outcome::Passed | Outcome::Empty(_)) => {
                Some((outcome, OnFailure::Refuse))
            }
            Some(outcome) => Some((outcome, OnFailure::Warn)),
        }
    }

    /// A denied connection that is allowed now, to a server that has left the case. The deletion of an endpoint opens its host.
    fn opened_since(&self, before: &Case<'_>) -> Option<Connection> {
        if self.spec.expect == Verdict::Allow || before.is_too_large() {
            return None;
        }
        let left = before.servers.addresses.difference(&self.servers.addresses);
        let mut connections = left.flat_map(|server| {
            before.clients.addresses.iter().flat_map(move |client| self.between(*client, *server))
        });
        connections.find(|connection| {
            before.has(*connection) && before.is_as_expected(*connection) && !self.is_as_expected(*connection)
        })
    }

    /// The connections that are new, or that can have another verdict.
    fn changed_since(&self, before: &Case<'_>, comparison: &Comparison<'_>) -> Vec<Connection> {
        let mut changed = Vec::new();
        if self.is_too_large() {
            return changed;
        }
        let changes = |now: &End, before: &End| -> Vec<_> {
            let at =
                |address: &IpAddr| (*address, !before.addresses.contains(address), comparison.at(*address));
            now.addresses.iter().map(at).collect()
        };
        let servers = changes(&self.servers, &before.servers);
        for (client, is_new_client, at_client) in changes(&self.clients, &before.clients) {
            for (server, is_new_server, at_server) in &servers {
                changed.extend(self.between(client, *server).filter(|Connection { message, .. }| {
                    // The rules do not depend on the path.
                    let first =
                        message.first_packet(Path::Loopback, client, SocketAddr::new(*server, message.port));
                    is_new_client
                        || *is_new_server
                        || at_client.concerns(&first)
                        || at_server.concerns(&first)
                }));
            }
        }
        changed.retain(|connection| self.has(*connection));
        changed
    }

    fn connections(&self) -> impl Iterator<Item = Connection> {
        let clients = self.clients.addresses.iter().filter(|_| !self.is_too_large());
        let all = clients.flat_map(move |client| {
            self.servers.addresses.iter().flat_map(move |server| self.between(*client, *server))
        });
        all.filter(|connection| self.has(*connection))
    }

    fn between(&self, client: IpAddr, server: IpAddr) -> impl Iterator<Item = Connection> {
        let possible = self
            .messages
            .iter()
            .filter(move |message| client.is_ipv4() == server.is_ipv4() && message.fits(client));
        possible.map(move |message| Connection { client, server, message: *message })
    }

    /// Connections of a host to itself do not count, because they use no interface to the network.
    fn has(&self, Connection { client, server, .. }: Connection) -> bool {
        !self.tracer.is_internal(client, server)
            && self.clients.addresses.contains(&client)
            && self.servers.addresses.contains(&server)
    }

    fn is_as_expected(&self, connection: Connection) -> bool {
        self.tracer.verdict(&connection.question()) == Ok(Some(self.spec.expect))
    }

    fn is_too_large(&self) -> bool {
        let pairs = self.clients.addresses.len().saturating_mul(self.servers.addresses.len());
        pairs.saturating_mul(self.messages.len()) > CONNECTIONS_MAX
    }

    /// Why the case cannot pass, whatever the verdicts are.
    fn problem(&self) -> Option<Outcome> {
        for (field, spec, end) in
            [("from", &self.spec.from, &self.clients), ("to", &self.spec.to, &self.servers)]
        {
            if let Some(endpoint) = &end.unknown {
                return Some(Outcome::Unknown(format!(
                    "{field}: the addresses of {endpoint} are not known; set expectedIPs"
                )));
            }
            if end.addresses.is_empty() {
                return Some(Outcome::Empty(format!("{field}: {}", nothing_matches(spec))));
            }
        }
        if self.is_too_large() {
            let reason = format!(
                "there are more than {CONNECTIONS_MAX} connections to try; choose fewer clients or servers"
            );
            return Some(Outcome::Unknown(reason));
        }
        let reason = "no client has an address of the same IP version as a server on another host";
        self.connections()
            .next()
            .is_none()
            .then(|| reason.to_owned())
            .or_else(|| self.untested_version())
            .map(Outcome::Empty)
    }

    /// A case that denies `::/0` must not pass for an endpoint with only an IPv4 address: its interface can have IPv6, too.
    fn untested_version(&self) -> Option<String> {
        if self.spec.expect == Verdict::Allow
            || (self.spec.from.nets.is_empty() && self.spec.to.nets.is_empty())
        {
            return None;
        }
        [(&self.clients, &self.servers), (&self.servers, &self.clients)].into_iter().find_map(|(nets, other)| {
            let mut versions = nets.addresses.iter().map(version);
            let (version, endpoint) = versions.find_map(|version| other.without_version.get_key_value(&version))?;
            Some(format!(
                "IPv{version} is not tested, because no such address of {endpoint} is known; add it to expectedIPs, or remove \
                 the IPv{version} networks from the case"
            ))
        })
    }

    fn failure(&self, connection: Connection) -> Outcome {
        let Connection { client, server, message } = connection;
        let (from, to) = (message.client(client), message.server(server));
        match self.tracer.answer(&connection.question()) {
            Ok(answer) => Outcome::Failed(Box::new(Failure { from, to, expected: self.spec.expect, answer })),
            Err(error) => Outcome::Unknown(format!("{from} -> {to}: {}", error.reason)),
        }
    }
}

impl Connection {
    fn question(self) -> Question {
        Question::between(Peer::Address(self.client), Peer::Address(self.server), self.message)
    }
}

fn nothing_matches(end: &PolicyTestEnd) -> String {
    match end.endpoint.as_str() {
        "" => format!("no endpoint matches {}", end.selector),
        name => format!("there is no HostEndpoint {name:?}"),
    }
}
