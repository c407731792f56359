//! A node as a member of its cluster: identity, keys, Raft, joining and recovery. It knows neither policy nor HTTP handlers.
//!
//! Each folder uses only those above it in this table.
//!
//! | folder | contents |
//! |---|---|
//! | [`records`] | the cluster's own data in the store |
//! | [`access`] | roles, callers and tokens |
//! | [`data_dir`] | the files of a node |
//! | [`pki`] | the certificate authority, and the keys of the node |
//! | [`peers`] | addresses of the members, and requests to them |
//! | [`status`] | reports, alarms and the status of the cluster |
//! | [`members`] | changes of the membership, and the tasks of the leader |
//! | [`join`] | how a node becomes a member, on both sides |
//! | [`recovery`] | snapshots, and recovery after the loss of data or of the quorum |
//! | [`running`] | starts Raft, the transport and the tasks of this member |

// The crate is a part of one program. Names and types explain many of its items.
#![allow(missing_docs)]

pub mod access;
pub mod address;
pub mod clock;
pub mod data_dir;
pub mod faults;
pub mod host;
pub mod housekeeping_clock;
pub mod join;
pub mod log_limit;
pub mod members;
pub mod peers;
pub mod pki;
pub mod records;
pub mod recovery;
pub mod restart;
pub mod retry;
#[cfg(test)]
#[path = "../../../tests/src/rng.rs"]
#[allow(dead_code, unreachable_pub, reason = "the file belongs to the library of the end-to-end tests")]
mod rng;
pub mod running;
pub mod status;
pub mod tasks;
#[cfg(any(test, feature = "testing"))]
pub mod testing;

/// The version from `Cargo.toml`.
pub const VERSION: &str = env!("CARGO_PKG_VERSION");
