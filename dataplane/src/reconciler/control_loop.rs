//! The task around the controller: it waits, turns what has happened into events, and has the actions performed.
//!
//! It waits in one place. Everything that has arrived is read before the next calculation, so many changes at once cost
//! one calculation. When the loop ends, the policy stays in force.

use std::collections::VecDeque;
use std::future::Future;
use std::time::Duration;

use appliance_host::interfaces::Interfaces;
use appliance_resources::packet::always_open::AlwaysOpen;
use futures_util::FutureExt;
use rustix::time::{ClockId, clock_gettime};
use tokio::sync::{mpsc, watch};
use tokio::time::{Instant, MissedTickBehavior, interval, sleep_until};
use tracing::{error, info, warn};

use crate::foreign_drops::schedule::Watch;
use crate::local_rules::LocalObjects;
use crate::nft::Nft;
use crate::reconciler::controller::{Controller, Event, Now, Timer};
use crate::reconciler::enforcer::Listing;
use crate::reconciler::nat::NatHost;
use crate::reconciler::performer::Performer;
use crate::reconciler::{Input, Options};
use crate::report::Report;
use crate::rule_renderer::RenderOptions;
use crate::test_clock;

/// Inputs that are read before the next calculation, so that a constant stream of them cannot delay policy forever.
const INPUTS_MAX: usize = 10_000;
/// How often the loop reads what changes without an announcement, such as modules and sockets.
const POLL_INTERVAL: Duration = Duration::from_secs(1);
/// How long a started change may take after shutdown was requested. Loading 50,000 rules takes 3 seconds.
pub(super) const STOP_TIMEOUT: Duration = Duration::from_secs(5);

/// Everything that the loop waits for.
enum Wake {
    Input(Input),
    Interfaces,
    Event(Event),
    /// The performer has received something that is no event, such as one of our own commits.
    Other,
    Poll,
}

/// Enforces policy in one kernel.
pub(super) struct ControlLoop<N> {
    controller: Controller,
    performer: Performer<N>,
    always_open: watch::Receiver<AlwaysOpen>,
    local_rules: watch::Receiver<LocalObjects>,
    observer: watch::Receiver<Watch>,
    /// Returns how long the host was suspended since its boot.
    suspended: fn() -> Duration,
}

impl<N: Nft> ControlLoop<N> {
    /// `nat_host` is `None` on a simulated host.
    pub(super) fn new(
        options: Options,
        nft: N,
        nat_host: Option<NatHost>,
        report: watch::Sender<Report>,
    ) -> Self {
        let render = RenderOptions {
            table: options.table.clone(),
            always_open: options.always_open.borrow().clone(),
            samples: options.samples,
            labels: options.labels,
            ..RenderOptions::default()
        };

        ControlLoop {
            controller: Controller::new(&options.node, render, options.state_dir.is_some()),
            always_open: options.always_open.clone(),
            local_rules: options.local_rules.clone(),
            observer: watch::channel(Watch::default()).1,
            suspended: time_in_suspend,
            performer: Performer::new(options, nft, nat_host, report),
        }
    }

    /// Follows the requests of the observer of other tables.
    pub(super) fn with_observer(self, observer: watch::Receiver<Watch>) -> Self {
        ControlLoop { observer, ..self }
    }

    /// Reads the time in suspend from a simulated clock.
    pub(super) fn with_suspended(self, suspended: fn() -> Duration) -> Self {
        ControlLoop { suspended, ..self }
    }

    pub(super) async fn run(
        &mut self,
        mut inputs: mpsc::Receiver<Input>,
        mut interfaces: watch::Receiver<Option<Interfaces>>,
        shutdown: impl Future<Output = ()> + Send,
    ) {
        let shutdown = shutdown.shared();
        let mut poll = interval(POLL_INTERVAL);
        poll.set_missed_tick_behavior(MissedTickBehavior::Delay);
        poll.reset();

        self.on_interfaces(&mut interfaces).await;
        let local_rules = self.local_rules.borrow_and_update().clone();
        self.feed(Event::LocalRules(local_rules)).await;
        self.keep_last_ruleset().await;
        self.performer.look_for_earlier_nat();

        loop {
            if self.performer.has_writer_failed() {
                error!("the task that saves the ruleset has ended unexpectedly");
                break;
            }

            let timer = self.controller.next_timer(self.now());
            let wake = tokio::select! {
                () = shutdown.clone() => break,
                input = inputs.recv() => if let Some(input) = input { Wake::Input(input) } else { break },
                changed = interfaces.changed() => if changed.is_ok() { Wake::Interfaces } else { break },
                always_open = next_value(&mut self.always_open) => Wake::Event(Event::AlwaysOpen(always_open)),
                rules = next_value(&mut self.local_rules) => Wake::Event(Event::LocalRules(rules)),
                watch = next_value(&mut self.observer) => Wake::Event(Event::Observer(watch)),
                timer = expiry(timer) => Wake::Event(Event::Timer(timer)),
                event = self.performer.next_event() => event.map_or(Wake::Other, Wake::Event),
                _ = poll.tick() => Wake::Poll,
            };
            tokio::select! {
                () = self.on_wake(wake, &mut inputs, &mut interfaces) => {}
                () = stop_timeout(shutdown.clone()) => {
                    warn!("stopped during a change; the policy stays in force");
                    return;
                }
            }
        }

        let _ = tokio::time::timeout(STOP_TIMEOUT, self.feed(Event::Stopping)).await;
        self.feed(Event::Stopped).await;
        self.performer.finish().await;
        info!("stopped; the policy stays in force");
    }

