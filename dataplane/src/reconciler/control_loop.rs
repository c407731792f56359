//! The control loop: waits for changes, calculates the wanted table, and changes the kernel to it.
//!
//! It waits in one place. Everything that has arrived is read before the next calculation, so many changes at once cost
//! one calculation. A failed change is retried with growing delays. When the loop ends, the policy stays in force.

use std::collections::BTreeMap;
use std::future::Future;
use std::sync::Arc;
use std::time::Duration;

use appliance_host::interfaces::Interfaces;
use appliance_resources::ResourceKey;
use appliance_resources::packet::always_open::AlwaysOpen;
use futures_util::FutureExt;
use time::OffsetDateTime;
use tokio::sync::{mpsc, watch};
use tokio::time::{Instant, MissedTickBehavior, interval, sleep_until};
use tracing::{debug, error, info, warn};

use crate::dns::follower::Lookup;
use crate::nft::{Event, Nft, NftError, Ruleset};
use crate::policy::desired::{REFRESH_INTERVAL, Structure};
use crate::policy::{Calculator, Desired, Update};
use crate::reconciler::controller::drift::{Drift, PAUSE_MAX};
use crate::reconciler::controller::foreign_drops::ForeignDrops;
use crate::reconciler::controller::save_timer::{BAN_SAVE_DELAY, SAVE_DELAY, SaveTimer};
use crate::reconciler::controller::trials::Trials;
use crate::reconciler::dns::Dns;
use crate::reconciler::enforcer::Enforcer;
use crate::reconciler::listing::Listing;
use crate::reconciler::live_trace::LiveTrace;
use crate::reconciler::local_rules::LocalRules;
use crate::reconciler::nat::NatHost;
use crate::reconciler::staged_counts::StagedCounts;
use crate::reconciler::{Input, Options};
use crate::report::{Report, Reporter, format_time};
use crate::rule_renderer::{Cache, RenderOptions, refresh, render_again, samples};
use crate::saved_ruleset::{Notes, RulesetWriter};
use crate::traffic::RuleNames;

/// Inputs that are read before the next calculation, so that a constant stream of them cannot delay policy forever.
const INPUTS_MAX: usize = 10_000;
/// The shortest time between the starts of two changes for the store. A stream of writes is collected for so long.
pub(super) const CHANGE_INTERVAL: Duration = Duration::from_millis(10);
/// How often the generation is compared, in case an announcement of the kernel was lost. It takes microseconds.
const GENERATION_INTERVAL: Duration = Duration::from_secs(1);
/// The delay before the first retry. Each further delay is twice as long.
pub(super) const RETRY_FIRST: Duration = Duration::from_millis(100);
/// The longest delay before a retry.
pub(super) const RETRY_MAX: Duration = Duration::from_secs(10);
/// How often the packets are counted that staged policies would have denied.
pub(super) const COUNT_INTERVAL: Duration = Duration::from_secs(10);
/// Changes and repairs wait for the count, and beside a busy table nft may never finish its listing.
const COUNT_TIMEOUT: Duration = Duration::from_secs(5);
/// How long a started change may take after shutdown was requested. Loading 50,000 rules takes 3 seconds.
pub(super) const STOP_TIMEOUT: Duration = Duration::from_secs(5);

/// Everything that the loop waits for.
enum Wake {
    Input(Input),
    Interfaces,
    AlwaysOpen,
    LocalRules,
    Lookup(Lookup),
    Kernel(Vec<Event>),
    Generation,
    Audit,
    Retry,
    Save,
    Count,
    TrialTime,
    ForeignDrops,
}

/// Whether the wanted table is in force.
enum State {
    /// There is no wanted table yet, because the store or the interfaces are not known.
    WaitingForSync,
    Enforced,
    /// The last `failures` attempts failed. The next one is at `at`.
    Retrying {
        failures: u32,
        at: Instant,
    },
}

