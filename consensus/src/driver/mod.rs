//! The raft thread. It waits for inputs or the next tick, passes all queued inputs to the [`RaftCore`], lets it process
//! what raft has ready, and waits again. Commands that arrive during an fsync share the next one, which is all that group
//! commit needs.
//!
//! [`handle`] is the async interface for the rest of the process, and [`input`] is the limited queue between both.
//! [`leader_task`] repeats the work of other crates while this member leads.

pub(crate) mod handle;
pub(crate) mod input;
pub(crate) mod leader_task;

use std::{
    panic::{AssertUnwindSafe, catch_unwind},
    sync::{
        Arc, OnceLock,
        atomic::{AtomicU32, Ordering},
        mpsc::RecvTimeoutError,
    },
    thread::{self, JoinHandle},
    time::{Duration, Instant},
};

use tokio::sync::watch;

use crate::{
    driver::{
        handle::Raft,
        input::{INPUTS_MAX, Input, InputReceiver},
    },
    error::{ChangeError, ProposeError, ReadError, StopReason},
    membership::requests::answer,
    message::{IncomingPayload, Refusal, SharedUpdate},
    panics,
    raft_core::{RaftCore, snapshots},
    state_machine::StateMachine,
    status::{Roles, Status},
};

/// Ticks that a replica handles at once. It takes part in no election, so an idle one wakes up once a second.
const REPLICA_TICKS: u32 = 10;

/// Ticks between two purges of the store, and two checks of idle files. Each purge wakes all threads of sled if there are new rows.
const PURGE_TICKS: u32 = 10;

/// The state of the thread.
pub(crate) struct Driver<M> {
    core: RaftCore<M>,
    inputs: InputReceiver,
    status: watch::Sender<Status>,
    roles: watch::Sender<Roles>,
    /// The entries that were applied last, for the replicas that follow this member.
    newest: watch::Sender<Arc<SharedUpdate>>,
    /// The number of these replicas.
    replicas: Arc<AtomicU32>,
    stopped: watch::Sender<Option<StopReason>>,
    tick: Duration,
    /// Ticks since the last purge.
    unpurged_ticks: u32,
    export: Option<ExportThread>,
}

/// The thread that makes the state durable and exports it. It returns the size of the state in bytes.
type ExportThread = JoinHandle<Result<u64, String>>;

/// What the loop does next.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Flow {
    Continue,
    /// Stop, as a caller requested.
    Stop,
    /// Stop, because all handles were dropped.
    NoHandles,
}

impl<M: StateMachine> Driver<M> {
    /// Creates the state of the thread, which the caller must start, and its handle.
    pub(crate) fn new(core: RaftCore<M>, tick: Duration, inputs_max: usize) -> (Raft, Driver<M>) {
        let (inputs, queue) = input::queue(inputs_max);
        let (status, status_receiver) = watch::channel(core.status());
        let (stopped, stopped_receiver) = watch::channel(None);
        let (roles, roles_receiver) = watch::channel(Roles::default());
        let (newest, newest_receiver) = watch::channel(Arc::default());
        let raft = Raft {
            inputs,
            status: status_receiver,
            stopped: stopped_receiver,
            roles: roles_receiver,
            newest: newest_receiver,
            replicas: Arc::default(),
            check: M::check,
            check_snapshot: M::check_snapshot,
        };
        let replicas = raft.replicas.clone();
        let driver = Driver {
            core,
            inputs: queue,
            status,
            roles,
            newest,
            replicas,
            stopped,
            tick,
            unpurged_ticks: 0,
            export: None,
        };
        (raft, driver)
    }

    /// Runs until the member stops. This is the only place that catches a panic of raft or of the state machine.
    pub(crate) fn run(mut self) {
        let result = catch_unwind(AssertUnwindSafe(|| self.run_until_stop()));
        let reason = match result {
            Ok(Ok(())) => StopReason::Requested,
            Ok(Err(reason)) => reason,
            Err(panic) => StopReason::Failed(panics::message(&*panic)),
        };

        self.core.stop();
        self.refuse_queued();
        // Before the reason is published: after that, all calls must return `Stopped`.
        drop(self.inputs);

        match &reason {
            StopReason::Requested => drop(self.core),
            StopReason::Diverged { detail } => {
                tracing::error!(
                    detail,
                    "consensus stopped: the data of this member differs from the other members' data"
                );
                drop(self.core);
            }
            StopReason::Failed(error) => {
                tracing::error!(error, "consensus stopped");
                // To close the log would sync it once more, after the disk or the state has failed, and raft-engine
                // aborts the process if that fails. The process is about to end anyway.
                std::mem::forget(self.core);
            }
        }

        // All handles may have been dropped.
        let _ = self.stopped.send(Some(reason));
    }

