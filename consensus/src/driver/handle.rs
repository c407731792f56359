//! [`Raft`], the handle with which the rest of the process uses consensus.

use std::{
    collections::BTreeSet,
    path::Path,
    sync::{Arc, atomic::AtomicU32},
    time::Duration,
};

use tokio::{
    sync::{oneshot, watch},
    time::sleep,
};

use crate::{
    config::COMMAND_BYTES_MAX,
    driver::input::{EnqueueError, Input, InputSender, QueueFull},
    error::{ChangeError, ProposeError, ReadError, StopReason},
    message::{Incoming, IncomingPayload, LeaderRequest, MemberChange, ReplicaUpdate, SharedUpdate},
    status::{Roles, Status},
};

/// Wait before the next attempt to add an input to a full queue.
const QUEUE_FULL_PAUSE: Duration = Duration::from_millis(20);

/// A handle of this member. Clones are cheap. When the last clone is dropped, the member stops.
#[derive(Clone)]
pub struct Raft {
    pub(crate) inputs: InputSender,
    pub(crate) status: watch::Receiver<Status>,
    pub(crate) stopped: watch::Receiver<Option<StopReason>>,
    pub(crate) roles: watch::Receiver<Roles>,
    /// The entries that this member has applied last, for its replicas.
    pub(crate) newest: watch::Receiver<Arc<SharedUpdate>>,
    /// The number of replicas that follow this member.
    pub(crate) replicas: Arc<AtomicU32>,
    /// Checks that the state machine can apply a command.
    pub(crate) check: fn(&[u8]) -> Result<(), String>,
    /// Verifies a received snapshot file, and returns its applied index.
    pub(crate) check_snapshot: fn(&Path) -> Result<u64, String>,
}

impl Raft {
    /// Proposes a command, waits until this member has applied it, and returns the outcome. A follower forwards the
    /// command to the leader.
    ///
    /// To drop the future does not cancel the command. It may still take effect.
    pub async fn propose(&self, command: Vec<u8>) -> Result<Vec<u8>, ProposeError> {
        if command.len() > COMMAND_BYTES_MAX {
            return Err(ProposeError::TooLarge { size: command.len(), limit: COMMAND_BYTES_MAX });
        }
        (self.check)(&command).map_err(|reason| ProposeError::Invalid { reason })?;
        let errors = [ProposeError::Busy, ProposeError::Stopped, ProposeError::Uncertain];
        self.request(|waiter| Input::Propose { command, waiter }, errors).await
    }

    /// Waits until this member's state can serve a linearizable read. Returns the last applied entry.
    pub async fn read_index(&self) -> Result<u64, ReadError> {
        // A read changes nothing, so it has no uncertain outcome if the member stops before it answers.
        let errors = [ReadError::Busy, ReadError::Stopped, ReadError::Stopped];
        self.request(|waiter| Input::Read { waiter }, errors).await
    }

    /// Changes the members, and waits until the change is in force and in this member's status. Works on every
    /// member. A change that is already in force is not an error.
    pub async fn change_members(&self, change: MemberChange) -> Result<(), ChangeError> {
        self.request_from_leader(LeaderRequest::Change(change)).await?;
        self.wait_for_status_of(change).await;
        Ok(())
    }

    /// Transfers the leadership, and returns the new leader. Without a member in `to`, the leader chooses. Works on
    /// every member.
    pub async fn transfer_leadership(&self, to: Option<u64>) -> Result<u64, ChangeError> {
        self.request_from_leader(LeaderRequest::Transfer(to)).await?.ok_or(ChangeError::NoLeader)
    }

    /// Returns the leader when the request is finished.
    async fn request_from_leader(&self, request: LeaderRequest) -> Result<Option<u64>, ChangeError> {
        let errors = [ChangeError::Busy, ChangeError::Stopped, ChangeError::Uncertain];
        self.request(|waiter| Input::Request { request, waiter }, errors).await
    }

    /// Sends a request to the raft thread, and waits for the answer. The errors are for a full queue, for a member that
    /// has stopped, and for a member that stops before it answers.
    async fn request<T, E>(
        &self,
        input: impl FnOnce(oneshot::Sender<Result<T, E>>) -> Input,
        [full, stopped, unanswered]: [E; 3],
    ) -> Result<T, E> {
        let (waiter, answer) = oneshot::channel();
        match self.inputs.try_send(input(waiter)) {
            Ok(()) => answer.await.unwrap_or(Err(unanswered)),
            Err(EnqueueError::Full) => Err(full),
            Err(EnqueueError::Stopped) => Err(stopped),
        }
    }

    /// Waits until the status shows a finished change. The answer arrives before the status, and a change that was in
    /// force on the leader already may not be applied here yet.
    ///
    /// Another caller may reverse the change at the same time. So the wait also ends when this member has applied
    /// everything that was committed when it began.
    async fn wait_for_status_of(&self, change: MemberChange) {
        if self.status.borrow().shows(change) {
            return;
        }
        // Without an index there is no leader, or this member has stopped.
        let Ok(index) = self.read_index().await else { return };
        self.wait_status(|status| status.shows(change) || status.applied >= index).await;
    }