/// The wanted table, and what it was rendered from.
pub(super) struct Wanted {
    pub(super) desired: Desired,
    /// The rendered structure. It differs from `desired` if there are endpoints in quarantine.
    pub(super) rendered: Arc<Structure>,
    pub(super) ruleset: Ruleset,
    /// Endpoints whose policy the kernel refused, and its error.
    pub(super) quarantined: BTreeMap<ResourceKey, String>,
}

/// Enforces policy in one kernel.
pub(crate) struct ControlLoop<N> {
    pub(super) calculator: Calculator,
    pub(super) render: RenderOptions,
    rendered: Cache,
    always_open: watch::Receiver<AlwaysOpen>,
    pub(super) enforcer: Enforcer<N>,
    pub(super) reporter: Reporter,
    pub(super) writer: Option<RulesetWriter>,
    /// The newest revision that the calculator has received.
    pub(super) revision: u64,
    /// The same without [`Input::TimedBans`]. After a power cut, the store has at least this revision.
    durable_revision: u64,
    pub(super) wanted: Option<Wanted>,
    pub(super) trials: Trials,
    pub(super) local_rules: LocalRules,
    pub(super) live_trace: LiveTrace,
    pub(super) foreign_drops: ForeignDrops,
    pub(super) dns: Dns,
    /// `None` on a simulated host.
    pub(super) nat_host: Option<NatHost>,
    /// Whether the services of IPVS and the sockets behind redirects must be read again.
    pub(super) are_listeners_outdated: bool,
    pub(super) rule_names: watch::Sender<RuleNames>,
    state: State,
    /// When the next inputs are read at the earliest.
    next_change: Instant,
    save_timer: SaveTimer,
    staged: StagedCounts,
    /// When the packets for staged policies are counted; `None` without such policies.
    count_at: Option<Instant>,
    /// How often the whole table is compared with the kernel.
    pub(super) refresh_interval: Option<Duration>,
    pub(super) refresh_at: Option<Instant>,
    /// When the table is compared earlier, because another process may have changed it again.
    pub(super) recheck_at: Option<Instant>,
    pub(super) drift: Drift,
    /// When the kernel enforces the policy again, if an operator has disarmed this host.
    pub(super) disarmed_until: Option<OffsetDateTime>,
    /// A generation of the kernel at which this host was not disarmed.
    pub(super) armed_at: Option<u32>,
    /// Whether the table at the start was compared with the saved ruleset.
    pub(super) compared_with_disk: bool,
    pub(super) earlier_listing: Option<Listing>,
    /// Whether the calculation waits for the bans in the kernel.
    needs_kernel_bans: bool,
}

impl<N: Nft> ControlLoop<N> {
    pub(crate) fn new(options: Options, nft: N, report: watch::Sender<Report>) -> ControlLoop<N> {
        let always_open = options.always_open.borrow().clone();
        ControlLoop {
            calculator: Calculator::new(&options.node),
            dns: Dns::new(options.dns_names, &options.table, options.samples),
            enforcer: Enforcer::new(nft),
            render: RenderOptions {
                table: options.table,
                always_open,
                samples: options.samples,
                labels: options.labels,
                ..RenderOptions::default()
            },
            rendered: Cache::default(),
            always_open: options.always_open,
            reporter: Reporter::new(report, options.boot_folders.clone()),
            writer: options.state_dir.as_deref().map(|path| RulesetWriter::new(path, &options.boot_folders)),
            revision: 0,
            durable_revision: 0,
            wanted: None,
            trials: Trials::default(),
            local_rules: LocalRules::new(options.local_rules),
            live_trace: LiveTrace::default(),
            foreign_drops: ForeignDrops::new(),
            nat_host: None,
            are_listeners_outdated: true,
            rule_names: options.rule_names,
            state: State::WaitingForSync,
            next_change: Instant::now(),
            save_timer: SaveTimer::default(),
            staged: StagedCounts::default(),
            count_at: None,
            refresh_interval: REFRESH_INTERVAL,
            refresh_at: None,
            recheck_at: None,
            drift: Drift::default(),
            disarmed_until: None,
            armed_at: None,
            compared_with_disk: false,
            earlier_listing: options.listing,
            needs_kernel_bans: false,
        }
    }