    fn run_until_stop(&mut self) -> Result<(), StopReason> {
        let mut next_tick = Instant::now() + self.tick;
        self.core.recover()?;
        self.process_ready()?;
        while self.run_once(&mut next_tick)? == Flow::Continue {}

        // A leader transfers its leadership first, so that the others need no election. Raft tries for one election
        // timeout.
        let mut ticks_left = self.core.membership.config.election_ticks;
        while ticks_left > 0 && self.core.transfer_before_stop() {
            let awaited_tick = next_tick;
            let flow = self.run_once(&mut next_tick)?;
            let has_ticked = next_tick != awaited_tick;
            if has_ticked {
                ticks_left -= 1;
            }
            if flow == Flow::NoHandles {
                break;
            }
        }

        // Make the log and the state durable, so that the next start replays nothing.
        self.core.node.log_mut().write_deferred()?;
        self.core.machine.checkpoint();
        match self.export.take() {
            Some(export) => self.finish_export(export),
            None => Ok(()),
        }
    }

    /// Waits for inputs or a tick, and does the work that follows.
    fn run_once(&mut self, next_tick: &mut Instant) -> Result<Flow, StopReason> {
        let flow = self.wait(*next_tick);
        let now = Instant::now();
        if now >= *next_tick {
            // A late wake-up counts as a single tick. After a stall, all missed ticks at once would look like a lost leader.
            let ticks = if self.core.node.is_in_group() { 1 } else { REPLICA_TICKS };
            *next_tick = now + self.tick * ticks;
            for _ in 0..ticks {
                self.core.tick()?;
            }

            self.unpurged_ticks += ticks;
            // A purge writes the new rows of the state, which can wait for as long as the deferred entries do.
            if self.unpurged_ticks >= PURGE_TICKS && !self.core.node.log().has_deferred() {
                self.unpurged_ticks = 0;
                self.core.check_files();
                if !self.core.node.is_in_group() {
                    let applied = self.core.machine.applied_index();
                    self.core.node.log_mut().release_applied(applied);
                }
                // A purge can rewrite the database, at a path that may belong to other data.
                if self.core.node.lost_file.is_none() {
                    self.core.machine.purge();
                }
            }
        }

        for (member, ok) in self.inputs.take_snapshot_reports() {
            self.core.snapshot_sent(member, ok);
        }
        self.process_ready()?;
        if let Some(detail) = &self.core.diverged {
            return Err(StopReason::Diverged { detail: detail.clone() });
        }
        self.run_checkpoint()?;
        Ok(flow)
    }

    /// Waits for the first input or the deadline, then handles all queued inputs.
    fn wait(&mut self, deadline: Instant) -> Flow {
        let timeout = deadline.saturating_duration_since(Instant::now());
        let first = match self.inputs.recv_timeout(timeout) {
            Ok(input) => Some(input),
            Err(RecvTimeoutError::Timeout) => None,
            Err(RecvTimeoutError::Disconnected) => return Flow::NoHandles,
        };
        let more = std::iter::from_fn(|| self.inputs.try_recv());
        let inputs: Vec<Input> = first.into_iter().chain(more).take(INPUTS_MAX).collect();
        if inputs.iter().any(Input::may_write) {
            self.core.check_files();
        }

        for input in inputs {
            match input {
                Input::Propose { command, waiter } => self.core.propose(command, waiter),
                Input::Read { waiter } => self.core.read(waiter),
                Input::Request { request, waiter } => self.core.request(request, waiter),
                Input::Step(incoming) => self.core.step(incoming),
                Input::SetSource(source) => self.core.set_source(source),
                Input::LeftGroup => self.core.left_group(),
                Input::Update { commit, waiter } => self.core.request_update(commit, waiter),
                Input::Refuse { to, id, reason } => self.core.refuse(to, id, Refusal::Invalid(reason)),
                Input::Unreachable(member) => self.core.node.unreachable(member),
                Input::SetDemoted(members) => self.core.membership.demoted_in_records = members,
                Input::Wake => {}
            }
        }
        if self.inputs.is_stopping() { Flow::Stop } else { Flow::Continue }
    }

