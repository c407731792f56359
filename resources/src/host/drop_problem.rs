//! A *drop problem*: one of our rules allows some connections, but another program drops them. For example, `allow 443/tcp` has no effect
//! while a chain of ufw drops that port.
//!
//! A problem is *observed* if the host has seen such a drop, and *predicted* if it follows from the policy of another table's forward
//! chain. It opens nothing, so it does not count as a gap in the protection.
//!
//! A restricted host can report any problem that it likes. So a report contains only facts, and the reader builds the text from them.

use std::fmt;

use super::other_firewalls::ForeignDrop;
use crate::ProtocolName;
use crate::message::Message;
use crate::schema::{object, string_enum};

/// Upper limit for the problems that one host reports.
pub const DROP_PROBLEMS_MAX: usize = 16;

/// The kind of the object that has the failsafe ports.
const FAILSAFE_KIND: &str = "FelixConfiguration";

/// The advice if Docker drops direct connections to a container. Removing that rule would not help, because Docker writes its rules again
/// at each start.
const PUBLISH: &str = "From version 28 on, Docker lets other machines reach a container only through a published port. Publish the \
    port, allow that port of the host, and connect to it";

object! {
    /// A rule allows these connections, but another program drops them.
    #[derive(Eq)]
    pub struct DropProblem {
        /// The connections, and the rule that allows them.
        "connections" => connections: NamedConnections,
        /// What drops them.
        "by" => by: ForeignDrop,
        /// Whether this follows from the policy of a forward chain, and no client has to have tried.
        "predicted" => is_predicted: bool,
        /// Whether that policy stops only some of the interfaces or protocols that the rule names.
        "partial" => is_partial: bool,
        /// The rule in the words for people, such as its command. Only the status of the cluster has it.
        "title" => title: Option<String>,
        /// The arguments of the command that adds --past-docker to the rule. Only the status of the cluster has them.
        "pastDockerCommand" => past_docker_command: Option<String>,
    }

    /// The connections of one IP version that a rule allows. If the rule names ports, these are the connections to one of them.
    #[derive(Eq, PartialOrd, Ord)]
    pub struct NamedConnections {
        /// The kind of the policy. NAT has the policy that is derived from it, and a failsafe port has FelixConfiguration.
        "kind" => kind: String,
        /// The namespace of the policy.
        "namespace" => namespace: Option<String>,
        /// The name of the policy. A failsafe port has none.
        "name" => name: String,
        /// The number of the rule in the policy, from 1. NAT and failsafe ports have none.
        "rule" => rule: Option<u32>,
        /// Incoming (also to a published or forwarded port), Outgoing or Forwarded.
        "direction" => direction: Direction,
        /// 4 or 6.
        "ipVersion" => ip_version: u8,
        /// The protocol number of the port.
        "protocol" => protocol: Option<u8>,
        /// The port before NAT, if the rule names ports.
        "port" => port: Option<u16>,
        /// Whether they come from another machine to the address of a container, and the rule names its bridge or its subnet.
        "toContainer" => is_to_container: bool,
    }
}

string_enum! {
    /// Where a connection goes, seen from the host.
    #[derive(Default, PartialOrd, Ord)]
    pub enum Direction {
        /// To the host, or to a port that it publishes.
        #[default]
        Incoming,
        /// From the host.
        Outgoing,
        /// Through the host.
        Forwarded,
    } or Error
}

impl DropProblem {
    /// What happens, and what the operator can do.
    pub fn text(&self) -> Message {
        let DropProblem { connections, by, .. } = self;
        let place = by.place().map(|place| format!(" ({place})")).unwrap_or_default();
        let part = if self.is_partial { "some of " } else { "" };
        let expectation = if connections.is_failsafe() {
            ", which should always stay open".to_owned()
        } else {
            format!(" that {} allows", self.title.as_ref().unwrap_or(&connections.name))
        };
        let fact = format!("{}{place} drops {part}the {connections}{expectation}. ", by.who());

        // A command to paste must be the end of the text.
        if self.past_docker_command.is_some() {
            let clients = Message::from(fact).mention("drops").then(" shows the clients. ");
            return clients.then(self.advice()).printable();
        }
        Message::from(fact).then(self.advice()).then(". To see the clients: ").ctl("drops").printable()
    }

    /// What the operator can do, as a sentence without its full stop.
    pub fn advice(&self) -> Message {
        let DropProblem { connections, by, .. } = self;
        if by.is_against_direct_access() {
            return PUBLISH.into();
        }

        // Without a table, the filter is one that the kernel does not trace. Without a handle, the policy of a chain drops the packet.
        match by.handle {
            _ if by.table.is_empty() => "Look for rules of iptables-legacy, and for BPF programs".into(),
            None if by.is_policy_of_docker() => {
                // Docker accepts the connections to the ports that it publishes, so another program has published this one. An
                // observed problem without the number of a rule can be that of a port forward.
                let is_of_rule = connections.rule.is_some() || self.is_predicted;
                let is_published = connections.direction == Direction::Incoming && is_of_rule;

                let advice = Message::from(if is_published {
                    "Another program publishes the port, so the rule needs --past-docker"
                } else {
                    "If they go to a container of Docker, publish its port, and connect to that port of the host. Otherwise the \
                     rule needs --past-docker"
                });

                match &self.past_docker_command {
                    Some(command) => advice.then(": ").ctl(command),
                    None => advice,
                }
            }
            None => "Allow them in that chain too, or switch the other firewall off".into(),
            Some(_) => "Remove the rule in that chain, or add an exception before it".into(),
        }
    }
}

impl NamedConnections {
    /// Whether they go to a failsafe port such as that of SSH, which is open without a policy.
    pub fn is_failsafe(&self) -> bool {
        self.kind == FAILSAFE_KIND
    }
}

/// Replaces the predicted problems in `known` by `predicted`. A prediction is omitted if a problem was observed for the same policy and IP
/// version.
pub fn with_predicted(mut known: Vec<DropProblem>, mut predicted: Vec<DropProblem>) -> Vec<DropProblem> {
    let subject = |problem: &DropProblem| {
        let NamedConnections { kind, namespace, name, ip_version, .. } = problem.connections.clone();
        (kind, namespace, name, ip_version)
    };

    known.retain(|problem| !problem.is_predicted);
    predicted.retain(|problem| known.iter().all(|observed| subject(observed) != subject(problem)));

    known.into_iter().chain(predicted).take(DROP_PROBLEMS_MAX).collect()
}

/// For example `incoming IPv4 connections to 443/tcp`.
impl fmt::Display for NamedConnections {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(formatter, "{} IPv{} connections", self.direction.as_str().to_lowercase(), self.ip_version)?;

        let protocol = ProtocolName::ALL.iter().find(|known| Some(known.number()) == self.protocol);
        match (self.port, protocol) {
            (Some(port), Some(protocol)) => {
                write!(formatter, " to {port}/{}", protocol.as_str().to_lowercase())
            }
            _ => Ok(()),
        }
    }
}

#[test]
fn text_has_the_cause_and_no_control_characters() {
    let claimed = serde_json::json!({
        "connections": {"name": "web", "direction": "Incoming", "ipVersion": 6, "protocol": 6, "port": 443},
        "by": {"table": "inet guard", "chain": "in\u{1b}put", "handle": 4},
    });
    let problem: DropProblem = serde_json::from_value(claimed).unwrap();

    assert_eq!(
        problem.text().to_string(),
        "another program (inet guard in put, handle 4) drops the incoming IPv6 connections to 443/tcp that web allows. \
         Remove the rule in that chain, or add an exception before it. To see the clients: appliance drops"
    );
}
