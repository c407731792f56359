//! The inputs of the raft thread, and the limited queue in which they wait.

use std::{
    collections::{BTreeMap, BTreeSet},
    sync::{
        Arc, Mutex,
        atomic::{AtomicBool, AtomicUsize, Ordering},
        mpsc::{self, Receiver, RecvTimeoutError, SyncSender, TrySendError},
    },
    time::Duration,
};

use raft::eraftpb::MessageType;

use crate::{
    membership::requests::RequestWaiter,
    message::{Incoming, IncomingPayload, LeaderRequest, ProposalId},
    panics::lock,
    raft_core::{proposals::ProposalWaiter, reads::ReadWaiter, replicas::UpdateWaiter},
};

/// Limit of queued inputs. Further ones are refused with `Busy`.
pub(crate) const INPUTS_MAX: usize = 8_192;

/// Limit for the bytes of queued commands and messages. The thread takes all inputs at once, so the queue is full only
/// if the disk stalls.
pub(crate) const INPUT_BYTES_MAX: usize = 64 * 1_024 * 1_024;

/// An input of the raft thread.
pub(crate) enum Input {
    /// Propose a command.
    Propose { command: Vec<u8>, waiter: ProposalWaiter },
    /// Find the index for a linearizable read.
    Read { waiter: ReadWaiter },
    /// Change the members or the leader.
    Request { request: LeaderRequest, waiter: RequestWaiter },
    /// A message from another member.
    Step(Incoming),
    /// Follow this member while this node is a replica. `None`: the connection to it has ended.
    SetSource(Option<u64>),
    /// The leader rejects this node as a member of the raft group.
    LeftGroup,
    /// A replica that has the committed entries up to this one needs an update.
    Update { commit: u64, waiter: UpdateWaiter },
    /// Refuse a command that another member forwarded.
    Refuse { to: u64, id: ProposalId, reason: String },
    /// Messages to this member were lost.
    Unreachable(u64),
    /// Learners that an operator demoted.
    SetDemoted(BTreeSet<u64>),
    /// Check the signals that do not wait in the queue.
    Wake,
}

impl Input {
    /// Whether this input can add an entry or a vote to the log. Heartbeats and reads cannot.
    pub(super) fn may_write(&self) -> bool {
        match self {
            Input::Propose { .. } | Input::Request { .. } => true,
            Input::Step(Incoming { payload: IncomingPayload::Message(message), .. }) => {
                match message.msg_type {
                    MessageType::MsgAppend => !message.entries.is_empty(),
                    kind => kind == MessageType::MsgRequestVote,
                }
            }
            Input::Step(Incoming { payload, .. }) => {
                matches!(payload, IncomingPayload::Propose { .. } | IncomingPayload::Request { .. })
            }
            _ => false,
        }
    }

    fn bytes(&self) -> usize {
        match self {
            Input::Propose { command, .. } => command.len(),
            Input::Step(Incoming { payload, .. }) => payload.bytes(),
            _ => 0,
        }
    }
}

/// The queue is full. The caller can try again later.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
#[error("too many requests wait on this member")]
pub struct QueueFull;

/// Why an input was not queued.
pub(crate) enum EnqueueError {
    Full,
    /// The thread has ended.
    Stopped,
}

/// The sending side of the queue.
#[derive(Clone)]
pub(crate) struct InputSender {
    /// The channel allocates all of its slots at once, so they must be small.
    queue: SyncSender<Box<Input>>,
    shared: Arc<Shared>,
}

/// The receiving side of the queue.
pub(crate) struct InputReceiver {
    queue: Receiver<Box<Input>>,
    shared: Arc<Shared>,
}

/// The size of the queue, and signals that must arrive even if it is full.
#[derive(Default)]
struct Shared {
    bytes: AtomicUsize,
    stop: AtomicBool,
    /// Whether each snapshot reached its member.
    snapshot_reports: Mutex<BTreeMap<u64, bool>>,
}

/// Creates a queue for `inputs_max` inputs.
pub(crate) fn queue(inputs_max: usize) -> (InputSender, InputReceiver) {
    let (sender, receiver) = mpsc::sync_channel(inputs_max);
    let shared = Arc::<Shared>::default();
    (InputSender { queue: sender, shared: shared.clone() }, InputReceiver { queue: receiver, shared })
}