    pub(crate) async fn run(
        &mut self,
        mut inputs: mpsc::Receiver<Input>,
        mut interfaces: watch::Receiver<Option<Interfaces>>,
        shutdown: impl Future<Output = ()> + Send,
    ) {
        let shutdown = shutdown.shared();
        let mut generation = interval(GENERATION_INTERVAL);
        generation.set_missed_tick_behavior(MissedTickBehavior::Delay);
        generation.reset();
        self.on_interfaces(&mut interfaces);
        self.on_local_rules();
        self.schedule_refresh();
        self.keep_last_ruleset().await;
        self.look_for_earlier_nat();
        loop {
            if self.writer.as_ref().is_some_and(RulesetWriter::has_failed) {
                error!("the task that saves the ruleset has ended unexpectedly");
                break;
            }
            let audit_at = self.recheck_at.into_iter().chain(self.refresh_at).min();
            let (retry_at, save_at, count_at) = (self.retry_at(), self.save_timer.due(), self.count_at);
            let trial_ends_at = self.trials.ends_at();
            let wake = tokio::select! {
                () = shutdown.clone() => break,
                input = inputs.recv() => if let Some(input) = input { Wake::Input(input) } else { break },
                changed = interfaces.changed() => if changed.is_ok() { Wake::Interfaces } else { break },
                () = changed(&mut self.always_open) => Wake::AlwaysOpen,
                () = changed(&mut self.local_rules.wanted) => Wake::LocalRules,
                () = changed(&mut self.foreign_drops.wanted) => Wake::ForeignDrops,
                lookup = self.dns.follower.next() => Wake::Lookup(lookup),
                events = self.enforcer.events() => Wake::Kernel(events),
                () = at(retry_at) => Wake::Retry,
                () = at(save_at) => Wake::Save,
                () = at(count_at) => Wake::Count,
                () = at(audit_at) => Wake::Audit,
                () = at(trial_ends_at) => Wake::TrialTime,
                _ = generation.tick() => Wake::Generation,
            };
            tokio::select! {
                () = self.on_wake(wake, &mut inputs, &mut interfaces) => {}
                () = stop_timeout(shutdown.clone()) => {
                    warn!("stopped during a change; the policy stays in force");
                    return;
                }
            }
        }

        // The chains that observe other tables would slow packets down until the next start.
        if self.foreign_drops.end() && matches!(self.state, State::Enforced) {
            let _ = tokio::time::timeout(STOP_TIMEOUT, self.enforce()).await;
        }
        if self.save_timer.due().is_some() {
            self.save();
        }
        if let Some(writer) = self.writer.take() {
            writer.finish().await;
        }
        info!("stopped; the policy stays in force");
    }

    async fn on_wake(
        &mut self,
        wake: Wake,
        inputs: &mut mpsc::Receiver<Input>,
        interfaces: &mut watch::Receiver<Option<Interfaces>>,
    ) {
        self.live_trace.read();

        let mut has_only_bans = false;
        match wake {
            Wake::Input(input) => {
                has_only_bans = matches!(input, Input::TimedBans { .. });
                self.on_input(input);
                if self.next_change > Instant::now() {
                    sleep_until(self.next_change).await;
                }
                for _ in 0..INPUTS_MAX {
                    let Ok(input) = inputs.try_recv() else { break };
                    has_only_bans &= matches!(input, Input::TimedBans { .. });
                    self.on_input(input);
                }
            }
            Wake::Interfaces => self.on_interfaces(interfaces),
            Wake::AlwaysOpen => self.on_always_open().await,
            Wake::LocalRules => self.on_local_rules(),
            Wake::Lookup(lookup) => self.dns.follower.on_lookup(lookup),
            Wake::Kernel(events) => {
                let changed_by = self.enforcer.foreign_change(&events);
                self.on_foreign_change(changed_by).await;
            }
            Wake::Generation => {
                let generation = self.enforcer.generation();
                self.check_disarmed(generation);
                self.check_limits();
                self.reporter.check_saves();
                self.are_listeners_outdated = true;
                self.check_dns().await;
                self.check_modules().await;
                let changed_by = generation.and_then(|generation| self.enforcer.check_generation(generation));
                self.on_foreign_change(changed_by).await;
                self.forward_for_last_ruleset().await;
            }
            Wake::Audit => self.audit().await,
            Wake::Retry => self.enforce().await,
            Wake::Save => self.save(),
            Wake::Count => self.count().await,
            Wake::TrialTime | Wake::ForeignDrops => {}
        }
        // Also every second, because the timer for `Wake::TrialTime` stops while the host is suspended.
        self.trials.check_time();
        self.apply_changes(has_only_bans).await;
    }