    /// Does the work that raft has ready, and publishes the new status.
    fn process_ready(&mut self) -> Result<(), StopReason> {
        self.core.process_ready()?;
        let status = self.core.status();
        self.publish_newest(&status)?;
        publish(&self.roles, Roles::from(&status));
        publish(&self.status, status);
        Ok(())
    }

    /// Publishes the entries that were applied since the last call. So most replicas need not ask the raft thread for them.
    fn publish_newest(&mut self, status: &Status) -> Result<(), StopReason> {
        let after = self.newest.borrow().applied;
        if status.applied == after {
            return Ok(());
        }
        let has_replicas = self.replicas.load(Ordering::Relaxed) > 0;
        let log_has_entries = status.first <= after + 1;
        let update =
            if has_replicas && log_has_entries { Some(self.core.update_after(after)?) } else { None };
        let newest = SharedUpdate { after, applied: status.applied, update, frames: OnceLock::new() };
        self.newest.send_replace(Arc::new(newest));
        Ok(())
    }

    /// Starts the export thread when a checkpoint is due, and handles its result.
    fn run_checkpoint(&mut self) -> Result<(), StopReason> {
        if let Some(export) = self.export.take_if(|export| export.is_finished()) {
            self.finish_export(export)?;
        }
        if self.export.is_none()
            && self.core.node.lost_file.is_none()
            && let Some(export) = self.core.begin_checkpoint()
        {
            let thread = thread::Builder::new().name("export".to_owned()).spawn(export);
            let failed = |error| StopReason::Failed(format!("cannot start the export thread: {error}"));
            self.export = Some(thread.map_err(failed)?);
        }
        Ok(())
    }

    /// Waits for the export thread, and handles its result.
    fn finish_export(&mut self, export: ExportThread) -> Result<(), StopReason> {
        let result = export.join().unwrap_or_else(|panic| Err(panics::message(&*panic)));
        Ok(self.core.finish_checkpoint(result)?)
    }

    /// Answers the inputs that are still in the queue. Raft has not seen them.
    fn refuse_queued(&self) {
        while let Some(input) = self.inputs.try_recv() {
            match input {
                Input::Propose { waiter, .. } => answer(waiter, Err(ProposeError::Stopped)),
                Input::Read { waiter } => answer(waiter, Err(ReadError::Stopped)),
                Input::Request { waiter, .. } => answer(waiter, Err(ChangeError::Stopped)),
                Input::Step(incoming) => {
                    if let IncomingPayload::Snapshot { state, .. } = incoming.payload {
                        snapshots::remove(&state);
                    }
                }
                Input::SetSource(_)
                | Input::LeftGroup
                | Input::Update { .. }
                | Input::Refuse { .. }
                | Input::Unreachable(_)
                | Input::SetDemoted(_)
                | Input::Wake => {}
            }
        }
    }
}

/// Notifies the receivers only if the value is new.
fn publish<T: PartialEq>(sender: &watch::Sender<T>, value: T) {
    sender.send_if_modified(|published| {
        let is_new = *published != value;
        *published = value;
        is_new
    });
}

#[cfg(test)]
mod tests {
    use std::{
        sync::{
            Arc,
            atomic::{AtomicUsize, Ordering},
        },
        task::{Context, Wake, Waker},
    };

    use tempfile::TempDir;
    use tokio::sync::oneshot;

    use super::*;
    use crate::{COMMAND_BYTES_MAX, Config, message::Origin, tests::map::Map};

    /// A member without a leader whose thread does not run, and its handle. Its queue is longer than what one
    /// iteration handles.
    fn idle(folder: &TempDir) -> (Raft, Driver<Map>) {
        let config = Config::new(1, folder.path());
        let map = Map::open(folder.path());
        let core = RaftCore::start(&config, map, &[1, 2, 3], 1, Box::new(drop)).unwrap();
        Driver::new(core, config.tick, 2 * INPUTS_MAX)
    }

