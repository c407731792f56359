//! The task that reads counters and traces, and tells the reconciler which chains it needs. It changes nothing in the kernel.
//!
//! A *span* is a range of priorities at one hook in which other tables can drop packets, such as -1 to 1 around the chain INPUT of
//! iptables. The *survey* finds these spans and their dropping rules. The *watch* says at which spans our table counts and traces packets.

use std::collections::{BTreeMap, BTreeSet};
use std::io;
use std::time::Duration;

use appliance_host::forwarding::filters_any_bridge;
use appliance_host::interfaces::Interfaces;
use tokio::sync::{mpsc, watch};
use tokio::task::spawn_blocking;
use tokio::time::{Instant, sleep};
use tracing::{debug, warn};

use crate::foreign_drops::attention::{Attention, News};
use crate::foreign_drops::first_packet::{Fate, FirstPacket};
use crate::foreign_drops::gauge::Gauge;
use crate::foreign_drops::ip_statistics::IpStatistics;
use crate::foreign_drops::queues::has_used_queue;
use crate::foreign_drops::rules::{ENTERED, LEFT};
use crate::foreign_drops::schedule::{Schedule, Watch};
use crate::foreign_drops::span::Span;
use crate::foreign_drops::survey::{DropKind, Survey, legacy_spans};
use crate::foreign_drops::tracer::Tracer;
use crate::nft::netlink::Netlink;
use crate::nft::netlink::other_rules::OtherRules;
use crate::rule_renderer::samples;
use crate::traffic::RuleNames;

/// The pause between two steps, without our chains and with them.
const IDLE_PAUSE: Duration = Duration::from_secs(1);
const ACTIVE_PAUSE: Duration = Duration::from_millis(500);
/// The pause after a survey is this multiple of its duration, so that large tables that keep changing cost little.
const SURVEY_PAUSE_FACTOR: u32 = 50;
const SURVEY_PAUSE_MAX: Duration = Duration::from_secs(5);

/// What the observer knows about the rest of the node.
pub(crate) struct Context {
    /// The name of our table.
    pub(crate) table: String,
    pub(crate) rule_names: watch::Receiver<RuleNames>,
    pub(crate) interfaces: watch::Receiver<Option<Interfaces>>,
    /// Changes when a user asks for the dropped connections.
    pub(crate) queries: watch::Receiver<()>,
}

struct Observer {
    context: Context,
    own: Netlink,
    others: OtherRules,
    survey: Survey,
    /// The generation of the ruleset and the spans of iptables-legacy at that survey.
    surveyed: Option<(u32, Vec<Span>)>,
    next_survey: Instant,
    /// The packets that the whole IP stack has lost, without those that our table has denied.
    lost_in_stack: Gauge,
    /// The drops that the other tables have counted.
    counted_drops: BTreeMap<(Span, DropKind), Gauge>,
    /// The first packets that were lost between our chains.
    lost_in_span: BTreeMap<Span, Gauge>,
    schedule: Schedule,
    attention: Attention,
    watch: Watch,
    tracer: Option<Tracer>,
}

/// Observes the network namespace of the calling thread. It never returns, because enforcement does not depend on it.
pub(crate) async fn run(
    context: Context,
    packets: Option<mpsc::Sender<FirstPacket>>,
    watch: watch::Sender<Watch>,
) {
    if let Some(packets) = packets
        && let Err(error) = observe(context, &packets, &watch).await
    {
        warn!("cannot observe the drops of other tables: {error}");
    }
    watch.send_replace(Watch::default());
    std::future::pending().await
}

async fn observe(
    context: Context,
    packets: &mpsc::Sender<FirstPacket>,
    watch: &watch::Sender<Watch>,
) -> io::Result<()> {
    let mut observer = Observer::open(context)?;

    while !packets.is_closed() {
        let (result, returned) = spawn_blocking(move || (observer.step(), observer)).await?;
        observer = returned;

        let found = result.inspect_err(|error| debug!("cannot read the drops of other tables: {error}"));
        for packet in found.unwrap_or_default() {
            // These are samples, so a full queue may lose some.
            let _ = packets.try_send(packet);
        }
        if *watch.borrow() != observer.watch {
            watch.send_replace(observer.watch.clone());
        }
        sleep(if observer.watch.spans.is_empty() { IDLE_PAUSE } else { ACTIVE_PAUSE }).await;
    }
    Ok(())
}

impl Observer {
    fn open(context: Context) -> io::Result<Observer> {
        Ok(Observer {
            context,
            own: Netlink::open()?,
            others: OtherRules::open()?,
            survey: Survey::default(),
            surveyed: None,
            next_survey: Instant::now(),
            lost_in_stack: Gauge::default(),
            counted_drops: BTreeMap::new(),
            lost_in_span: BTreeMap::new(),
            schedule: Schedule::default(),
            attention: Attention::new(Instant::now()),
            watch: Watch::default(),
            tracer: None,
        })
    }