    fn on_input(&mut self, input: Input) {
        let revision = match input {
            Input::Updates { revision, updates, trials } => {
                self.on_updates(updates);
                trials.into_iter().for_each(|change| self.trials.on_change(change));
                revision
            }
            Input::TimedBans { revision, updates } => {
                self.on_updates(updates);
                self.revision = self.revision.max(revision);
                return;
            }
            Input::LiveTrace { id, command, reply } => {
                let table = matches!(self.state, State::Enforced).then_some(self.render.table.as_str());
                return self.live_trace.on_command(id, command, &reply, table);
            }
            Input::KeepBans(keeps) => {
                self.needs_kernel_bans = keeps;
                return self.on_updates(vec![Update::KeptBans(Vec::new())]);
            }
            Input::TooOld => return self.reporter.too_old(),
            Input::Hold(lost) => return self.reporter.lost_changes(Some(lost)),
            Input::InSync { revision } => {
                // After lost changes, the revisions of the store can be lower than the last enforced one.
                self.revision = revision;
                self.reporter.lost_changes(None);
                self.calculator.on_in_sync();
                self.trials.on_in_sync();
                revision
            }
        };
        self.revision = self.revision.max(revision);
        self.durable_revision = self.revision;
    }

    fn on_updates(&mut self, updates: Vec<Update>) {
        for update in updates {
            self.trials.on_update(&update);
            self.calculator.on_update(update);
        }
    }

    fn on_local_rules(&mut self) {
        let updates = self.local_rules.updates();
        self.render.timers = self.local_rules.timers();
        self.on_updates(updates);
    }

    fn on_interfaces(&mut self, interfaces: &mut watch::Receiver<Option<Interfaces>>) {
        if let Some(interfaces) = &*interfaces.borrow_and_update() {
            self.calculator.on_interfaces(interfaces);
            self.trials.on_interfaces(interfaces);
            self.nat_host.iter_mut().for_each(|host| host.on_interfaces(interfaces));
        }
    }

    /// Renders the same policy for the changed members of the cluster.
    async fn on_always_open(&mut self) {
        let always_open = self.always_open.borrow_and_update().clone();
        if always_open == self.render.always_open {
            return;
        }
        // All addresses would make the log grow with the square of the number of hosts.
        let added: Vec<_> = always_open.outbound.difference(&self.render.always_open.outbound).collect();
        info!(
            "policy cannot close the local ports {:?} and {} member addresses; new are {added:?}",
            always_open.inbound,
            always_open.outbound.len()
        );
        self.render.always_open = always_open;
        if self.wanted.is_some() {
            self.render_with_new_options().await;
            self.enforce().await;
        }
    }

    pub(super) async fn render_with_new_options(&mut self) {
        let Some(wanted) = &mut self.wanted else { return };
        let desired = Desired { structure: Arc::clone(&wanted.rendered), ..wanted.desired.clone() };

        wanted.ruleset = render_again(&desired, &self.render, &mut self.rendered);
        self.trials.render_again(&self.render);
        self.record_revision(SAVE_DELAY).await;
    }

    async fn check_dns(&mut self) {
        self.dns.check();
        if self.wanted.is_none() && self.dns.is_changed() {
            self.dns.resume(&mut self.enforcer).await;
        } else if !self.dns.is_changed() {
            self.reporter.dns_problems(self.dns.problems());
        }
    }

