//! The trial that is enforced beside the stored policy.
//!
//! Its rules are in the same table (`rule_renderer::trial_rules`). Packets meet them as long as a timed set, the *switch*, has
//! members. So the kernel returns to the stored policy even if this process has ended.
//!
//! ```text
//!  Starting ──► InForce ──┬─► Returned, Ended: the switch is emptied, then the rules are removed
//!     │                   └─► Confirmed: the stored policy is changed first, then the same
//!     └► Refused
//! ```

use std::borrow::Cow;
use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;

use appliance_resources::kinds::trial::{DURATION_MAX, RETURN_DELAY};
use appliance_resources::{AnyResource, EndpointState, ResourceKey, TrialReport, TrialState};
use tokio::time::Instant;
use tracing::{info, warn};

use crate::nft::Ruleset;
use crate::policy::{Desired, Structure};
use crate::reconciler::controller::clock::{Deadline, Now};
use crate::rule_renderer::trial_rules::{self, PREFIX};
use crate::rule_renderer::{Cache, RenderOptions, refresh, render};
use crate::trial::{Trial, TrialChange};

/// How long a confirmed trial stays in force at least, until the kernel has the new stored policy.
pub(crate) const CONFIRMED_TIMEOUT: Duration = Duration::from_secs(60);

/// The running trial, and the report about the last one.
#[derive(Default)]
pub(crate) struct Trials {
    /// A trial that has arrived, but has not begun.
    waiting: Option<Trial>,
    running: Option<RunningTrial>,
    report: Option<TrialReport>,
    /// Whether the kernel may still enforce a trial that this process has started.
    may_switch_be_filled: bool,
}

struct RunningTrial {
    name: String,
    revision: u64,
    /// How long the trial is in force without a decision.
    timeout: Duration,
    phase: Phase,
    ends: Deadline,
    /// The objects that the trial creates, replaces or deletes.
    keys: BTreeSet<ResourceKey>,
    /// The policy and its rules; `None` as long as the trial changes nothing on this node.
    rendered: Option<(Desired, Ruleset)>,
    /// Only for changes of members. Its rules would be a second copy, because they have no prefix.
    cache: Cache,
    /// The lists of networks that have differed from the stored ones. They stay separate, so that a confirmation changes no
    /// rule of the trial.
    own_lists: BTreeSet<String>,
    /// An endpoint that has an error only with the trial, and the reason.
    failed_endpoint: Option<String>,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Phase {
    /// The kernel does not have the rules yet.
    Starting,
    InForce,
    /// The store has the objects, but the kernel may not have the new stored policy yet.
    Confirmed,
}

impl Trials {
    /// Notes the start or the end of a trial.
    pub(super) fn on_change(&mut self, change: TrialChange) {
        match change {
            TrialChange::Started(trial) => self.waiting = Some(*trial),
            TrialChange::Confirmed { name } => self.on_decision(name, TrialState::Confirmed),
            TrialChange::Ended { name } => self.on_decision(name, TrialState::Ended),
        }
    }

    fn on_decision(&mut self, name: String, decision: TrialState) {
        if self.waiting.take_if(|trial| trial.name == name).is_some() {
            return self.set_report(name, decision, "");
        }
        match &mut self.running {
            Some(running) if running.name == name => {
                if decision == TrialState::Confirmed && running.is_enforced() {
                    running.phase = Phase::Confirmed;
                } else {
                    self.end(decision, "");
                }
            }
            // The trial had ended here before the decision arrived.
            _ if decision == TrialState::Confirmed => {
                if let Some(report) = self.report.as_mut().filter(|report| report.name == name) {
                    (report.state, report.reason) = (decision, String::new());
                }
            }
            _ => {}
        }
    }

    /// Whether a trial has arrived and may begin. First, the kernel must have the stored policy with the objects of the trial before.
    pub(super) fn can_start(&self) -> bool {
        self.waiting.is_some() && !self.is_in(Phase::Confirmed)
    }

    /// Begins the trial that has arrived and returns it, or refuses it.
    pub(super) fn start(&mut self, has_stored_policy: bool, now: Now) -> Option<Trial> {
        let trial = self.waiting.take()?;
        if !has_stored_policy {
            let reason = "this host has not received the stored policy yet";
            self.set_report(trial.name, TrialState::Refused, reason);
            return None;
        }

        self.running = Some(RunningTrial::new(&trial, now));
        Some(trial)
    }

    /// Ends the trial. The next change of the kernel removes its rules.
    fn end(&mut self, state: TrialState, reason: &str) {
        if let Some(RunningTrial { name, .. }) = self.running.take() {
            info!("trial {name} has ended with the state {state:?}");
            self.set_report(name, state, reason);
        }
    }

