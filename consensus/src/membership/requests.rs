//! Requests of local callers to change the members or the leader.
//!
//! A request goes to the current leader. If the leader changes or was busy, the request is sent again with the same id.
//! This is safe, because a leader does not repeat a change that is already in force. A change is finished when this
//! member has applied it.

use tokio::sync::oneshot;

use crate::{
    error::ChangeError,
    message::{LeaderRequest, LeaderTerm, ProposalId, Refusal},
};

/// Limit of waiting requests. Members do not change often.
const REQUESTS_MAX: usize = 64;

/// Time limit for a change of the members.
const CHANGE_TIMEOUT_TICKS: u32 = 100;

/// Time limit for a change of the leader. Raft aborts a transfer after an election timeout.
const TRANSFER_TIMEOUT_TICKS: u32 = 30;

/// Time between two attempts if the leader was busy.
const RETRY_TICKS: u32 = 3;

/// Receives the current leader when a request is finished.
pub(crate) type RequestWaiter = oneshot::Sender<Result<Option<u64>, ChangeError>>;

/// The waiting requests, at most `REQUESTS_MAX`.
#[derive(Default)]
pub(crate) struct Requests {
    waiting: Vec<WaitingRequest>,
}

struct WaitingRequest {
    id: ProposalId,
    request: LeaderRequest,
    waiter: RequestWaiter,
    /// The leader that received the request first.
    first_leader: Option<u64>,
    /// Whether an earlier leader received the request and never answered. It may have made the change.
    unanswered: bool,
    state: State,
    ticks_left: u32,
}

enum State {
    /// No leader has accepted the request. It goes to the leader after `pause` ticks. `refused` is the error of the
    /// last attempt.
    Idle {
        pause: u32,
        refused: Option<ChangeError>,
    },
    /// This leader has received the request.
    Sent(LeaderTerm),
    /// The change was applied. It is finished when the joint configuration has ended.
    Applied,
    Finished(Result<(), ChangeError>),
}

impl Requests {
    pub(crate) fn is_empty(&self) -> bool {
        self.waiting.is_empty()
    }

    /// Adds a request. If too many wait already, it answers `Busy` instead.
    pub(crate) fn add(&mut self, id: ProposalId, request: LeaderRequest, waiter: RequestWaiter) {
        if self.waiting.len() == REQUESTS_MAX {
            return answer(waiter, Err(ChangeError::Busy));
        }
        let ticks_left = match request {
            LeaderRequest::Change(_) => CHANGE_TIMEOUT_TICKS,
            LeaderRequest::Transfer(_) => TRANSFER_TIMEOUT_TICKS,
        };
        let state = State::Idle { pause: 0, refused: None };
        self.waiting.push(WaitingRequest {
            id,
            request,
            waiter,
            first_leader: None,
            unanswered: false,
            state,
            ticks_left,
        });
    }

    /// Returns the requests that must go to `leader` now, and marks them as sent.
    pub(crate) fn take_due(&mut self, leader: LeaderTerm) -> Vec<(ProposalId, LeaderRequest)> {
        let mut due = Vec::new();
        for waiting in &mut self.waiting {
            match waiting.state {
                // A request is due when its pause has ended, or when the leader has changed since it was sent.
                State::Idle { pause: 0, .. } => {}
                State::Sent(earlier) if earlier != leader => waiting.unanswered = true,
                _ => continue,
            }
            waiting.first_leader.get_or_insert(leader.id);
            waiting.state = State::Sent(leader);
            due.push((waiting.id, waiting.request));
        }
        due
    }

    /// The leader refused a request. Returns false if the id belongs to no waiting request.
    pub(crate) fn refused(&mut self, id: ProposalId, refusal: Refusal) -> bool {
        let Some(waiting) = self.waiting.iter_mut().find(|waiting| waiting.id == id) else { return false };
        let retry = |error| State::Idle { pause: RETRY_TICKS, refused: Some(error) };
        waiting.state = match refusal {
            Refusal::NoLeader => retry(ChangeError::NoLeader),
            Refusal::Busy => retry(ChangeError::Busy),
            Refusal::AlreadyInForce => State::Finished(Ok(())),
            Refusal::Invalid(reason) => State::Finished(Err(ChangeError::Refused { reason })),
        };
        true
    }

