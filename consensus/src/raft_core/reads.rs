//! Linearizable reads, and the callers that wait for them.
//!
//! A read needs an index that the leader had committed when the read arrived. Raft returns this index after a majority has
//! confirmed the leader. Then the read waits until this member has applied the index. One read index request at a time
//! goes to raft. Reads that arrive meanwhile share the next one.
//!
//! The index is never lower than an entry that this member knew to be committed before the request. If it is, the leader has
//! returned with an older copy of its data.
//!
//! Two traps of raft 0.7:
//!
//! * A leader that has not committed an entry in its own term drops the request silently, so the request is repeated.
//! * If a context is used twice, an old confirmation can answer the second request with a stale index (etcd issue
//!   20418), so each attempt has a new context.

use std::collections::VecDeque;

use tokio::sync::oneshot;

use crate::{error::ReadError, membership::requests::answer, message::ProposalId};

/// Limit of waiting reads.
pub(crate) const READS_MAX: usize = 8_192;

/// The request is repeated if raft has not answered after this time.
const RETRY_TICKS: u32 = 5;

/// After this many attempts the answer is that there is no leader: 3 seconds at the default tick. An election starts after
/// at most 2 seconds.
const ATTEMPTS_MAX: u32 = 6;

/// Time limit for this member to apply the confirmed index.
const APPLY_TICKS_MAX: u32 = RETRY_TICKS * ATTEMPTS_MAX;

/// Receives the index at which the state can be read.
pub(crate) type ReadWaiter = oneshot::Sender<Result<u64, ReadError>>;

/// The waiting reads of this member, at most `READS_MAX`.
pub(crate) struct Reads {
    next: ProposalId,
    /// Reads for the next request.
    unsent: Vec<ReadWaiter>,
    request: Option<ReadIndexRequest>,
    /// The last request had no answer. Further ones are sent once, so that not every read waits for an election.
    timed_out: bool,
    /// Reads whose index is known and not applied yet, in ascending order of the index.
    confirmed: VecDeque<Confirmed>,
    waiting: usize,
}

struct ReadIndexRequest {
    /// The context of each attempt. Raft returns it with the answer. All waiters came before the first attempt, so an answer to any
    /// attempt is new enough.
    contexts: Vec<ProposalId>,
    /// The commit index of this member before the first attempt.
    known_commit: u64,
    waiters: Vec<ReadWaiter>,
    attempts: u32,
    ticks: u32,
}

struct Confirmed {
    index: u64,
    waiters: Vec<ReadWaiter>,
    ticks: u32,
}

impl Reads {
    pub(crate) fn new(node: u64, incarnation: u64) -> Reads {
        let next = ProposalId::first(node, incarnation);
        Reads {
            next,
            unsent: Vec::new(),
            request: None,
            timed_out: false,
            confirmed: VecDeque::new(),
            waiting: 0,
        }
    }

    /// Adds a read to the next request. If too many wait already, it answers `Busy` instead.
    pub(crate) fn add(&mut self, waiter: ReadWaiter) {
        if self.waiting == READS_MAX {
            answer(waiter, Err(ReadError::Busy));
            return;
        }
        self.waiting += 1;
        self.unsent.push(waiter);
    }

    /// Returns the context of the request that must be sent to raft now, if any.
    pub(crate) fn next_request(&mut self, known_commit: u64) -> Option<ProposalId> {
        if self.request.is_some() || self.unsent.is_empty() {
            return None;
        }
        let context = self.next.take_next();
        let waiters = std::mem::take(&mut self.unsent);
        let attempts = if self.timed_out { ATTEMPTS_MAX } else { 1 };
        self.request =
            Some(ReadIndexRequest { contexts: vec![context], known_commit, waiters, attempts, ticks: 0 });
        Some(context)
    }

    /// Counts a tick. Returns the new context of the request if it must be repeated.
    pub(crate) fn tick(&mut self) -> Option<ProposalId> {
        self.confirmed.iter_mut().for_each(|confirmed| confirmed.ticks += 1);
        // A member that was partitioned or removed after the confirmation may never receive the entry.
        self.answer_confirmed(|confirmed| confirmed.ticks > APPLY_TICKS_MAX, Err(ReadError::NoLeader));

        // Repeat the open request if it has no answer in time, or fail its reads after the last attempt.
        let request = self.request.as_mut()?;
        request.ticks += 1;
        if request.ticks < RETRY_TICKS {
            return None;
        }
        if request.attempts == ATTEMPTS_MAX {
            let waiters = std::mem::take(&mut request.waiters);
            self.request = None;
            self.timed_out = true;
            self.answer(waiters, Err(ReadError::NoLeader));
            return None;
        }
        request.attempts += 1;
        self.repeat_request(0)
    }