    /// Enforces the new policy, if the last changes led to one.
    async fn apply_changes(&mut self, has_only_bans: bool) {
        if self.needs_kernel_bans {
            match self.bans_in_kernel().await {
                Ok(bans) => self.on_updates(vec![Update::KeptBans(bans)]),
                Err(error) => return self.reporter.failed(error.to_string()),
            }
            self.needs_kernel_bans = false;
        }

        let desired = self.calculator.flush();
        let (stored_changed, mut replaced) = (desired.is_some(), None);
        if let Some(desired) = desired {
            self.next_change = Instant::now() + CHANGE_INTERVAL;
            desired.notices.iter().for_each(|notice| warn!("{notice}"));
            replaced = self.set_wanted(desired);
        }
        // The bindings and the addresses of followed names are saved with the ruleset.
        let followed_changed = std::mem::take(&mut self.dns.follower.is_changed);
        let notes_changed = self.calculator.keep_bindings() || followed_changed;
        let is_unsaved = notes_changed || stored_changed;
        if is_unsaved {
            let delay = if has_only_bans && !notes_changed { BAN_SAVE_DELAY } else { SAVE_DELAY };
            self.record_revision(delay).await;
        }
        self.trials.start(self.wanted.as_ref().map(|_| &self.calculator));
        let Some(wanted) = &self.wanted else { return };
        let trial_changed = self.trials.flush(&wanted.desired, stored_changed, &self.render);
        let local_changed = std::mem::take(&mut self.local_rules.is_changed);
        let host_changed = self.update_host_options().await;
        let watch_changed = self.foreign_drops.update();
        if is_unsaved
            || watch_changed
            || host_changed
            || local_changed
            || trial_changed
            || self.live_trace.is_changed()
            || self.dns.is_changed()
        {
            self.enforce().await;
        } else if matches!(self.state, State::Enforced) {
            match self.sync_forwarding_and_conntrack() {
                Err(error) => self.on_failed(&error),
                Ok(()) if self.reporter.revision() != self.revision => self.reporter.unchanged(self.revision),
                Ok(()) => {}
            }
        }
        // Only now, because freeing a large table takes milliseconds.
        drop(replaced);
    }

    /// Returns the earlier table, if it is replaced.
    fn set_wanted(&mut self, desired: Desired) -> Option<Wanted> {
        let refresh_interval = desired.structure.settings.refresh_interval;
        if refresh_interval != self.refresh_interval {
            self.refresh_interval = refresh_interval;
            self.schedule_refresh();
        }
        match &mut self.wanted {
            Some(wanted) if Arc::ptr_eq(&wanted.desired.structure, &desired.structure) => {
                let rendered = Desired { structure: Arc::clone(&wanted.rendered), ..desired.clone() };
                refresh(&mut wanted.ruleset, &rendered, &self.render.prefix, &mut self.rendered);
                wanted.desired = desired;
                None
            }
            // The kernel may accept the changed policies, so no endpoint stays in quarantine.
            _ => {
                let ruleset = render_again(&desired, &self.render, &mut self.rendered);
                let rendered = Arc::clone(&desired.structure);
                self.wanted.replace(Wanted { desired, rendered, ruleset, quarantined: BTreeMap::new() })
            }
        }
    }

    pub(super) fn on_enforced(&mut self) {
        debug!("revision {} is in force", self.revision);
        self.state = State::Enforced;
        if self.writer.as_ref().is_some_and(RulesetWriter::is_save_needed) {
            self.save_timer.on_enforced(Instant::now());
        }
        self.report_enforced();
        let has_staged = self.wanted.as_ref().is_some_and(|wanted| wanted.rendered.policies.has_staged());
        if has_staged && self.count_at.is_none() {
            self.count_at = Some(Instant::now() + COUNT_INTERVAL);
        }
        if let Some(change) = self.drift.take_repaired() {
            info!("undid a change by another process: {change}");
            self.reporter.repaired(now(), &change);
        }
    }

