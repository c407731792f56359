//! The connections between members. Only this module connects to a peer or accepts one.
//!
//! Each member of the raft group connects to every other one and sends on the connections that it opened: `outbound` sends raft
//! messages and commands, and `snapshot` sends each snapshot on a connection of its own. `accept` and `inbound` are
//! the other side. `wire` defines the bytes.
//!
//! A node outside of the raft group is a replica. It has only one connection, to a member that it follows (`follow`), and that member sends
//! the log on the same connection (`serve_replica`). A replica that reaches no peer port connects to the API port of a member instead, at
//! the address in [`Entry`]. It offers the TLS protocol name [`ALPN`], and the listener of the API then passes the connection to `accept`.
//!
//! ```text
//!   raft's thread ── Sender ──► Peers ──┬── Queue ──► outbound ═══ TLS ═══► accept ─► inbound ──► Raft::step
//!                                       └── job ──► snapshot::send ═══ TLS ═══► snapshot::receive ──► file ─┘
//! ```
//!
//! A member is identified by its certificate ([`member_uri`]). Any message may be lost, as raft expects of a network.
//! A peer that sends invalid data loses its connection and cannot harm this process. `restricted` limits the nodes that are not trusted.

mod accept;
mod accepted;
mod backoff;
mod certificate;
mod compression;
mod connect;
mod connection;
mod connection_status;
mod follow;
mod handshake;
mod inbound;
mod incidents;
pub mod light_replica;
mod log_dedup;
mod options;
mod outbound;
mod peers;
mod pending;
mod process;
mod questions;
mod queue;
mod rejected;
mod report_queue;
mod reports;
mod restricted;
mod serve_replica;
mod shared;
mod snapshot;
pub(crate) mod snapshot_job;
mod supervisor;
#[cfg(test)]
mod tests;
mod wire;

use std::sync::Arc;

use tokio::{net::TcpListener, sync::watch};

pub use backoff::random_fraction;
pub use certificate::{RESTRICTED_GROUP, SERVER_NAME, member_cluster, member_uri};
pub use connect::connect_with_priority;
pub use connection_status::{OutboundState, PeerConnections, Source};
pub use handshake::ALPN;
pub use incidents::Incident;
pub use options::{Addresses, Entry, NodeQuestion, Options, PeerTls, RebuildCommand, Removed, Restrictions};
pub use pending::{PendingConnection, PendingConnections, PendingLimits};
pub use questions::Delivery;
pub use restricted::RESTRICTED_COMMAND_BYTES_MAX;
pub use supervisor::{TransportHandle, TransportStatus};
pub use wire::hello::{PROTOCOL, PROTOCOL_OLDEST};

use peers::Peers;
use shared::Shared;

use crate::{Raft, message::Sender};

/// A transport that does not run yet. What raft sends meanwhile is queued.
pub struct Transport {
    options: Options,
    peers: Arc<Peers>,
}

/// Creates a transport, and the function with which raft sends. Call this before raft starts, because it removes old
/// files from `incoming_dir`.
pub fn new(options: Options) -> (Sender, Transport) {
    snapshot::receive::remove_old_files(&options.incoming_dir);
    let peers = Arc::new(Peers::new(options.member));
    let sending = peers.clone();
    (Box::new(move |batch| sending.send(batch)), Transport { options, peers })
}

impl Transport {
    /// Connects to the members in `addresses`, accepts connections on `listener`, and passes what arrives to `raft`.
    /// A restricted node has no listener. Must be called within a tokio runtime.
    pub fn serve(
        self,
        raft: Raft,
        listener: Option<TcpListener>,
        addresses: watch::Receiver<Addresses>,
        removed: watch::Receiver<Removed>,
    ) -> TransportHandle {
        self.peers.set_raft(raft.clone());
        let (stop, stopping) = watch::channel(false);
        let shared = Shared::new(self.options, self.peers, raft, addresses, removed, stopping);
        TransportHandle::start(Arc::new(shared), stop, listener)
    }
}

/// A message as another member decodes it, or `None` if that member rejects it.
#[cfg(test)]
pub(crate) fn encode_and_decode(
    from: u64,
    to: u64,
    message: &raft::eraftpb::Message,
) -> Option<raft::eraftpb::Message> {
    use crate::message::{IncomingPayload, Payload};
    use wire::{frame, payload};
    let mut out = Vec::new();
    payload::write(&mut out, &Payload::Message(message.clone())).ok()?;
    let mut bytes = bytes::BytesMut::from(&out[..]);
    let Ok(frame::Split::Frame(frame)) = frame::split(&mut bytes, frame::FRAME_BYTES_MAX) else {
        return None;
    };
    let endpoints = payload::Endpoints { from, to, follows: false };
    match payload::read(&frame, endpoints) {
        Ok(IncomingPayload::Message(message)) => Some(message),
        _ => payload::read_snapshot(&frame, endpoints).ok(),
    }
}
