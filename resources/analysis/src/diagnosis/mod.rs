//! Follows a connection to its end, and finds what stops it apart from the verdict of our rules.
//!
//! ```text
//!   way of the packet ─► Inquiry ─► the hosts ─► HostFacts ─┐
//!                                                           ├─► Obstacles ─► trace, status, drops, warnings
//!   policy and networks ────────────────────────────────────┘
//! ```
//!
//! A *way* is the list of the hosts that the first packet passes. An *obstacle* is, for example, a ban of fail2ban or a missing listener.
//!
//! `obstacle` walks along a way, and `sockets` decides whether a program accepts the connection at its end. `needs` finds the rules
//! that lack an address, an interface or the like. The other files put these results into the words of one command.
//!
//! An obstacle never changes a verdict. Scripts read "Deny" as "this port is closed", which another program does not promise.

mod client;
mod facts;
mod needs;
mod obstacle;
mod ports;
mod sockets;
#[cfg(test)]
mod tests;
mod trace;

pub use self::client::{ClientRemarks, block_gap};
pub use self::facts::{Facts, HostFacts, Inquiry};
pub use self::needs::{IdleRule, UnmetNeeds};
pub use self::obstacle::Diagnosis;
pub use self::ports::{OpenedPorts, host_remarks};
