//! The trial that is enforced beside the stored policy.
//!
//! A second calculator has the objects of the store, but those of the trial instead of the stored ones. Its rules are in
//! the same table (`rule_renderer::trial_rules`). Packets meet them as long as a timed set has members, so the kernel
//! returns to the stored policy even if this process has ended.
//!
//! ```text
//!  Starting ──► InForce ──┬─► Returned, Ended: the set is emptied, then the rules are removed
//!     │                   └─► Confirmed: the stored policy is changed first, then the same
//!     └► Refused
//! ```

use std::borrow::Cow;
use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;

use appliance_host::interfaces::Interfaces;
use appliance_resources::kinds::trial::{DURATION_MAX, RETURN_DELAY};
use appliance_resources::{AnyResource, EndpointState, Kind, ResourceKey, TrialReport, TrialState};
use rustix::time::{ClockId, clock_gettime};
use tokio::time::Instant;
use tracing::{info, warn};

use crate::nft::{Elements, Nft, NftError, Ruleset, SetKind};
use crate::policy::{Calculator, Desired, Structure, Update};
use crate::reconciler::enforcer::Enforcer;
use crate::rule_renderer::trial_rules::{self, PREFIX, SWITCH};
use crate::rule_renderer::{Cache, RenderOptions, refresh, render};
use crate::test_clock;
use crate::trial::{Trial, TrialChange};

/// How long a confirmed trial stays in force at least, until the kernel has the new stored policy.
pub(crate) const CONFIRMED_TIMEOUT: Duration = Duration::from_secs(60);

/// Two clocks cannot be read at the same moment, so a shorter difference between them is no suspend.
const SUSPEND_MIN: Duration = Duration::from_secs(1);

/// The running trial, and the report about the last one.
pub(crate) struct Trials {
    /// A trial that has arrived, but has not begun.
    waiting: Option<Trial>,
    running: Option<RunningTrial>,
    report: Option<TrialReport>,
    /// Whether the kernel may still enforce a trial that this process has started.
    is_filled: bool,
    /// Whether a trial began or ended since the last [`Trials::flush`].
    changed: bool,
    /// How long the host was suspended since its start.
    pub(crate) suspended: fn() -> Duration,
}

struct RunningTrial {
    name: String,
    revision: u64,
    duration: Duration,
    phase: Phase,
    ends: Deadline,
    /// The objects that the trial creates, replaces or deletes.
    keys: BTreeSet<ResourceKey>,
    calculator: Calculator,
    /// The structure and its rules; `None` as long as the trial changes nothing on this node.
    rendered: Option<(Arc<Structure>, Ruleset)>,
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

/// A point in time. The time in which the host is suspended counts, unlike for [`Instant`] and for the kernel's sets.
#[derive(Clone, Copy)]
struct Deadline {
    at: Instant,
    /// [`Trials::suspended`] when the deadline was set.
    suspended: Duration,
}

impl Default for Trials {
    fn default() -> Trials {
        Trials {
            waiting: None,
            running: None,
            report: None,
            is_filled: false,
            changed: false,
            suspended: time_in_suspend,
        }
    }
}

impl Trials {
    /// Passes on a change of the store. The objects of the trial stay as they are in the trial.
    pub(crate) fn on_update(&mut self, update: &Update) {
        let Some(running) = &mut self.running else { return };
        let is_overridden = match update {
            Update::Set(resource) => running.keys.contains(&resource.key()),
            Update::Deleted(key) => running.keys.contains(key),
            Update::Ban { name, .. } => {
                running.keys.contains(&ResourceKey::global(Kind::GlobalNetworkSet, name))
            }
            Update::Addresses { .. } | Update::NoBans | Update::KeptBans(_) => false,
        };
        if !is_overridden {
            running.calculator.on_update(update.clone());
        }
    }

    pub(crate) fn on_in_sync(&mut self) {
        if let Some(running) = &mut self.running {
            running.calculator.on_in_sync();
        }
    }

