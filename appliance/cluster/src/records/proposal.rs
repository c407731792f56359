//! Proposes commands and member changes to Raft, and repeats them while that can help.
//!
//! A command carries a request id, so it takes effect once, however often it is proposed. The result is one of three:
//! done, not done, or unknown.

use std::time::Duration;

use appliance_consensus::transport::random_fraction;
use appliance_consensus::{ChangeError, MemberChange, ProposeError, Raft};
use tokio::time::{Instant, sleep, timeout_at};

use crate::retry::Retry;

/// How long a command is repeated without a leader: several elections with the default timers.
const PROPOSE_TIMEOUT: Duration = Duration::from_secs(5);

/// After an attempt with an unknown outcome, a command is repeated for this many times as long, because the client needs the
/// outcome more than a fast error. Meanwhile a replica can notice that its member is silent, and follow another one.
const UNCERTAIN_FACTOR: u32 = 3;

/// The shortest pause between two proposals; the longest is twice that. Random, so that waiting writers do not all
/// repeat their commands at once.
const PROPOSE_PAUSE: Duration = Duration::from_millis(40);

/// For a member change: long enough for an election and for another change to finish.
const CHANGE_RETRY: Retry = Retry { timeout: Duration::from_secs(10), pause: Duration::from_millis(100) };

/// What to do when the queue of proposals is full.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum WhenBusy {
    /// For writes of clients: an error slows down clients that send too much.
    Refuse,
    /// For the cluster's own writes, of which there are few.
    Wait,
}

/// Proposes a command that carries a request id.
pub async fn propose(raft: &Raft, command: Vec<u8>, when_busy: WhenBusy) -> Result<Vec<u8>, ProposeError> {
    repeat(PROPOSE_TIMEOUT, when_busy, || raft.propose(command.clone())).await
}

/// Changes the members of the Raft group. A change that is in effect already succeeds.
pub(crate) async fn change_members(raft: &Raft, change: MemberChange) -> Result<(), ChangeError> {
    let is_temporary = |error: &ChangeError| {
        matches!(error, ChangeError::NoLeader | ChangeError::Busy | ChangeError::Uncertain)
    };
    CHANGE_RETRY.run(is_temporary, || raft.change_members(change)).await
}

/// Calls `attempt` until it succeeds, fails for good, or the time is over. An unknown outcome extends the time by [`UNCERTAIN_FACTOR`].
async fn repeat<F>(
    timeout: Duration,
    when_busy: WhenBusy,
    mut attempt: impl FnMut() -> F,
) -> Result<Vec<u8>, ProposeError>
where
    F: Future<Output = Result<Vec<u8>, ProposeError>>,
{
    let mut deadline = Instant::now() + timeout;
    let last_deadline = deadline + timeout * (UNCERTAIN_FACTOR - 1);
    let mut uncertain = false;
    loop {
        // The last attempt needs time too. Otherwise a refusal would arrive too late, and count as an unknown outcome.
        let answer_by = (Instant::now() + timeout).clamp(deadline, last_deadline);
        let error = match timeout_at(answer_by, attempt()).await {
            Ok(Ok(outcome)) => return Ok(outcome),
            Ok(Err(error)) => error,
            Err(_elapsed) => ProposeError::Uncertain,
        };
        if error == ProposeError::Uncertain {
            (uncertain, deadline) = (true, last_deadline);
        }

        let pause = random_pause();
        let when_busy = if uncertain { WhenBusy::Wait } else { when_busy };
        if !is_temporary(&error, when_busy) || Instant::now() + pause >= deadline {
            // The uncertain attempt may still take effect, whatever later attempts return.
            return Err(if uncertain { ProposeError::Uncertain } else { error });
        }
        sleep(pause).await;
    }
}

fn is_temporary(error: &ProposeError, when_busy: WhenBusy) -> bool {
    match error {
        ProposeError::NoLeader | ProposeError::Uncertain => true,
        ProposeError::Busy => when_busy == WhenBusy::Wait,
        ProposeError::Removed
        | ProposeError::FilesLost
        | ProposeError::Stopped
        | ProposeError::TooLarge { .. }
        | ProposeError::Invalid { .. } => false,
    }
}

fn random_pause() -> Duration {
    PROPOSE_PAUSE.mul_f64(1.0 + random_fraction())
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Each attempt returns the next of `results`. Returns the final result and the number of unused ones.
    async fn run(
        when_busy: WhenBusy,
        results: Vec<Result<Vec<u8>, ProposeError>>,
    ) -> (Result<Vec<u8>, ProposeError>, usize) {
        let mut results = results.into_iter();
        let result = repeat(Duration::from_secs(3_600), when_busy, || {
            std::future::ready(results.next().expect("an unexpected attempt"))
        });
        let result = result.await;
        (result, results.len())
    }

    #[tokio::test]
    async fn permanent_errors_are_not_repeated() {
        for error in [
            ProposeError::Removed,
            ProposeError::Stopped,
            ProposeError::TooLarge { size: 2, limit: 1 },
            ProposeError::Invalid { reason: "odd".to_owned() },
        ] {
            let results = vec![Err(error.clone()), Ok(vec![1])];
            assert_eq!(run(WhenBusy::Wait, results).await, (Err(error), 1));
        }
    }

    #[tokio::test]
    async fn command_is_repeated_during_an_election() {
        let results = vec![Err(ProposeError::NoLeader), Err(ProposeError::Uncertain), Ok(vec![1])];
        assert_eq!(run(WhenBusy::Refuse, results).await, (Ok(vec![1]), 0));
    }

    #[tokio::test]
    async fn full_queue_is_an_error_for_clients_unless_an_attempt_was_uncertain() {
        let full = || vec![Err(ProposeError::Busy), Ok(vec![1])];
        assert_eq!(run(WhenBusy::Refuse, full()).await, (Err(ProposeError::Busy), 1));
        assert_eq!(run(WhenBusy::Wait, full()).await, (Ok(vec![1]), 0));
        let uncertain = [vec![Err(ProposeError::Uncertain)], full()].concat();
        assert_eq!(run(WhenBusy::Refuse, uncertain).await, (Ok(vec![1]), 0));
    }

    #[tokio::test]
    async fn error_after_an_uncertain_attempt_is_uncertain() {
        let results = vec![Err(ProposeError::Uncertain), Err(ProposeError::Removed)];
        assert_eq!(run(WhenBusy::Refuse, results).await, (Err(ProposeError::Uncertain), 0));
    }

    #[tokio::test]
    async fn attempts_end_at_the_timeout() {
        let no_leader =
            repeat(Duration::ZERO, WhenBusy::Wait, || std::future::ready(Err(ProposeError::NoLeader)));
        assert_eq!(no_leader.await, Err(ProposeError::NoLeader));
        let no_answer = repeat(Duration::ZERO, WhenBusy::Wait, std::future::pending);
        assert_eq!(no_answer.await, Err(ProposeError::Uncertain));
    }

    #[tokio::test(start_paused = true)]
    async fn refusal_after_the_timeout_is_not_uncertain() {
        let slow_refusal = || async {
            sleep(PROPOSE_TIMEOUT * 2 / 3).await;
            Err(ProposeError::NoLeader)
        };
        assert_eq!(repeat(PROPOSE_TIMEOUT, WhenBusy::Wait, slow_refusal).await, Err(ProposeError::NoLeader));
    }

    #[test]
    fn pause_is_at_most_doubled() {
        for _ in 0..100 {
            assert!((PROPOSE_PAUSE..=2 * PROPOSE_PAUSE).contains(&random_pause()));
        }
    }
}