    /// The leader has changed. Returns the context of the open request for the new leader.
    ///
    /// A new leader drops the request until it has committed an entry of its own, so the next tick repeats it.
    pub(crate) fn leader_changed(&mut self) -> Option<ProposalId> {
        self.timed_out = false;
        if let Some(request) = &mut self.request {
            request.attempts = request.attempts.min(ATTEMPTS_MAX - 1);
        }
        self.repeat_request(RETRY_TICKS - 1)
    }

    /// Gives the open request a new context, as if it had been sent `ticks` ago.
    fn repeat_request(&mut self, ticks: u32) -> Option<ProposalId> {
        let request = self.request.as_mut()?;
        let context = self.next.take_next();
        request.contexts.push(context);
        request.ticks = ticks;
        Some(context)
    }

    /// Raft answered a request. On a slow link, this is the answer to an earlier attempt. If the answer proves that the leader
    /// has lost entries, returns a description of the loss.
    pub(crate) fn confirmed(&mut self, context: &[u8], index: u64) -> Option<String> {
        let is_answered = |request: &mut ReadIndexRequest| {
            request.contexts.iter().any(|attempt| attempt.to_bytes() == context)
        };
        // Also an answer that is too late for its request shows that there is a leader.
        self.timed_out = false;
        if let Some(request) = self.request.take_if(is_answered) {
            if index < request.known_commit {
                self.answer(request.waiters, Err(ReadError::NoLeader));
                return Some(format!(
                    "it has committed entry {}, but its leader only entry {index}",
                    request.known_commit
                ));
            }
            self.confirmed.push_back(Confirmed { index, waiters: request.waiters, ticks: 0 });
        } else if let Some(request) = &mut self.request {
            // The answer is for a request that has ended, so the link is slow. The open request gets all its attempts again,
            // because a single attempt would time out too.
            request.attempts = 1;
        }
        None
    }

    /// This member has applied all entries up to `applied`. Answers the reads that waited for them.
    pub(crate) fn applied(&mut self, applied: u64) {
        self.answer_confirmed(|confirmed| confirmed.index <= applied, Ok(applied));
    }

    /// Answers all reads, because this member stops.
    pub(crate) fn stop(&mut self) {
        let request = self.request.take().map(|request| request.waiters).unwrap_or_default();
        let confirmed = self.confirmed.drain(..).flat_map(|confirmed| confirmed.waiters);
        let waiters = self.unsent.drain(..).chain(request).chain(confirmed).collect();
        self.answer(waiters, Err(ReadError::Stopped));
    }

    /// Answers the confirmed reads at the front of the queue, as long as they are due.
    fn answer_confirmed(&mut self, is_due: impl Fn(&Confirmed) -> bool, result: Result<u64, ReadError>) {
        while self.confirmed.front().is_some_and(&is_due)
            && let Some(Confirmed { waiters, .. }) = self.confirmed.pop_front()
        {
            self.answer(waiters, result);
        }
    }

