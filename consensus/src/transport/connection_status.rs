//! The state of the connections, for metrics and for operators.

use std::{net::IpAddr, time::Instant};

/// The connections to and from one peer.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct PeerConnections {
    /// The connection that this member opened, for what it sends.
    pub outbound: OutboundState,
    /// Whether the peer has a connection to this member.
    pub inbound: bool,
    /// Whether the peer is a replica that follows this member.
    pub follows: bool,
    /// From where the last connection of the peer came, and when.
    pub source: Option<(Source, Instant)>,
    /// The addresses that the peer advertised when it last ran on other hardware than at first. Empty if this node has not seen that.
    pub moved_to: Vec<String>,
    /// Payloads that wait to be sent.
    pub queued: usize,
    /// The size of these payloads in memory.
    pub queued_bytes: usize,
    /// Payloads sent since the start.
    pub sent: u64,
    /// Bytes sent since the start, including snapshots.
    pub sent_bytes: u64,
    /// Payloads received since the start.
    pub received: u64,
    /// Payloads dropped since the start, because a queue was full or the peer was unreachable.
    pub dropped: u64,
    /// What the peer's clock shows now unless it was set after its last hello, in milliseconds since 1970.
    pub clock_ms: Option<u64>,
}

/// The address from which a connection has come.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Source {
    /// The address is that of the peer, or of its NAT router.
    Own(IpAddr),
    /// The address may be that of a proxy or a load balancer.
    Relay(IpAddr),
}

/// The state of the connection to a peer.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub enum OutboundState {
    /// No address of the peer is known.
    #[default]
    NoAddress,
    /// There is no connection yet.
    Connecting {
        /// Why the last attempt failed.
        failure: Option<String>,
    },
    /// The connection is in use.
    Connected {
        /// The address of the peer.
        address: String,
    },
    /// This member or the peer rejects the connection.
    Rejected {
        /// The reason.
        reason: String,
    },
}

impl OutboundState {
    /// Why there is no connection, if something is wrong.
    pub fn problem(&self) -> Option<&str> {
        match self {
            OutboundState::Connecting { failure } => failure.as_deref(),
            OutboundState::Rejected { reason } => Some(reason),
            OutboundState::NoAddress | OutboundState::Connected { .. } => None,
        }
    }
}
