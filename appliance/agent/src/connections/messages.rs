//! The question about denied connections, and the answer of one node.

use std::net::{IpAddr, SocketAddr};
use std::time::Duration;

use appliance_protocol::queries::impact::Example;
use appliance_resources::TrialDeletion;
use serde::{Deserialize, Serialize};
use serde_json::Value;

/// Asks a node for its denied connections.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct Search {
    /// The node needs at least this revision.
    pub revision: u64,
    pub purpose: Purpose,
    pub operator: Operator,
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
    /// The other candidates, if `ctl` cannot name its session. Older nodes ignore them.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub other_sessions: Vec<(SocketAddr, SocketAddr)>,
    /// The address from which the request came, if that is another machine.
    pub address: Option<IpAddr>,
}

/// The answer of a node. The error says why it has none.
pub type Reply = Result<Found, String>;

/// The denied connections of a node.
#[derive(Clone, Debug, Default, Serialize, Deserialize)]
pub struct Found {
    /// How many are denied, or were ended.
    pub count: usize,
    /// Some of them: those of the operator first, then the most frequent ones.
    pub examples: Vec<Example>,
    /// Why there can be more.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub problem: Option<String>,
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
    /// Whether a TCP connection can be an SSH session of the operator, to any host. Without a session, its port is not known.
    pub(crate) fn owns(&self, client: SocketAddr, server: SocketAddr) -> bool {
        let is_like_session =
            |(own, ssh): (SocketAddr, SocketAddr)| own.ip() == client.ip() && ssh.port() == server.port();
        let mut sessions = self.session.iter().chain(&self.other_sessions).copied();
        sessions.any(is_like_session) || self.address == Some(client.ip())
    }
}
