//! One change of the kernel: the order of its requests, and what is left out after an error.
//!
//! ```text
//!  Preparing ─► Adjusting ─► Applying ─► Switching ─► Tracing ─► Syncing ─► Ended
//!      ▲                         │ an error here or in a later stage          ▲
//!      │                         ▼                                            │
//!      └── a part is left out ── CheckingLearner, CheckingTrial, Searching ───┘
//! ```
//!
//! No addition may keep the stored policy from being enforced. So after an error, the change leaves out one part and begins again:
//! first the observer of other tables, then the live trace, the learner of DNS names and the trial. Last, it puts the endpoints into
//! *quarantine* whose policy the kernel refuses, which closes them except for the failsafe ports.

use std::time::Duration;

use tracing::{error, warn};

use crate::nft::NftError;
use crate::reconciler::controller::clock::Now;
use crate::reconciler::controller::foreign_drops::ForeignDrops;
use crate::reconciler::controller::messages::{Action, Outcome, Request};
use crate::reconciler::controller::table::Table;

pub(super) struct Change {
    stage: Stage,
    revision: u64,
    /// Whether the change undoes drift.
    is_repair: bool,
    /// The search for endpoints is slow, so a change has only one.
    has_searched: bool,
}

/// The request whose outcome the change awaits.
enum Stage {
    Preparing,
    /// The switch gets this timeout, because the trial has ended or is confirmed.
    Adjusting(Duration),
    Applying,
    /// The switch is filled for the running trial, whose time counts from this moment.
    Switching(Now),
    Tracing,
    Syncing,
    /// The kernel has refused the table for this reason.
    CheckingLearner(String),
    CheckingTrial(String),
    Searching(String),
    Ended(Result<(), NftError>),
}

impl Change {
    /// The first request is [`Request::PrepareNames`].
    pub(super) fn new(revision: u64, is_repair: bool) -> Change {
        Change { stage: Stage::Preparing, revision, is_repair, has_searched: false }
    }

    /// Returns the next request. The last one is [`Request::Inspect`].
    pub(super) fn step(
        &mut self,
        outcome: Outcome,
        table: &mut Table,
        foreign_drops: &mut ForeignDrops,
        now: Now,
    ) -> Vec<Action> {
        let mut actions = Vec::new();

        let (stage, request) = match (std::mem::replace(&mut self.stage, Stage::Preparing), outcome) {
            (Stage::Preparing, _) => match table.trials().timeout_before_change(now) {
                Some(timeout) => (Stage::Adjusting(timeout), Request::FillSwitch(timeout)),
                None => self.apply(table),
            },
            // The kernel returns to the stored policy by itself.
            (Stage::Adjusting(_), Outcome::Failed(error)) => {
                warn!("cannot change how long the trial is in force: {error}");
                self.apply(table)
            }
            (Stage::Adjusting(timeout), _) => {
                table.trials_mut().on_adjusted(timeout, now);
                self.apply(table)
            }

            (_, Outcome::Failed(error)) if foreign_drops.pause_after(&error, table, now) => begin_again(),
            (_, Outcome::Failed(error)) if table.end_live_trace() => {
                actions.push(Action::EndLiveTrace(error.to_string()));
                begin_again()
            }
            (_, Outcome::Failed(NftError::Refused(reason))) => {
                (Stage::CheckingLearner(reason), Request::CheckWithoutLearner)
            }
            (_, Outcome::Failed(error)) => self.suspect_trial(error, table),

            (Stage::Applying, outcome) => {
                let is_filled = matches!(outcome, Outcome::Applied { is_switch_filled: true });
                match table.trials_mut().timeout_after_change(is_filled, now) {
                    Some(timeout) => (Stage::Switching(now), Request::FillSwitch(timeout)),
                    None => self.start_traces(table, now),
                }
            }
            (Stage::Switching(since), _) => self.start_traces(table, since),
            (Stage::Tracing, _) => {
                foreign_drops.on_enforced(table);
                (Stage::Syncing, Request::SyncHost)
            }
            // The stored policy has the objects of the trial now, so the rules of the trial are removed next.
            (Stage::Syncing, _) if table.trials_mut().finish_confirmed() => begin_again(),
            (Stage::Syncing, _) => end(Ok(())),

            (Stage::CheckingLearner(reason), Outcome::Checked(true)) => {
                actions.push(Action::PauseLearner(reason));
                begin_again()
            }
            (Stage::CheckingLearner(reason), _) => self.suspect_trial(NftError::Refused(reason), table),
            (Stage::CheckingTrial(reason), Outcome::Checked(true)) => {
                refuse_trial(&NftError::Refused(reason), table)
            }
            (Stage::CheckingTrial(reason), _) => self.suspect_endpoints(NftError::Refused(reason)),
            (Stage::Searching(_), Outcome::Searched(Some(stored))) => {
                for (key, reason) in stored.quarantined() {
                    let endpoint = format!("{} {}", key.kind, key.full_name());
                    error!("denying everything except failsafe ports on {endpoint}: {reason}");
                }
                table.set_quarantine(stored);
                begin_again()
            }
            (Stage::Searching(reason), _) => end(Err(NftError::Refused(reason))),
            (Stage::Ended(result), _) => end(result),
        };

        self.stage = stage;
        actions.push(Action::Change(request));
        actions
    }

    /// `None` if the change has not ended.
    pub(super) fn into_result(self) -> Option<Result<(), NftError>> {
        if let Stage::Ended(result) = self.stage { Some(result) } else { None }
    }

    fn apply(&self, table: &mut Table) -> (Stage, Request) {
        table.separate_trial_lists();

        let stored_first = table.trials().is_starting();
        (Stage::Applying, Request::Apply { is_repair: self.is_repair, stored_first })
    }

    fn start_traces(&self, table: &mut Table, switched: Now) -> (Stage, Request) {
        table.trials_mut().on_in_force(switched);
        (Stage::Tracing, Request::StartTraces { revision: self.revision })
    }

    fn suspect_trial(&mut self, error: NftError, table: &mut Table) -> (Stage, Request) {
        match error {
            _ if table.trials().ruleset().is_none() => self.suspect_endpoints(error),
            // A trial that cannot begin at once never begins.
            _ if table.trials().is_starting() => refuse_trial(&error, table),
            NftError::Refused(reason) => (Stage::CheckingTrial(reason), Request::CheckWithoutTrial),
            _ => end(Err(error)),
        }
    }

    fn suspect_endpoints(&mut self, error: NftError) -> (Stage, Request) {
        match error {
            NftError::Refused(reason) if !self.has_searched => {
                warn!("the kernel refuses the ruleset, searching for the endpoint that causes it: {reason}");
                self.has_searched = true;
                (Stage::Searching(reason), Request::Search)
            }
            _ => end(Err(error)),
        }
    }
}

fn refuse_trial(error: &NftError, table: &mut Table) -> (Stage, Request) {
    table.trials_mut().refuse(&error.to_string());
    begin_again()
}

fn begin_again() -> (Stage, Request) {
    (Stage::Preparing, Request::PrepareNames)
}

fn end(result: Result<(), NftError>) -> (Stage, Request) {
    (Stage::Ended(result), Request::Inspect)
}
