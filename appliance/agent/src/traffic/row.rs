//! The unit in which a host counts its traffic. All connections from one client to one port of a server share a row, as long as the same
//! rule decides about them. The answer to a query has one `Flow` for each row.

use std::sync::Arc;

use appliance_analysis::traffic::{Decision, Direction, Key};

/// What the connections of one row have in common.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) struct Row {
    pub(super) key: Key,
    pub(super) direction: Direction,
    /// Whether the other end is in the internet, and no member.
    pub(super) is_stranger: bool,
    pub(super) is_broadcast: bool,
    pub(super) decision: Arc<Decision>,
    /// The DNS name that has led the host to the server of an outgoing flow.
    pub(super) domain: Option<Arc<str>>,
}