    #[test]
    fn input_beyond_the_limit_is_handled_in_the_next_iteration() {
        let folder = TempDir::new().unwrap();
        let (raft, mut driver) = idle(&folder);
        (0..INPUTS_MAX).for_each(|_| raft.unreachable(2));
        let (waiter, mut answer) = oneshot::channel();
        assert!(raft.inputs.try_send(Input::Propose { command: b"a=1".to_vec(), waiter }).is_ok());

        driver.wait(Instant::now());
        driver.wait(Instant::now());

        assert_eq!(answer.try_recv(), Ok(Err(ProposeError::NoLeader)));
    }

    #[derive(Default)]
    struct WakeCounter(AtomicUsize);

    impl Wake for WakeCounter {
        fn wake(self: Arc<Self>) {
            self.0.fetch_add(1, Ordering::SeqCst);
        }
    }

    #[test]
    fn stop_waits_without_polling_while_the_queue_is_full() {
        let folder = TempDir::new().unwrap();
        let (raft, mut driver) = idle(&folder);
        (0..2 * INPUTS_MAX).for_each(|_| raft.unreachable(2));
        let mut stop = Box::pin(raft.stop());
        let wakes = Arc::new(WakeCounter::default());

        let waits = stop.as_mut().poll(&mut Context::from_waker(&Waker::from(wakes.clone()))).is_pending();

        assert_eq!((waits, wakes.0.load(Ordering::SeqCst)), (true, 0), "it asks to be polled again at once");
        assert!(driver.wait(Instant::now()) == Flow::Stop);
    }

    fn member(folder: &TempDir) -> Raft {
        start(Config::new(1, folder.path()), Map::open(folder.path()))
    }

    fn start(config: Config, map: Map) -> Raft {
        crate::start(config, map, Origin::NewCluster, Box::new(drop)).unwrap()
    }

    #[tokio::test]
    async fn single_member_serves_at_once_and_after_a_restart() {
        let folder = TempDir::new().unwrap();
        let raft = member(&folder);
        assert_eq!(raft.propose(b"a=1".to_vec()).await, Ok(Vec::new()));
        assert_eq!(raft.propose(b"a=2".to_vec()).await, Ok(b"1".to_vec()));
        assert_eq!(raft.read_index().await, Ok(4));
        assert!(raft.status().is_leader());
        raft.stop().await;
        assert_eq!(raft.propose(b"a=3".to_vec()).await, Err(ProposeError::Stopped));
        assert_eq!(raft.read_index().await, Err(ReadError::Stopped));
        assert_eq!(raft.stopped().await, StopReason::Requested);

        let raft = member(&folder);
        assert_eq!(raft.propose(b"a=3".to_vec()).await, Ok(b"2".to_vec()));
    }

    #[tokio::test]
    async fn each_of_many_commands_gets_its_own_outcome() {
        let folder = TempDir::new().unwrap();
        let raft = member(&folder);
        for round in 0..5 {
            let waiting: Vec<_> = (0..200)
                .map(|key| {
                    let raft = raft.clone();
                    tokio::spawn(
                        async move { raft.propose(format!("{key}={key}-{round}").into_bytes()).await },
                    )
                })
                .collect();
            for (key, answer) in waiting.into_iter().enumerate() {
                let before = if round == 0 { String::new() } else { format!("{key}-{}", round - 1) };
                assert_eq!(answer.await.unwrap(), Ok(before.into_bytes()));
            }
        }
        // The status is published after the answers.
        let all = 2 + 5 * 200;
        let status = raft.wait_status(|status| status.applied >= all).await.unwrap();
        assert_eq!((status.applied, status.commit), (all, all));
    }

    #[tokio::test]
    async fn command_that_cannot_be_applied_is_refused_before_it_is_proposed() {
        let folder = TempDir::new().unwrap();
        let raft = member(&folder);
        let large = vec![b'='; COMMAND_BYTES_MAX + 1];
        let (size, limit) = (COMMAND_BYTES_MAX + 1, COMMAND_BYTES_MAX);
        assert_eq!(raft.propose(large).await, Err(ProposeError::TooLarge { size, limit }));
        let refused = raft.propose(b"no equals sign".to_vec()).await;
        assert!(matches!(refused, Err(ProposeError::Invalid { .. })), "{refused:?}");
        assert_eq!(raft.read_index().await, Ok(2), "neither reached the log");
    }

