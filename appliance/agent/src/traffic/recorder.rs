//! Records the traffic of this host, and answers the questions about it. All calls block.
//!
//! The recorder reads three sources in the kernel: the *samples* of packets from nflog, the counters of the rules, and a *listing* of the
//! connections in conntrack. A denied packet names its rule. A connection does not, so the decider evaluates it. For that reason, the
//! connections are also listed right after each change of this host's policy, while it is still known under which policy they began.

use std::io;
use std::os::fd::OwnedFd;
use std::path::PathBuf;
use std::sync::Arc;
use std::time::Instant;

use appliance_analysis::traffic::{
    Decision, Filter, Flow, HostTraffic, Observation, Outcome, StoppedWorking,
};
use appliance_dataplane::TABLE;
use appliance_dataplane::connections::{Connection, Connections};
use appliance_dataplane::foreign_drops::FirstPacket;
use appliance_dataplane::traffic::{Counters, RuleNames, Sample, Samples};
use appliance_registry::open_trial;
use appliance_resources::packet::check::Check;
use time::OffsetDateTime;
use tokio::io::unix::AsyncFd;
use tokio::sync::watch;

use super::archive::Archive;
use super::connections::{ConnectionTracker, Listing};
use super::counters::RuleCounters;
use super::decider::Decider;
use super::foreign_drops::{ForeignDrops, REVIEW_INTERVAL};
use super::member_addresses::MemberAddresses;
use super::recent::{Recent, SECONDS_KEPT};
use super::records::Records;
use super::scans::Known;
use super::schedule::{Reading, Schedule};
use super::stopped_working::TrialJudge;
use super::trial_drops::TrialDrops;
use super::worked::Worked;
use super::{
    DropProblems, PendingChange, PolicyPackets, Settings, TrafficReply, TrafficSubject, connected_clients,
    sampler,
};
use crate::connections::local::LocalConnections;
use crate::listeners;
use crate::trials::in_force::why_not_tried;

const CONNECTION_COUNT: &str = "/proc/sys/net/netfilter/nf_conntrack_count";

/// Upper limit for the flows in an observation that need a rule of their own.
const UNCOVERED_MAX: usize = 100;
/// Upper limit for the flows among which those are searched.
const SEARCHED_MAX: usize = 2_000;

/// Upper limit for the flows that are evaluated with a change.
const COMPARED_MAX: usize = 20_000;

pub(super) struct Recorder {
    kernel: Kernel,
    clock: Clock,
    schedule: Schedule,
    decider: Decider,
    members: MemberAddresses,
    /// When the policy in the kernel has last changed.
    changed: u32,
    counters: RuleCounters,
    connections: ConnectionTracker,
    foreign_drops: ForeignDrops,
    records: Records,
    trial_judge: TrialJudge,
    file: PathBuf,
}

struct Kernel {
    /// The socket for the samples, or why there is none.
    samples: Result<Samples, String>,
    counters: Counters,
    names: watch::Receiver<RuleNames>,
}

/// Counts the seconds of the archive, which continue across restarts.
struct Clock {
    start: Instant,
    seconds_at_start: u32,
}

