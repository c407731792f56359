//! The result of all rules for a packet.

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
