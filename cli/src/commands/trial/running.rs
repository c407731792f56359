//! Confirms, aborts and polls an open trial. Each request opens a new connection, because an established one would keep working even if the
//! change blocks new ones.

use std::time::{Duration, Instant};

use appliance_protocol::OpenEnum::Known;
use appliance_protocol::trial::{DecisionFlags, DecisionRequest};
use appliance_resources::kinds::trial::RETURN_DELAY;
use appliance_resources::{Kind, ResourceKey, TrialDecision, TrialPhase};
use serde_json::Value;

use super::state::State;
use crate::client::api_path::{object_path, with_query};
use crate::client::{Client, Repeat};
use crate::error::ClientError;
use crate::exit::CommandError;
use crate::facts::words::countdown;

/// Time limit for a decision. A node checks its connections to the others before it answers.
const DECISION_TIMEOUT: Duration = Duration::from_secs(20);

/// Time limit for reading the state of a trial.
const READ_TIMEOUT: Duration = Duration::from_secs(5);

/// After this many failed reads in a row, the operator is told that no member answers.
const SILENT_READS_MAX: u32 = 3;

/// The pause between two reads.
const POLL_INTERVAL: Duration = Duration::from_secs(1);

/// The leader marks the trial as expired within this time after the nodes have reverted it.
const EXPIRY_DELAY: Duration = Duration::from_secs(10);

/// How a trial has ended.
pub(super) enum Ended {
    Confirmed { revision: String },
    NotConfirmed { revision: String },
    NoAnswer { may_be_confirmed: bool },
}

/// What a decision rests on.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Grounds {
    Usual,
    /// No connection has stopped working.
    Quiet,
    /// The operator accepts that some hosts do not enforce the trial.
    Forced,
}

pub(super) struct RunningTrial<'a> {
    client: &'a Client,
    name: String,
    /// When all nodes have reverted an unconfirmed trial at the latest.
    end: Instant,
}

impl<'a> RunningTrial<'a> {
    /// Tracks a trial that has already started. Its end is counted from this call, so it is an upper bound.
    pub(super) fn new(client: &'a Client, trial: &State) -> RunningTrial<'a> {
        let end = Instant::now() + trial.spec.duration() + RETURN_DELAY;
        RunningTrial { client, name: trial.name.clone(), end }
    }

    pub(super) fn name(&self) -> &str {
        &self.name
    }

    /// The seconds until all nodes have reverted the trial, rounded up.
    pub(super) fn seconds_left(&self) -> u64 {
        self.end.saturating_duration_since(Instant::now()).as_secs_f64().ceil() as u64
    }

    pub(super) fn time_to_confirm(&self) -> Duration {
        self.end.saturating_duration_since(Instant::now() + RETURN_DELAY)
    }

    /// The sentence with the time that is left for a confirmation.
    pub(super) fn countdown(&self) -> String {
        let left = self.time_to_confirm();
        format!("It reverts in {} unless you confirm it.", countdown(left.as_secs_f64().round() as u64))
    }

    /// Confirms the trial. A refusal is an error, and the trial goes on.
    pub(super) async fn confirm(&self) -> Result<Ended, CommandError> {
        self.decide(TrialDecision::Confirm, Grounds::Usual).await
    }

    /// Confirms the trial for `--keep-if-quiet`, which needs no new login.
    pub(super) async fn confirm_as_quiet(&self) -> Result<Ended, CommandError> {
        self.decide(TrialDecision::Confirm, Grounds::Quiet).await
    }

    /// Confirms the trial, also if some hosts do not enforce it.
    pub(super) async fn force(&self) -> Result<Ended, CommandError> {
        self.decide(TrialDecision::Confirm, Grounds::Forced).await
    }

    pub(super) async fn abort(&self) -> Result<Ended, CommandError> {
        self.decide(TrialDecision::Abort, Grounds::Usual).await
    }

    async fn decide(&self, decision: TrialDecision, grounds: Grounds) -> Result<Ended, CommandError> {
        let flags = DecisionFlags { quiet: grounds == Grounds::Quiet };
        let request =
            DecisionRequest { trial: &self.name, decision, force: grounds == Grounds::Forced, flags };

        // Never repeat a confirmation at another member: its refusal would hide that the first request may still take effect.
        let confirms = decision == TrialDecision::Confirm;
        let repeat = if confirms { Repeat::Never } else { Repeat::Allowed };

        self.client.disconnect().await;
        let answer = tokio::time::timeout(DECISION_TIMEOUT, self.client.decide_trial(&request, repeat)).await;
        match answer {
            Ok(Ok(trial)) => Ok(ended(&trial).unwrap_or(Ended::NoAnswer { may_be_confirmed: confirms })),
            Err(_late) => Ok(Ended::NoAnswer { may_be_confirmed: confirms }),
            Ok(Err(error)) if is_outcome_unknown(&error) => {
                Ok(Ended::NoAnswer { may_be_confirmed: confirms })
            }
            Ok(Err(ClientError::Api(error))) if error.code != 503 => Err(refusal(ClientError::Api(error))),
            Ok(Err(_)) => Ok(Ended::NoAnswer { may_be_confirmed: false }),
        }
    }

    /// Waits until the trial has ended.
    pub(super) async fn ended(&self) -> Ended {
        let mut silent = 0;
        loop {
            tokio::time::sleep(POLL_INTERVAL).await;
            self.client.disconnect().await;
            match self.read().await {
                Some(trial) => {
                    silent = 0;
                    if let Some(ended) = ended(&trial) {
                        return ended;
                    }
                    // This member has no quorum, so it cannot know of a confirmation at the others.
                    if Instant::now() > self.end + EXPIRY_DELAY {
                        return Ended::NoAnswer { may_be_confirmed: true };
                    }
                }
                None => silent += 1,
            }
            if silent >= SILENT_READS_MAX {
                return Ended::NoAnswer { may_be_confirmed: false };
            }
        }
    }

    /// Whether the time has run out, or somebody has confirmed or aborted the trial.
    pub(super) async fn is_over(&self) -> bool {
        self.time_to_confirm().is_zero() || self.read().await.as_ref().and_then(ended).is_some()
    }

    /// The trial in the copy of one node, which can be read without a quorum.
    async fn read(&self) -> Option<Value> {
        let path = object_path(&ResourceKey::global(Kind::Trial, &self.name));
        let path = with_query(&path, &[("resourceVersion", Some("0"))]);

        tokio::time::timeout(READ_TIMEOUT, self.client.get(&path)).await.ok()?.ok()
    }
}

/// `None` while the trial is open.
fn ended(trial: &Value) -> Option<Ended> {
    let State { revision, phase, .. } = State::read(trial);
    match phase {
        Known(TrialPhase::Open) => None,
        Known(TrialPhase::Confirmed) => Some(Ended::Confirmed { revision }),
        _ => Some(Ended::NotConfirmed { revision }),
    }
}

/// Whether a write may have taken effect despite this error.
pub(super) fn is_outcome_unknown(error: &ClientError) -> bool {
    match error {
        ClientError::Api(error) => error.code == 504,
        error => matches!(error, ClientError::OutcomeUnknown(_)),
    }
}

/// The error for a request that a node refused.
pub(crate) fn refusal(error: ClientError) -> CommandError {
    match error {
        ClientError::Api(error) => CommandError { message: error.why(), cause: error.cause },
        error => error.into(),
    }
}