impl Recorder {
    pub(super) fn open(
        settings: Settings,
        file: PathBuf,
        local: LocalConnections,
        names: watch::Receiver<RuleNames>,
        has_samples: bool,
    ) -> io::Result<Recorder> {
        let samples = match has_samples {
            true => Samples::open().map_err(|error| format!("cannot receive its denied packets: {error}")),
            false => Err("has no samples, because its kernel lacks nfnetlink_log or nft_limit".to_owned()),
        };

        // Half of the memory is for the recent flows, and a tenth each for the archive, the flows that have worked, the cached decisions
        // and the ids of the connections. The rest is for the lists that a listing or an answer needs for a moment.
        let tenth = settings.bytes / 10;
        let (archive, now) = Archive::load(&file, tenth, OffsetDateTime::now_utc().into());
        let start = Instant::now();
        let recent = Recent::new(5 * tenth, now);
        Ok(Recorder {
            kernel: Kernel { samples, counters: Counters::open(TABLE)?, names },
            clock: Clock { start, seconds_at_start: now },
            schedule: Schedule::new(start),
            records: Records::new(
                recent,
                archive,
                Worked::new(tenth),
                local.always_open.clone(),
                local.dns.clone(),
                settings.log_rate,
            ),
            decider: Decider::new(local, tenth / 400)?,
            members: MemberAddresses::default(),
            changed: now,
            foreign_drops: ForeignDrops::open()?,
            trial_judge: TrialJudge::default(),
            counters: RuleCounters::default(),
            connections: ConnectionTracker::new(tenth / (2 * size_of::<u32>())),
            file,
        })
    }

    /// A file descriptor that becomes readable when samples arrive.
    pub(super) fn readiness(&self) -> Option<AsyncFd<OwnedFd>> {
        self.kernel.samples.as_ref().ok()?.readiness().ok()
    }

    pub(super) fn local(&self) -> &LocalConnections {
        &self.decider.local
    }

    pub(super) fn packets(&self) -> watch::Receiver<PolicyPackets> {
        self.counters.packets.subscribe()
    }

    pub(super) fn drop_problems(&self) -> DropProblems {
        self.foreign_drops.published.subscribe()
    }

    /// Does what is due, and returns the time of the next step.
    pub(super) fn step(&mut self, first_packets: Vec<FirstPacket>) -> Instant {
        self.follow_trial();
        self.decider.skip_changes_for_others();

        let has_policy_changed = self.decider.is_behind();
        if self.schedule.counters_due(has_policy_changed) <= Instant::now() {
            self.read_counters();
            if self.schedule.are_connections_due(Instant::now(), has_policy_changed, connection_count()) {
                self.read_connections();
            }
            self.follow();
            self.records.recent.expire(self.clock.now());
            self.records.worked.expire(self.clock.now());
        }
        self.read_samples();
        self.follow_other_tables(first_packets);
        if self.schedule.is_save_due(Instant::now(), self.kernel.names().has_preview()) {
            self.save();
        }

        let due = self.schedule.counters_due(self.decider.is_behind());
        if self.foreign_drops.needs_review() { due.min(Instant::now() + REVIEW_INTERVAL) } else { due }
    }

    /// Records the first packets that the tables of other programs have dropped or passed, and updates the problems with those tables.
    fn follow_other_tables(&mut self, first_packets: Vec<FirstPacket>) {
        for first in first_packets {
            self.records.network = self.decider.follow_network();
            self.foreign_drops.add(self.clock.now(), first, &mut self.decider, &mut self.records);
        }

        if self.foreign_drops.has_suspects()
            && !self.decider.is_behind()
            && self.schedule.may_list_for_suspects(Instant::now())
        {
            self.read_connections();
        }
        self.foreign_drops.review(self.clock.now(), &mut self.decider);
    }

    /// Continues with the policy that the kernel has now.
    fn follow(&mut self) {
        if self.decider.is_behind() {
            self.changed = self.clock.now();
            self.counters.policy_changed();
            self.trial_judge = TrialJudge::default();
        }
        self.decider.follow(&self.kernel.names());
        self.foreign_drops.follow_policy(&mut self.decider);
    }

    /// Begins or ends the record of a trial's drops. It follows the store, which has a trial before the kernel does, so no drop is missed.
    fn follow_trial(&mut self) {
        let Ok(open) = open_trial::read(self.local().registry.reader()) else { return };
        let created = open.map(|open| open.revision.0);
        if created != self.records.trial.as_ref().map(|drops| drops.created) {
            self.records.trial = created.map(TrialDrops::new);
        }

        if self.lacks_listing_for_trial() {
            self.schedule.packets_passed();
        }
    }

