//! The traffic that a host keeps for 35 days, in memory and in a file: one entry for each peer and port, and the last match of each rule.
//! Rules are suggested from the former, and unused rules are found with the latter.
//!
//! A flow is *answered* if its server has replied. A *stranger* is a public address that belongs to no member.
//!
//! Times are seconds of a counter that continues across restarts. It does not follow the wall clock, which can jump on a device.

mod named;

use std::collections::BTreeMap;
use std::net::IpAddr;
use std::path::Path;

use appliance_analysis::traffic::{Direction, Observation, Observed, PUBLIC_PEERS_MAX, SCAN_PORTS};
use appliance_cluster::data_dir::files;
use appliance_resources::expiry::{EARLIEST, Time};
use appliance_resources::packet::check::Check;
use serde::{Deserialize, Serialize};

use self::named::NamedFlows;
use super::recent::Counts;
use super::row::Row;

/// For how long a flow is kept after its last connection.
const SECONDS_KEPT: u32 = 35 * 24 * 60 * 60;

/// How many strangers at one port keep an entry of their own when the archive is full, for each thousand flows that it has room for.
const STRANGERS_PER_THOUSAND: usize = 16;

/// The pause after an attempt to make room that has freed too little.
const FULL_SECONDS: u32 = 60;

/// The memory of one flow, with its share of the tree and of the file while it is written.
const FLOW_BYTES: usize = 250;

/// The flows with a DNS name have room of their own: one for this many flows with an address.
const FLOWS_PER_NAMED: usize = 4;

/// Identifies a flow: whether it is outgoing, the peer, the protocol and the port. The peer is `None` in an entry that many strangers
/// share.
type FlowKey = (bool, Option<IpAddr>, u8, u16);

/// The matches of one rule. In an answer, the times are ages.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct RuleUse {
    pub id: u32,
    #[serde(rename = "n")]
    pub packets: u64,
    /// Since when the rule is as it is now.
    #[serde(rename = "s")]
    pub since: u32,
    #[serde(rename = "l", skip_serializing_if = "Option::is_none")]
    pub last: Option<u32>,
    /// A hash of the rule, which shows when the rule has changed.
    #[serde(rename = "h", skip_serializing_if = "Option::is_none")]
    content: Option<u32>,
}

/// The content of the file.
#[derive(Default, Serialize, Deserialize)]
#[serde(default)]
struct File {
    /// The wall clock when the file was saved, in seconds since 1970.
    clock: u64,
    /// The flows. Its field `seconds` is the time of the archive when the file was saved.
    observation: Observation,
    rules: Vec<RuleUse>,
    lost: Option<u32>,
}

#[derive(Default)]
pub(super) struct Archive {
    flows: BTreeMap<FlowKey, Observed>,
    flows_max: usize,
    named: NamedFlows,
    /// No attempt to make room is made before this time.
    full_until: u32,
    /// When an answered flow was last omitted.
    pub(super) lost: Option<u32>,
    rules: BTreeMap<u32, RuleUse>,
    /// Whether it differs from the file.
    pub(super) is_changed: bool,
}

impl Archive {
    /// Reads the file, and returns the present time. A damaged file counts as empty.
    pub(super) fn load(path: &Path, bytes: usize, clock: Time) -> (Archive, u32) {
        let read = files::read_json::<File>(path)
            .inspect_err(|error| tracing::warn!("the traffic of the last days is lost: {error}"));
        let File { clock: saved, observation, rules, lost } = read.ok().flatten().unwrap_or_default();

        // How long the node was stopped. It counts as zero if the clock was not set.
        let stopped = if Time(saved) < EARLIEST.into() {
            0
        } else {
            clock.0.saturating_sub(saved).min(SECONDS_KEPT.into()) as u32
        };
        let saved_at = observation.seconds.min(u32::MAX / 2);

        let mut archive = Archive { flows_max: bytes / FLOW_BYTES, lost, ..Archive::default() };
        archive.named = NamedFlows::new(observation.named, archive.flows_max / FLOWS_PER_NAMED);
        archive
            .flows
            .extend(observation.flows.into_iter().take(archive.flows_max).map(|flow| (key(&flow), flow)));

        // The time in which the node was stopped does not count for the age of a rule, because nobody has watched its matches.
        let later = |time: u32| time.min(saved_at) + stopped;
        archive
            .rules
            .extend(rules.into_iter().map(|rule| (rule.id, RuleUse { since: later(rule.since), ..rule })));

        archive.expire(saved_at + stopped);
        (archive, saved_at + stopped)
    }

