//! Turns decisions into the commands `allow` and `deny`, where these mean the same.
//!
//! In a list of decisions the first match wins, but commands have a fixed precedence. A packet meets the `deny` rules, then the ordered
//! policy, then the `allow` rules with a limit, and then the other `allow` rules. So "allow 10.0.0.7, then deny 10.0.0.0/24" cannot be two
//! commands. Such decisions are left for the ordered policy.
//!
//! A *decision* is a set of packets with a verdict.

use std::collections::BTreeMap;
use std::rc::Rc;

use appliance_resources::address::{Family, Ranges};
use appliance_resources::command::{BatchSpec, RuleSpec};
use appliance_resources::protection::comment_text;
use appliance_resources::rule::interface::PATTERNS_MAX;

use super::decision::{Decision, Decisions, Direction, Verdict};
use super::host::Findings;
use super::lists::{Addresses, Lists, is_negation};
use super::nat::Conversion;
use super::route::Route;
use super::services;
use crate::model::addresses::multicast;
use crate::model::interfaces;
use crate::model::packets::{Field, Packets};

/// Each command is an object, and one revision has at most 10,000. So longer lists stay in ordered policies.
const COMMANDS_MAX: usize = 5_000;

/// The commands that were collected so far. Decisions that differ only in their peers are one command. The peers are the destinations of an
/// outgoing rule, and the sources of any other.
#[derive(Clone, Default)]
pub(super) struct Commands {
    /// The position of each key in `all`.
    positions: BTreeMap<Key, usize>,
    /// Each command with the addresses of its peers, for both IP versions.
    all: Vec<(Key, [Vec<Ranges>; 2])>,
}

/// All of a command except its peers.
#[derive(Clone, PartialEq, Eq, PartialOrd, Ord)]
struct Key {
    direction: Direction,
    verdict: Verdict,
    service: String,
    arriving: Option<Vec<String>>,
    leaving: Option<Vec<String>>,
    /// The destinations of forwarded connections, or the multicast groups of incoming ones.
    servers: Option<(Family, Ranges)>,
    comment: Option<Rc<str>>,
}

impl Commands {
    /// Adds the decisions that can be commands, and returns the others, which need the ordered policy.
    pub(super) fn take(
        &mut self,
        decisions: Vec<Decision>,
        route: &Route<'_>,
        nat: &Conversion,
        findings: &mut Findings,
    ) -> Vec<Decision> {
        let Route { family, direction, .. } = *route;
        let mut earlier = Decisions::from_iter(decisions.clone());

        // The list is read from its end. `overriding` has the later decisions that would not lose against a plain `allow` command.
        let (mut overriding, mut ordered, mut taken) = (Decisions::default(), Vec::new(), Vec::new());
        while let Some(decision) = earlier.pop() {
            let needs_order = if decision.denies() {
                earlier.overlapping(&decision.packets).any(Decision::allows)
            } else {
                overriding.overlapping(&decision.packets).any(|later| later.verdict != decision.verdict)
            };

            let is_admitted_by_nat =
                decision.verdict == Verdict::ALLOW && nat.admits(direction, family, &decision.packets);
            let is_command = !needs_order && (is_admitted_by_nat || has_flags(&decision.packets, route));
            if !is_command || decision.verdict != Verdict::ALLOW {
                overriding.push(decision.clone());
            }
            if is_command { taken.push(decision) } else { ordered.push(decision) }
        }

        // A port forward or a masquerading allows its own connections.
        taken.retain(|decision| {
            decision.verdict != Verdict::ALLOW || !nat.admits(direction, family, &decision.packets)
        });

        // Add them to a copy, so that nothing changes if there are too many commands.
        let mut extended = self.clone();
        for decision in taken.iter().rev() {
            extended.add(decision, family, direction);
        }
        if extended.all.len() > COMMANDS_MAX {
            return decisions;
        }
        *self = extended;
        if taken.iter().any(|decision| is_for_groups(&decision.packets, route)) {
            findings.note("A rule for a multicast address also applies to the hosts that you protect later.");
        }

        let is_for_forward = |decision: &&Decision| {
            direction == Direction::Incoming
                && decision.allows()
                && nat.admits(direction, family, &decision.packets)
        };
        for decision in ordered.iter().filter(is_for_forward) {
            let ports = services::names(&decision.packets).unwrap_or_default().join(",");
            findings.note(format!(
                "The forward of {ports} also has an ordered rule, because it is open to clients that a later rule denies. If you remove \
                 the forward, remove that rule too, or it opens the port of the host itself."
            ));
        }

        ordered.reverse();
        ordered
    }

