//! Finds the *obstacles* of a connection: whatever stops it even if our rules allow it, such as a ban of fail2ban or a missing listener.
//!
//! The input is the connection's *way*, which has its first packet at each host that it passes. All commands share this walk along the way.

use std::fmt;
use std::net::IpAddr;

use appliance_resources::Message;
use appliance_resources::address::Family;
use appliance_resources::host::listener::Listener;
use appliance_resources::host::other_firewalls::{FAIL2BAN, ForeignDrop, bans_clients};
use appliance_resources::network::HostNetwork;
use appliance_resources::packet::Packet;
use appliance_resources::packet::stage::InterfaceSide;

use super::facts::{Facts, HostFacts};
use super::sockets::{Unserved, has_address, server_of};
use crate::tracer::{PacketAt, PreparedPolicy};
use crate::traffic::{Flow, Names};

/// The policy of the cluster, and what its hosts have just answered.
pub struct Diagnosis<'a> {
    /// The policy.
    pub policy: &'a PreparedPolicy,
    /// The answers to an [`Inquiry`](super::Inquiry).
    pub facts: &'a Facts,
}

/// What stops a connection at one host, even if our rules allow it.
pub(super) struct Obstacle<'a> {
    pub(super) at: &'a PacketAt,
    pub(super) cause: ObstacleCause<'a>,
}

