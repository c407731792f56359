//! The process of one simulated member, from its start to its power cut.
//!
//! It runs a whole `RaftCore` over the real log on a simulated disk, and does what the driver thread does.

use std::{
    fmt::Display,
    fs,
    path::{Path, PathBuf},
    sync::{Arc, Mutex},
};

use tokio::sync::oneshot::{self, error::TryRecvError};

use super::{
    block_cache::clear_block_cache,
    disk::Disk,
    state_machine::TestStateMachine,
    test_state::{self, command},
};
use crate::{
    config::Config,
    error::{ChangeError, ProposeError},
    message::{Incoming, LeaderRequest, Outgoing, Payload, Sender},
    panics::lock,
    raft_core::RaftCore,
    state_machine::{Export, StateMachine},
    status::Status,
};

/// A client request.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Request {
    /// Writes the command with this unique number.
    Write(u64),
    Read,
    Leader(LeaderRequest),
}

/// An input of a member.
#[derive(Clone, Debug)]
pub(crate) enum Input {
    /// A message from another member.
    Step {
        from: u64,
        payload: Payload,
    },
    /// The connection to the source of this replica begins, or it has ended.
    Source {
        session: u64,
        source: Option<u64>,
    },
    /// A message from the source.
    Update {
        session: u64,
        from: u64,
        payload: Payload,
    },
    /// The leader rejects this node as a member of the group.
    LeftGroup,
    Client {
        request_id: usize,
        request: Request,
    },
    SnapshotSent {
        member: u64,
        ok: bool,
    },
    Unreachable {
        member: u64,
    },
    Stop,
}

impl Input {
    /// The number of the client request, if it is one.
    pub(crate) fn request_id(&self) -> Option<usize> {
        match self {
            Input::Client { request_id, .. } => Some(*request_id),
            _ => None,
        }
    }
}

/// The answer to a client.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) enum Answer {
    /// The command was applied at this entry.
    Written(u64),
    /// A read may be served at this entry.
    ReadAt(u64),
    /// The members or the leader were changed. Contains the id of the current leader.
    Done(Option<u64>),
    /// The request has no effect.
    Refused(String),
    /// The request may have an effect.
    Unknown,
    /// A running member dropped the request without an answer.
    Dropped,
}

/// Polls for the answer to a client. `None` until it has arrived.
type PendingAnswer = Box<dyn FnMut() -> Option<Answer> + Send>;

/// The waiting and the answered requests of one process, each with its request id.
#[derive(Default)]
struct Clients {
    waiting: Vec<(usize, PendingAnswer)>,
    answered: Vec<(usize, Answer)>,
}

/// The running process of a member.
pub(crate) struct Process {
    pub(crate) core: RaftCore<TestStateMachine>,
    pub(crate) disk: Disk,
    clients: Arc<Mutex<Clients>>,
    sent: Arc<Mutex<Vec<Outgoing>>>,
    export: Option<Export>,
    dir: PathBuf,
    /// Counts the received messages, to give each snapshot file a name of its own.
    received: u64,
    /// The number of this replica's current connection to its source.
    session: u64,
    /// After a request to stop: the ticks that are left to transfer the leadership.
    stopping: Option<u32>,
    /// The last committed entry that the checker has seen here.
    pub(crate) checked_commit: u64,
    /// The last applied entry at the last check. No process may show an older state after it.
    pub(crate) checked_applied: u64,
}

impl Process {
    /// Opens the log, which is on `disk`, and starts raft.
    pub(crate) fn start(
        config: &Config,
        initial_voters: &[u64],
        incarnation: u64,
        disk: Disk,
        state_machine: TestStateMachine,
    ) -> Result<Process, String> {
        clear_block_cache();
        let clients: Arc<Mutex<Clients>> = Arc::default();
        let sent: Arc<Mutex<Vec<Outgoing>>> = Arc::default();
        disk.on_power_cut({
            let clients = clients.clone();
            move || lock(&clients).fail_waiting()
        });

        let send = sender(disk.clone(), sent.clone());
        let mut core = RaftCore::start(config, state_machine, initial_voters, incarnation, send)
            .map_err(|error| error.to_string())?;
        core.recover().map_err(|error| error.to_string())?;

        let dir = config.data_dir.clone();
        Ok(Process {
            core,
            disk,
            clients,
            sent,
            export: None,
            dir,
            received: 0,
            session: 0,
            stopping: None,
            checked_commit: 0,
            checked_applied: 0,
        })
    }

    /// The status of the member. This can read its log.
    pub(crate) fn status(&self) -> Status {
        clear_block_cache();
        self.core.status()
    }

    /// One iteration of the driver's loop.
    pub(crate) fn run_once(
        &mut self,
        inputs: impl IntoIterator<Item = Input>,
        tick: bool,
    ) -> Result<(), String> {
        clear_block_cache();
        for input in inputs {
            self.disk.step();
            self.handle(input);
        }
        if tick {
            self.core.tick().map_err(|error| error.to_string())?;
            self.core.machine.purge();
        }

        self.core.process_ready().map_err(|error| error.to_string())?;
        if let Some(detail) = &self.core.diverged {
            return Err(format!("it diverged: {detail}"));
        }
        if self.export.is_none() {
            self.export = self.core.begin_checkpoint();
        }

        self.stop_if_requested(tick);
        lock(&self.clients).collect_answers();
        Ok(())
    }

