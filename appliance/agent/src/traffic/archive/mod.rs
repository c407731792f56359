//! What a host keeps over days: one row for each peer and port, and the last match of each rule.
//!
//! Times are seconds on a line that continues across restarts. It does not follow the clock, which can jump on a device.

use std::collections::BTreeMap;
use std::net::IpAddr;
use std::path::Path;

use appliance_analysis::traffic::{Direction, Observation, Observed, SCAN_PORTS};
use appliance_cluster::data_dir::files;
use appliance_resources::expiry::{EARLIEST, Time};
use serde::{Deserialize, Serialize};

use super::recent::{Counts, Row};

/// For how long a flow is kept after its last connection.
const SECONDS_KEPT: u32 = 35 * 24 * 60 * 60;

/// The addresses of the internet that one port keeps apart.
const STRANGERS_MAX: usize = 64;

/// The memory of one flow, with its share of the tree and of the file while it is written.
const FLOW_BYTES: usize = 250;

/// Whether it is outgoing, the peer, the protocol and the port.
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
    #[serde(rename = "h", skip_serializing_if = "Option::is_none")]
    content: Option<u32>,
}

#[derive(Default, Serialize, Deserialize)]
#[serde(default)]
struct File {
    /// The clock when it was saved.
    clock: u64,
    /// Its `seconds` are the time when it was saved.
    observation: Observation,
    rules: Vec<RuleUse>,
}

#[derive(Default)]
pub(super) struct Archive {
    flows: BTreeMap<FlowKey, Observed>,
    /// The answered strangers of each direction, protocol and port.
    strangers: BTreeMap<(bool, u8, u16), usize>,
    unanswered: usize,
    flows_max: usize,
    is_incomplete: bool,
    rules: BTreeMap<u32, RuleUse>,
    /// Whether it differs from the file.
    pub(super) is_changed: bool,
}