pub(super) enum ObstacleCause<'a> {
    /// The policy of a chain in another table is certain to drop the packet.
    ChainPolicy(ForeignDrop),
    /// The host has seen that no connection of the same rule gets through. If that rule names no port, these can have had other ports.
    SameRule { by: &'a ForeignDrop, names_port: bool },
    /// A rule of another program is certain to drop the packets of this client.
    Ban(&'a ForeignDrop),
    /// A route such as `unreachable` or `blackhole` stops the replies to this client.
    RejectedRoute(IpAddr),
    /// Another program has dropped the last such connection.
    Dropped { by: &'a ForeignDrop, seconds_ago: u32 },
    /// A rate limit of ours has dropped the last such connection. The text says which.
    OverLimit { why: String, seconds_ago: u32 },
    /// No program accepts the connection.
    Unserved(Unserved<'a>),
}

impl<'a> Diagnosis<'a> {
    /// The first filter on the way that drops the connection, and then the socket if that refuses it.
    pub(super) fn obstacles(&self, way: &'a [PacketAt]) -> Vec<Obstacle<'a>> {
        let filter = way.iter().find_map(|at| Some(Obstacle { at, cause: self.drop_cause(at)? }));
        let socket = way
            .last()
            .and_then(|at| Some(Obstacle { at, cause: ObstacleCause::Unserved(self.unserved(at)?) }));

        filter.into_iter().chain(socket).collect()
    }

    /// What would stop the connection on this way even if a rule allowed it, as one sentence.
    pub fn beside_rules(&self, way: &'a [PacketAt]) -> Option<String> {
        let obstacles = self.obstacles(way);
        let lasting = obstacles.iter().filter(|obstacle| {
            matches!(
                obstacle.cause,
                ObstacleCause::Ban(_) | ObstacleCause::RejectedRoute(_) | ObstacleCause::Unserved(_)
            )
        });
        let texts = Vec::from_iter(lasting.map(|Obstacle { at, cause }| format!("on {}, {cause}", at.host)));

        (!texts.is_empty()).then(|| texts.join("; "))
    }

    /// What the operator can do about an obstacle.
    pub(super) fn advice(&self, Obstacle { at, cause }: &Obstacle<'_>) -> Option<Message> {
        let is_ban = |by: &ForeignDrop| by.program.as_deref().is_some_and(bans_clients);
        let for_drop = |by| self.policy.advice_for_drop(&at.host, &at.packet, by);

        match cause {
            ObstacleCause::Ban(by) | ObstacleCause::Dropped { by, .. } if is_ban(by) => {
                Some(advice_for_ban(by, &at.host, at.packet.source.ip()))
            }
            ObstacleCause::ChainPolicy(by) => for_drop(by),
            ObstacleCause::SameRule { by, .. }
            | ObstacleCause::Ban(by)
            | ObstacleCause::Dropped { by, .. } => for_drop(by),
            ObstacleCause::RejectedRoute(client) => {
                Some(Message::from(format!("To see that route, run on {}: ", at.host)).shell(format!(
                    "ip -{} route list match {client}",
                    Family::of_address(*client).version()
                )))
            }
            ObstacleCause::OverLimit { .. } => None,
            ObstacleCause::Unserved(unserved) => Some(unserved.advice().into()),
        }
    }

    /// What a recorded drop says about the next connection of its flow.
    pub(super) fn cause_of(&self, flow: &'a Flow) -> ObstacleCause<'a> {
        let seconds_ago = flow.last_seconds_ago;

        match &flow.decision.foreign {
            Some(by) => ObstacleCause::Dropped { by, seconds_ago },
            None => ObstacleCause::OverLimit { why: Names::new(self.policy).why(flow), seconds_ago },
        }
    }

    /// What drops the packet at one host. Causes that are certain come before a recent drop.
    fn drop_cause(&self, at: &PacketAt) -> Option<ObstacleCause<'a>> {
        let PacketAt { host, packet } = at;
        if let Some(by) = self.policy.foreign_drop(host, packet) {
            return Some(ObstacleCause::ChainPolicy(by));
        }

        let facts = self.facts.get(host)?;
        let recent =
            || facts.drops.iter().find(|flow| is_flow_of(flow, packet)).map(|flow| self.cause_of(flow));
        let route =
            || facts.rejected_routes.get(&packet.source.ip()).copied().map(ObstacleCause::RejectedRoute);

        self.same_rule(at, facts).or_else(|| self.ban(at, facts)).or_else(route).or_else(recent)
    }

    /// The cause if the host has seen another program drop the connections of the rule that allows this packet.
    fn same_rule(
        &self,
        PacketAt { host, packet }: &PacketAt,
        facts: &'a HostFacts,
    ) -> Option<ObstacleCause<'a>> {
        // A predicted problem can concern a part of a rule, so only the policy of its chain says which packets it stops.
        let mut observed = facts.drop_problems.iter().filter(|problem| !problem.is_predicted).peekable();
        // Return before the packet is evaluated if the host has observed no problem.
        observed.peek()?;

        let named = self.policy.evaluator(host).named_connections(packet)?;
        let problem = observed.find(|problem| problem.connections == named)?;
        Some(ObstacleCause::SameRule { by: &problem.by, names_port: named.port.is_some() })
    }

    fn ban(&self, PacketAt { host, packet }: &PacketAt, facts: &'a HostFacts) -> Option<ObstacleCause<'a>> {
        let unknown = HostNetwork::default();
        let network = self.policy.network(host).unwrap_or(&unknown);

        let ban = facts.bans.get(&packet.source.ip())?.iter().find(|ban| ban.stops(packet, network))?;
        Some(ObstacleCause::Ban(&ban.by))
    }

    /// The cause if the packet ends at this host, and no socket accepts it.
    fn unserved(&self, PacketAt { host, packet }: &PacketAt) -> Option<Unserved<'a>> {
        let server = server_of(packet)?;
        let listeners = self.facts.get(host)?.listeners.as_ref()?;
        let network = self.policy.network(host);

        // A program can read a broadcast from a packet socket, as a DHCP server does.
        if server.ip().is_multicast() || network.is_some_and(|network| network.is_group(server.ip())) {
            return None;
        }

        // A socket for a VRF accepts the packets of its ports. Without the host's network, the interface is only a guess.
        let has_interface = |name: &str| match (network, packet.path.interface(InterfaceSide::Arriving)) {
            (Some(network), Some(arriving)) if !packet.path.begins_here() => {
                name == arriving || network.above(arriving).contains(&name)
            }
            _ => true,
        };
        let serves = |listener: &Listener| {
            has_address(listener, server.ip()) && listener.interface.as_deref().is_none_or(has_interface)
        };
        Unserved::find(listeners, (packet.protocol, server.port()), serves)
    }
}

/// A clause about the connection, such as `fail2ban drops it (…)`.
impl fmt::Display for ObstacleCause<'_> {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        formatter.write_str(&self.text("it"))
    }
}

impl ObstacleCause<'_> {
    /// The clause with another name for the connections.
    pub(super) fn text(&self, connections: &str) -> String {
        match self {
            ObstacleCause::ChainPolicy(by) => by.drops(connections),
            ObstacleCause::SameRule { by, names_port: false } => {
                by.drops("other connections of the same rule")
            }
            ObstacleCause::SameRule { by, .. } | ObstacleCause::Ban(by) => by.drops(connections),
            ObstacleCause::RejectedRoute(client) => format!("a route discards the replies to {client}"),
            ObstacleCause::Dropped { by, seconds_ago } => {
                let place = by.place().map(|place| format!(" ({place})")).unwrap_or_default();
                format!("{} dropped {connections} {}{place}", by.who(), age(*seconds_ago))
            }
            ObstacleCause::OverLimit { why, seconds_ago } => {
                format!("a rate limit dropped {connections} {} ({why})", age(*seconds_ago))
            }
            ObstacleCause::Unserved(unserved) => unserved.to_string(),
        }
    }
}

/// How to end the ban of another program. `unblock` ends only our own bans.
pub(super) fn advice_for_ban(by: &ForeignDrop, host: &str, client: IpAddr) -> Message {
    match by.who() {
        FAIL2BAN => Message::from("To end that block")
            .then(format!(", run on {host}: "))
            .shell(format!("fail2ban-client unban {client}")),
        program => {
            Message::from(format!("Only {program} itself can end that block")).then(format!(" on {host}"))
        }
    }
}

/// Whether a recorded flow is that of this packet. The rules for forwarded packets record a flow after its translation, and all others before it.
fn is_flow_of(flow: &Flow, packet: &Packet) -> bool {
    let server = (flow.key.destination, flow.key.port).into();

    (flow.key.source, flow.key.protocol) == (packet.source.ip(), packet.protocol)
        && [packet.destination, packet.final_destination()].contains(&server)
}

fn age(seconds: u32) -> String {
    match seconds {
        0..2 => "just now".to_owned(),
        2..120 => format!("{seconds} s ago"),
        _ => format!("{} min ago", seconds / 60),
    }
}