    pub(super) fn on_failed(&mut self, error: &NftError) {
        let failures = match self.state {
            State::Retrying { failures, .. } => failures.saturating_add(1),
            State::WaitingForSync | State::Enforced => 1,
        };
        // A conflict with another process must not delay the repair for longer than `Drift::pause`.
        let longest = if matches!(error, NftError::Stale(_)) { PAUSE_MAX } else { RETRY_MAX };
        let delay = RETRY_FIRST.saturating_mul(1 << failures.min(10)).min(longest);
        warn!("revision {} is not in force, next attempt in {delay:?}: {error}", self.revision);
        self.state = State::Retrying { failures, at: Instant::now() + delay };
        self.reporter.failed(error.to_string());
    }

    fn retry_at(&self) -> Option<Instant> {
        match self.state {
            State::Retrying { at, .. } => Some(at),
            State::WaitingForSync | State::Enforced => None,
        }
    }

    fn report_enforced(&mut self) {
        if let Some(wanted) = &self.wanted {
            self.reporter.set_local_rules(self.local_rules.report());
            self.reporter.dns_problems(self.dns.problems());
            self.reporter.enforced(self.revision, &wanted.desired.report, &wanted.quarantined);
        }
    }

    /// Notes a change that the kernel gets next, and that must be saved within `delay`.
    async fn record_revision(&mut self, delay: Duration) {
        self.save_timer.on_change(delay);

        if let Some(writer) = &mut self.writer {
            writer.record_revision(self.durable_revision).await;
        }
    }

    /// Counts the packets that staged policies would have denied.
    async fn count(&mut self) {
        self.count_at = None;
        let Some(wanted) = &self.wanted else { return };
        match tokio::time::timeout(COUNT_TIMEOUT, self.enforcer.text()).await {
            Ok(Ok(listing)) => self.staged.add(&listing.unwrap_or_default(), &wanted.rendered),
            Ok(Err(error)) => warn!("cannot count the packets for staged policies: {error}"),
            Err(_) => warn!("cannot count the packets for staged policies: nft did not finish its listing"),
        }
        self.reporter.staged(self.staged.report());
        if wanted.rendered.policies.has_staged() {
            self.count_at = Some(Instant::now() + COUNT_INTERVAL);
        }
    }

    fn save(&mut self) {
        let (Some(writer), Some(wanted), State::Enforced) = (&self.writer, &self.wanted, &self.state) else {
            return self.save_timer.on_skipped();
        };

        let bindings = self.calculator.bindings().clone();
        let mut chains = self.enforcer.digests();
        // Those of a trial or a live trace are not saved.
        chains.retain(|name, _| wanted.ruleset.chains.contains_key(name) && !samples::logs(name));
        let ruleset = self.dns.with_followed(self.enforcer.loadable(&wanted.ruleset));

        writer.save(&ruleset, Notes { bindings, chains, dns: self.dns.notes() });
        self.save_timer.on_saved();
    }
}

/// Waits until shutdown is requested and [`STOP_TIMEOUT`] has passed.
async fn stop_timeout(shutdown: impl Future<Output = ()>) {
    shutdown.await;
    tokio::time::sleep(STOP_TIMEOUT).await;
}

/// Waits for a new value; forever if the sender was dropped.
async fn changed<T>(values: &mut watch::Receiver<T>) {
    if values.changed().await.is_err() {
        std::future::pending::<()>().await;
    }
}

/// Waits until `instant`; forever if there is none.
async fn at(instant: Option<Instant>) {
    match instant {
        Some(instant) => sleep_until(instant).await,
        None => std::future::pending().await,
    }
}

/// The current time for the report.
pub(super) fn now() -> String {
    format_time(time_now())
}

pub(super) fn time_now() -> OffsetDateTime {
    #[expect(
        clippy::disallowed_methods,
        reason = "the report has the times of repairs and of the end of a disarm, and a NAT rule can end"
    )]
    OffsetDateTime::now_utc()
}