    /// Whether the kernel enforces the open trial, and the connections have not been listed since.
    fn lacks_listing_for_trial(&self) -> bool {
        let enforced = self.local().report.borrow().revision;
        self.records.trial.as_ref().is_some_and(|drops| !drops.has_listing && enforced >= drops.created)
    }

    /// Reads from the kernel what the question needs, and answers it.
    pub(super) fn answer(&mut self, subject: &TrafficSubject) -> TrafficReply {
        self.follow_trial();
        self.decider.skip_changes_for_others();

        // Read the sources that the question needs.
        let only_denied = match subject {
            TrafficSubject::Flows(filter) => {
                !filter.verdicts.is_empty() && !filter.verdicts.contains(&Outcome::Allow)
            }
            TrafficSubject::StoppedWorking { .. } => true,
            _ => false,
        };

        // A command that waits for a trial asks each second, and needs no counters.
        if !matches!(subject, TrafficSubject::StoppedWorking { .. }) {
            self.read_counters();
        }
        let needs_connections = !only_denied
            || self.decider.is_behind()
            || self.kernel.names().has_preview()
            || self.lacks_listing_for_trial();
        if needs_connections && self.schedule.may_list_for_query(Instant::now()) {
            self.read_connections();
        }
        self.read_samples();
        self.follow();
        if only_denied && let Err(problem) = &self.kernel.samples {
            return TrafficReply::Problem(problem.clone());
        }

        let now = self.clock.now();
        match subject {
            TrafficSubject::Flows(filter) => {
                let known = self.scan_facts();
                let mut traffic = self.records.select(now, filter, &known);
                self.mark_allowed(now, &mut traffic.flows);
                self.mark_direct_attempts(&mut traffic.flows);
                TrafficReply::Flows(traffic)
            }
            TrafficSubject::Observation(seconds) => {
                TrafficReply::Observation(self.observation(now, *seconds))
            }
            TrafficSubject::Usage { ids, .. } => {
                TrafficReply::Usage(self.records.archive.usage(now, ids.as_deref()))
            }
            TrafficSubject::StoppedWorking { created, limit, connected } => {
                let stopped = self.stopped_working(now, *created, *limit, *connected);
                stopped.map_or_else(TrafficReply::Problem, TrafficReply::StoppedWorking)
            }
            TrafficSubject::Stopped { change, limit, .. } => match self.stopped(now, change, *limit) {
                Ok(traffic) => TrafficReply::Flows(traffic),
                Err(why) => TrafficReply::Problem(format!("cannot read the change: {why}")),
            },
        }
    }

    /// The flows that have stopped working during the trial that the revision `created` has begun.
    fn stopped_working(
        &mut self,
        now: u32,
        created: u64,
        limit: usize,
        includes_connected: bool,
    ) -> Result<StoppedWorking, String> {
        let not_tried = why_not_tried(&self.local().report.borrow(), created);
        let Some(mut drops) =
            self.records.trial.take_if(|drops| drops.created == created && drops.has_listing)
        else {
            return Err(not_tried.unwrap_or_else(|| "has not listed its connections yet".to_owned()));
        };

        // The drops are out of the records for this call, because the judge changes them while it reads the other records.
        let evaluate = |flows: &[Flow]| self.decider.trial_effects(flows);
        let finding = self.trial_judge.find(now, &mut drops, &self.records, evaluate);
        self.records.trial = Some(drops);
        let mut finding = finding.map_err(|why| format!("cannot read the change: {why}"))?;

        // Leave out the flows that a later change has allowed, for example because the operator has followed the advice.
        if self.local().report.borrow().revision > created {
            let flows = &mut finding.flows;
            for stopped in flows.iter_mut().filter(|stopped| !stopped.flow.decision.is(Check::Blocked)) {
                self.mark_allowed(now, std::slice::from_mut(&mut stopped.flow));
            }
            flows.retain(|stopped| !stopped.flow.allowed_now);
        }

        if includes_connected {
            finding.add_connected(connected_clients::cut_off_by_trial(&mut self.decider), &self.records);
        }

        let mut stopped =
            StoppedWorking { flows: finding.flows, includes_connected, ..StoppedWorking::default() };
        stopped.keep_first(limit);
        if let Some(why) = not_tried.or(finding.doubt) {
            stopped.unknown.insert(self.local().node_name.clone(), why);
        }
        Ok(stopped)
    }