    fn set_report(&mut self, name: String, state: TrialState, reason: &str) {
        self.report = Some(TrialReport { name, state, reason: reason.to_owned(), ..TrialReport::default() });
    }

    /// Ends the trial because the kernel or this node cannot enforce it.
    pub(super) fn refuse(&mut self, reason: &str) {
        warn!("the trial cannot be enforced: {reason}");
        let was_confirmed = self.finish_confirmed();
        if !was_confirmed {
            self.end(TrialState::Refused, reason);
        }
    }

    pub(super) fn ends_at(&self, now: Now) -> Option<Instant> {
        self.running.as_ref().map(|running| now.instant() + now.until(running.ends))
    }

    pub(super) fn is_over(&self, now: Now) -> bool {
        self.ends_at(now) == Some(now.instant())
    }

    pub(super) fn on_time_over(&mut self, now: Now) {
        let Some(running) = &self.running else { return };

        // The kernel empties the switch at the deadline. After a suspend, it reaches that deadline later than this process.
        if now.has_kernel_reached(running.ends) {
            self.may_switch_be_filled = false;
        }
        match running.phase {
            Phase::Starting => self.refuse("this host could not enforce its stored policy in time"),
            Phase::InForce => self.end(TrialState::Returned, ""),
            Phase::Confirmed => self.end(TrialState::Confirmed, ""),
        }
    }

    /// Renders the policy with the trial, unless it is the same as the stored one. Once rendered, it stays.
    pub(super) fn render(&mut self, desired: &Desired, stored: &Desired, options: &RenderOptions) {
        let Some(running) = &mut self.running else { return };
        if let Some(reason) = trial_rules::obstacle(&stored.structure.settings, &desired.structure.settings) {
            return self.refuse(&reason);
        }

        running.failed_endpoint = failed_endpoint(stored, desired);
        match &mut running.rendered {
            Some((last, ruleset)) if Arc::ptr_eq(&last.structure, &desired.structure) => {
                refresh(ruleset, desired, PREFIX, &mut running.cache);
                last.clone_from(desired);
            }
            None if desired.structure == stored.structure && desired.sets == stored.sets => {}
            rendered => *rendered = Some((desired.clone(), render(desired, &with_prefix(options)))),
        }
    }

    /// Renders the trial again after a change of `options`.
    pub(super) fn render_again(&mut self, options: &RenderOptions) {
        if let Some(RunningTrial { rendered: Some((desired, ruleset)), .. }) = &mut self.running {
            *ruleset = render(desired, &with_prefix(options));
        }
    }

    pub(super) fn separate_lists(&mut self, stored: &Ruleset) {
        if let Some(RunningTrial { rendered: Some((_, trial)), own_lists, .. }) = &mut self.running {
            own_lists.retain(|name| trial.sets.contains_key(name));
            own_lists.extend(trial_rules::own_lists(stored, trial));
        }
    }

