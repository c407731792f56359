//! Turns decisions into `allow` and `deny`, where these mean the same.
//!
//! A packet meets the `deny` rules, then the ordered policy, then the `allow` rules with a limit, and then the others.

use std::collections::BTreeMap;
use std::rc::Rc;

use appliance_resources::address::{Family, Ranges};
use appliance_resources::command::{BatchSpec, RuleSpec};
use appliance_resources::protection::comment_text;
use appliance_resources::rule::interface::PATTERNS_MAX;

use super::decision::{Decision, Decisions, Direction, Verdict};
use super::lists::{Addresses, Lists, is_negation};
use super::services;
use crate::model::interfaces;
use crate::model::packets::{Field, Packets};

/// Each command is an object, and one revision has at most 10,000. So longer lists stay in ordered policies.
const COMMANDS_MAX: usize = 5_000;

/// The rules so far. Those that differ only in the addresses at the other end are one command.
#[derive(Clone, Default)]
pub(super) struct Commands {
    positions: BTreeMap<Key, usize>,
    /// Each with the other ends for both IP versions.
    all: Vec<(Key, [Vec<Ranges>; 2])>,
}

#[derive(Clone, PartialEq, Eq, PartialOrd, Ord)]
struct Key {
    direction: Direction,
    verdict: Verdict,
    service: String,
    arriving: Option<Vec<String>>,
    leaving: Option<Vec<String>>,
    /// The destinations of forwarded connections.
    servers: Option<(Family, Ranges)>,
    comment: Option<Rc<str>>,
}

impl Commands {
    /// Returns the decisions that need the ordered policy.
    pub(super) fn take(
        &mut self,
        decisions: Vec<Decision>,
        family: Family,
        direction: Direction,
    ) -> Vec<Decision> {
        let (mut earlier, all) = (Decisions::from_iter(decisions.clone()), Packets::all(family));
        // The later decisions that a packet would meet before an `allow`, or in any order with it.
        let (mut overriding, mut ordered, mut taken) = (Decisions::default(), Vec::new(), Vec::new());
        while let Some(decision) = earlier.pop() {
            let needs_order = if decision.denies() {
                earlier.overlapping(&decision.packets).any(Decision::allows)
            } else {
                overriding.overlapping(&decision.packets).any(|later| later.verdict != decision.verdict)
            };
            let is_command = !needs_order && has_flags(&decision.packets, &all, family, direction);
            if !is_command || decision.verdict != Verdict::ALLOW {
                overriding.push(decision.clone());
            }
            if is_command { taken.push(decision) } else { ordered.push(decision) }
        }
        let mut extended = self.clone();
        taken.iter().rev().for_each(|decision| extended.add(decision, family, direction));
        if extended.all.len() > COMMANDS_MAX {
            return decisions;
        }
        *self = extended;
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
            direction == Direction::Forwarded && packets[Field::Destination] != family.addresses();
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

    pub(super) fn write(self, lists: &mut Lists, batch: &mut BatchSpec) {
        for (key, others) in self.all {
            let is_complete = |family: Family| {
                others[family as usize].contains(&family.addresses())
                    || key.servers.as_ref().is_some_and(|(own, _)| *own != family)
            };
            let mut other = None;
            if !Family::ALL.into_iter().all(is_complete) {
                other =
                    Some(Family::ALL.map(|family| words(family, &others[family as usize], lists)).concat());
            }
            let (own, comment) = (Some(vec![batch.to.clone()]), key.comment.as_deref().map(comment_text));
            let common = RuleSpec { ports: vec![key.service], comment, ..RuleSpec::default() };
            let rule = match key.direction {
                Direction::Incoming => RuleSpec { from: other, to: own, on: key.arriving, ..common },
                Direction::Outgoing => {
                    RuleSpec { out: true, from: own, to: other, on: key.leaving, ..common }
                }
                Direction::Forwarded => {
                    let to = key.servers.map(|(family, servers)| words(family, &[servers], lists));
                    RuleSpec {
                        forward: true,
                        at: own,
                        from: other,
                        to,
                        on: key.arriving,
                        out_on: key.leaving,
                        ..common
                    }
                }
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

/// Whether a command can name these packets. With an address at its own end, it would be for all protected hosts.
fn has_flags(packets: &Packets, all: &Packets, family: Family, direction: Direction) -> bool {
    let unnamed: &[Field] = match direction {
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
