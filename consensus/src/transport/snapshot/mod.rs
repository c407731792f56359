//! Transfers a snapshot of the state to a member whose next entry is no longer in the log.
//!
//! Each snapshot has a connection of its own, so that heartbeats never wait behind it. `send` reads the state in a
//! thread and sends it in [`chunks`]; `receive` writes them to a file, checks the file and passes it to raft. Raft
//! gets exactly one report about the end of each [`job`](super::snapshot_job), unless a newer snapshot has replaced it.

pub(crate) mod chunks;
pub(crate) mod receive;
pub(crate) mod send;