    /// This member applied the change with this id. `rejected` is the reason if it had no effect.
    pub(crate) fn applied(&mut self, id: ProposalId, rejected: Option<String>) {
        if let Some(waiting) = self.waiting.iter_mut().find(|waiting| waiting.id == id) {
            waiting.state = match rejected {
                None => State::Applied,
                Some(reason) => State::Finished(Err(ChangeError::Refused { reason })),
            };
        }
    }

    /// Answers the requests that are finished.
    pub(crate) fn answer_finished(&mut self, leader: Option<LeaderTerm>, is_joint: bool) {
        for waiting in std::mem::take(&mut self.waiting) {
            match waiting.result(leader, is_joint) {
                None => self.waiting.push(waiting),
                Some(result) => answer(waiting.waiter, result.map(|()| leader.map(|leader| leader.id))),
            }
        }
    }

    pub(crate) fn tick(&mut self) {
        for waiting in &mut self.waiting {
            waiting.ticks_left = waiting.ticks_left.saturating_sub(1);
            if let State::Idle { pause, .. } = &mut waiting.state {
                *pause = pause.saturating_sub(1);
            }
            if waiting.ticks_left == 0 && !matches!(waiting.state, State::Finished(_)) {
                // The request has certainly had no effect only if every leader that received it has refused it.
                let error = match &waiting.state {
                    State::Idle { refused, .. } if !waiting.unanswered => {
                        refused.clone().unwrap_or(ChangeError::NoLeader)
                    }
                    _ => ChangeError::Uncertain,
                };
                waiting.state = State::Finished(Err(error));
            }
        }
    }

    /// Answers all requests, because this member stops.
    pub(crate) fn stop(&mut self) {
        for waiting in std::mem::take(&mut self.waiting) {
            let error = match waiting.state {
                State::Idle { .. } if !waiting.unanswered => ChangeError::Stopped,
                _ => ChangeError::Uncertain,
            };
            answer(waiting.waiter, Err(error));
        }
    }
}

impl WaitingRequest {
    /// Returns the result if the request is finished.
    fn result(&self, leader: Option<LeaderTerm>, is_joint: bool) -> Option<Result<(), ChangeError>> {
        if let State::Finished(result) = &self.state {
            return Some(result.clone());
        }
        let is_finished = match (self.request, leader) {
            (LeaderRequest::Change(_), _) => matches!(self.state, State::Applied) && !is_joint,
            (LeaderRequest::Transfer(Some(to)), Some(leader)) => leader.id == to,
            (LeaderRequest::Transfer(None), Some(leader)) => {
                self.first_leader.is_some_and(|first| first != leader.id)
            }
            (LeaderRequest::Transfer(_), None) => false,
        };
        is_finished.then_some(Ok(()))
    }
}