    pub(crate) fn on_interfaces(&mut self, interfaces: &Interfaces) {
        if let Some(running) = &mut self.running {
            running.calculator.keep_bindings();
            running.calculator.on_interfaces(interfaces);
        }
    }

    /// Stores the start or the end of a trial. The next [`Trials::flush`] has the effect.
    pub(crate) fn on_change(&mut self, change: TrialChange) {
        match change {
            TrialChange::Started(trial) => self.waiting = Some(*trial),
            TrialChange::Confirmed { name } => self.on_decision(name, TrialState::Confirmed),
            TrialChange::Ended { name } => self.on_decision(name, TrialState::Ended),
        }
        self.changed = true;
    }

    fn on_decision(&mut self, name: String, decision: TrialState) {
        if self.waiting.take_if(|trial| trial.name == name).is_some() {
            self.report = Some(TrialReport { name, state: decision, ..TrialReport::default() });
            return;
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

    /// Begins the trial that has arrived. `stored` has the stored policy; `None` if it is not known yet.
    pub(crate) fn start(&mut self, stored: Option<&Calculator>) {
        // First, the kernel must have the stored policy with the objects of the trial before.
        let is_free = self.running.as_ref().is_none_or(|running| running.phase != Phase::Confirmed);
        let Some(trial) = self.waiting.take_if(|_| is_free) else { return };
        let ends = self.deadline(trial.duration.min(DURATION_MAX) + RETURN_DELAY);
        match stored {
            Some(stored) => self.running = Some(RunningTrial::new(trial, stored.clone(), ends)),
            None => {
                let reason = "this host has not received the stored policy yet".to_owned();
                self.report = Some(TrialReport {
                    name: trial.name,
                    state: TrialState::Refused,
                    reason,
                    ..TrialReport::default()
                });
            }
        }
        self.changed = true;
    }

    /// Ends the trial. The next change of the kernel removes its rules.
    fn end(&mut self, state: TrialState, reason: &str) {
        if let Some(RunningTrial { name, .. }) = self.running.take() {
            info!("trial {name} has ended with the state {state:?}");
            self.report =
                Some(TrialReport { name, state, reason: reason.to_owned(), ..TrialReport::default() });
        }
    }

    /// Ends the trial because the kernel or this node cannot enforce it.
    pub(crate) fn refuse(&mut self, reason: &str) {
        warn!("the trial cannot be enforced: {reason}");
        if !self.finish_confirmed() {
            self.end(TrialState::Refused, reason);
        }
    }

    /// When [`Trials::check_time`] must be called at the latest.
    pub(crate) fn ends_at(&self) -> Option<Instant> {
        self.running.as_ref().map(|running| Instant::now() + self.remaining(running.ends))
    }

    /// Ends the trial if its time is over.
    pub(crate) fn check_time(&mut self) {
        let Some(running) = &self.running else { return };
        if !self.remaining(running.ends).is_zero() {
            return;
        }
        // After a suspend, the kernel would wait longer.
        self.is_filled &= Instant::now() < running.ends.at;
        self.changed = true;
        match running.phase {
            Phase::Starting => self.refuse("this host could not enforce its stored policy in time"),
            Phase::InForce => self.end(TrialState::Returned, ""),
            Phase::Confirmed => self.end(TrialState::Confirmed, ""),
        }
    }

    /// Calculates the rules of the trial after a change. `stored` is the stored policy. Returns whether the kernel must
    /// change.
    pub(crate) fn flush(&mut self, stored: &Desired, stored_changed: bool, options: &RenderOptions) -> bool {
        let mut changed = std::mem::take(&mut self.changed);
        let Some(running) = &mut self.running else { return changed };
        if let Some(desired) = running.calculator.flush() {
            desired.notices.iter().for_each(|notice| warn!("trial {}: {notice}", running.name));
            changed = true;
        }
        if !changed && !stored_changed {
            return false;
        }
        let Some(desired) = running.calculator.last() else { return changed };
        let obstacle = trial_rules::obstacle(&stored.structure.settings, &desired.structure.settings);
        if let Some(reason) = obstacle {
            self.refuse(&reason);
            return true;
        }
        running.failed_endpoint = failed_endpoint(stored, desired);
        running.render(stored, options);
        true
    }

    /// Renders the trial again after a change of `options`.
    pub(crate) fn render_again(&mut self, options: &RenderOptions) {
        if let Some(running) = &mut self.running
            && let (Some(rendered), Some(desired)) = (&mut running.rendered, running.calculator.last())
        {
            rendered.1 = render(desired, &with_prefix(options));
        }
    }

    /// The wanted table: the stored policy, and the trial beside it.
    pub(crate) fn beside<'a>(&mut self, stored: &'a Ruleset) -> Cow<'a, Ruleset> {
        let Some(RunningTrial { rendered: Some((_, trial)), own_lists, .. }) = &mut self.running else {
            return Cow::Borrowed(stored);
        };
        own_lists.retain(|name| trial.sets.contains_key(name));
        own_lists.extend(trial_rules::own_lists(stored, trial));
        Cow::Owned(trial_rules::beside(stored, trial, own_lists))
    }