    /// Stops as the driver does: transfers the leadership if there is time, answers all clients, makes the state
    /// durable.
    fn stop_if_requested(&mut self, tick: bool) {
        let Some(ticks_left) = &mut self.stopping else { return };
        *ticks_left = ticks_left.saturating_sub(u32::from(tick));
        if *ticks_left > 0 && self.core.transfer_before_stop() {
            return;
        }
        self.core.stop();
        self.core.machine.checkpoint();
        lock(&self.clients).collect_answers();
        self.disk.cut();
    }

    /// Ends the export, if one runs.
    pub(crate) fn finish_export(&mut self) -> Result<(), String> {
        let Some(export) = self.export.take() else { return Ok(()) };
        clear_block_cache();
        self.core.finish_checkpoint(export()).map_err(|error| error.to_string())
    }

    pub(crate) fn is_exporting(&self) -> bool {
        self.export.is_some()
    }

    /// The messages sent since the last call.
    pub(crate) fn take_sent(&mut self) -> Vec<Outgoing> {
        std::mem::take(&mut *lock(&self.sent))
    }

    /// The answers since the last call.
    pub(crate) fn take_answers(&mut self) -> Vec<(usize, Answer)> {
        std::mem::take(&mut lock(&self.clients).answered)
    }

    /// The requests without an answer.
    pub(crate) fn waiting(&self) -> Vec<usize> {
        lock(&self.clients).waiting.iter().map(|(request_id, _)| *request_id).collect()
    }

    fn handle(&mut self, input: Input) {
        match input {
            Input::Step { from, payload } => self.step(from, payload),
            // A `Source` or an `Update` can arrive late, from an earlier connection, and is then ignored.
            Input::Source { session, source } if session >= self.session => {
                // Nothing arrives on a connection that has ended.
                self.session = session + u64::from(source.is_none());
                self.core.set_source(source);
            }
            Input::Update { session, from, payload } if session == self.session => self.step(from, payload),
            Input::Source { .. } | Input::Update { .. } => {}
            Input::LeftGroup => self.core.left_group(),
            Input::Client { request_id, request } => self.handle_request(request_id, request),
            Input::SnapshotSent { member, ok } => self.core.snapshot_sent(member, ok),
            Input::Unreachable { member } => self.core.node.unreachable(member),
            Input::Stop => {
                self.stopping.get_or_insert(self.core.membership.config.election_ticks);
            }
        }
    }

    fn step(&mut self, from: u64, payload: Payload) {
        self.received += 1;
        let file = self.dir.join(format!("received-{}", self.received));
        let payload = payload.into_incoming::<TestStateMachine>(file);
        self.core.step(Incoming { from, payload });
    }

    fn handle_request(&mut self, request_id: usize, request: Request) {
        match request {
            Request::Write(number) => {
                let written = |outcome: Vec<u8>| {
                    Answer::Written(test_state::number(&outcome).expect("the index of the entry"))
                };
                let waiter = self.add_client(request_id, Some(ProposeError::Uncertain), written);
                self.core.propose(command(number), waiter);
            }
            Request::Read => {
                let waiter = self.add_client(request_id, None, Answer::ReadAt);
                self.core.read(waiter);
            }
            Request::Leader(request) => {
                let waiter = self.add_client(request_id, Some(ChangeError::Uncertain), Answer::Done);
                self.core.request(request, waiter);
            }
        }
    }

    /// Adds a client that waits for an answer, and returns the sender for it. `done` converts a success. `uncertain` is the one error after
    /// which the request may still have an effect.
    fn add_client<T: Send + 'static, E: Display + PartialEq + Send + 'static>(
        &mut self,
        request_id: usize,
        uncertain: Option<E>,
        done: fn(T) -> Answer,
    ) -> oneshot::Sender<Result<T, E>> {
        let (waiter, mut answer) = oneshot::channel::<Result<T, E>>();
        let pending = move || match answer.try_recv() {
            Ok(Ok(value)) => Some(done(value)),
            Ok(Err(error)) if uncertain.as_ref() == Some(&error) => Some(Answer::Unknown),
            Ok(Err(error)) => Some(Answer::Refused(error.to_string())),
            Err(TryRecvError::Closed) => Some(Answer::Dropped),
            Err(TryRecvError::Empty) => None,
        };
        let mut clients = lock(&self.clients);
        if self.disk.is_off() {
            clients.answered.push((request_id, Answer::Unknown));
        } else {
            clients.waiting.push((request_id, Box::new(pending)));
        }
        waiter
    }
}

impl Drop for Process {
    fn drop(&mut self) {
        // Closing the log must not change the disk any more.
        self.disk.cut();
        Disk::unmount(&self.dir.join("wal"));
        let _ = fs::remove_dir_all(&self.dir);
    }
}

/// Collects the messages of a member in `sent`. Each message is a step of the disk, so the power can fail between two messages.
fn sender(disk: Disk, sent: Arc<Mutex<Vec<Outgoing>>>) -> Sender {
    Box::new(move |messages| {
        for message in messages {
            disk.step();
            if !disk.is_off() {
                lock(&sent).push(message);
            }
        }
    })
}

/// The directory of one process.
pub(crate) fn data_dir_of(folder: &Path, member: u64, process: u64) -> PathBuf {
    folder.join(format!("{member}-{process}"))
}

impl Clients {
    fn collect_answers(&mut self) {
        let answered = &mut self.answered;
        self.waiting.retain_mut(|(request_id, pending)| match pending() {
            Some(answer) => {
                answered.push((*request_id, answer));
                false
            }
            None => true,
        });
    }

    fn fail_waiting(&mut self) {
        self.collect_answers();
        self.answered.extend(self.waiting.drain(..).map(|(request_id, _)| (request_id, Answer::Unknown)));
    }
}