/// Sends an answer. A client that has disconnected no longer needs it.
pub(crate) fn answer<T>(waiter: oneshot::Sender<T>, answer: T) {
    let _ = waiter.send(answer);
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::message::MemberChange;

    const LEADER_1: LeaderTerm = LeaderTerm { id: 1, term: 5 };
    const LEADER_2: LeaderTerm = LeaderTerm { id: 2, term: 6 };
    const ADD: LeaderRequest = LeaderRequest::Change(MemberChange::AddLearner(9));

    fn add(
        request: LeaderRequest,
    ) -> (Requests, ProposalId, oneshot::Receiver<Result<Option<u64>, ChangeError>>) {
        let (waiter, answer) = oneshot::channel();
        let (mut requests, id) = (Requests::default(), ProposalId::first(1, 1));
        requests.add(id, request, waiter);
        (requests, id, answer)
    }

    #[test]
    fn change_is_sent_once_to_each_leader_and_finishes_with_the_joint_configuration() {
        let (mut requests, id, mut answer) = add(ADD);
        assert_eq!(requests.take_due(LEADER_1), [(id, ADD)]);
        assert_eq!(requests.take_due(LEADER_1), []);
        assert_eq!(requests.take_due(LEADER_2), [(id, ADD)]);

        requests.applied(id, None);
        requests.answer_finished(Some(LEADER_2), true);
        assert!(answer.try_recv().is_err(), "the joint configuration is still in force");
        requests.answer_finished(Some(LEADER_2), false);
        assert!(answer.try_recv().unwrap().is_ok());
        assert!(requests.is_empty());
    }

    #[test]
    fn busy_leader_is_asked_again_until_the_timeout() {
        let (mut requests, id, mut answer) = add(ADD);
        requests.take_due(LEADER_1);
        assert!(requests.refused(id, Refusal::Busy));
        assert_eq!(requests.take_due(LEADER_1), []);
        (0..RETRY_TICKS).for_each(|_| requests.tick());
        assert_eq!(requests.take_due(LEADER_1).len(), 1);
        requests.refused(id, Refusal::Busy);
        (0..CHANGE_TIMEOUT_TICKS).for_each(|_| requests.tick());
        requests.answer_finished(Some(LEADER_1), false);
        assert_eq!(answer.try_recv().unwrap(), Err(ChangeError::Busy));
    }

    #[test]
    fn only_requests_that_a_leader_received_are_uncertain_after_the_timeout() {
        let (mut requests, _, mut answer) = add(ADD);
        requests.take_due(LEADER_1);
        (0..CHANGE_TIMEOUT_TICKS).for_each(|_| requests.tick());
        requests.answer_finished(Some(LEADER_1), false);
        assert_eq!(answer.try_recv().unwrap(), Err(ChangeError::Uncertain));

        let (mut requests, _, mut answer) = add(ADD);
        (0..CHANGE_TIMEOUT_TICKS).for_each(|_| requests.tick());
        requests.answer_finished(None, false);
        assert_eq!(answer.try_recv().unwrap(), Err(ChangeError::NoLeader));
    }

    #[test]
    fn change_sent_to_an_earlier_leader_is_uncertain_if_the_next_one_is_busy() {
        let (mut requests, id, mut answer) = add(ADD);
        requests.take_due(LEADER_1);
        requests.take_due(LEADER_2);
        requests.refused(id, Refusal::Busy);
        (0..CHANGE_TIMEOUT_TICKS).for_each(|_| requests.tick());
        requests.answer_finished(Some(LEADER_2), false);
        assert_eq!(answer.try_recv().unwrap(), Err(ChangeError::Uncertain));
    }

    #[test]
    fn invalid_change_and_change_already_in_force_are_answered_at_once() {
        let (mut requests, id, mut answer) = add(ADD);
        requests.take_due(LEADER_1);
        requests.refused(id, Refusal::Invalid("no".to_owned()));
        requests.answer_finished(Some(LEADER_1), true);
        assert_eq!(answer.try_recv().unwrap(), Err(ChangeError::Refused { reason: "no".to_owned() }));

        let (mut requests, id, mut answer) = add(ADD);
        requests.take_due(LEADER_1);
        requests.refused(id, Refusal::AlreadyInForce);
        requests.answer_finished(Some(LEADER_1), true);
        assert!(answer.try_recv().unwrap().is_ok());
        assert!(!requests.refused(id, Refusal::Busy), "the request is finished");
    }

    #[test]
    fn transfer_finishes_with_the_named_leader_or_any_other() {
        let (mut requests, id, mut answer) = add(LeaderRequest::Transfer(Some(2)));
        requests.answer_finished(Some(LEADER_1), false);
        assert_eq!(requests.take_due(LEADER_1), [(id, LeaderRequest::Transfer(Some(2)))]);
        requests.answer_finished(None, false);
        assert!(answer.try_recv().is_err());
        requests.answer_finished(Some(LEADER_2), false);
        assert_eq!(answer.try_recv().unwrap(), Ok(Some(2)));

        let (mut requests, _, mut answer) = add(LeaderRequest::Transfer(None));
        requests.answer_finished(Some(LEADER_1), false);
        requests.take_due(LEADER_1);
        requests.answer_finished(Some(LEADER_1), false);
        assert!(answer.try_recv().is_err());
        requests.answer_finished(Some(LEADER_2), false);
        assert_eq!(answer.try_recv().unwrap(), Ok(Some(2)));
    }

    #[test]
    fn request_beyond_the_limit_is_answered_busy_and_stop_answers_the_others() {
        let (mut requests, id, mut first) = add(ADD);
        requests.take_due(LEADER_1);
        let mut waiting: Vec<_> = (1..REQUESTS_MAX)
            .map(|_| {
                let (waiter, answer) = oneshot::channel();
                requests.add(id, ADD, waiter);
                answer
            })
            .collect();
        let (waiter, mut refused) = oneshot::channel();
        requests.add(id, ADD, waiter);
        assert_eq!(refused.try_recv().unwrap(), Err(ChangeError::Busy));

        requests.stop();
        assert_eq!(first.try_recv().unwrap(), Err(ChangeError::Uncertain), "the leader received it");
        for answer in &mut waiting {
            assert_eq!(answer.try_recv().unwrap(), Err(ChangeError::Stopped));
        }
    }
}
