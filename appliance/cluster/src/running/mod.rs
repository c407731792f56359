//! Starts this node as a member of its cluster. [`member`] connects the store, Raft and the transport, and starts the background tasks.
//!
//! The tasks keep the member's record up to date (`own_record`), renew its certificates (`renewal_task`), record the addresses from which
//! members connect (`member_sources`), and raise alarms about copied disks and wrong clocks (`incidents`). `divergence` is a fault for
//! tests.

#[cfg(debug_assertions)]
mod divergence;
pub(crate) mod incidents;
pub mod member;
pub(crate) mod member_sources;
pub mod own_record;
pub(crate) mod renewal_task;