    /// The policy with the trial, and the objects that the trial changes.
    pub(crate) fn rendered(&self) -> Option<(&Arc<Structure>, &BTreeSet<ResourceKey>)> {
        let running = self.running.as_ref()?;
        Some((&running.rendered.as_ref()?.0, &running.keys))
    }

    /// The calculator with the objects of the trial, and its rules.
    pub(crate) fn policy(&self) -> Option<(&Calculator, &Ruleset)> {
        let running = self.running.as_ref()?;
        Some((&running.calculator, &running.rendered.as_ref()?.1))
    }

    /// Adds what the kernel cannot enforce to the report about a trial in force, unless that has a reason already.
    pub(crate) fn note_problem(&mut self, problem: Option<String>) {
        if let (Some(report), Some(problem)) = (&mut self.report, problem)
            && report.state == TrialState::InForce
            && report.reason.is_empty()
        {
            report.reason = problem;
        }
    }

    /// Whether the kernel should have rules of a trial.
    pub(crate) fn has_rules(&self) -> bool {
        self.running.as_ref().is_some_and(|running| running.rendered.is_some())
    }

    /// Whether the kernel never had the rules of this trial.
    pub(crate) fn is_starting(&self) -> bool {
        self.running.as_ref().is_some_and(|running| running.phase == Phase::Starting)
    }

    /// Before the kernel changes: returns it to the stored policy if the trial has ended, or keeps a confirmed trial in
    /// force until the change is done. If this fails, the kernel returns by itself.
    pub(crate) async fn before_change<N: Nft>(&mut self, enforcer: &mut Enforcer<N>) {
        let timeout = match &self.running {
            Some(running) if running.phase == Phase::InForce => return,
            Some(running) if running.phase == Phase::Confirmed => {
                if self.remaining(running.ends) >= CONFIRMED_TIMEOUT {
                    return;
                }
                Some(CONFIRMED_TIMEOUT)
            }
            _ if self.is_filled => None,
            _ => return,
        };
        let members = timeout.map(|_| trial_rules::all_packets()).unwrap_or_default();
        if let Err(error) = fill(enforcer, members, timeout.unwrap_or_default()).await {
            return warn!("cannot change how long the trial is in force: {error}");
        }
        let ends = timeout.map(|timeout| self.deadline(timeout));
        match (ends, &mut self.running) {
            (Some(ends), Some(running)) => running.ends = ends,
            _ => self.is_filled = false,
        }
    }

