//! A replica without a log and a store, for benchmarks: thousands of them run in one process.
//!
//! It has a real connection to a member, and receives every entry, but only counts it. It has no raft thread: the benchmark calls
//! [`LightReplica::process`] instead.

use std::{fs, sync::Arc};

use raft::eraftpb::{Message, MessageType};
use tokio::{sync::watch, task::JoinHandle};

use super::{
    follow,
    options::{Addresses, Options, Removed},
    peers::Peers,
    reports,
    shared::Shared,
};
use crate::{
    driver::{
        handle::Raft,
        input::{self, Input, InputReceiver},
    },
    message::{IncomingPayload, Outgoing, Payload, StatusReport},
    status::{Roles, Status},
};

/// Limit of queued inputs.
const INPUTS_MAX: usize = 64;

/// The replica. Its connection ends when this is dropped.
pub struct LightReplica {
    inputs: InputReceiver,
    peers: Arc<Peers>,
    roles: watch::Sender<Roles>,
    applied: u64,
    snapshots: u64,
    tasks: [JoinHandle<()>; 2],
    /// The senders of the transport's channels. The transport would stop if they were dropped.
    _kept: (watch::Sender<Addresses>, watch::Sender<Removed>, watch::Sender<bool>),
}

impl LightReplica {
    /// Follows one of the members in `addresses`, which must be all members of the raft group. Begins after the entry `applied`.
    /// Must be called within a tokio runtime.
    pub fn start(options: Options, addresses: Addresses, applied: u64) -> LightReplica {
        let (inputs, receiver) = input::queue(INPUTS_MAX);
        let members = addresses.keys().copied().collect();
        let (roles, roles_receiver) =
            watch::channel(Roles { group: members, is_replica: true, ..Roles::default() });
        let (addresses, addresses_receiver) = watch::channel(addresses);
        let (removed, removed_receiver) = watch::channel(Removed::new());
        let (stop, stopping) = watch::channel(false);

        let raft = Raft {
            inputs,
            status: watch::channel(Status::default()).1,
            stopped: watch::channel(None).1,
            roles: roles_receiver,
            newest: watch::channel(Arc::default()).1,
            replicas: Arc::default(),
            check: |_| Ok(()),
            check_snapshot: |_| Ok(0),
        };

        let peers = Arc::new(Peers::new(options.member));
        let shared =
            Shared::new(options, peers.clone(), raft, addresses_receiver, removed_receiver, stopping);
        let shared = Arc::new(shared);
        LightReplica {
            inputs: receiver,
            peers,
            roles,
            applied,
            snapshots: 0,
            tasks: [tokio::spawn(follow::run(shared.clone())), tokio::spawn(reports::run(shared))],
            _kept: (addresses, removed, stop),
        }
    }

    /// The last entry that has arrived.
    pub fn applied(&self) -> u64 {
        self.applied
    }

    /// The member that this replica follows now.
    pub fn source(&self) -> Option<u64> {
        self.roles.borrow().source
    }

    /// The number of received snapshots.
    pub fn snapshots(&self) -> u64 {
        self.snapshots
    }

    /// Handles what has arrived since the last call. Returns an error if an entry is missing.
    pub fn process(&mut self) -> Result<(), String> {
        while let Some(input) = self.inputs.try_recv() {
            match input {
                Input::SetSource(source) => {
                    self.roles.send_modify(|roles| (roles.source, roles.leader) = (source, None));
                    self.report_status();
                }
                Input::Step(incoming) => match incoming.payload {
                    IncomingPayload::Message(append) => self.append(&append)?,
                    IncomingPayload::Snapshot { message, state } => {
                        // The file is in a temporary directory.
                        let _ = fs::remove_file(state);
                        self.applied = message.get_snapshot().get_metadata().index;
                        self.snapshots += 1;
                        self.report_status();
                    }
                    IncomingPayload::Group(group) => {
                        let leader = group.leader.map(|leader| leader.id);
                        self.roles.send_modify(|roles| roles.leader = leader);
                    }
                    _ => {}
                },
                _ => {}
            }
        }
        Ok(())
    }

    fn append(&mut self, append: &Message) -> Result<(), String> {
        if append.get_msg_type() != MessageType::MsgAppend {
            return Ok(());
        }
        let indexes = append.entries.iter().map(|entry| entry.index);
        if append.index != self.applied || !indexes.eq(self.applied + 1..=append.commit) {
            let (after, commit) = (append.index, append.commit);
            return Err(format!("entries {after}..={commit} arrived after entry {}", self.applied));
        }
        self.applied = append.commit;
        Ok(())
    }

    /// Reports the last entry to the member that this replica follows.
    fn report_status(&self) {
        let status = StatusReport { commit: self.applied, applied: self.applied, ..StatusReport::default() };
        let to = self.source();
        self.peers.send(to.map(|to| Outgoing { to, payload: Payload::Status(status) }).into_iter().collect());
    }
}

impl Drop for LightReplica {
    fn drop(&mut self) {
        self.tasks.iter().for_each(JoinHandle::abort);
    }
}
