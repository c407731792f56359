//! Checks that the leader has all entries that this member has committed.
//!
//! Raft relies on that, but a leader whose disk was reverted to an older image lacks some entries. The hashes of the histories would show
//! the loss only after the next write. To notice it earlier, each member makes one linearizable read with a new leader, and checks three
//! things:
//!
//! - The index of the read is not below this member's commit index. [`super::reads`] checks that.
//! - The entry at that index is not from an earlier term than the leader's. The entries of a new election can have taken the places of the
//!   lost ones.
//! - After the read, this member has each revision that others had reported before it. If later commands fail on this member's different
//!   data, it never reaches the revision at which it would compare the hashes. So a member that lags behind a reported revision reads
//!   again.

use raft::Storage as _;
use tokio::sync::oneshot::{self, error::TryRecvError};

use crate::error::ReadError;
use crate::raft_core::RaftCore;
use crate::state_machine::StateMachine;

/// The state of the check for the current leader.
pub(super) enum LeaderCheck {
    Due,
    Reading {
        /// The term of the leader when the read began.
        term: u64,
        /// The highest revision that others had reported by then, and that this member had not reached.
        awaited: Option<u64>,
        result: oneshot::Receiver<Result<u64, ReadError>>,
    },
    Passed,
}

impl<M: StateMachine> RaftCore<M> {
    /// Starts the read if it is due, and repeats one that has failed. Called about once a second.
    pub(super) fn check_leader(&mut self) {
        if let LeaderCheck::Reading { term, awaited, ref mut result } = self.leader_check {
            match result.try_recv() {
                Err(TryRecvError::Empty) => return,
                Ok(Ok(index)) => {
                    self.leader_check = LeaderCheck::Passed;
                    self.compare_term(index, term);
                    self.compare_revision(awaited);
                }
                Ok(Err(_)) | Err(TryRecvError::Closed) => self.leader_check = LeaderCheck::Due,
            }
        }

        let Some(leader) = self.membership.reachable_leader(&self.node) else { return };
        let awaited = self.divergence.awaited_revision();
        let is_due = awaited.is_some() || matches!(self.leader_check, LeaderCheck::Due);

        if is_due && !self.node.is_leader() {
            let (waiter, result) = oneshot::channel();
            self.reads.add(waiter);
            self.leader_check = LeaderCheck::Reading { term: leader.term, awaited, result };
        }
    }

    /// Stops this member if its entry at the index of the read is older than the leader's term. A leader answers a read only when it has
    /// committed an entry of its own term, so the leader has another entry there.
    fn compare_term(&mut self, index: u64, leader_term: u64) {
        if self.node.log().term(index).is_ok_and(|own_term| own_term < leader_term) {
            self.stop_diverged(format!("it has committed another entry {index} than its leader"));
        }
    }

    /// Requires this member to have the `awaited` revision now. A read ends when this member has applied all that was committed before it
    /// began.
    fn compare_revision(&mut self, awaited: Option<u64>) {
        if let Some(revision) = awaited {
            let (own_revision, _) = self.machine.history_hash();
            self.divergence.require_revision(revision, own_revision);
        }
    }

    /// Repeats the check if the leader reports a lower commit index than this member has. The report alone proves nothing, because it can
    /// be old.
    ///
    /// This covers a leader that is reverted to the same image twice. It wins the same term twice, so a learner sees no change of the
    /// leader.
    pub(super) fn suspect_leader(&mut self, member: u64, commit: u64) {
        let is_leader = self.node.leader().is_some_and(|leader| leader.id == member);
        if is_leader && commit < self.node.commit() && matches!(self.leader_check, LeaderCheck::Passed) {
            self.leader_check = LeaderCheck::Due;
        }
    }
}