    /// After the kernel has the wanted table: begins the trial, or continues it if another process has deleted the table.
    pub(crate) async fn after_change<N: Nft>(&mut self, enforcer: &mut Enforcer<N>) -> Result<(), NftError> {
        let Some(running) = &self.running else {
            self.is_filled = false;
            return Ok(());
        };
        let is_starting = running.phase == Phase::Starting;
        let timeout =
            if is_starting { running.duration + RETURN_DELAY } else { self.remaining(running.ends) };
        // Before the kernel starts its timer: with a later deadline, a repair would fill the expired set again.
        let ends = self.deadline(timeout);
        if running.rendered.is_some() && (is_starting || !enforcer.was_filled(SWITCH)) && !timeout.is_zero() {
            // After an error, the set may be filled all the same.
            self.is_filled = true;
            fill(enforcer, trial_rules::all_packets(), timeout).await?;
        }
        if is_starting && let Some(running) = &mut self.running {
            (running.phase, running.ends) = (Phase::InForce, ends);
            info!("trial {} is in force for {timeout:?}", running.name);
        }
        if let Some(running) = self.running.as_ref().filter(|running| running.phase == Phase::InForce) {
            self.report = Some(TrialReport {
                name: running.name.clone(),
                state: TrialState::InForce,
                revision: Some(running.revision),
                reason: running.failed_endpoint.clone().unwrap_or_default(),
                connections: None,
            });
        }
        Ok(())
    }

    /// Ends a confirmed trial after the kernel has the new stored policy. Returns whether there was one.
    pub(crate) fn finish_confirmed(&mut self) -> bool {
        let is_confirmed = self.running.as_ref().is_some_and(|running| running.phase == Phase::Confirmed);
        if is_confirmed {
            self.end(TrialState::Confirmed, "");
        }
        is_confirmed
    }

    /// The report about the last trial; `None` while the kernel may still enforce a trial that has ended.
    pub(crate) fn report(&self) -> Option<&TrialReport> {
        self.report.as_ref().filter(|_| self.running.is_some() || !self.is_filled)
    }

    fn deadline(&self, after: Duration) -> Deadline {
        Deadline { at: Instant::now() + after, suspended: (self.suspended)() }
    }

    fn remaining(&self, deadline: Deadline) -> Duration {
        let suspended = (self.suspended)().saturating_sub(deadline.suspended);
        let suspended = if suspended < SUSPEND_MIN { Duration::ZERO } else { suspended };
        let skipped =
            self.running.as_ref().map_or(Duration::ZERO, |running| test_clock::skipped(&running.name));

        deadline.at.saturating_duration_since(Instant::now()).saturating_sub(suspended + skipped)
    }
}

impl RunningTrial {
    fn new(trial: Trial, mut calculator: Calculator, ends: Deadline) -> RunningTrial {
        let Trial { name, revision, put, delete, duration } = trial;
        let keys = put.iter().map(AnyResource::key).chain(delete.iter().cloned()).collect();
        delete.into_iter().for_each(|key| calculator.on_update(Update::Deleted(key)));
        put.into_iter().for_each(|resource| calculator.on_update(Update::Set(Box::new(resource))));
        let duration = duration.min(DURATION_MAX);
        RunningTrial {
            name,
            revision,
            duration,
            phase: Phase::Starting,
            ends,
            keys,
            calculator,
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

    /// Renders the trial if it differs from the stored policy. Once rendered, it stays.
    fn render(&mut self, stored: &Desired, options: &RenderOptions) {
        let Some(desired) = self.calculator.last() else { return };
        match &mut self.rendered {
            Some((structure, ruleset)) if Arc::ptr_eq(structure, &desired.structure) => {
                refresh(ruleset, desired, PREFIX, &mut self.cache);
            }
            None if desired.structure == stored.structure && desired.sets == stored.sets => {}
            rendered => {
                let ruleset = render(desired, &with_prefix(options));
                *rendered = Some((Arc::clone(&desired.structure), ruleset));
            }
        }
    }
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

async fn fill<N: Nft>(
    enforcer: &mut Enforcer<N>,
    members: Elements,
    timeout: Duration,
) -> Result<(), NftError> {
    enforcer.fill(SWITCH, SetKind::Families, members, timeout).await
}

/// How long the host was suspended since its start. Only the first of the two clocks runs on in this time.
fn time_in_suspend() -> Duration {
    let now = |clock| Duration::try_from(clock_gettime(clock)).unwrap_or_default();
    now(ClockId::Boottime).saturating_sub(now(ClockId::Monotonic))
}