impl InputSender {
    pub(crate) fn try_send(&self, input: Input) -> Result<(), EnqueueError> {
        let bytes = input.bytes();
        // The last input may exceed the limit. Otherwise an empty queue could refuse a large input.
        if bytes > 0 && self.shared.bytes.load(Ordering::Relaxed) >= INPUT_BYTES_MAX {
            return Err(EnqueueError::Full);
        }
        self.shared.bytes.fetch_add(bytes, Ordering::Relaxed);
        self.queue.try_send(Box::new(input)).map_err(|error| {
            self.shared.bytes.fetch_sub(bytes, Ordering::Relaxed);
            match error {
                TrySendError::Full(_) => EnqueueError::Full,
                TrySendError::Disconnected(_) => EnqueueError::Stopped,
            }
        })
    }

    /// Asks the thread to stop. Never blocks.
    pub(crate) fn stop(&self) {
        self.shared.stop.store(true, Ordering::Release);
        // A full queue wakes the thread as well, and a closed queue has no thread.
        let _ = self.try_send(Input::Wake);
    }

    /// Reports whether a snapshot reached its member. Never blocks. The thread sees it within a tick.
    pub(crate) fn snapshot_sent(&self, member: u64, ok: bool) {
        lock(&self.shared.snapshot_reports).insert(member, ok);
    }
}

impl InputReceiver {
    pub(crate) fn recv_timeout(&self, timeout: Duration) -> Result<Input, RecvTimeoutError> {
        self.queue.recv_timeout(timeout).map(|input| *input).inspect(|input| self.count_removed(input))
    }

    pub(crate) fn try_recv(&self) -> Option<Input> {
        self.queue.try_recv().ok().map(|input| *input).inspect(|input| self.count_removed(input))
    }

    /// Whether the thread was asked to stop.
    pub(crate) fn is_stopping(&self) -> bool {
        self.shared.stop.load(Ordering::Acquire)
    }

    /// Returns which snapshots have reached their members, or failed, since the last call.
    pub(crate) fn take_snapshot_reports(&self) -> BTreeMap<u64, bool> {
        std::mem::take(&mut *lock(&self.shared.snapshot_reports))
    }

    fn count_removed(&self, input: &Input) {
        self.shared.bytes.fetch_sub(input.bytes(), Ordering::Relaxed);
    }
}

#[cfg(test)]
mod tests {
    use raft::eraftpb::{Entry, Message};
    use tokio::sync::oneshot;

    use super::*;
    use crate::{COMMAND_BYTES_MAX, message::IncomingPayload};

    fn propose(bytes: usize) -> Input {
        Input::Propose { command: vec![0; bytes], waiter: oneshot::channel().0 }
    }

    #[test]
    fn bytes_of_queued_inputs_are_limited() {
        let (sender, receiver) = queue(INPUTS_MAX);
        let fit = INPUT_BYTES_MAX.div_ceil(COMMAND_BYTES_MAX);
        for _ in 0..fit {
            assert!(sender.try_send(propose(COMMAND_BYTES_MAX)).is_ok());
        }
        assert!(matches!(sender.try_send(propose(1)), Err(EnqueueError::Full)));
        assert!(sender.try_send(Input::Unreachable(2)).is_ok(), "an input without bytes is accepted");

        while receiver.try_recv().is_some() {}
        assert_eq!(sender.shared.bytes.load(Ordering::Relaxed), 0);
        assert!(sender.try_send(propose(1)).is_ok());
    }

    #[test]
    fn empty_entries_count_with_their_memory() {
        let (sender, receiver) = queue(INPUTS_MAX);
        let append = || {
            let mut message = Message::default();
            message.set_entries(vec![Entry::default(); 10_000].into());
            Input::Step(Incoming { from: 2, payload: IncomingPayload::Message(message) })
        };
        let queued = (0..INPUTS_MAX).take_while(|_| sender.try_send(append()).is_ok()).count();
        let memory = queued * 10_000 * size_of::<Entry>();
        assert!(memory < INPUT_BYTES_MAX + INPUT_BYTES_MAX / 4, "{queued} appends of 10,000 entries each");
        while receiver.try_recv().is_some() {}
        assert_eq!(sender.shared.bytes.load(Ordering::Relaxed), 0);
    }

    #[test]
    fn inputs_are_limited_and_refused_after_the_thread_has_ended() {
        let (sender, receiver) = queue(INPUTS_MAX);
        for _ in 0..INPUTS_MAX {
            assert!(sender.try_send(Input::Unreachable(2)).is_ok());
        }
        assert!(matches!(sender.try_send(propose(9)), Err(EnqueueError::Full)));
        assert_eq!(sender.shared.bytes.load(Ordering::Relaxed), 0, "a refused input does not count");
        drop(receiver);
        assert!(matches!(sender.try_send(propose(9)), Err(EnqueueError::Stopped)));
    }
}