    pub(super) fn save(&mut self, path: &Path, now: u32, clock: Time) {
        self.expire(now);
        let observation = Observation {
            seconds: now,
            flows: self.flows.values().copied().collect(),
            named: self.named.list(|flow| Some(*flow)),
            ..Observation::default()
        };
        let file = File {
            clock: clock.0,
            observation,
            lost: self.lost,
            rules: self.rules.values().copied().collect(),
        };
        match files::write(path, &serde_json::to_vec(&file).unwrap_or_default()) {
            Ok(()) => self.is_changed = false,
            Err(error) => tracing::warn!("cannot save the traffic of the last days: {error}"),
        }
    }

    fn expire(&mut self, now: u32) {
        let is_kept = |flow: &Observed| now.saturating_sub(flow.last) < SECONDS_KEPT;
        self.flows.retain(|_, flow| is_kept(flow));
        self.named.retain(is_kept);
    }

    /// Adds what was seen of a flow to a server with this DNS name.
    pub(super) fn add_named(&mut self, now: u32, name: &str, row: &Row, counts: Counts) {
        if key_of(row).is_none() {
            return;
        }
        match self.named.get_or_add(name, &row.key) {
            Some(flow) => count(flow, now, counts),
            None if counts.answered > 0 => self.lost = Some(now),
            None => return,
        }
        self.is_changed = true;
    }

    /// Adds what was seen of a flow. Without any count, its connections are still open.
    pub(super) fn add(&mut self, now: u32, row: &Row, counts: Counts) {
        if let Some(name) = &row.domain {
            return self.add_named(now, name, row, counts);
        }

        let Some(key @ (is_outgoing, peer, protocol, port)) = key_of(row) else { return };
        if !self.flows.contains_key(&key) {
            // A peer with many unanswered ports is a scanner, and gets no further entries.
            let unanswered = || self.of_peer(is_outgoing, peer).filter(|flow| flow.answered == 0).count();
            if counts.answered == 0 && unanswered() > SCAN_PORTS {
                return;
            }

            if self.flows.len() >= self.flows_max && now >= self.full_until {
                self.make_room();
                let has_succeeded = self.flows.len() < self.flows_max * 7 / 8;
                self.full_until = if has_succeeded { now } else { now + FULL_SECONDS };
            }
            if self.flows.len() >= self.flows_max {
                if counts.answered > 0 {
                    self.lost = Some(now);
                }
                return;
            }
        }

        let new = Observed {
            is_outgoing,
            peer,
            is_stranger: row.is_stranger,
            protocol,
            port,
            ..Observed::default()
        };
        count(self.flows.entry(key).or_insert(new), now, counts);
        self.is_changed = true;
    }

    fn of_peer(&self, is_outgoing: bool, peer: Option<IpAddr>) -> impl Iterator<Item = &Observed> {
        self.flows
            .range((is_outgoing, peer, 0, 0)..=(is_outgoing, peer, u8::MAX, u16::MAX))
            .map(|(_, flow)| flow)
    }

    /// Frees entries of strangers, and of peers that were never answered, beginning with the peers that were silent for the longest time.
    ///
    /// Their scans and unanswered attempts are forgotten. A peer is judged with all its flows, because only these together show that it is
    /// a scanner. The flows that need a rule stay, but if a port has very many of them, the further ones share one entry.
    fn make_room(&mut self) {
        // Group the flows by peer, and take the peers that may be freed, the longest silent first.
        let flows: Vec<Observed> = self.flows.values().copied().collect();
        let mut peers: Vec<&[Observed]> = flows
            .chunk_by(|one, next| (one.is_outgoing, one.peer) == (next.is_outgoing, next.peer))
            .collect();
        peers.retain(|flows| {
            flows.iter().all(|flow| flow.peer.is_some() && (flow.is_stranger || flow.answered == 0))
        });
        peers.sort_unstable_by_key(|flows| flows.iter().map(|flow| flow.last).max());

        let kept_max = (self.flows_max * STRANGERS_PER_THOUSAND / 1_000).max(PUBLIC_PEERS_MAX);
        let mut kept_by_port = BTreeMap::<FlowKey, usize>::new();

        // The newest quarter of the peers stays, because they can be in the middle of a scan.
        for flows in &peers[..(peers.len() * 3).div_ceil(4)] {
            let scan = Observed::scan_attempts(flows.iter());
            for flow in *flows {
                let shared = Observed { peer: None, attempts: 0, answered: 0, ..*flow };
                if flow.is_needed(scan) {
                    let needed_at_port = kept_by_port.entry(key(&shared)).or_default();
                    *needed_at_port += 1;
                    if *needed_at_port <= kept_max {
                        continue;
                    }

                    // The port has too many entries, so this one is merged into the entry without a peer.
                    let sum = self.flows.entry(key(&shared)).or_insert(shared);
                    sum.answered = sum.answered.saturating_add(flow.answered);
                    sum.last = sum.last.max(flow.last);
                }
                self.flows.remove(&key(flow));
            }
        }
    }