    /// Reads all counters and the traced packets, and decides which chains the table needs next.
    fn step(&mut self) -> io::Result<Vec<FirstPacket>> {
        let now = Instant::now();
        self.update_survey(now)?;

        let mut drops = self.read_their_counters(now)?;
        drops.extend(self.read_statistics(now)?);
        drops.extend(self.read_our_counters(now)?);

        let has_rules = self.context.rule_names.borrow().has_rules();
        let was_queried = self.context.queries.borrow_and_update().has_changed();
        let has_queue = !drops.is_empty() && has_used_queue();
        self.attention.on_step(now, &News { drops, has_rules, was_queried, has_queue });

        let packets = match &mut self.tracer {
            Some(tracer) => tracer.read(&self.own, &self.others, &self.survey),
            None => Vec::new(),
        };
        if packets.iter().any(|packet| packet.fate != Fate::Passed) {
            self.schedule.on_explained(now);
        }

        let wanted = self.schedule.watch(now, self.survey.spans.iter().map(|(span, _)| *span).collect());
        let watch = if self.attention.may_observe(now) { wanted } else { Watch::default() };

        if watch.trace_ends.is_none() {
            self.tracer = None;
        } else if self.tracer.is_none() || watch.spans != self.watch.spans {
            self.tracer = Some(Tracer::open(&self.context.table, &watch.spans)?);
        }
        self.watch = watch;
        Ok(packets)
    }

    /// Reads the other tables again if they have changed, unless the last survey was too recent.
    fn update_survey(&mut self, now: Instant) -> io::Result<()> {
        let current = (self.others.generation()?, legacy_spans());
        if now < self.next_survey || self.surveyed.as_ref() == Some(&current) {
            return Ok(());
        }

        let survey = Survey::read(&self.others, &format!("inet {}", self.context.table), &current.1);
        self.next_survey = now + (now.elapsed() * SURVEY_PAUSE_FACTOR).min(SURVEY_PAUSE_MAX);
        self.survey = survey?;

        // The drops from before the start of the node need no explanation, but all those of a later table do.
        let is_first = self.surveyed.is_none();
        self.surveyed = Some(current);
        let mut earlier = std::mem::take(&mut self.counted_drops);
        for (span, kind, _) in self.survey.counters() {
            let new = if is_first { Gauge::default() } else { Gauge::zero() };
            self.counted_drops.insert((span, kind), earlier.remove(&(span, kind)).unwrap_or(new));
        }
        Ok(())
    }

    /// Reads the counters of the dropping rules in other tables. Like the next two methods, it returns the kinds of the rules that may
    /// have dropped a packet since the last step.
    fn read_their_counters(&mut self, now: Instant) -> io::Result<BTreeSet<DropKind>> {
        let mut kinds = BTreeSet::new();
        for (span, kind, counters) in self.survey.counters() {
            let Some(places) = counters else { continue };
            let mut sum = 0;
            for place in places {
                sum += i128::from(self.others.packets(place)?);
            }

            let has_grown = self.counted_drops.entry((span, kind)).or_default().update(sum..=sum).is_gt();
            if !has_grown {
                continue;
            }
            kinds.insert(kind);

            // If our own counters observe this span, only they start a trace, because they ignore the later packets of a connection.
            if self.watch.spans.contains(&span) {
                self.schedule.on_suspicion(now, span);
            } else {
                self.schedule.on_loss(now, span);
            }
        }
        Ok(kinds)
    }

    /// Looks for losses in the statistics of the IP stack, if another table has a dropping rule without a counter.
    fn read_statistics(&mut self, now: Instant) -> io::Result<BTreeSet<DropKind>> {
        let mut kinds = BTreeSet::new();
        if self.survey.uncounted().next().is_none() {
            self.lost_in_stack = Gauge::default();
            return Ok(kinds);
        }

        // Packets pass while our counters are read. So the statistics are read before and after, which gives a range for the loss.
        let first = IpStatistics::read();
        let mut denied = 0;
        for chain in samples::denying_chains() {
            denied += self.packets(&chain)?;
        }
        let second = IpStatistics::read();

        // A falling number counts as a change too, because whatever lowers it could hide as many drops.
        let lost = first.entered() - second.left() - denied..=second.entered() - first.left() - denied;
        let has_changed = self.lost_in_stack.update(lost).is_ne();
        let filters_bridges = self.context.interfaces.borrow().as_ref().is_some_and(filters_any_bridge);

        for (span, kind) in self.survey.uncounted() {
            let may_be_bridged = filters_bridges && IpStatistics::miss_bridged_drops(span.point);
            if has_changed || may_be_bridged || !first.cover(span.point) {
                self.schedule.on_suspicion(now, span);
                kinds.insert(kind);
            }
        }
        Ok(kinds)
    }

    /// Compares our counters at both ends of each observed span.
    fn read_our_counters(&mut self, now: Instant) -> io::Result<BTreeSet<DropKind>> {
        self.lost_in_span.retain(|span, _| self.watch.spans.contains(span));

        let mut kinds = BTreeSet::new();
        for span in &self.watch.spans {
            let left_before = self.packets(&span.chain(LEFT))?;
            let entered = self.packets(&span.chain(ENTERED))?;
            let left_after = self.packets(&span.chain(LEFT))?;

            let gauge = self.lost_in_span.entry(*span).or_insert_with(Gauge::zero);
            let has_new_loss = gauge.update(entered - left_after..=entered - left_before).is_gt();
            if !has_new_loss {
                continue;
            }
            kinds.extend(self.survey.uncounted().filter(|(at, _)| at == span).map(|(_, kind)| kind));

            self.schedule.on_loss(now, *span);
            if let Some(tracer) = &mut self.tracer {
                tracer.on_loss(now, *span);
            }
        }
        Ok(kinds)
    }

    fn packets(&self, chain: &str) -> io::Result<i128> {
        self.own.packets(&self.context.table, chain).map(i128::from)
    }
}