    /// Compares the table with the saved ruleset, and repairs it.
    pub(super) async fn keep_last_ruleset(&mut self) {
        self.feed(Event::Started).await;
    }

    /// What this loop has found in the kernel, for the next one.
    pub(super) fn into_listing(self) -> Option<Listing> {
        self.performer.into_listing(self.controller.is_last_ruleset_intact())
    }

    async fn on_wake(
        &mut self,
        wake: Wake,
        inputs: &mut mpsc::Receiver<Input>,
        interfaces: &mut watch::Receiver<Option<Interfaces>>,
    ) {
        let trace_ended = self.performer.read_live_trace();
        self.feed(trace_ended).await;

        match wake {
            Wake::Input(input) => self.on_inputs(input, inputs).await,
            Wake::Interfaces => self.on_interfaces(interfaces).await,
            Wake::Event(event) => self.feed(event).await,
            Wake::Other => {}
            Wake::Poll => self.poll().await,
        }

        let names_changed = self.performer.take_dns_event();
        self.feed(names_changed).await;
        self.feed(Event::BatchEnded).await;
    }

    async fn on_inputs(&mut self, first: Input, inputs: &mut mpsc::Receiver<Input>) {
        self.feed(Event::Input(first)).await;

        if let Some(end) = self.controller.next_batch().filter(|end| *end > Instant::now()) {
            sleep_until(end).await;
        }
        for _ in 0..INPUTS_MAX {
            let Ok(input) = inputs.try_recv() else { break };
            self.feed(Event::Input(input)).await;
        }
    }

    async fn on_interfaces(&mut self, interfaces: &mut watch::Receiver<Option<Interfaces>>) {
        let Some(interfaces) = interfaces.borrow_and_update().clone() else { return };

        self.performer.on_interfaces(&interfaces);
        self.feed(Event::Interfaces(interfaces)).await;
    }

    async fn poll(&mut self) {
        let generation = self.performer.generation();
        let module_arrived = self.performer.poll(generation, self.controller.table()).await;
        self.feed(module_arrived).await;

        let foreign_change = self.performer.find_unannounced_change(generation);
        self.feed(foreign_change).await;

        if self.controller.table().stored().is_none() {
            self.performer.forward_for_last_ruleset().await;
        }
    }

    /// Gives the controller an event, if there is one, and then the results of its requests, until it has no further request.
    async fn feed(&mut self, event: impl Into<Option<Event>>) {
        let mut events = VecDeque::from_iter(event.into());

        while let Some(event) = events.pop_front() {
            for action in self.controller.step(event, self.now()) {
                events.extend(self.performer.perform(action, self.controller.table()).await);
            }
            self.performer.set_repair_pending(self.controller.is_repair_pending());
        }
    }

    fn now(&self) -> Now {
        let skipped = self.controller.table().trials().name().map(test_clock::skipped);
        Now::new(Instant::now(), (self.suspended)(), skipped.unwrap_or_default())
    }
}

/// Waits until shutdown is requested and [`STOP_TIMEOUT`] has passed.
async fn stop_timeout(shutdown: impl Future<Output = ()>) {
    shutdown.await;
    tokio::time::sleep(STOP_TIMEOUT).await;
}

/// Waits for a new value; forever if the sender was dropped.
async fn next_value<T: Clone>(values: &mut watch::Receiver<T>) -> T {
    if values.changed().await.is_err() {
        std::future::pending::<()>().await;
    }
    values.borrow_and_update().clone()
}

/// Waits until the timer expires; forever if there is none.
async fn expiry(timer: Option<(Instant, Timer)>) -> Timer {
    let Some((at, timer)) = timer else { return std::future::pending().await };

    sleep_until(at).await;
    timer
}

/// How long the host was suspended since its boot. Only the first of the two clocks runs on in this time.
fn time_in_suspend() -> Duration {
    let now = |clock| Duration::try_from(clock_gettime(clock)).unwrap_or_default();
    now(ClockId::Boottime).saturating_sub(now(ClockId::Monotonic))
}