    /// The age of the last connection of a flow that was ever answered.
    pub(super) fn answered(&self, now: u32, row: &Row) -> Option<u32> {
        let flow = match &row.domain {
            Some(name) => self.named.get(name, &row.key),
            None => self.flows.get(&key_of(row)?),
        };
        flow.filter(|flow| flow.answered > 0).map(|flow| now.saturating_sub(flow.last))
    }

    /// The flows that were seen within the last `seconds`, with ages in place of times.
    pub(super) fn observation(&self, now: u32, seconds: u32) -> Observation {
        let aged = |flow: &Observed| {
            let last = now.saturating_sub(flow.last);
            (last <= seconds).then_some(Observed { last, ..*flow })
        };
        let flows = self.flows.values().filter_map(aged).collect();
        let named = self.named.list(aged);

        let seconds = now.min(seconds).min(SECONDS_KEPT);
        Observation {
            seconds,
            flows,
            named,
            uncovered: Vec::new(),
            expected: Vec::new(),
            incomplete: self.lost.is_some_and(|lost| now.saturating_sub(lost) <= seconds),
        }
    }

    /// Sets the rules whose matches are recorded. `contents` has a hash of each rule, by id. A rule whose hash has changed is counted from
    /// zero.
    pub(super) fn set_rules(&mut self, now: u32, contents: &BTreeMap<u32, u32>) {
        let before = self.rules.len();
        self.rules.retain(|id, rule| contents.get(id) == rule.content.as_ref());
        self.is_changed |= self.rules.len() != before || before != contents.len();
        for (id, content) in contents {
            self.rules.entry(*id).or_insert(RuleUse {
                id: *id,
                since: now,
                content: Some(*content),
                ..RuleUse::default()
            });
        }
    }

    /// Notes that a rule has matched, or that a connection is open that it has allowed.
    pub(super) fn matched(&mut self, now: u32, id: u32, packets: u64) {
        if let Some(rule) = self.rules.get_mut(&id) {
            rule.packets = rule.packets.saturating_add(packets);
            rule.last = Some(now);
            self.is_changed = true;
        }
    }

    /// The matches of the rules with these ids, or of all rules, with ages in place of times.
    pub(super) fn usage(&self, now: u32, ids: Option<&[u32]>) -> Vec<RuleUse> {
        let age = |time: u32| now.saturating_sub(time);
        let aged = |rule: &RuleUse| RuleUse {
            since: age(rule.since),
            last: rule.last.map(age),
            content: None,
            ..*rule
        };
        match ids {
            Some(ids) => ids.iter().filter_map(|id| self.rules.get(id)).map(aged).collect(),
            None => self.rules.values().map(aged).collect(),
        }
    }
}

/// Deletes the records of an earlier process.
pub(super) fn delete(path: &Path) {
    if let Err(error) = files::remove(path) {
        tracing::warn!("cannot delete the traffic of the last days: {error}");
    }
}

/// Adds `counts` to an entry, and updates the time of its last use.
fn count(flow: &mut Observed, now: u32, counts: Counts) {
    let attempts = counts.samples.max(counts.connections);
    // A client that still tries a service that is gone must not keep its rule alive.
    if flow.answered == 0 || counts.answered > 0 || attempts == 0 {
        flow.last = now;
    }
    flow.attempts = flow.attempts.saturating_add(attempts.into());
    flow.answered = flow.answered.saturating_add(counts.answered.into());
}

fn key(flow: &Observed) -> FlowKey {
    (flow.is_outgoing, flow.peer, flow.protocol, flow.port)
}

/// The key under which a row is archived. `None` for a flow that needs no rule of the host.
fn key_of(Row { key, direction, decision, .. }: &Row) -> Option<FlowKey> {
    let is_always_open =
        matches!(decision.check, Some(Check::Failsafe | Check::Cluster | Check::ProtectedHost));
    let (is_outgoing, peer) = match direction {
        Direction::Incoming => (false, key.source),
        Direction::Outgoing => (true, key.destination),
        Direction::Forwarded => return None,
    };
    (!is_always_open && !key.destination.is_multicast()).then_some((
        is_outgoing,
        Some(peer),
        key.protocol,
        key.port,
    ))
}

#[cfg(test)]
mod tests;
