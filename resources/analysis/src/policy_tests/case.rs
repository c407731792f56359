//! Tries the connections of one case of a PolicyTest: each client with each server and each port, in one state of the cluster.
//!
//! [`Case::run`] tries all of them. [`Case::broken_since`] is for the check before a write, and tries only those that the change can concern.
//! The two *ends* of a case are its clients and its servers. *Guests* are the containers and virtual machines of a host.

use std::collections::BTreeSet;
use std::net::{IpAddr, SocketAddr};
use std::rc::Rc;

use appliance_resources::packet::{Path, TransportMessage};
use appliance_resources::rule::verdict::Verdict;
use appliance_resources::{OnFailure, PolicyTestCase, PolicyTestEnd};

use super::ends::{End, Ends, Side, version};
use super::outcome::{CaseOutcome, Failure};
use crate::tracer::{Assumptions, AtAddress, Comparison, Doubt, Peer, PreparedPolicy, Question};

/// Maximum number of connections in a case. Each takes some microseconds.
const CASE_CONNECTIONS_MAX: usize = 1_000_000;

/// A case with the addresses of its ends. Its results are wrong once `may_continue` has returned false.
pub(super) struct Case<'a> {
    spec: &'a PolicyTestCase,
    policy: &'a PreparedPolicy,
    clients: Rc<End>,
    servers: Rc<End>,
    messages: Vec<TransportMessage>,
    may_continue: &'a dyn Fn() -> bool,
}

/// An address, and what has changed there for the ports of a case. `None` if nothing has.
type Change<'c> = (IpAddr, Option<AtAddress<'c>>);

/// A connection to try.
#[derive(Clone, Copy)]
struct Connection {
    client: IpAddr,
    server: IpAddr,
    message: TransportMessage,
}

impl<'a> Case<'a> {
    pub(super) fn new(
        spec: &'a PolicyTestCase,
        policy: &'a PreparedPolicy,
        ends: &Ends<'a>,
        may_continue: &'a dyn Fn() -> bool,
    ) -> Case<'a> {
        let mut messages: Vec<TransportMessage> =
            ports(spec).iter().map(|port| TransportMessage::new(spec.protocol, *port)).collect();
        // An attacker can choose any source port.
        if spec.expect == Verdict::Deny && !spec.ports.is_empty() {
            for usual in messages.clone() {
                messages.extend(
                    ends.boundaries
                        .source_ports
                        .iter()
                        .map(|port| TransportMessage { source_port: *port, ..usual }),
                );
            }
        }