    #[tokio::test]
    async fn largest_allowed_command_is_accepted() {
        let folder = TempDir::new().unwrap();
        let raft = member(&folder);
        assert_eq!(raft.propose(vec![b'='; COMMAND_BYTES_MAX]).await, Ok(Vec::new()));
    }

    #[tokio::test]
    async fn failed_state_machine_stops_the_member_with_the_reason() {
        let folder = TempDir::new().unwrap();
        let config = Config::new(1, folder.path());
        let raft = start(config, Map::open(folder.path()).failing_at(4));
        assert_eq!(raft.propose(b"a=1".to_vec()).await, Ok(Vec::new()));

        assert_eq!(
            raft.propose(b"a=2".to_vec()).await,
            Err(ProposeError::Uncertain),
            "the command is in the log"
        );

        let StopReason::Failed(reason) = raft.stopped().await else { panic!("a reason") };
        assert_eq!(reason, "injected: the state's disk failed at entry 4");
        assert_eq!(raft.propose(b"a=3".to_vec()).await, Err(ProposeError::Stopped));
        assert_eq!(raft.read_index().await, Err(ReadError::Stopped));
        raft.stop().await;
    }

    #[tokio::test]
    async fn first_write_after_the_loss_of_a_log_file_is_refused() {
        let folder = TempDir::new().unwrap();
        let raft = member(&folder);
        let write = || raft.propose(b"a=1".to_vec());
        let file = folder.path().join("wal/0000000000000001.raftlog");
        let aside = folder.path().join("aside");
        write().await.unwrap();
        let backup = std::fs::read(&file).unwrap();

        std::fs::rename(&file, &aside).unwrap();
        assert_eq!(write().await, Err(ProposeError::FilesLost), "the file is missing");
        std::fs::copy(&aside, &file).unwrap();
        assert_eq!(write().await, Err(ProposeError::FilesLost), "a copy is at its path");
        assert_eq!(raft.read_index().await, Ok(3));

        std::fs::rename(&aside, &file).unwrap();
        write().await.unwrap();

        std::fs::write(&file, backup).unwrap();
        assert_eq!(write().await, Err(ProposeError::FilesLost), "the file is overwritten");
    }

    #[tokio::test]
    async fn log_is_compacted_after_an_export() {
        let folder = TempDir::new().unwrap();
        let config = Config { checkpoint_entries: 20, retained_entries: 5, ..Config::new(1, folder.path()) };
        let raft = start(config, Map::open(folder.path()));
        for turn in 0..30 {
            raft.propose(format!("a={turn}").into_bytes()).await.unwrap();
        }

        let status = raft.wait_status(|status| status.first > 2).await.unwrap();

        // Entry 22 was in the state when the checkpoint began at the latest.
        assert!(status.first >= 22 - 5, "{status:?}");
        assert_eq!(raft.propose(b"a=x".to_vec()).await, Ok(b"29".to_vec()));
        raft.stop().await;
        let raft = member(&folder);
        assert_eq!(raft.propose(b"a=y".to_vec()).await, Ok(b"x".to_vec()));
    }

    #[tokio::test]
    async fn member_removed_according_to_its_configuration_refuses_requests() {
        let folder = TempDir::new().unwrap();
        let raft = member(&folder);
        raft.propose(b"a=1".to_vec()).await.unwrap();
        raft.stop().await;
        let config = Config { removed: true, ..Config::new(1, folder.path()) };
        let raft = start(config, Map::open(folder.path()));

        assert_eq!(raft.propose(b"a=2".to_vec()).await, Err(ProposeError::Removed));
        assert_eq!(raft.read_index().await, Err(ReadError::Removed));
        assert!(raft.status().removed && raft.status().voters == [1], "the log does not contain the removal");
        raft.stop().await;
    }

    #[tokio::test]
    async fn member_stops_and_closes_its_files_when_all_handles_are_dropped() {
        let folder = TempDir::new().unwrap();
        let raft = member(&folder);
        raft.propose(b"a=1".to_vec()).await.unwrap();
        let mut stopped = raft.stopped.clone();
        drop(raft);

        stopped.wait_for(Option::is_some).await.unwrap();

        assert_eq!(member(&folder).propose(b"a=2".to_vec()).await, Ok(b"1".to_vec()));
    }
}
