//! The settings of the transport, and the values that may change while it runs.

use std::{
    collections::{BTreeMap, BTreeSet},
    fmt, io,
    path::PathBuf,
    sync::Arc,
    time::Duration,
};

use futures_util::future::BoxFuture;
use rustls::{ClientConfig, ServerConfig};
use tokio::net::TcpStream;
use tokio::sync::{mpsc, watch};

use crate::message::NodeReport;

/// The settings of the transport.
#[derive(Clone, Debug)]
pub struct Options {
    /// The id of this member.
    pub member: u64,
    /// The cluster of this member. Members of other clusters are rejected.
    pub cluster: u128,
    /// A random number for this process. It lets peers tell a restart from a second copy of this member.
    pub incarnation: u64,
    /// Whether this member runs on other hardware than at first. Of two processes of a member, peers prefer one that does not.
    pub has_moved: bool,
    /// The addresses that members of the raft group have advertised. They are tried after the recorded ones. The transport keeps them
    /// up to date, and the caller can add some.
    pub learned: watch::Sender<Addresses>,
    /// The addresses of this member's peer port, as `host:port`. Each hello contains them. A change renews the connections.
    pub advertise: watch::Receiver<Vec<String>>,
    /// The directory for snapshots that are being received. The transport removes old snapshots from it.
    pub incoming_dir: PathBuf,
    /// The TLS settings for new connections.
    pub tls: watch::Receiver<PeerTls>,
    /// While this node is a replica, it and the member that it follows send at least one frame in this time. A longer interval
    /// costs less on a metered link, but a lost connection is noticed later.
    pub replica_keepalive: Duration,
    /// The members in the site of this node. While it is a replica, it follows one of them if possible.
    pub same_site: watch::Receiver<BTreeSet<u64>>,
    /// What this node reports to the leader. Empty: nothing yet.
    pub report: watch::Receiver<Vec<u8>>,
    /// Receives the reports of all nodes while this member leads.
    pub reports: mpsc::Sender<NodeReport>,
    /// Receives the questions to this node, see [`super::TransportStatus::ask_all`].
    pub questions: mpsc::Sender<NodeQuestion>,
    /// The `SO_PRIORITY` of outgoing connections, by which the firewall of this host can recognise them.
    pub socket_priority: u32,
    /// The nodes that may only follow, and report about themselves.
    pub restrictions: Restrictions,
    /// Where this node connects while it is a replica that reaches no peer port.
    pub entry: Option<Arc<dyn Entry>>,
}

/// An address at which the API port of some member answers, perhaps behind a load balancer or a proxy.
pub trait Entry: fmt::Debug + fmt::Display + Send + Sync {
    /// Opens a connection that is ready for TLS.
    fn connect(&self) -> BoxFuture<'_, io::Result<TcpStream>>;

    /// The name in the TLS handshake, by which a load balancer can choose the cluster.
    fn server_name(&self) -> &str;

    /// Whether the connections go through a proxy. Then the replica tries the entry before the peer ports.
    fn has_proxy(&self) -> bool;
}

/// What the caller of this crate knows about restricted nodes.
#[derive(Clone)]
pub struct Restrictions {
    /// The nodes that are restricted, whatever their certificates say.
    pub nodes: watch::Receiver<BTreeSet<u64>>,
    /// Checks each of their commands.
    pub rebuild_command: RebuildCommand,
}

/// Takes the id of a restricted node and its command. Returns the command to propose instead, or the reason for a refusal.
pub type RebuildCommand = Arc<dyn Fn(u64, &[u8]) -> Result<Vec<u8>, String> + Send + Sync>;

/// Only certificates restrict nodes, and these nodes cannot write.
impl Default for Restrictions {
    fn default() -> Restrictions {
        Restrictions {
            nodes: watch::channel(BTreeSet::new()).1,
            rebuild_command: Arc::new(|_, _| {
                Err("this member accepts no writes of restricted hosts".to_owned())
            }),
        }
    }
}

impl fmt::Debug for Restrictions {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        formatter.debug_struct("Restrictions").field("nodes", &self.nodes).finish_non_exhaustive()
    }
}

/// The TLS settings of both sides. Each must require a certificate from the cluster's authority. The transport checks
/// which member the certificate belongs to: see [`super::member_uri`].
#[derive(Clone)]
pub struct PeerTls {
    /// For connections that this member accepts.
    pub server: Arc<ServerConfig>,
    /// For connections that this member opens, whose servers have the name [`super::SERVER_NAME`]. With an [`Entry`], it
    /// must check that name, whichever one the handshake has.
    pub client: Arc<ClientConfig>,
}

impl fmt::Debug for PeerTls {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        // The settings contain the private key.
        formatter.write_str("PeerTls")
    }
}

/// A question of a member to this node.
pub struct NodeQuestion {
    /// The question. The caller of this crate defines its content.
    pub content: Vec<u8>,
    /// Sends the answer.
    pub answer: Box<dyn FnOnce(Vec<u8>) + Send>,
}

/// The addresses of every other member, each as `host:port`.
pub type Addresses = BTreeMap<u64, Vec<String>>;

/// Members that were removed from the cluster. Their connections are rejected.
pub type Removed = BTreeSet<u64>;
