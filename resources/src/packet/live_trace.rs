//! The messages of a *live trace*, in which the kernel records the rules that real packets meet. A host receives a [`TraceCommand`], and
//! replies with a [`Recording`].
//!
//! `V` is the type of a verdict, and `A` that of an action. A client reads both as text, because a newer node can have more values.

use std::net::SocketAddr;
use std::time::Duration;

use serde::{Deserialize, Serialize};

use crate::packet::check::Check;
pub use crate::packet::origin::Reference as Object;
use crate::packet::origin::{Change, Origin};
use crate::packet::stage::Stage;
use crate::packet::{IcmpMessage, TransportMessage};
use crate::rule::verdict::Verdict;
use crate::{Action, Kind, ResourceKey};

/// The longest trace.
pub const DURATION_MAX: Duration = Duration::from_secs(10 * 60);

/// Upper limit for the flows in one trace. Each flow is a kernel rule that all packets of the host meet.
pub const FLOWS_MAX: usize = 64;

/// What a host does with a trace.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub enum TraceCommand {
    /// Begin it.
    Start {
        /// The packets to trace.
        flows: Vec<Flow>,
        /// After this time, the kernel traces no more packets.
        duration: Duration,
    },
    /// Return the packets so far, and continue.
    Read,
    /// End it.
    Stop,
}

/// The answer to each command: everything since the start, or why the host does not trace.
pub type Reply = Result<Recording, String>;

/// The header of a packet, or a pattern for it.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub struct Flow {
    /// The client. In a pattern, port 0 matches all ports.
    pub source: SocketAddr,
    /// The server. The port is 0 for protocols without ports.
    pub destination: SocketAddr,
    /// The protocol number.
    pub protocol: u8,
    /// The type of an ICMP message.
    pub icmp_type: Option<u8>,
}

impl Flow {
    /// The server in the form in which a request for a trace names it, such as `10.0.0.5:443/tcp`.
    pub fn server(&self) -> String {
        let icmp = self.icmp_type.map(|r#type| IcmpMessage { r#type, code: 0 });
        let message =
            TransportMessage { protocol: self.protocol, source_port: 0, port: self.destination.port(), icmp };
        message.server(self.destination.ip())
    }
}

/// What one host has seen.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase", default)]
pub struct Recording<V: Default = Verdict, A: Default = Action> {
    /// The packets of new connections. Equal ones are listed once.
    pub packets: Vec<TracedPacket<V, A>>,
    /// The number of packets that are not listed because their connection was established.
    pub established: u64,
    /// Whether traced packets are missing because a buffer was full.
    pub incomplete: bool,
}

/// The way of a packet through one host.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase", default)]
pub struct TracedPacket<V = Verdict, A: Default = Action> {
    /// How many packets took this way.
    pub count: u64,
    /// The address of the client.
    pub from: String,
    /// The server, in the form of [`Flow::server`].
    pub to: String,
    /// The new destination, if the host has translated it.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub dnat: Option<String>,
    /// Where the packet arrived.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub interface: Option<String>,
    /// Where the packet was routed to.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub out_interface: Option<String>,
    /// A revision with the rules that the host enforced.
    pub revision: u64,
    /// Whether the packet met the rules of a trial.
    pub trial: bool,
    /// `None` if no rule dropped the packet, but it did not reach the last hook.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub verdict: Option<V>,
    /// What the packet met, in this order.
    pub steps: Vec<Step<A>>,
}

/// A policy, a check, or a verdict of another table. The fields of a step in a calculated trace have the same meaning here.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase", default)]
pub struct Step<A = Action> {
    /// The stage, in our table.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub stage: Option<String>,
    /// The other table, for example `ip filter`.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub table: Option<String>,
    /// The endpoint whose policy applies.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub endpoint: Option<Object>,
    /// The tier of the policy.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub tier: Option<String>,
    /// The policy or profile.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub policy: Option<Object>,
    /// Whether a trial changes this policy, so that the store does not have its rules.
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    pub trial: bool,
    /// What the packet met instead of a policy.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub check: Option<Check>,
    /// The rule that matched. The first one is 1.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub rule: Option<usize>,
    /// What happened to the packet. `None` if nothing matched.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub action: Option<A>,
    /// An explanation, or the comment of a rule in another table.
    #[serde(skip_serializing_if = "String::is_empty")]
    pub message: String,
    /// The last change of the rule.
    #[serde(flatten)]
    pub change: Option<Change>,
}

impl Step {
    /// The stored rule that matched.
    pub fn origin(&self) -> Option<Origin> {
        let Object { kind, namespace, name } = self.policy.clone().filter(|_| !self.trial)?;
        let kind = Kind::ALL.iter().copied().find(|known| known.name() == kind)?;
        let stage = Stage::ALL.into_iter().find(|stage| self.stage.as_deref() == Some(stage.info().name))?;
        let rule = (stage.info().direction(), self.rule?.checked_sub(1)?);
        Some(Origin { key: ResourceKey { kind, namespace, name }, rule: Some(rule) })
    }
}
