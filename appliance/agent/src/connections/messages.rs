//! The messages with which a member asks the nodes for their *denied connections*: those that are open, but that the policy would not let
//! open again. A [`Search`] lists them for a preview, or ends them for `sever`.

use std::collections::BTreeSet;
use std::net::{IpAddr, SocketAddr};
use std::time::Duration;

use appliance_analysis::traffic::{Direction, Key};
use appliance_dataplane::connections::Connection;
use appliance_protocol::queries::impact::Example;
use appliance_resources::TrialDeletion;
use serde::{Deserialize, Serialize};
use serde_json::Value;

/// Maximum number of flows in the answer of a node.
pub const OPEN_FLOWS_MAX: usize = 100;

/// Asks a node for its denied connections.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct Search {
    /// The node needs at least this revision.
    pub revision: u64,
    pub purpose: Purpose,
    pub operator: Operator,
    /// Only these nodes answer.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub nodes: Option<BTreeSet<String>>,
}

#[derive(Clone, Debug, Serialize, Deserialize)]
pub enum Purpose {
    /// List the connections that the policy denies after this change.
    Preview { objects: Vec<Value>, delete: Vec<TrialDeletion> },
    /// End the connections that the stored policy denies.
    Sever,
}

/// The user who asks.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct Operator {
    pub name: String,
    /// The client and the server of the SSH session in which `ctl` runs.
    pub session: Option<(SocketAddr, SocketAddr)>,
    /// The other candidates, if `ctl` cannot name its session.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub other_sessions: Vec<(SocketAddr, SocketAddr)>,
    /// The address from which the request came, if that is another machine.
    pub address: Option<IpAddr>,
}

/// The answer of a node. The error says why it has none.
pub type SearchReply = Result<Found, String>;

/// The denied connections of a node.
#[derive(Clone, Debug, Default, Serialize, Deserialize)]
pub struct Found {
    /// How many are denied, or were ended.
    pub count: usize,
    /// Some of them: those of the operator first, then the most frequent ones.
    pub examples: Vec<Example>,
    /// Why the node may have missed some connections.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub problem: Option<String>,
    /// The flows of the denied connections, for a plan.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub flows: Vec<OpenFlow>,
    /// Whether `flows` is complete.
    #[serde(default)]
    pub has_all_flows: bool,
}

/// The denied connections of one client to one port.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub struct OpenFlow {
    /// Whether the connections can be SSH sessions of the operator.
    pub is_yours: bool,
    /// Whether the policy allows the connections before the change.
    pub was_allowed: bool,
    pub direction: Direction,
    pub key: Key,
}

impl Purpose {
    /// How long the answers of the nodes may take. Before a node ends connections, its kernel needs the policy.
    pub fn time_limit(&self) -> Duration {
        match self {
            Purpose::Preview { .. } => Duration::from_secs(3),
            Purpose::Sever => Duration::from_secs(10),
        }
    }
}

impl Operator {
    /// Whether a TCP connection can be an SSH session of the operator, to any host. That is so if it has the client address and the server
    /// port of a known session. Each connection from the address of the request counts too, because the port of SSH is not known then.
    pub(crate) fn owns(&self, client: SocketAddr, server: SocketAddr) -> bool {
        let is_like_session =
            |(own, ssh): (SocketAddr, SocketAddr)| own.ip() == client.ip() && ssh.port() == server.port();
        let mut sessions = self.session.iter().chain(&self.other_sessions).copied();
        sessions.any(is_like_session) || self.address == Some(client.ip())
    }
}

/// The key of a connection's *flow*: all connections from one client to one port of one server. They all get the same decision.
pub(crate) fn flow_key(connection: &Connection) -> Key {
    let message = connection.message();
    let port = message.icmp.map_or(message.port, |icmp| icmp.r#type.into());
    Key {
        source: connection.client.ip(),
        destination: connection.server.ip(),
        protocol: message.protocol,
        port,
    }
}