    fn answer(&mut self, waiters: Vec<ReadWaiter>, result: Result<u64, ReadError>) {
        self.waiting -= waiters.len();
        waiters.into_iter().for_each(|waiter| answer(waiter, result));
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    type Answer = oneshot::Receiver<Result<u64, ReadError>>;

    fn add(reads: &mut Reads) -> Answer {
        let (waiter, answer) = oneshot::channel();
        reads.add(waiter);
        answer
    }

    #[test]
    fn new_leader_receives_the_request_at_once_and_again_after_a_tick() {
        let mut reads = Reads::new(1, 1);
        assert_eq!(reads.leader_changed(), None, "no read waits");
        let mut read = add(&mut reads);
        let first = reads.next_request(0).unwrap();
        let second = reads.leader_changed().unwrap();
        let third = reads.tick().unwrap();
        assert!(first != second && second != third);
        assert_eq!(reads.tick(), None, "then at the normal interval");
        reads.confirmed(&third.to_bytes(), 5);
        reads.applied(5);
        assert_eq!(read.try_recv().unwrap(), Ok(5));
    }

    #[test]
    fn read_that_arrives_during_a_request_waits_for_the_next() {
        let mut reads = Reads::new(1, 1);
        let mut first = add(&mut reads);
        let request = reads.next_request(0).unwrap();
        let mut second = add(&mut reads);
        assert_eq!(reads.next_request(0), None, "one request at a time");

        reads.confirmed(&request.to_bytes(), 5);
        reads.applied(5);

        assert_eq!(first.try_recv().unwrap(), Ok(5));
        assert!(second.try_recv().is_err(), "the second read arrived after the confirmation began");
        assert!(reads.next_request(0).is_some());
    }

    #[test]
    fn confirmed_read_waits_until_its_index_is_applied() {
        let mut reads = Reads::new(1, 1);
        let mut answer = add(&mut reads);
        let request = reads.next_request(0).unwrap();
        reads.confirmed(&request.to_bytes(), 9);

        reads.applied(8);
        assert!(answer.try_recv().is_err());

        reads.applied(12);
        assert_eq!(answer.try_recv().unwrap(), Ok(12));
    }

    #[test]
    fn index_below_a_known_commit_proves_that_the_leader_has_lost_entries() {
        let mut reads = Reads::new(1, 1);
        let mut answer = add(&mut reads);
        let request = reads.next_request(9).unwrap();

        let loss = reads.confirmed(&request.to_bytes(), 8);

        assert_eq!(loss.unwrap(), "it has committed entry 9, but its leader only entry 8");
        assert_eq!(answer.try_recv().unwrap(), Err(ReadError::NoLeader));
    }

    #[test]
    fn confirmed_read_times_out_if_its_index_is_not_applied() {
        let mut reads = Reads::new(1, 1);
        let mut answer = add(&mut reads);
        let request = reads.next_request(0).unwrap();
        reads.confirmed(&request.to_bytes(), 9);
        reads.applied(8);

        (0..=APPLY_TICKS_MAX).for_each(|_| assert_eq!(reads.tick(), None));

        assert_eq!(answer.try_recv().unwrap(), Err(ReadError::NoLeader));
        assert_eq!(reads.waiting, 0);
    }

    #[test]
    fn repeated_request_has_a_new_context_and_accepts_a_late_answer() {
        let mut reads = Reads::new(1, 1);
        let mut answer = add(&mut reads);
        let first = reads.next_request(0).unwrap();

        let second = (0..RETRY_TICKS).find_map(|_| reads.tick()).expect("repeated");
        assert_ne!(first, second);

        reads.confirmed(&first.to_bytes(), 3);
        reads.applied(3);
        assert_eq!(answer.try_recv().unwrap(), Ok(3));

        let mut later = add(&mut reads);
        reads.next_request(0);
        reads.confirmed(&second.to_bytes(), 3);
        assert!(later.try_recv().is_err(), "this read arrived after the attempt");
    }

    #[test]
    fn request_without_an_answer_times_out() {
        let mut reads = Reads::new(1, 1);
        let mut answer = add(&mut reads);
        reads.next_request(0);

        let asked = (0..RETRY_TICKS * ATTEMPTS_MAX).filter_map(|_| reads.tick()).count();

        assert_eq!(asked as u32, ATTEMPTS_MAX - 1);
        assert_eq!(answer.try_recv().unwrap(), Err(ReadError::NoLeader));
        assert_eq!(reads.waiting, 0);
    }

    #[test]
    fn reads_after_a_timeout_wait_for_one_attempt_until_there_is_a_leader() {
        let mut reads = Reads::new(1, 1);
        let ticks_until_answer = |reads: &mut Reads| {
            let mut answer = add(reads);
            reads.next_request(0);
            (1..).find(|_| reads.tick().is_none() && answer.try_recv().is_ok())
        };
        assert_eq!(ticks_until_answer(&mut reads), Some(RETRY_TICKS * ATTEMPTS_MAX));
        assert_eq!(ticks_until_answer(&mut reads), Some(RETRY_TICKS));

        let mut answer = add(&mut reads);
        reads.next_request(0);
        reads.leader_changed().expect("the new leader receives the request");
        let request = reads.tick().expect("repeated");
        reads.confirmed(&request.to_bytes(), 5);
        reads.applied(5);
        assert_eq!(answer.try_recv().unwrap(), Ok(5));
        assert_eq!(ticks_until_answer(&mut reads), Some(RETRY_TICKS * ATTEMPTS_MAX));
    }

    #[test]
    fn late_answer_gives_the_open_request_all_its_attempts() {
        let mut reads = Reads::new(1, 1);
        let mut first = add(&mut reads);
        let too_early = reads.next_request(0).unwrap();
        (0..RETRY_TICKS * ATTEMPTS_MAX).for_each(|_| _ = reads.tick());
        assert_eq!(first.try_recv().unwrap(), Err(ReadError::NoLeader));

        let mut second = add(&mut reads);
        let request = reads.next_request(0).unwrap();
        reads.confirmed(&too_early.to_bytes(), 3);
        (1..RETRY_TICKS * ATTEMPTS_MAX).for_each(|_| _ = reads.tick());
        reads.confirmed(&request.to_bytes(), 3);
        reads.applied(3);

        assert_eq!(second.try_recv().unwrap(), Ok(3));
    }

    #[test]
    fn read_beyond_the_limit_is_answered_busy_and_stop_answers_the_others() {
        let mut reads = Reads::new(1, 1);
        let waiting: Vec<Answer> = (0..READS_MAX).map(|_| add(&mut reads)).collect();
        let mut refused = add(&mut reads);
        assert_eq!(refused.try_recv().unwrap(), Err(ReadError::Busy));

        reads.next_request(0);
        reads.stop();

        for mut answer in waiting {
            assert_eq!(answer.try_recv().unwrap(), Err(ReadError::Stopped));
        }
    }
}
