//! Reads the samples, the counters and the connections of the kernel into the records. All calls block.
//!
//! A denied packet names its rule. A connection does not, so the connections are also listed right after each change of policy,
//! while it is still known under which one they began.

use std::collections::BTreeMap;
use std::io;
use std::net::IpAddr;
use std::os::fd::OwnedFd;
use std::path::PathBuf;
use std::sync::Arc;
use std::time::{Duration, Instant};

use appliance_analysis::traffic::{Decision, Direction, Filter, Flow, Key, Outcome, is_public};
use appliance_dataplane::TABLE;
use appliance_dataplane::connections::{Connection, Progress};
use appliance_dataplane::traffic::{Count, Counters, RuleNames, Sample, Samples};
use appliance_resources::Action;
use appliance_resources::check::Check;
use appliance_resources::packet::TCP;
use appliance_resources::stage::HookPoint;
use time::OffsetDateTime;
use tokio::io::unix::AsyncFd;
use tokio::sync::watch;

use super::archive::Archive;
use super::decider::{Decided, Decider, Network};
use super::recent::{Counts, Recent, Row};
use super::{PolicyPackets, Reply, Settings, Subject};
use crate::connections::local::LocalConnections;

/// How often the counters and the connections are read. The kernel keeps a connection for at least this time after its end.
const INTERVAL: Duration = Duration::from_secs(10);

/// The same for the connections, while nothing shows that there are new ones.
const IDLE_INTERVAL: Duration = Duration::from_secs(60);

/// After a listing comes a pause that is this many times as long.
const PAUSE_FACTOR: u32 = 25;

/// How often the records of days are saved: usually, and during an observation.
const SAVE_INTERVALS: [Duration; 2] = [Duration::from_secs(3_600), Duration::from_secs(600)];

/// The policies with metrics of their own.
const POLICIES_MAX: usize = 200;

const CONNECTION_COUNT: &str = "/proc/sys/net/netfilter/nf_conntrack_count";

/// When a listing has run, and for how long.
#[derive(Clone, Copy)]
struct Listing {
    at: Instant,
    took: Duration,
}

/// What one listing has of a flow.
struct Seen {
    connection: Connection,
    counts: Counts,
    open: u32,
}

pub(super) struct Recorder {
    /// The error says why there are none.
    samples: Result<Samples, String>,
    counters: Counters,
    names: watch::Receiver<RuleNames>,
    /// Those of the last listing of the counters, for the rules that were deleted since.
    earlier_names: Option<RuleNames>,
    /// The rules that have denied packets, by id: under this policy, and under the one before.
    denying: [BTreeMap<u32, Arc<Decision>>; 2],
    decider: Decider,
    /// When the policy in the kernel has last changed.
    changed: u32,

