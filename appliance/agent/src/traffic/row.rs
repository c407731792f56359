//! The unit in which the records of a host count connections.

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
