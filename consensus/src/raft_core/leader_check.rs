//! Checks that the leader has all entries that this member has committed.
//!
//! Raft relies on that, but a leader whose disk was reverted to an older image lacks some. The hashes of the histories would differ
//! only after the next write. So each member makes one linearizable read with a new leader, and [`super::reads`] compares its index.
//! The entries of a new election can take the places of the lost ones, so the term of the entry at that index is compared too.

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
        result: oneshot::Receiver<Result<u64, ReadError>>,
    },
    Passed,
}

impl<M: StateMachine> RaftCore<M> {
    /// Starts the read if it is due, and repeats one that has failed. Called about once a second.
    pub(super) fn check_leader(&mut self) {
        if let LeaderCheck::Reading { term, result } = &mut self.leader_check {
            let term = *term;
            match result.try_recv() {
                Err(TryRecvError::Empty) => return,
                Ok(Ok(index)) => self.compare_term(index, term),
                Ok(Err(_)) | Err(TryRecvError::Closed) => self.leader_check = LeaderCheck::Due,
            }
        }

        let Some(leader) = self.membership.reachable_leader(&self.node) else { return };
        if !self.node.is_leader() && matches!(self.leader_check, LeaderCheck::Due) {
            let (waiter, result) = oneshot::channel();
            self.reads.add(waiter);
            self.leader_check = LeaderCheck::Reading { term: leader.term, result };
        }
    }

    /// A leader answers a read only when it has committed an entry of its own term, so the entry at the index cannot be older.
    fn compare_term(&mut self, index: u64, leader_term: u64) {
        self.leader_check = LeaderCheck::Passed;

        if self.node.log().term(index).is_ok_and(|own_term| own_term < leader_term) {
            self.stop_diverged(format!("it has committed another entry {index} than its leader"));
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
