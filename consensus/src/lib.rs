//! Consensus: a replicated log of commands, and the thread that runs it.
//!
//! The members of a cluster agree on the order of commands with raft-rs. Each member stores the commands in a
//! write-ahead log (`raft-engine`) and applies them to its [`StateMachine`], which is the store.
//!
//! ```text
//!   API tasks ──► Raft (handle) ──► queue ──► Driver (thread) ──► RaftCore ──┬── RaftNode (raft-rs) ── Log ── Wal ── disk
//!       ▲                                                                    ├── Membership
//!       └──────────────────── outcome ◄── Proposals, Reads ◄─────────────────┤
//!                                                                            └── StateMachine (store) ── export thread
//! ```
//!
//! | folder | content |
//! |---|---|
//! | `driver` | the raft thread, its queue, the handle [`Raft`], and the loop of a [`LeaderTask`] |
//! | `raft_core` | one member without its thread: the work for raft, the waiting callers, and checkpoints |
//! | `raft_node` | raft-rs, and the work that it leaves to its caller |
//! | `membership` | the members and their changes |
//! | `log` | the raft log on disk |
//! | [`transport`] | connections to the other members |
//! | `sim`, `tests` | members on simulated disks and networks, and scripted tests |
//!
//! # What a caller can rely on
//!
//! * A proposal is answered once: with its outcome, with an error that says that nothing was written, or with
//!   [`ProposeError::Uncertain`].
//! * An outcome is durable on a quorum and applied on this member.
//! * A linearizable read sees every write that was answered before the read began.
//! * After a failed write or fsync, or a panic of the state machine, all calls return `Stopped`, and the process must
//!   end. Nothing is retried, because the content of the disk is unknown.
//!
//! # What is durable, and when
//!
//! | when | what |
//! |---|---|
//! | before an answer | entries, term and vote: one write with one fdatasync |
//! | with the next entries | the commit index, which raft finds again after a crash |
//! | before the state machine gets a conf change | the new configuration |
//! | at a checkpoint, on the export thread | the state, and then an exported snapshot file |
//! | after two exports that were verified | the compaction of the log |
//!
//! After a crash the state is replayed from the log. If the state's database is damaged, the store uses an exported
//! snapshot and replays from there. If entries are missing, the member does not start, and the error names them.
//!
//! An incomplete last write is removed from the log, and any other damage is an error. Damage to the very last record
//! looks like an incomplete write. It is detected only if the state has applied that record already.

mod config;
mod driver;
mod error;
mod log;
mod membership;
mod message;
pub mod offline;
mod panics;
mod raft_core;
mod raft_node;
#[cfg(test)]
mod sim;
mod state_machine;
mod status;
#[cfg(test)]
mod tests;
pub mod transport;

use std::thread;

pub use config::{COMMAND_BYTES_MAX, Config, GROUP_SIZE};
pub use driver::{
    handle::Raft,
    input::QueueFull,
    leader_task::{LeaderTask, Pace},
};
pub use error::{ChangeError, ProposeError, ReadError, StartError, StopReason};
pub use log::LogFiles;

pub use self::error::WalError;
pub use message::{MemberChange, NodeReport, Origin, Outgoing, Sender, SnapshotBody, StatusReport};
pub use state_machine::{Export, StateMachine};
pub use status::{PeerStatus, Roles, Status};

/// Starts a member and its thread. `origin` says how a new log begins.
pub fn start<M: StateMachine>(
    config: Config,
    machine: M,
    origin: Origin,
    send: Sender,
) -> Result<Raft, StartError> {
    start_with_log(LogFiles::open(&config)?, config, machine, origin, send)
}

/// Like [`start`], with log files that were opened with the same configuration.
pub fn start_with_log<M: StateMachine>(
    files: LogFiles,
    config: Config,
    machine: M,
    origin: Origin,
    send: Sender,
) -> Result<Raft, StartError> {
    let incarnation = getrandom::u64().map_err(|error| StartError::Thread(std::io::Error::other(error)))?;
    let initial_voters = match origin {
        Origin::NewCluster => vec![config.node_id],
        Origin::Join => Vec::new(),
    };
    let tick = config.tick;
    let core =
        raft_core::RaftCore::start_with_log(files, &config, machine, &initial_voters, incarnation, send)?;
    let (raft, driver) = driver::Driver::new(core, tick, driver::input::INPUTS_MAX);
    let thread = thread::Builder::new().name("raft".to_owned());
    thread.spawn(move || driver.run()).map_err(StartError::Thread)?;
    Ok(raft)
}
