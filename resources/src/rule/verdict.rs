//! `Verdict`, the final result of all rules for a packet. Unlike the `Action` of a single rule, it cannot be Log or Pass.

use serde::{Deserialize, Serialize};

/// What happens to a packet.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
pub enum Verdict {
    /// It reaches its destination.
    Allow,
    /// It is dropped.
    #[default]
    Deny,
}