    /// Names the learners that an operator demoted, in place of those from the last call. They are not promoted
    /// automatically.
    ///
    /// The log has a demotion only until it is compacted. So a caller that stores demotions for longer must call this
    /// after every start.
    pub fn set_demoted(&self, members: BTreeSet<u64>) -> Result<(), QueueFull> {
        self.send(Input::SetDemoted(members))
    }

    /// Handles a message from another member. Never blocks. A command that cannot be applied is refused.
    pub(crate) fn step(&self, incoming: Incoming) -> Result<(), QueueFull> {
        if let IncomingPayload::Propose { id, command } = &incoming.payload
            && let Err(reason) = self.check_forwarded(command)
        {
            return self.send(Input::Refuse { to: incoming.from, id: *id, reason });
        }
        self.send(Input::Step(incoming))
    }

    fn check_forwarded(&self, command: &[u8]) -> Result<(), String> {
        if command.len() > COMMAND_BYTES_MAX {
            return Err(format!("command is {} bytes, the limit is {COMMAND_BYTES_MAX}", command.len()));
        }
        (self.check)(command)
    }

    fn send(&self, input: Input) -> Result<(), QueueFull> {
        match self.inputs.try_send(input) {
            // A message to a stopped member is lost, like a message in the network. This is not an error.
            Ok(()) | Err(EnqueueError::Stopped) => Ok(()),
            Err(EnqueueError::Full) => Err(QueueFull),
        }
    }

    /// Calls `send` until the queue has room. For inputs that must not be lost.
    pub(crate) async fn until_queued(&self, send: impl Fn(&Raft) -> Result<(), QueueFull>) {
        while send(self).is_err() {
            sleep(QUEUE_FULL_PAUSE).await;
        }
    }

    /// Sets the member that this node follows while it is a replica, or `None` if the connection to it has ended.
    pub(crate) fn set_source(&self, source: Option<u64>) -> Result<(), QueueFull> {
        self.send(Input::SetSource(source))
    }

    /// Tells raft that the leader rejects this node as a member of the raft group, so that it continues as a replica.
    pub(crate) fn left_group(&self) -> Result<(), QueueFull> {
        self.send(Input::LeftGroup)
    }

    /// Returns the next update for a replica that has the committed entries up to `commit`. `None` if this member is busy or has stopped.
    pub(crate) async fn update_after(&self, commit: u64) -> Option<ReplicaUpdate> {
        let (waiter, update) = oneshot::channel();
        self.send(Input::Update { commit, waiter }).ok()?;
        update.await.ok()
    }

    /// Reports that messages to a member were lost. Never blocks.
    pub(crate) fn unreachable(&self, member: u64) {
        // If the report is lost, raft detects the loss itself, a little later.
        let _ = self.send(Input::Unreachable(member));
    }

    /// Reports whether a snapshot reached its member. Never blocks, and the report is never lost.
    pub(crate) fn snapshot_sent(&self, member: u64, ok: bool) {
        self.inputs.snapshot_sent(member, ok);
    }

    /// Returns the latest status.
    pub fn status(&self) -> Status {
        self.status.borrow().clone()
    }

    /// The leader and the members, for tasks that wait for changes of them.
    pub fn roles(&self) -> watch::Receiver<Roles> {
        self.roles.clone()
    }

    /// Waits until this member leads; forever if it stops before. Tasks of the leader need no timer on other nodes.
    pub async fn until_leader(&self) {
        let id = self.status.borrow().node_id;
        self.until(|roles| roles.leader == Some(id)).await;
    }

    /// Waits until this member is a voter or a learner; forever if it stops before.
    pub async fn until_in_group(&self) {
        self.until(|roles| !roles.is_replica).await;
    }

    async fn until(&self, condition: impl FnMut(&Roles) -> bool) {
        if self.roles().wait_for(condition).await.is_err() {
            std::future::pending::<()>().await;
        }
    }

    /// Waits until the status satisfies a condition. Returns `None` if the member stops before. This checks the
    /// condition after every applied entry, so use it only for short waits, and otherwise [`Raft::roles`].
    pub async fn wait_status(&self, condition: impl FnMut(&Status) -> bool) -> Option<Status> {
        let mut status = self.status.clone();
        status.wait_for(condition).await.ok().map(|status| status.clone())
    }

    /// Waits until the member has stopped, and returns the reason. After that all calls return `Stopped`. Unless the
    /// stop was requested, the process must end too.
    pub async fn stopped(&self) -> StopReason {
        let mut stopped = self.stopped.clone();
        match stopped.wait_for(Option::is_some).await {
            Ok(reason) => reason.clone().unwrap_or(StopReason::Requested),
            Err(_) => StopReason::Failed("the raft thread ended without a reason".to_owned()),
        }
    }

    /// Stops the member. A leader first transfers its leadership, for at most one election timeout. Then all callers
    /// are answered, and the state is made durable, so that the next start is fast.
    pub async fn stop(&self) {
        self.inputs.stop();
        self.stopped().await;
    }
}