    /// The flows of the last hour that have worked, and that a change would deny.
    fn stopped(&mut self, now: u32, change: &PendingChange, limit: usize) -> Result<HostTraffic, String> {
        let verdicts = vec![Outcome::Allow, Outcome::WouldDeny];
        let filter = Filter { seconds: SECONDS_KEPT, verdicts, limit: COMPARED_MAX, ..Filter::default() };
        let known = self.scan_facts();
        let HostTraffic { mut flows, more_flows, seconds, omitted, .. } =
            self.records.select(now, &filter, &known);

        // A flow has one row for each rule that has allowed it.
        flows.sort_unstable_by_key(|flow| (flow.key, flow.last_seconds_ago));
        flows.retain(|flow| flow.answered + flow.open > 0);
        flows.dedup_by_key(|flow| flow.key);

        let flows = self.decider.denied_after(change, flows)?;
        let omitted = omitted + more_flows as u64;
        let mut traffic = HostTraffic { flows, seconds, omitted, ..HostTraffic::default() };
        let is_between_hosts = |_: &Flow| false;
        traffic.keep_first(limit, &is_between_hosts);
        Ok(traffic)
    }

    /// The members and the listeners, which help to tell a port scan from a client.
    fn scan_facts(&mut self) -> Known {
        let mut listening = listeners::ports().unwrap_or_default();
        listening
            .extend(self.records.network.published().map(|published| (published.protocol, published.port)));

        let members = self.members.current(self.decider.local.registry.reader());
        Known { members: members.unwrap_or_default(), listening }
    }

    /// The flows that the host has seen within the last `seconds`, from which rules are suggested.
    fn observation(&mut self, now: u32, seconds: u32) -> Observation {
        let filter = Filter {
            seconds: seconds.min(SECONDS_KEPT),
            verdicts: vec![Outcome::WouldDeny],
            limit: SEARCHED_MAX,
            ..Filter::default()
        };
        let mut uncovered = self.records.select(now, &filter, &Known::default()).flows;
        uncovered.retain(Flow::needs_own_rule);
        self.mark_allowed(now, &mut uncovered);
        uncovered.retain(|flow| !flow.allowed_now);
        uncovered.truncate(UNCOVERED_MAX);
        Observation { uncovered, ..self.records.archive.observation(now, seconds) }
    }

    /// Sets `allowed_now` for each denied flow that a later change of policy has allowed.
    fn mark_allowed(&mut self, now: u32, flows: &mut [Flow]) {
        self.decider.follow_network();
        for flow in flows.iter_mut().filter(|flow| flow.decision.foreign.is_none()) {
            let is_seen_since = now.saturating_sub(flow.last_seconds_ago) > self.changed;
            let depends_on_other_packets =
                matches!(flow.decision.check, Some(Check::Limit | Check::ConnectionTracking));
            if flow.decision.verdict == Outcome::Allow || is_seen_since || depends_on_other_packets {
                continue;
            }
            flow.allowed_now = self.decider.allows_now(flow);
        }
    }

    /// Marks a denied flow as never answered if its client has tried the target of a port forward directly. Such a flow has the same key as
    /// the translated one that has worked. If the policy still allows the flow through the forward, the denied one is a direct attempt.
    fn mark_direct_attempts(&mut self, flows: &mut [Flow]) {
        for flow in flows.iter_mut().filter(|flow| flow.decision.verdict == Outcome::Deny) {
            if let Some(key) = self.records.worked.translated_from(&flow.key)
                && self.decider.allows_now(&Flow::new(flow.direction, key, Decision::default()))
            {
                flow.answered_seconds_ago = None;
            }
        }
    }