impl Archive {
    /// Reads the file, and returns the present time. A damaged file counts as empty.
    pub(super) fn load(path: &Path, bytes: usize, clock: Time) -> (Archive, u32) {
        let read = files::read_json::<File>(path)
            .inspect_err(|error| tracing::warn!("the traffic of the last days is lost: {error}"));
        let File { clock: saved, observation, rules } = read.ok().flatten().unwrap_or_default();
        let stopped = if Time(saved) < EARLIEST.into() {
            0
        } else {
            clock.0.saturating_sub(saved).min(SECONDS_KEPT.into()) as u32
        };
        let (saved_at, mut archive) = (
            observation.seconds.min(u32::MAX / 2),
            Archive { flows_max: bytes / FLOW_BYTES, ..Archive::default() },
        );
        archive.is_incomplete = observation.incomplete;
        archive
            .flows
            .extend(observation.flows.into_iter().take(archive.flows_max).map(|flow| (key(&flow), flow)));
        // A rule was not watched while the node was stopped.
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
            incomplete: self.is_incomplete,
        };
        let file = File { clock: clock.0, observation, rules: self.rules.values().copied().collect() };
        match files::write(path, &serde_json::to_vec(&file).unwrap_or_default()) {
            Ok(()) => self.is_changed = false,
            Err(error) => tracing::warn!("cannot save the traffic of the last days: {error}"),
        }
    }

    fn expire(&mut self, now: u32) {
        self.flows.retain(|_, flow| now.saturating_sub(flow.last) < SECONDS_KEPT);
        self.unanswered = self.flows.values().filter(|flow| flow.answered == 0).count();
        self.is_incomplete &= self.flows.len() - self.unanswered >= self.flows_max / 4;
        self.strangers.clear();
        for flow in self
            .flows
            .values()
            .filter(|flow| flow.answered > 0 && flow.peer.is_some_and(appliance_analysis::traffic::is_public))
        {
            *self.strangers.entry((flow.is_outgoing, flow.protocol, flow.port)).or_default() += 1;
        }
    }

    /// Adds what was seen of a flow. Without any count, its connections are still open.
    pub(super) fn add(&mut self, now: u32, row: &Row, counts: Counts) {
        let Some(mut key) = key_of(row) else { return };
        let (is_answered, known) = (counts.answered > 0, self.flows.get(&key).map(|flow| flow.answered > 0));
        if is_answered && known != Some(true) {
            let strangers = self.strangers.entry((key.0, key.2, key.3)).or_default();
            if row.is_stranger && *strangers >= STRANGERS_MAX {
                key.1 = None;
            } else {
                *strangers += usize::from(row.is_stranger);
                self.unanswered -= usize::from(known.is_some());
            }
        }
        if !self.flows.contains_key(&key) && !self.make_room(now, key, is_answered) {
            return;
        }
        let (is_outgoing, peer, protocol, port) = key;
        let flow = self.flows.entry(key).or_insert(Observed {
            is_outgoing,
            peer,
            protocol,
            port,
            ..Observed::default()
        });
        flow.attempts = flow.attempts.saturating_add(counts.samples.max(counts.connections).into());
        flow.answered = flow.answered.saturating_add(counts.answered.into());
        (flow.last, self.is_changed) = (now, true);
    }

    /// Whether a new flow can be added. Attempts get a half of the room, and the oldest of them leave.
    fn make_room(&mut self, now: u32, (is_outgoing, peer, ..): FlowKey, is_answered: bool) -> bool {
        if is_answered {
            let has_room = self.flows.len() - self.unanswered < self.flows_max / 2;
            self.is_incomplete |= !has_room;
            return has_room;
        }
        let of_peer = self.flows.range((is_outgoing, peer, 0, 0)..=(is_outgoing, peer, u8::MAX, u16::MAX));
        if of_peer.filter(|(_, flow)| flow.answered == 0).count() > SCAN_PORTS {
            return false;
        }
        if self.unanswered >= self.flows_max / 2 {
            self.forget_attempts(now);
        }
        self.unanswered += 1;
        true
    }

    /// Forgets a half of the attempts. Those of a peer that was answered stay longer, because they show that it is a scanner.
    fn forget_attempts(&mut self, now: u32) {
        let was_answered = |peer| {
            self.flows
                .range((false, peer, 0, 0)..=(false, peer, u8::MAX, u16::MAX))
                .any(|(_, flow)| flow.answered > 0)
        };
        let attempts = self.flows.iter().filter(|(_, flow)| flow.answered == 0);
        let mut attempts: Vec<_> =
            attempts.map(|(key, flow)| (was_answered(flow.peer), flow.last, *key)).collect();
        attempts.sort_unstable();
        for (_, _, key) in &attempts[..attempts.len().div_ceil(2)] {
            self.flows.remove(key);
        }
        self.expire(now);
    }

    /// The age of the last connection of a flow that was ever answered.
    pub(super) fn answered(&self, now: u32, row: &Row) -> Option<u32> {
        self.flows
            .get(&key_of(row)?)
            .filter(|flow| flow.answered > 0)
            .map(|flow| now.saturating_sub(flow.last))
    }

    pub(super) fn observation(&self, now: u32, seconds: u32) -> Observation {
        let flows = self.flows.values().map(|flow| Observed { last: now.saturating_sub(flow.last), ..*flow });
        let flows = flows.filter(|flow| flow.last <= seconds).collect();
        Observation { seconds: now.min(seconds).min(SECONDS_KEPT), flows, incomplete: self.is_incomplete }
    }

    /// Keeps only these rules, each with a hash of its content. One with another content begins again.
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
            (rule.packets, rule.last, self.is_changed) =
                (rule.packets.saturating_add(packets), Some(now), true);
        }
    }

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

fn key(flow: &Observed) -> FlowKey {
    (flow.is_outgoing, flow.peer, flow.protocol, flow.port)
}

/// `None` for a flow that needs no rule of the host.
fn key_of(Row { key, direction, decision, .. }: &Row) -> Option<FlowKey> {
    let is_always_open =
        ["failsafe", "cluster", "protected host"].into_iter().any(|check| decision.is(check));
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
