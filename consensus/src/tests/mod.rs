//! Tests of whole members. [`scripts`] runs several members in one thread, [`cluster`] runs them with their threads,
//! and [`malicious_peer`] sends them invalid messages. The state machine is a [`map`].

mod cluster;
mod describe;
mod malicious_peer;
pub(crate) mod map;
mod scripts;
pub(crate) mod stopped_clock;

use std::{fs::File, path::PathBuf};

use tempfile::TempDir;

use crate::{
    message::{IncomingPayload, Payload},
    state_machine::StateMachine,
};

/// An election timeout that no test reaches, so that a thread that stalls causes no change of the leader.
pub(crate) const NO_ELECTION_TICKS: u32 = 6_000;

/// The election timeout of a test that waits for its end. It is longer than the stalls of a busy machine.
pub(crate) const ELECTION_TICKS: u32 = 30;

/// A directory in memory, if possible. On a busy disk, one sync can take longer than a member waits for another one.
pub(crate) fn folder_in_memory() -> TempDir {
    TempDir::new_in("/dev/shm").or_else(|_| TempDir::new()).expect("a temporary directory")
}

impl Payload {
    /// The payload as the receiver gets it. Like the transport, this writes the state of a snapshot to `file` and checks
    /// it.
    pub(crate) fn into_incoming<M: StateMachine>(self, file: PathBuf) -> IncomingPayload {
        match self {
            Payload::Message(message) => Payload::Message(message),
            Payload::Snapshot { message, state } => {
                state(&mut File::create(&file).unwrap()).unwrap();
                assert_eq!(M::check_snapshot(&file), Ok(message.get_snapshot().get_metadata().index));
                Payload::Snapshot { message, state: file }
            }
            Payload::Propose { id, command } => Payload::Propose { id, command },
            Payload::Request { id, request } => Payload::Request { id, request },
            Payload::Refused { id, refusal } => Payload::Refused { id, refusal },
            Payload::Status(status) => Payload::Status(status),
            Payload::Group(group) => Payload::Group(group),
            Payload::Report(report) => Payload::Report(report),
            Payload::ReportReceived { node, number } => Payload::ReportReceived { node, number },
            Payload::Question(question) => Payload::Question(question),
            Payload::Answer(answer) => Payload::Answer(answer),
        }
    }
}