    /// Reads the kernel for the last time, and saves the archive.
    pub(super) fn finish(mut self) {
        self.read_counters();
        self.read_connections();
        self.read_samples();
        self.save();
    }

    fn save(&mut self) {
        self.schedule.saved(Instant::now());
        if self.records.archive.is_changed {
            self.records.archive.save(&self.file, self.clock.now(), OffsetDateTime::now_utc().into());
        }
    }

    fn read_counters(&mut self) {
        let ((), reading) = Reading::measure(|| self.add_counters());
        self.schedule.counters_read(reading);
    }

    fn add_counters(&mut self) {
        match self.kernel.counters.read() {
            Ok(counts) => {
                let has_passed =
                    self.counters.add(self.clock.now(), &counts, &self.kernel.names(), &mut self.records);
                if has_passed {
                    self.schedule.packets_passed();
                }
            }
            Err(error) => tracing::debug!("cannot read the counters: {error}"),
        }
    }

    fn read_samples(&mut self) {
        let samples = self.kernel.samples.as_mut().map(Samples::read).unwrap_or_default();
        if samples.is_empty() {
            return;
        }
        // A sample has only the id of its rule. The label comes with the counters.
        if samples.iter().filter_map(|sample| sample.denied_by).any(|id| !self.counters.knows(id)) {
            self.read_counters();
        }
        if samples.iter().any(|sample| sample.denied_by.is_none()) {
            self.schedule.packets_passed();
        }
        let network = self.decider.follow_network();
        self.records.network = Arc::clone(&network);
        self.foreign_drops.add_own_drops(self.clock.now(), &samples);
        let see = |sample: &Sample| self.decider.see(sample);
        sampler::add(self.clock.now(), &samples, &network, &mut self.counters, see, &mut self.records);
    }

    fn read_connections(&mut self) {
        if !self.decider.has_policy() {
            self.follow();
        }

        let is_first_of_trial = self.lacks_listing_for_trial();
        let count = connection_count();
        let (listed, reading) = Reading::measure(|| self.list_connections());
        self.schedule.connections_read(reading, count);

        match listed {
            Ok(mut listing) => {
                self.records.network = self.decider.follow_network();
                let now = self.clock.now();
                // The order matters: the flows are decided under the earlier policy, before `follow` moves on to the present one.
                self.connections.decide(&mut listing, |connection| self.decider.decide(connection));
                self.follow();
                self.foreign_drops.add_connections(now, listing.new_connections(), &mut self.decider);
                let new_policy = |connection: &Connection| self.decider.decide(connection);
                self.connections.record(now, listing, new_policy, &mut self.records);
                if let Some(drops) = &mut self.records.trial {
                    drops.has_listing |= is_first_of_trial;
                }
            }
            Err(error) => tracing::debug!("cannot list the connections: {error}"),
        }
    }

    fn list_connections(&self) -> io::Result<Listing> {
        let mut listing = Listing::default();
        Connections::open()?.for_each(|connection, progress| {
            self.connections.see(&mut listing, connection, progress, &self.records);
        })?;
        Ok(listing)
    }
}

impl Kernel {
    /// A copy of the names. A borrowed value would keep the reconciler from publishing the next one.
    fn names(&self) -> RuleNames {
        self.names.borrow().clone()
    }
}

impl Clock {
    fn now(&self) -> u32 {
        self.seconds_at_start.saturating_add(self.start.elapsed().as_secs().try_into().unwrap_or(u32::MAX))
    }
}

fn connection_count() -> u64 {
    std::fs::read_to_string(CONNECTION_COUNT).unwrap_or_default().trim().parse().unwrap_or_default()
}
