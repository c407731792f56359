//! Checks that the leader has all entries that this member has committed.
//!
//! Raft relies on that, but a leader whose disk was reverted to an older image lacks some. The hashes of the histories would differ
//! only after the next write. So each member makes one linearizable read with a new leader, and [`super::reads`] compares its index.
//! The entries of a new election can take the places of the lost ones, so the term of the entry at that index is compared too.
//!
//! If even the terms are equal, later commands may fail on this member's data, so that it never reaches the revision at which it would
//! compare the hashes. So a member that lags behind a reported revision also reads, and must have that revision afterwards.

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

    /// A leader answers a read only when it has committed an entry of its own term, so the entry at the index cannot be older.
    fn compare_term(&mut self, index: u64, leader_term: u64) {
        if self.node.log().term(index).is_ok_and(|own_term| own_term < leader_term) {
            self.stop_diverged(format!("it has committed another entry {index} than its leader"));
        }
    }

    /// A read ends when this member has applied all that was committed before it began.
    fn compare_revision(&mut self, awaited: Option<u64>) {
        if let Some(revision) = awaited {
            let (own_revision, _) = self.machine.history_hash();
            self.divergence.require_revision(revision, own_revision);
        }
    }

    /// A leader that is reverted to the same image twice wins the same term twice, so a learner sees no change of the leader.
    /// A low commit index in its status is only a reason for another check, because the status can be old.
    pub(super) fn suspect_leader(&mut self, member: u64, commit: u64) {
        let is_leader = self.node.leader().is_some_and(|leader| leader.id == member);
        if is_leader && commit < self.node.commit() && matches!(self.leader_check, LeaderCheck::Passed) {
            self.leader_check = LeaderCheck::Due;
        }
    }
}
