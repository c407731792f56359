//! Commands that were proposed, and the callers that wait for their outcomes.
//!
//! A caller is answered once: with the outcome, when this member applies the command, or with `Uncertain`, when the
//! leader changes before that.

use std::collections::{HashMap, VecDeque};

use tokio::sync::oneshot;

use crate::{
    error::ProposeError,
    membership::requests::answer,
    message::{LeaderTerm, ProposalId},
};

/// Limit of waiting commands. A command behind so many others would be answered after its client's timeout.
pub(crate) const PROPOSALS_MAX: usize = 4_096;

/// Time limit for a command that was forwarded to the leader: 3 seconds, which is longer than a write to a slow disk and
/// shorter than a client's timeout.
pub(crate) const FORWARD_TIMEOUT_TICKS: u64 = 30;

/// Receives the outcome of a command.
pub(crate) type ProposalWaiter = oneshot::Sender<Result<Vec<u8>, ProposeError>>;

/// The commands that this member has proposed and not yet applied, at most `PROPOSALS_MAX`.
pub(crate) struct Proposals {
    next: ProposalId,
    waiting: HashMap<ProposalId, Waiting>,
    /// Commands that were forwarded to another member, with the tick at which they time out, in that order.
    forwarded: VecDeque<(u64, ProposalId)>,
    tick: u64,
}

struct Waiting {
    waiter: ProposalWaiter,
    /// The leader that received the command.
    leader: LeaderTerm,
}

impl Proposals {
    pub(crate) fn new(node: u64, incarnation: u64) -> Proposals {
        let next = ProposalId::first(node, incarnation);
        Proposals { next, waiting: HashMap::new(), forwarded: VecDeque::new(), tick: 0 }
    }

    /// Adds a command that goes to `leader`, and returns its id. If too many wait already, it answers `Busy` instead.
    pub(crate) fn add(&mut self, waiter: ProposalWaiter, leader: LeaderTerm) -> Option<ProposalId> {
        if self.waiting.len() == PROPOSALS_MAX {
            answer(waiter, Err(ProposeError::Busy));
            return None;
        }
        let id = self.new_id();
        self.waiting.insert(id, Waiting { waiter, leader });
        if leader.id != id.node {
            self.forwarded.push_back((self.tick + FORWARD_TIMEOUT_TICKS, id));
        }
        Some(id)
    }

    /// Returns an unused id, also for requests that are not commands.
    pub(crate) fn new_id(&mut self) -> ProposalId {
        self.next.take_next()
    }

    /// Answers `Uncertain` for forwarded commands that timed out: they may be lost, or they may still commit.
    pub(crate) fn tick(&mut self) {
        self.tick += 1;
        while let Some((timeout, id)) = self.forwarded.front().copied()
            && timeout <= self.tick
        {
            self.forwarded.pop_front();
            self.answer(id, Err(ProposeError::Uncertain));
        }
    }

    pub(crate) fn is_empty(&self) -> bool {
        self.waiting.is_empty()
    }

    /// Answers `Uncertain` for all commands that went to a leader other than `now`.
    pub(crate) fn leader_changed(&mut self, now: Option<LeaderTerm>) {
        for (_, waiting) in self.waiting.extract_if(|_, waiting| Some(waiting.leader) != now) {
            answer(waiting.waiter, Err(ProposeError::Uncertain));
        }
    }

    /// Answers a command, if a caller of this member waits for it.
    pub(crate) fn answer(&mut self, id: ProposalId, result: Result<Vec<u8>, ProposeError>) {
        if let Some(Waiting { waiter, .. }) = self.waiting.remove(&id) {
            answer(waiter, result);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// This member as the leader, and later another one.
    const LOCAL: LeaderTerm = LeaderTerm { id: 1, term: 5 };
    const REMOTE: LeaderTerm = LeaderTerm { id: 2, term: 6 };

    #[test]
    fn command_from_before_a_restart_answers_no_caller() {
        let (waiter, mut answer) = oneshot::channel();
        let before = Proposals::new(1, 7).add(oneshot::channel().0, LOCAL).unwrap();
        let mut proposals = Proposals::new(1, 8);
        proposals.add(waiter, LOCAL);

        proposals.answer(before, Ok(b"stale".to_vec()));

        assert!(answer.try_recv().is_err(), "no answer");
    }

    #[test]
    fn caller_is_answered_once() {
        let (waiter, mut answer) = oneshot::channel();
        let mut proposals = Proposals::new(1, 1);
        let id = proposals.add(waiter, LOCAL).unwrap();

        proposals.answer(id, Ok(b"done".to_vec()));
        proposals.leader_changed(None);

        assert_eq!(answer.try_recv().unwrap(), Ok(b"done".to_vec()));
    }

    #[test]
    fn command_beyond_the_limit_is_answered_busy() {
        let mut proposals = Proposals::new(1, 1);
        let waiting: Vec<_> = (0..PROPOSALS_MAX)
            .map(|_| {
                let (waiter, answer) = oneshot::channel();
                proposals.add(waiter, LOCAL).unwrap();
                answer
            })
            .collect();
        let (waiter, mut refused) = oneshot::channel();

        assert_eq!(proposals.add(waiter, LOCAL), None);

        assert_eq!(refused.try_recv().unwrap(), Err(ProposeError::Busy));
        proposals.leader_changed(None);
        for mut answer in waiting {
            assert_eq!(answer.try_recv().unwrap(), Err(ProposeError::Uncertain));
        }
    }

    #[test]
    fn id_is_the_same_after_encoding_and_decoding() {
        let mut proposals = Proposals::new(3, u64::MAX);
        proposals.add(oneshot::channel().0, LOCAL);
        let id = proposals.add(oneshot::channel().0, LOCAL).unwrap();

        assert_eq!(ProposalId::from_bytes(&id.to_bytes()), Some(id));
        assert_eq!(ProposalId::from_bytes(b""), None);
        assert_eq!(ProposalId::from_bytes(&[0; 25]), None);
    }

    #[test]
    fn only_commands_sent_to_an_earlier_leader_are_uncertain() {
        let mut proposals = Proposals::new(1, 1);
        let [mut earlier, mut later] = [LOCAL, REMOTE].map(|leader| {
            let (waiter, answer) = oneshot::channel();
            proposals.add(waiter, leader).unwrap();
            answer
        });

        proposals.leader_changed(Some(REMOTE));

        assert_eq!(earlier.try_recv().unwrap(), Err(ProposeError::Uncertain));
        assert!(later.try_recv().is_err(), "its leader has not changed");
    }

    #[test]
    fn only_forwarded_commands_time_out() {
        let mut proposals = Proposals::new(1, 1);
        let [mut local, mut forwarded] = [LOCAL, REMOTE].map(|leader| {
            let (waiter, answer) = oneshot::channel();
            proposals.add(waiter, leader).unwrap();
            answer
        });

        (1..FORWARD_TIMEOUT_TICKS).for_each(|_| proposals.tick());
        assert!(forwarded.try_recv().is_err());
        proposals.tick();

        assert_eq!(forwarded.try_recv().unwrap(), Err(ProposeError::Uncertain));
        assert!(local.try_recv().is_err(), "this member is the leader, so its own log has the outcome");
        assert!(proposals.forwarded.is_empty());
    }
}