        Case {
            spec,
            policy,
            clients: ends.get(Side::Client, &spec.from),
            servers: ends.get(Side::Server, &spec.to),
            messages,
            may_continue,
        }
    }

    /// The number of connections that [`Case::run`] tries at most.
    pub(super) fn size(&self) -> usize {
        if self.is_too_large() { 0 } else { self.combinations() }
    }

    /// Tries all connections.
    pub(super) fn run(&self) -> CaseOutcome {
        match self.connections().find(|connection| !self.is_as_expected(*connection)) {
            Some(connection) => self.failure(connection),
            None => self.problem().unwrap_or(CaseOutcome::Passed),
        }
    }

    /// The NAT rules with an unknown effect that the connections meet.
    pub(super) fn doubts(&self) -> BTreeSet<Doubt<'a>> {
        self.connections().flat_map(|connection| self.policy.doubts(&self.question(connection))).collect()
    }

    /// The failure that a change has caused, and whether it refuses the change or only warns.
    ///
    /// It refuses if a connection had the expected verdict `before`, or if the case had no failure. So an old failure does not block a
    /// repair, and does not hide a new failure.
    pub(super) fn broken_since(
        &self,
        before: &Case<'_>,
        comparison: &Comparison<'_>,
    ) -> Option<(CaseOutcome, OnFailure)> {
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

        // No connection has lost its expected verdict. A new connection can still fail, or the case can have a new problem.
        let new_problem = || self.problem().filter(|problem| before.problem().as_ref() != Some(problem));
        match new_failure.map(|connection| self.failure(connection)).or_else(new_problem) {
            None => self.opened_since(before).map(|connection| (self.failure(connection), OnFailure::Warn)),
            Some(empty @ CaseOutcome::Empty(_)) => Some((empty, OnFailure::Warn)),
            Some(outcome) if matches!(before.run(), CaseOutcome::Passed | CaseOutcome::Empty(_)) => {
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
    fn changed_since<'s, 'c>(
        &'s self,
        before: &Case<'_>,
        comparison: &Comparison<'c>,
    ) -> impl Iterator<Item = Connection> + use<'s, 'c, 'a> {
        let [clients, servers] = self.changes(before, comparison);
        let of_client = move |(client, at_client): Change<'c>| {
            let mut changed = Vec::new();
            for (server, at_server) in servers.iter().filter(|(_, at)| at.is_some() || at_client.is_some()) {
                changed.extend(self.between(client, *server).filter(|Connection { message, .. }| {
                    // The rules do not depend on the path.
                    let first =
                        message.first_packet(Path::Loopback, client, SocketAddr::new(*server, message.port));
                    at_client.iter().chain(at_server).any(|at| at.concerns(&first))
                }));
            }
            changed
        };

        let changed = clients.into_iter().flat_map(of_client);
        changed.take_while(|_| (self.may_continue)()).filter(|connection| self.has(*connection))
    }

    /// The number of connections that [`Case::broken_since`] compares with the changed rules.
    pub(super) fn compared_since(&self, before: &Case<'_>, comparison: &Comparison<'_>) -> usize {
        let [clients, servers] = self.changes(before, comparison);
        let unchanged = |end: &[Change<'_>]| end.iter().filter(|(_, at)| at.is_none()).count();
        // All pairs, apart from those in which neither end has changed.
        (clients.len() * servers.len() - unchanged(&clients) * unchanged(&servers)) * self.messages.len()
    }

    /// What has changed at each client, and at each server. A new address counts as one that has moved.
    fn changes<'c>(&self, before: &Case<'_>, comparison: &Comparison<'c>) -> [Vec<Change<'c>>; 2] {
        // The comparison knows only the hosts of the ends.
        let has_routers = self.names_guests() || before.names_guests();
        [(&self.clients, &before.clients), (&self.servers, &before.servers)].map(|(now, before)| {
            let at = |address: &IpAddr| {
                let at = if before.addresses.contains(address) && !has_routers {
                    comparison.at(*address)
                } else {
                    AtAddress::Moved
                };
                (*address, at.concerns_ports(ports(self.spec)).then_some(at))
            };
            now.addresses
                .iter()
                .take_while(|_| !self.is_too_large() && (self.may_continue)())
                .map(at)
                .collect()
        })
    }

    fn connections(&self) -> impl Iterator<Item = Connection> {
        let clients = self.clients.addresses.iter().filter(|_| !self.is_too_large());
        let all = clients.flat_map(move |client| {
            self.servers.addresses.iter().flat_map(move |server| self.between(*client, *server))
        });
        all.filter(|connection| self.has(*connection))
    }

    fn between(&self, client: IpAddr, server: IpAddr) -> impl Iterator<Item = Connection> {
        let messages = if (self.may_continue)() { &self.messages[..] } else { &[] };
        let possible = messages
            .iter()
            .filter(move |message| client.is_ipv4() == server.is_ipv4() && message.fits(client));
        possible.map(move |message| Connection { client, server, message: *message })
    }

    /// Whether a connection belongs to the case. Those of a host to itself do not, because they use no interface to the network. Neither do
    /// those with its guests, unless the case names guests.
    fn has(&self, Connection { client, server, .. }: Connection) -> bool {
        !self.policy.is_internal(client, server)
            && (self.names_guests() || !self.policy.is_between_host_and_guest(client, server))
            && self.clients.addresses.contains(&client)
            && self.servers.addresses.contains(&server)
    }

    fn names_guests(&self) -> bool {
        self.clients.names_guests || self.servers.names_guests
    }

    fn question(&self, Connection { client, server, message }: Connection) -> Question {
        let assumptions = Assumptions {
            uses_present_addresses: false,
            finds_routers: self.names_guests(),
            // An attacker can choose the uplink.
            tries_all_uplinks: self.spec.expect == Verdict::Deny,
            ..Assumptions::default()
        };
        Question { assumptions, ..Question::between(Peer::Address(client), Peer::Address(server), message) }
    }

    fn is_as_expected(&self, connection: Connection) -> bool {
        self.policy.verdict(&self.question(connection)) == Ok(Some(self.spec.expect))
    }

    fn is_too_large(&self) -> bool {
        self.combinations() > CASE_CONNECTIONS_MAX
    }

    fn combinations(&self) -> usize {
        let pairs = self.clients.addresses.len().saturating_mul(self.servers.addresses.len());
        pairs.saturating_mul(self.messages.len())
    }

    /// Why the case cannot pass, whatever the verdicts are.
    fn problem(&self) -> Option<CaseOutcome> {
        for (field, spec, end) in
            [("from", &self.spec.from, &self.clients), ("to", &self.spec.to, &self.servers)]
        {
            if let Some(endpoint) = &end.unknown {
                return Some(CaseOutcome::Unknown(format!(
                    "{field}: the addresses of {endpoint} are not known; set expectedIPs"
                )));
            }
            if let Some(endpoint) = &end.unreported {
                return Some(CaseOutcome::Empty(format!(
                    "{field}: {endpoint} is not tested, because its host has reported no address"
                )));
            }
            if end.addresses.is_empty() {
                return Some(CaseOutcome::Empty(format!("{field}: {}", nothing_matches(spec))));
            }
        }

        if self.is_too_large() {
            let reason = format!(
                "there are more than {CASE_CONNECTIONS_MAX} connections to try; choose fewer clients or servers"
            );
            return Some(CaseOutcome::Unknown(reason));
        }

        let reason = "no client has an address of the same IP version as a server on another host";
        if self.connections().next().is_none() {
            return Some(CaseOutcome::Empty(reason.to_owned()));
        }
        self.untested_version().map(CaseOutcome::Empty)
    }

    /// Why one IP version of the case cannot be tried. A case that denies `::/0` must not pass for an endpoint with only an IPv4 address,
    /// because its interface can have IPv6, too.
    fn untested_version(&self) -> Option<String> {
        let names_networks = !self.spec.from.nets.is_empty() || !self.spec.to.nets.is_empty();
        if self.spec.expect == Verdict::Allow || !names_networks {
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

    fn failure(&self, connection: Connection) -> CaseOutcome {
        let Connection { client, server, message } = connection;
        let (from, to) = (message.client(client), message.server(server));
        match self.policy.answer(&self.question(connection)) {
            Ok(answer) => {
                CaseOutcome::Failed(Box::new(Failure { from, to, expected: self.spec.expect, answer }))
            }
            Err(error) => CaseOutcome::Unknown(format!("{from} -> {to}: {}", error.reason)),
        }
    }
}

/// The ports of a case. A protocol without ports has the port 0.
fn ports(spec: &PolicyTestCase) -> &[u16] {
    if spec.ports.is_empty() { &[0] } else { &spec.ports }
}

fn nothing_matches(end: &PolicyTestEnd) -> String {
    match end.endpoint.as_str() {
        "" => format!("no endpoint matches {}", end.selector),
        name => format!("there is no HostEndpoint {name:?}"),
    }
}