    /// The sorted ids of the connections in the last listing. The lowest bit says whether one was answered.
    connections: Vec<u32>,
    connections_max: usize,
    /// The rule of each flow with open connections.
    open: BTreeMap<Key, Decided>,
    /// The kernel's number of connections at the last listing. `None` if a rule has allowed packets since.
    unchanged: Option<String>,
    counted: Listing,
    listed: Listing,
    recent: Recent,
    archive: Archive,
    pub(super) packets: watch::Sender<PolicyPackets>,
    file: PathBuf,
    saved: Instant,
    /// The start, also in seconds of the archive.
    start: (Instant, u32),
    log_rate: u32,
    /// A second, and the lines in it.
    logged: (u32, u32),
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
        // The rest is for the lists that a listing or an answer needs for a moment.
        let tenth = settings.bytes / 10;
        let (archive, now) = Archive::load(&file, tenth, OffsetDateTime::now_utc().into());
        let (start, listing) = (Instant::now(), Listing { at: Instant::now(), took: Duration::ZERO });
        Ok(Recorder {
            samples,
            counters: Counters::open(TABLE)?,
            names,
            earlier_names: None,
            denying: Default::default(),
            decider: Decider::new(local, tenth / 400),
            changed: now,
            connections: Vec::new(),
            connections_max: tenth / (2 * size_of::<u32>()),
            open: BTreeMap::new(),
            unchanged: None,
            counted: listing,
            listed: listing,
            recent: Recent::new(5 * tenth, now),
            archive,
            packets: watch::Sender::default(),
            file,
            saved: start,
            start: (start, now),
            log_rate: settings.log_rate,
            logged: (0, 0),
        })
    }

    pub(super) fn readiness(&self) -> Option<AsyncFd<OwnedFd>> {
        self.samples.as_ref().ok()?.readiness().ok()
    }

    pub(super) fn local(&self) -> &LocalConnections {
        &self.decider.local
    }

    fn now(&self) -> u32 {
        self.start.1.saturating_add(self.start.0.elapsed().as_secs().try_into().unwrap_or(u32::MAX))
    }

    /// Does what is due, and returns the time of the next step.
    pub(super) fn step(&mut self) -> Instant {
        if self.due() <= Instant::now() {
            let is_change = self.decider.is_behind();
            self.read_counters();
            let may_have_new = match &self.unchanged {
                None => true,
                Some(count) => {
                    !is_change && (*count != connection_count() || self.listed.at.elapsed() >= IDLE_INTERVAL)
                }
            };
            if may_have_new && self.listed.has_paused() {
                self.read_connections();
            }
            self.follow();
            self.recent.expire(self.now());
        }
        self.read_samples();
        if self.saved.elapsed() >= SAVE_INTERVALS[usize::from(self.names.borrow().has_preview())] {
            self.save();
        }
        self.due()
    }

    fn due(&self) -> Instant {
        let pause = self.counted.took * PAUSE_FACTOR;
        self.counted.at + if self.decider.is_behind() { pause } else { pause.max(INTERVAL) }
    }

    fn follow(&mut self) {
        if self.decider.is_behind() {
            self.changed = self.now();
        }

        if self.decider.is_behind() && !self.denying[0].is_empty() {
            self.denying = [BTreeMap::new(), std::mem::take(&mut self.denying[0])];
        }
        let names = self.names.borrow().clone();
        self.decider.follow(&names);
    }

    pub(super) fn answer(&mut self, subject: &Subject) -> Reply {
        let only_denied = matches!(subject, Subject::Flows(Filter { verdicts, .. }) if !verdicts.is_empty() && !verdicts.contains(&Outcome::Allow));
        self.read_counters();
        let needs_connections = !only_denied || self.decider.is_behind() || self.names.borrow().has_preview();
        // A listing of few connections is always fresh.
        if needs_connections && (self.listed.has_paused() || self.listed.took < Duration::from_millis(50)) {
            self.read_connections();
        }
        self.read_samples();
        self.follow();
        let now = self.now();
        match (subject, &self.samples) {
            (Subject::Flows(_), Err(problem)) if only_denied => Reply::Problem(problem.clone()),
            (Subject::Flows(filter), _) => {
                let answered = |row: &Row| {
                    self.archive.answered(now, row).filter(|_| row.decision.verdict != Outcome::Allow)
                };
                let mut traffic = self.recent.select(now, filter, &answered);
                self.mark_allowed(now, &mut traffic.flows);
                Reply::Flows(traffic)
            }
            (Subject::Observation(seconds), _) => Reply::Observation(self.archive.observation(now, *seconds)),
            (Subject::Usage { ids, .. }, _) => Reply::Usage(self.archive.usage(now, ids.as_deref())),
        }
    }

    /// Finds the denied flows that a change of policy has allowed since. Limits and connection tracking do not depend on one packet.
    fn mark_allowed(&mut self, now: u32, flows: &mut [Flow]) {
        let (changed, mut network) = (self.changed, None);
        for flow in flows.iter_mut().filter(|flow| now.saturating_sub(flow.last_seconds_ago) <= changed) {
            if flow.decision.verdict == Outcome::Allow
                || flow.decision.is(Check::Limit)
                || flow.decision.is(Check::ConnectionTracking)
            {
                continue;
            }
            let Ok(network) = network.get_or_insert_with(Network::open) else { return };
            let Key { source, destination, protocol, port } = flow.key;
            let decided = self.decider.decide(
                flow.key,
                &Connection::to_port(source, destination, protocol, port),
                network,
            );
            flow.allowed_now = decided.is_some_and(|decided| {
                decided.decision.verdict == Outcome::Allow && !decided.decision.is(Check::PolicyUnknown)
            });
        }
    }

    pub(super) fn finish(mut self) {
        self.read_counters();
        self.read_connections();
        self.read_samples();
        self.save();
    }

    fn save(&mut self) {
        self.saved = Instant::now();
        if self.archive.is_changed {
            self.archive.save(&self.file, self.now(), OffsetDateTime::now_utc().into());
        }
    }

    fn read_counters(&mut self) {
        let start = Instant::now();
        match self.counters.read() {
            Ok(counts) => self.add_counts(&counts),
            Err(error) => tracing::debug!("cannot read the counters: {error}"),
        }
        self.counted = Listing::since(start);
    }

    fn add_counts(&mut self, counts: &[Count]) {
        let (now, names) = (self.now(), self.names.borrow().clone());
        let mut contents = BTreeMap::<u32, u32>::new();
        for count in counts.iter().filter(|count| !count.is_deleted && !count.is_of_trial()) {
            let content = contents.entry(count.id()).or_default();
            *content = content.wrapping_add(count.fingerprint as u32);
        }
        // The table is missing for a moment after another program has flushed it.
        if !contents.is_empty() {
            self.archive.set_rules(now, &contents);
        }
        // The first values are from before the start.
        let earlier = self.earlier_names.replace(names.clone());
        for count in counts.iter().filter(|count| count.packets > 0) {
            let packets = if earlier.is_some() { count.packets } else { 0 };
            if count.is_total() {
                self.recent.count(now, None, packets);
                continue;
            }
            let of_deleted =
                earlier.as_ref().filter(|_| count.is_deleted).and_then(|names| names.step(count));
            let Some(step) = of_deleted.filter(|step| step.action.is_some()).or_else(|| names.step(count))
            else {
                continue;
            };
            let (action, mut decision) = (step.action, Decision::of_step(Outcome::Deny, step));
            if packets > 0 {
                self.archive.matched(now, count.id(), packets);
            }
            let is_denied = count.is_sampled() || action == Some(Action::Deny);
            if is_denied || action == Some(Action::Allow) {
                self.count_for_policy(&decision, is_denied, packets);
            }
            if !is_denied {
                self.unchanged = None;
            } else if action.is_some()
                || decision.policy.is_none()
                || !self.denying[0].contains_key(&count.id())
            {
                decision.check =
                    decision.check.or_else(|| (action == Some(Action::Allow)).then_some(Check::Limit));
                let decision = self.decider.share(decision);
                self.recent.count(now, Some(&decision), packets);
                self.denying[0].insert(count.id(), decision);
            }
        }
    }

    fn count_for_policy(&self, decision: &Decision, is_denied: bool, packets: u64) {
        let name = Decision { rule: None, ..decision.clone() }.to_string();
        self.packets.send_modify(|all| {
            let is_known = all.len() < POLICIES_MAX || all.contains_key(&(name.clone(), is_denied));
            *all.entry((if is_known { name } else { "other".to_owned() }, is_denied)).or_default() += packets;
        });
    }

    fn read_samples(&mut self) {
        let samples = self.samples.as_mut().map(Samples::read).unwrap_or_default();
        if samples.iter().filter_map(|sample| sample.denied_by).any(|id| !self.denying[0].contains_key(&id)) {
            self.read_counters();
        }
        let (now, one, mut network) = (self.now(), Counts { samples: 1, ..Counts::default() }, None);
        for Sample { flow, hook, denied_by } in samples {
            let connection = Connection::of_flow(&flow);
            let key = key(&connection);
            let Some(id) = denied_by else {
                self.unchanged = None;
                let network = network.get_or_insert_with(Network::open).as_mut().ok();
                let decided = network.and_then(|network| self.decider.decide(key, &connection, network));
                if let Some(decided) =
                    decided.filter(|decided| decided.decision.verdict == Outcome::WouldDeny)
                {
                    self.add(now, &self.row(key, decided.direction, decided.decision), one);
                }
                continue;
            };
            let direction = match hook {
                HookPoint::Prerouting | HookPoint::Input => Direction::Incoming,
                HookPoint::Forward => Direction::Forwarded,
                HookPoint::Output | HookPoint::Postrouting => Direction::Outgoing,
            };
            let known = self.denying.iter().find_map(|rules| rules.get(&id).cloned());
            let decision =
                known.unwrap_or_else(|| self.decider.share(Decision::by(Outcome::Deny, Check::DeletedRule)));
            self.add(now, &self.row(key, direction, decision), one);
        }
    }

    fn row(&self, key: Key, direction: Direction, decision: Arc<Decision>) -> Row {
        let is_stranger =
            self.is_stranger(if direction == Direction::Outgoing { key.destination } else { key.source });
        Row { key, direction, is_stranger, decision }
    }

    fn is_stranger(&self, address: IpAddr) -> bool {
        is_public(address) && !self.decider.local.always_open.borrow().sources.contains(&address)
    }

    /// Such a flow needs no rule, although no rule has said so while the host was unprotected.
    fn is_of_cluster(&self, Row { key, direction, .. }: &Row) -> bool {
        let open = self.decider.local.always_open.borrow();
        key.protocol == TCP
            && match direction {
                Direction::Outgoing => open.outbound.contains(&(key.destination, key.port).into()),
                _ => open.inbound.contains(&key.port),
            }
    }

    fn add(&mut self, now: u32, row: &Row, counts: Counts) {
        if row.decision.verdict != Outcome::Deny && !self.is_of_cluster(row) {
            self.archive.add(now, row, counts);
        }
        let is_new = self.recent.add(now, row, counts);
        self.logged = if self.logged.0 == now { self.logged } else { (now, 0) };
        if is_new && row.decision.verdict == Outcome::Deny && self.logged.1 < self.log_rate {
            self.logged.1 += 1;
            let Row { key: Key { source, destination, protocol, port }, direction, decision, .. } = row;
            tracing::info!(%source, %destination, protocol, port, ?direction, rule = decision.to_string(), "denied");
        }
    }

    fn read_connections(&mut self) {
        if !self.decider.has_policy() {
            self.follow();
        }
        let start = Instant::now();
        self.unchanged = Some(connection_count());
        let is_first = self.listed.took.is_zero();
        let listed = Network::open().and_then(|mut network| Ok((self.list(&mut network)?, network)));
        self.listed = Listing::since(start);
        match listed {
            Ok((seen, mut network)) => self.add_connections(seen, &mut network, is_first),
            Err(error) => tracing::debug!("cannot list the connections: {error}"),
        }
    }

    /// The flows with new, newly answered or open connections.
    fn list(&mut self, network: &mut Network) -> io::Result<BTreeMap<Key, Seen>> {
        let (mut flows, mut ids, mut omitted) = (BTreeMap::<Key, Seen>::new(), Vec::new(), 0);
        let mut is_lost = false;
        network.kernel.for_each(|connection, Progress { id, is_related, is_answered, is_open }| {
            let key = key(&connection);
            if is_related || key.source.is_loopback() {
                return;
            }
            let is_stranger = self.is_stranger(key.source) || self.is_stranger(key.destination);
            if ids.len() >= self.connections_max {
                omitted += 1;
                is_lost |= is_answered && !is_stranger;
                return;
            }
            let was = |is_answered: bool| {
                self.connections.binary_search(&(id & !1 | u32::from(is_answered))).is_ok()
            };
            let (is_new, is_newly_answered) = (!was(true) && !was(false), is_answered && !was(true));
            ids.push(id & !1 | u32::from(is_answered));
            let is_open = is_open && is_answered;
            if !is_new && !is_newly_answered && !is_open {
                return;
            }
            if !flows.contains_key(&key) && !self.recent.has_room(flows.len(), is_stranger) {
                omitted += u32::from(is_new);
                is_lost |= is_newly_answered && !is_stranger;
                return;
            }
            let seen = flows.entry(key).or_insert(Seen { connection, counts: Counts::default(), open: 0 });
            seen.counts.connections += u32::from(is_new);
            seen.counts.answered += u32::from(is_newly_answered);
            seen.open += u32::from(is_open);
        })?;
        ids.sort_unstable();
        self.connections = ids;
        if is_lost {
            self.archive.lost = Some(self.now());
        }
        if omitted > 0 {
            self.recent.omit(self.now(), omitted);
        }
        Ok(flows)
    }

    fn add_connections(&mut self, flows: BTreeMap<Key, Seen>, network: &mut Network, is_first: bool) {
        let (now, mut earlier) = (self.now(), std::mem::take(&mut self.open));
        let mut decided = Vec::new();
        for (key, seen) in flows {
            let known = earlier.remove(&key).filter(|_| seen.counts.connections == 0);
            decided.extend(
                known
                    .or_else(|| self.decider.decide(key, &seen.connection, network))
                    .map(|decided| (key, seen, decided)),
            );
        }
        self.follow();
        self.recent.open.clear();
        for (key, seen, mut decided) in decided {
            // The connection began just after the change, or before the node has seen it.
            if decided.decision.verdict == Outcome::Deny {
                let newer = self
                    .decider
                    .decide(key, &seen.connection, network)
                    .filter(|newer| newer.decision.verdict != Outcome::Deny);
                let mut older = || Decided {
                    decision: self.decider.share(Decision::by(Outcome::Allow, Check::EarlierPolicy)),
                    rule: None,
                    ..decided
                };
                decided = newer.unwrap_or_else(&mut older);
            }
            let row = self.row(key, decided.direction, decided.decision.clone());
            // The previous process has counted the connections that are still in the kernel.
            let is_archived = self.archive.answered(now, &row).is_some();
            if is_first && is_archived {
                self.recent.add(now, &row, seen.counts);
            } else if seen.counts.connections + seen.counts.answered > 0 {
                self.add(now, &row, seen.counts);
            } else if is_archived {
                self.archive.add(now, &row, Counts::default());
            }
            if seen.open > 0 {
                decided.rule.iter().for_each(|rule| self.archive.matched(now, *rule, 0));
                self.recent.open.insert(row, seen.open);
                self.open.insert(key, decided);
            }
        }
    }
}

impl Listing {
    fn since(start: Instant) -> Listing {
        Listing { at: Instant::now(), took: start.elapsed() }
    }

    fn has_paused(&self) -> bool {
        self.at.elapsed() >= self.took * PAUSE_FACTOR
    }
}

fn key(connection: &Connection) -> Key {
    let message = connection.message();
    let port = message.icmp.map_or(message.port, |icmp| icmp.r#type.into());
    Key {
        source: connection.client.ip(),
        destination: connection.server.ip(),
        protocol: message.protocol,
        port,
    }
}

fn connection_count() -> String {
    std::fs::read_to_string(CONNECTION_COUNT).unwrap_or_default()
}
