//! Serves the replicas that follow this member.
//!
//! A replica is a node outside of the raft group. It receives the committed entries from this member, and sends its
//! commands, reads and requests to it, which this member forwards to the leader.
//!
//! The raft messages for replicas name no sender and no receiver: raft needs no answer to them, and the same entries go to
//! many replicas.

use raft::eraftpb::{Entry, Message, MessageType};
use raft::{GetEntriesContext, Storage as _};
use tokio::sync::oneshot;
use tokio::sync::oneshot::error::TryRecvError;

use crate::error::{ReadError, WalError};
use crate::log::has_member;
use crate::message::{DataVersion, GroupStatus, Outgoing, Payload, ReplicaUpdate};
use crate::raft_core::RaftCore;
use crate::raft_core::reads::READS_MAX;
use crate::state_machine::StateMachine;

/// Limit for the entries in one update, unless a single entry is larger. A slow link then transfers other messages
/// between two updates.
const UPDATE_BYTES_MAX: u64 = 64 * 1_024;

/// Reads of replicas for which the index is not known yet.
#[derive(Default)]
pub(crate) struct ReplicaReads(Vec<ReplicaRead>);

struct ReplicaRead {
    replica: u64,
    /// Identifies the read. The answer contains it.
    context: Entry,
    index: oneshot::Receiver<Result<u64, ReadError>>,
}

/// Receives what a replica needs next.
pub(crate) type UpdateWaiter = oneshot::Sender<ReplicaUpdate>;

impl<M: StateMachine> RaftCore<M> {
    /// A replica that has the committed entries up to `commit` needs an update.
    pub(crate) fn request_update(&mut self, commit: u64, waiter: UpdateWaiter) {
        self.update_requests.push((commit, waiter));
    }

    /// Answers the requests for updates. Most replicas need the same one.
    pub(super) fn answer_update_requests(&mut self) -> Result<(), WalError> {
        let mut latest: Option<(u64, ReplicaUpdate)> = None;
        for (commit, waiter) in std::mem::take(&mut self.update_requests) {
            let update = match latest {
                Some((latest_commit, update)) if latest_commit == commit => update,
                _ => self.update_after(commit)?,
            };
            latest = Some((commit, update.clone()));
            // The connection may have ended.
            let _ = waiter.send(update);
        }
        Ok(())
    }

    /// Returns the next update for a replica that has the committed entries up to `commit`.
    pub(crate) fn update_after(&mut self, commit: u64) -> Result<ReplicaUpdate, WalError> {
        let applied = self.machine.applied_index();
        let message = if applied <= commit {
            None
        } else if commit + 1 < self.node.log().first() {
            self.snapshot_update()?
        } else {
            Some(self.append_after(commit, applied)?)
        };
        let last = message.as_ref().map_or(commit, |(last, _)| *last);
        Ok(ReplicaUpdate { group: self.group_status(), log: message.map(|(_, payload)| payload), last })
    }

    /// Builds an append with the entries after `commit`, and returns the index of its last entry with it. It contains only applied entries,
    /// so a replica is never ahead of this member.
    fn append_after(&self, commit: u64, applied: u64) -> Result<(u64, Payload), WalError> {
        let log = self.node.log();
        let unreadable = |error: raft::Error| log.unreadable(error);
        let can_async = false;
        let context = GetEntriesContext::empty(can_async);
        let entries = log.entries(commit + 1, applied + 1, UPDATE_BYTES_MAX, context).map_err(unreadable)?;
        let last = commit + entries.len() as u64;
        let message = Message {
            msg_type: MessageType::MsgAppend,
            term: self.node.term(),
            index: commit,
            log_term: log.term(commit).map_err(unreadable)?,
            commit: last,
            entries: entries.into(),
            ..Message::default()
        };
        Ok((last, Payload::Message(message)))
    }

    /// Returns a snapshot, with the index of its last entry. Replicas that need one at about the same time get the same.
    fn snapshot_update(&mut self) -> Result<Option<(u64, Payload)>, WalError> {
        if self.node.log().offered_snapshot().is_none() {
            let any_index = 0;
            self.offer_snapshot(any_index)?;
        }
        let Some(snapshot) = self.node.log().offered_snapshot().cloned() else { return Ok(None) };
        let last = snapshot.get_metadata().index;
        let Some(state) = self.snapshots.offered(last) else { return Ok(None) };
        let message = Message {
            msg_type: MessageType::MsgSnapshot,
            term: self.node.term(),
            snapshot: Some(snapshot).into(),
            ..Message::default()
        };
        Ok(Some((last, Payload::Snapshot { message, state })))
    }

    fn group_status(&self) -> GroupStatus {
        let own_id = self.membership.config.node_id;
        let data = |id: u64| {
            if id == own_id {
                let (revision, history_hash) = self.machine.history_hash();
                return Some(DataVersion { revision, history_hash });
            }
            let reported = self.membership.peers.get(id)?.reported?;
            (!reported.diverged).then_some(reported.data())
        };
        let voters = self.node.log().conf_state().voters.iter();
        GroupStatus {
            leader: self.membership.reachable_leader(&self.node),
            voters: voters.filter_map(|id| Some((*id, data(*id)?))).collect(),
        }
    }

    /// Whether a message is the request of a replica for the index of a read. Raft answers only members of its group.
    pub(super) fn is_read_of_replica(&self, from: u64, message: &Message) -> bool {
        message.msg_type == MessageType::MsgReadIndex && !has_member(self.node.log().conf_state(), from)
    }

    /// A replica requests the index of a linearizable read.
    pub(super) fn read_for(&mut self, replica: u64, mut request: Message) {
        let Some(context) = request.take_entries().into_iter().next() else { return };

        // Beyond the limit, the read is dropped, and the replica repeats it.
        if self.replica_reads.0.len() < READS_MAX {
            let (waiter, index) = oneshot::channel();
            self.reads.add(waiter);
            self.replica_reads.0.push(ReplicaRead { replica, context, index });
        }
    }

    /// Answers the reads of replicas whose index is known now.
    pub(super) fn answer_replica_reads(&mut self) {
        let term = self.node.term();
        // Only the reads that still wait stay in the list.
        self.replica_reads.0.retain_mut(|read| match read.index.try_recv() {
            Err(TryRecvError::Empty) => true,
            Ok(Ok(index)) => {
                let message = Message {
                    msg_type: MessageType::MsgReadIndexResp,
                    term,
                    index,
                    entries: vec![std::mem::take(&mut read.context)].into(),
                    ..Message::default()
                };
                self.outbox.push(Outgoing { to: read.replica, payload: Payload::Message(message) });
                false
            }

            // A failed read gets no answer. The replica repeats it.
            Ok(Err(_)) | Err(TryRecvError::Closed) => false,
        });
    }

    /// The leader to which this member must forward a request of the node `from`. Only the requests of replicas are forwarded, because two
    /// members that each take the other for the leader would forward a request for ever.
    pub(super) fn forwards_to(&self, from: u64) -> Option<u64> {
        if self.node.is_leader() || has_member(self.node.log().conf_state(), from) {
            return None;
        }
        self.membership.reachable_leader(&self.node).map(|leader| leader.id)
    }
}