    /// The stored policy, and the trial beside it.
    pub(crate) fn beside<'a>(&self, stored: &'a Ruleset) -> Cow<'a, Ruleset> {
        match &self.running {
            Some(RunningTrial { rendered: Some((_, trial)), own_lists, .. }) => {
                Cow::Owned(trial_rules::beside(stored, trial, own_lists))
            }
            _ => Cow::Borrowed(stored),
        }
    }

    /// The name of the running trial.
    pub(crate) fn name(&self) -> Option<&str> {
        self.running.as_ref().map(|running| running.name.as_str())
    }

    /// The policy with the trial, if the trial has rules.
    pub(crate) fn structure(&self) -> Option<&Arc<Structure>> {
        Some(&self.running.as_ref()?.rendered.as_ref()?.0.structure)
    }

    /// The objects that the running trial changes.
    pub(crate) fn keys(&self) -> Option<&BTreeSet<ResourceKey>> {
        self.running.as_ref().map(|running| &running.keys)
    }

    pub(super) fn ruleset(&self) -> Option<&Ruleset> {
        Some(&self.running.as_ref()?.rendered.as_ref()?.1)
    }

    /// Adds what the kernel cannot enforce to the report about a trial in force, unless that has a reason already.
    pub(super) fn note_problem(&mut self, problem: Option<String>) {
        if let (Some(report), Some(problem)) = (&mut self.report, problem)
            && report.state == TrialState::InForce
            && report.reason.is_empty()
        {
            report.reason = problem;
        }
    }

    /// Whether the kernel never had the rules of this trial.
    pub(super) fn is_starting(&self) -> bool {
        self.is_in(Phase::Starting)
    }

    /// The timeout that the switch needs before the kernel changes. An ended trial returns to the stored policy at once, and a
    /// confirmed one stays in force until the change is done.
    pub(super) fn timeout_before_change(&self, now: Now) -> Option<Duration> {
        match &self.running {
            Some(running) if running.phase == Phase::InForce => None,
            Some(running) if running.phase == Phase::Confirmed => {
                (now.until(running.ends) < CONFIRMED_TIMEOUT).then_some(CONFIRMED_TIMEOUT)
            }
            _ => self.may_switch_be_filled.then_some(Duration::ZERO),
        }
    }

    /// The switch has got that timeout.
    pub(super) fn on_adjusted(&mut self, timeout: Duration, now: Now) {
        match &mut self.running {
            Some(running) if !timeout.is_zero() => running.ends = now.after(timeout),
            _ => self.may_switch_be_filled = false,
        }
    }

    /// The timeout that the switch needs once the kernel has the table: to begin the trial, or to continue it if another process
    /// has deleted the table.
    pub(super) fn timeout_after_change(&mut self, is_switch_filled: bool, now: Now) -> Option<Duration> {
        let Some(running) = &self.running else {
            self.may_switch_be_filled = false;
            return None;
        };
        let timeout = match running.phase {
            Phase::Starting => running.timeout,
            _ if is_switch_filled => return None,
            _ => now.until(running.ends),
        };
        if running.rendered.is_none() || timeout.is_zero() {
            return None;
        }

        // Even after an error, the switch may be filled.
        self.may_switch_be_filled = true;
        Some(timeout)
    }

    /// The kernel has the table and the switch. `since` is a time before it started its timer: with a later deadline, a repair would
    /// fill the expired switch again.
    pub(super) fn on_in_force(&mut self, since: Now) {
        let Some(running) = &mut self.running else { return };

        if running.phase == Phase::Starting {
            (running.phase, running.ends) = (Phase::InForce, since.after(running.timeout));
            info!("trial {} is in force for {:?}", running.name, running.timeout);
        }
        if running.phase == Phase::InForce {
            self.report = Some(TrialReport {
                name: running.name.clone(),
                state: TrialState::InForce,
                revision: Some(running.revision),
                reason: running.failed_endpoint.clone().unwrap_or_default(),
                connections: None,
            });
        }
    }

    /// Ends a confirmed trial after the kernel has the new stored policy. Returns whether there was one.
    pub(super) fn finish_confirmed(&mut self) -> bool {
        let is_confirmed = self.is_in(Phase::Confirmed);
        if is_confirmed {
            self.end(TrialState::Confirmed, "");
        }
        is_confirmed
    }

    /// The report about the last trial; `None` while the kernel may still enforce a trial that has ended.
    pub(super) fn report(&self) -> Option<&TrialReport> {
        let may_enforce_ended_trial = self.running.is_none() && self.may_switch_be_filled;
        if may_enforce_ended_trial { None } else { self.report.as_ref() }
    }

    fn is_in(&self, phase: Phase) -> bool {
        self.running.as_ref().is_some_and(|running| running.phase == phase)
    }
}

impl RunningTrial {
    fn new(trial: &Trial, now: Now) -> RunningTrial {
        let timeout = trial.duration.min(DURATION_MAX) + RETURN_DELAY;

        RunningTrial {
            name: trial.name.clone(),
            revision: trial.revision,
            timeout,
            phase: Phase::Starting,
            ends: now.after(timeout),
            keys: keys(trial),
            rendered: None,
            cache: Cache::default(),
            own_lists: BTreeSet::new(),
            failed_endpoint: None,
        }
    }

    /// Whether packets meet the rules of the trial.
    fn is_enforced(&self) -> bool {
        self.phase != Phase::Starting && self.rendered.is_some()
    }
}

/// The objects that a trial creates, replaces or deletes.
pub(super) fn keys(trial: &Trial) -> BTreeSet<ResourceKey> {
    trial.put.iter().map(AnyResource::key).chain(trial.delete.iter().cloned()).collect()
}

/// A misspelled interface leaves the real one open, so each login and each probe would work.
fn failed_endpoint(stored: &Desired, trial: &Desired) -> Option<String> {
    let mut failed = trial.report.endpoints.iter().filter(|endpoint| endpoint.state == EndpointState::Error);
    let new = failed.find(|endpoint| !stored.report.endpoints.contains(endpoint))?;
    Some(format!("{} {}: {}", new.kind, new.name, new.reason))
}

fn with_prefix(options: &RenderOptions) -> RenderOptions {
    RenderOptions { prefix: PREFIX.to_owned(), ..options.clone() }
}
