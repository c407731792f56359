//! Decides whether a request is sent again, and to which server.
//!
//! A write is repeated only if the last attempt changed nothing, or if all attempts carry the same request id and
//! there is another server. Once the outcome of an attempt is unknown, a later error does not hide that.

use std::time::Duration;

use appliance_resources::FailureCause;
use bytes::Bytes;

use crate::error::ClientError;

/// Attempts per server while servers are unavailable. A leader election takes less time.
const ATTEMPTS_MAX: usize = 5;
/// An unavailable node that answers after this time has itself waited for an election, so it is not asked again.
const LATE_ANSWER: Duration = Duration::from_secs(2);
/// Time limit for retries while no server is available, provided that each was asked once. An election takes less time.
const WAIT_MAX: Duration = Duration::from_secs(3);
/// How long a write is retried while the node still runs the stored PolicyTests for it.
const TESTS_WAIT_MAX: Duration = Duration::from_secs(120);
/// Upper limit for the pause that a node asks for.
const RETRY_AFTER_MAX: Duration = Duration::from_secs(5);
/// Pause before a server is asked again about a write with an unknown outcome.
const UNKNOWN_OUTCOME_PAUSE: Duration = Duration::from_millis(500);

/// The result of one attempt.
#[derive(Debug)]
pub(super) enum Attempt {
    /// A response, or an error that another attempt would only repeat.
    Final(Result<Bytes, ClientError>),
    /// The server changed nothing and asks for a pause.
    Unavailable(Duration, ClientError),
    /// A write that may have taken effect, or a read without a response.
    OutcomeUnknown(ClientError),
}

/// What to do next.
#[derive(Debug)]
pub(super) enum Decision {
    Done(Result<Bytes, ClientError>),
    /// Send the request to the next server after a pause.
    NextServer(Duration),
    /// Send the request to the same server after a pause.
    SameServer(Duration),
}

impl Attempt {
    /// Classifies a complete response.
    pub(super) fn answered(
        retry_after: Option<Duration>,
        result: Result<Bytes, ClientError>,
        is_write: bool,
    ) -> Attempt {
        match (result, retry_after) {
            (Err(error), Some(pause)) => Attempt::Unavailable(pause.min(RETRY_AFTER_MAX), error),
            (Err(ClientError::Api(api)), None) if is_write && api.code == 504 => {
                Attempt::OutcomeUnknown(ClientError::Api(api))
            }
            (result, _) => Attempt::Final(result),
        }
    }

    /// Classifies a request without a complete response.
    pub(super) fn failed(error: ClientError) -> Attempt {
        match error {
            ClientError::OutcomeUnknown(_) | ClientError::ConnectionLost(_) => Attempt::OutcomeUnknown(error),
            // These errors come after all servers were tried.
            other => Attempt::Final(Err(other)),
        }
    }
}

/// The attempts of one request.
#[derive(Debug)]
pub(super) struct Retry {
    servers: usize,
    /// Whether the request can be sent again if its outcome is unknown.
    repeatable: bool,
    attempts: usize,
    attempts_max: usize,
    /// The time of all attempts and pauses.
    waited: Duration,
    /// The error of the first attempt with an unknown outcome.
    unknown_outcome: Option<ClientError>,
}

impl Retry {
    pub(super) fn new(servers: usize, repeatable: bool) -> Retry {
        Retry {
            servers,
            repeatable,
            attempts: 0,
            attempts_max: ATTEMPTS_MAX * servers,
            waited: Duration::ZERO,
            unknown_outcome: None,
        }
    }

    /// Asks every server once, without waiting for an unavailable one.
    pub(super) fn once_each(servers: usize) -> Retry {
        Retry { attempts_max: servers, ..Retry::new(servers, true) }
    }

    /// Decides what follows an attempt that took `duration`.
    pub(super) fn next(&mut self, attempt: Attempt, duration: Duration) -> Decision {
        self.waited += duration;
        let decision = self.decide(attempt, duration);
        if let Decision::NextServer(pause) | Decision::SameServer(pause) = &decision {
            self.waited += *pause;
        }
        decision
    }