    fn add(
        &mut self,
        Decision { packets, verdict, comment, .. }: &Decision,
        family: Family,
        direction: Direction,
    ) {
        let names = |field| (packets[field] != Ranges::all()).then(|| interfaces::patterns(&packets[field]));
        let has_servers =
            direction != Direction::Outgoing && packets[Field::Destination] != family.addresses();
        let other_end = if direction == Direction::Outgoing { Field::Destination } else { Field::Source };
        for service in services::names(packets).into_iter().flatten() {
            let key = Key {
                direction,
                verdict: *verdict,
                service,
                arriving: names(Field::Arriving),
                leaving: names(Field::Leaving),
                servers: has_servers.then(|| (family, packets[Field::Destination].clone())),
                comment: comment.clone(),
            };
            let position = *self.positions.entry(key.clone()).or_insert(self.all.len());
            if position == self.all.len() {
                self.all.push((key, Default::default()));
            }
            self.all[position].1[family as usize].push(packets[other_end].clone());
        }
    }

    /// Adds the commands to the batch. `service_names` has the names of firewalld's services by port, which become the comments of rules that
    /// have none.
    pub(super) fn write(
        self,
        service_names: &BTreeMap<String, String>,
        lists: &mut Lists,
        batch: &mut BatchSpec,
    ) {
        for (key, peers) in self.all {
            let is_complete = |family: Family| {
                peers[family as usize].contains(&family.addresses())
                    || key.servers.as_ref().is_some_and(|(own, _)| *own != family)
            };
            let is_for_any_peer = Family::ALL.into_iter().all(is_complete);
            let other = if is_for_any_peer {
                None
            } else {
                Some(Family::ALL.map(|family| words(family, &peers[family as usize], lists)).concat())
            };
            let own = Some(vec![batch.to.clone()]);
            let servers = key.servers.map(|(family, servers)| words(family, &[servers], lists));

            let service =
                service_names.get(&key.service).or(service_names.get(&format!("{}/tcp", key.service)));
            let comment = key.comment.as_deref().or(service.map(String::as_str)).map(comment_text);
            let common = RuleSpec { ports: vec![key.service], comment, ..RuleSpec::default() };
            let rule = match key.direction {
                Direction::Incoming => {
                    RuleSpec { from: other, to: servers.or(own), on: key.arriving, ..common }
                }
                Direction::Outgoing => {
                    RuleSpec { out: true, from: own, to: other, on: key.leaving, ..common }
                }
                Direction::Forwarded => RuleSpec {
                    forward: true,
                    at: own,
                    from: other,
                    to: servers,
                    on: key.arriving,
                    out_on: key.leaving,
                    ..common
                },
            };
            match key.verdict {
                Verdict::Allow(limit) => {
                    batch.allow.push(RuleSpec { limit: limit.map(|limit| limit.to_string()), ..rule })
                }
                verdict => {
                    batch.deny.push(RuleSpec { reject: (verdict != Verdict::DROP).then_some(true), ..rule })
                }
            }
        }
    }
}

/// Whether the flags of `allow` and `deny` can name exactly these packets. They cannot name a source port. Nor can they name an address of
/// the host itself, because such a command would apply to all protected hosts.
pub(super) fn has_flags(packets: &Packets, route: &Route<'_>) -> bool {
    let Route { family, direction, packets: ref all, .. } = *route;
    let unnamed: &[Field] = match direction {
        Direction::Incoming if is_for_groups(packets, route) => &[Field::SourcePort],
        Direction::Incoming => &[Field::SourcePort, Field::Destination],
        Direction::Outgoing => &[Field::SourcePort, Field::Source],
        Direction::Forwarded => &[Field::SourcePort],
    };

    unnamed.iter().all(|field| packets[*field] == all[*field])
        && [Field::Source, Field::Destination].into_iter().all(|field| !is_negation(family, &packets[field]))
        && [Field::Arriving, Field::Leaving]
            .into_iter()
            .all(|field| interfaces::patterns(&packets[field]).len() <= PATTERNS_MAX)
        && services::names(packets).is_some()
}

/// Whether the packets are for multicast groups, as those of mDNS are, and all hosts of the cluster get their rule anyway.
fn is_for_groups(packets: &Packets, route: &Route<'_>) -> bool {
    route.direction == Direction::Incoming
        && route.host.is_whole_cluster
        && multicast(route.family).covers(&packets[Field::Destination])
}

/// The values of `--from` or `--to` for these addresses: networks and the names of lists.
fn words(family: Family, sets: &[Ranges], lists: &mut Lists) -> Vec<String> {
    let (named, unnamed): (Vec<&Ranges>, _) = sets.iter().partition(|set| set.name().is_some());
    let mut words = Vec::new();
    for set in named.into_iter().chain([&Ranges::union(unnamed)]) {
        match lists.describe(family, set) {
            Addresses::Nets(nets) => words.extend(nets),
            Addresses::List(name) => words.push(name),
        }
    }
    words
}