    fn decide(&mut self, attempt: Attempt, duration: Duration) -> Decision {
        // Another server would begin the tests again.
        if let Attempt::Unavailable(pause, ClientError::Api(api)) = &attempt
            && api.cause == FailureCause::PolicyTestsRunning
            && self.waited < TESTS_WAIT_MAX
        {
            return Decision::SameServer(*pause);
        }

        self.attempts += 1;
        // Every server was asked, and an election would have ended in this time.
        let no_leader = (duration > LATE_ANSWER || self.waited > WAIT_MAX)
            && self.attempts >= self.servers
            && self.unknown_outcome.is_none();
        let has_attempts_left = self.attempts < self.attempts_max;
        // The servers are asked in turn, with a pause only after each full round.
        let is_end_of_round = self.attempts.is_multiple_of(self.servers);

        match attempt {
            Attempt::Unavailable(_, error) if no_leader => Decision::Done(Err(error)),
            Attempt::Unavailable(pause, _) if has_attempts_left && self.servers == 1 => {
                Decision::SameServer(pause)
            }
            Attempt::Unavailable(pause, _) if has_attempts_left => {
                Decision::NextServer(if is_end_of_round { pause } else { Duration::ZERO })
            }
            Attempt::OutcomeUnknown(error) if has_attempts_left && self.repeatable && self.servers > 1 => {
                self.unknown_outcome.get_or_insert(error);
                Decision::NextServer(if is_end_of_round { UNKNOWN_OUTCOME_PAUSE } else { Duration::ZERO })
            }
            Attempt::Unavailable(_, error) | Attempt::OutcomeUnknown(error) => {
                Decision::Done(Err(self.unknown_outcome.take().unwrap_or(error)))
            }
            Attempt::Final(Err(error)) if error.is_connection() => {
                Decision::Done(Err(self.unknown_outcome.take().unwrap_or(error)))
            }
            Attempt::Final(result) => Decision::Done(result),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::error::ApiError;

    fn api(code: u16) -> ClientError {
        ClientError::Api(Box::new(ApiError {
            code,
            message: format!("status {code}").into(),
            ..ApiError::default()
        }))
    }

    fn unavailable() -> Attempt {
        Attempt::answered(Some(Duration::from_secs(1)), Err(api(503)), true)
    }

    fn lost() -> Attempt {
        Attempt::failed(ClientError::OutcomeUnknown("reset".to_string()))
    }

    /// Compares the decisions after each attempt, as text.
    fn check(servers: usize, repeatable: bool, attempts: Vec<Attempt>, expected: &[&str]) {
        let mut retry = Retry::new(servers, repeatable);
        let words = attempts.into_iter().map(|attempt| match retry.next(attempt, Duration::ZERO) {
            Decision::Done(Ok(_)) => "done".to_string(),
            Decision::Done(Err(error)) => error.to_string().chars().take(19).collect(),
            Decision::NextServer(pause) => format!("next server after {} ms", pause.as_millis()),
            Decision::SameServer(pause) => format!("same server after {} ms", pause.as_millis()),
        });
        assert_eq!(words.collect::<Vec<_>>(), expected);
    }

    #[test]
    fn single_server_is_asked_again_only_if_it_changed_nothing() {
        let same = "same server after 1000 ms";
        check(1, true, vec![unavailable(), Attempt::Final(Ok(Bytes::new()))], &[same, "done"]);
        check(1, true, (0..5).map(|_| unavailable()).collect(), &[same, same, same, same, "status 503"]);
        let mut slow = Retry::new(1, true);
        let half = Duration::from_millis(500);
        let asked = std::iter::from_fn(|| match slow.next(unavailable(), half) {
            Decision::SameServer(_) => Some(()),
            _ => None,
        });
        assert_eq!(asked.count(), 2, "3.5 s are enough for an election");
        check(1, true, vec![lost()], &["the connection was "]);
        check(1, true, vec![Attempt::answered(None, Err(api(504)), true)], &["status 504"]);
    }

    #[test]
    fn each_server_waits_for_an_election_only_once() {
        let mut retry = Retry::new(2, true);
        let late = LATE_ANSWER * 2;
        assert!(matches!(retry.next(unavailable(), late), Decision::NextServer(Duration::ZERO)));
        assert!(matches!(retry.next(unavailable(), late), Decision::Done(Err(_))));
    }

    #[test]
    fn servers_take_turns_with_a_pause_after_each_round() {
        let (at_once, round) = ("next server after 0 ms", "next server after 1000 ms");
        check(2, true, vec![unavailable(), unavailable(), unavailable()], &[at_once, round, at_once]);
        let timeout = || Attempt::answered(None, Err(api(504)), true);
        check(2, true, vec![timeout(), Attempt::Final(Err(api(409)))], &[at_once, "status 409"]);
        check(2, true, vec![lost(), Attempt::Final(Ok(Bytes::new()))], &[at_once, "done"]);
    }

    #[test]
    fn requests_that_are_not_repeatable_are_sent_once() {
        check(3, false, vec![lost()], &["the connection was "]);
        check(3, false, vec![unavailable(), lost()], &["next server after 0 ms", "the connection was "]);
    }

    #[test]
    fn unknown_outcome_is_not_hidden_by_a_later_error() {
        let mut attempts = vec![lost()];
        attempts.extend((0..9).map(|_| unavailable()));
        let mut retry = Retry::new(2, true);
        let last = attempts.into_iter().map(|attempt| retry.next(attempt, Duration::ZERO)).last();
        assert!(matches!(last, Some(Decision::Done(Err(ClientError::OutcomeUnknown(_))))), "{last:?}");
        let mut retry = Retry::new(2, true);
        retry.next(lost(), Duration::ZERO);
        let gone = ClientError::SocketMissing("/x".into());
        assert!(matches!(
            retry.next(Attempt::Final(Err(gone)), Duration::ZERO),
            Decision::Done(Err(ClientError::OutcomeUnknown(_)))
        ));
    }
}
