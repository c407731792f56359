//! Finds where other tables can drop packets, and to which programs their rules belong.
//!
//! A *span* is a range of priorities at one hook, such as -1 to 1 around the chain INPUT of iptables. A `Place` is a rule of another
//! table, or the policy of one of its chains.

use std::collections::{BTreeMap, BTreeSet};
use std::io;

use appliance_host::legacy_tables;
use appliance_resources::address::Family;
use appliance_resources::compact::CompactSort;
use appliance_resources::host::other_firewalls::{DOCKER, bans_clients, owner_of, owner_of_chain};
use appliance_resources::network::docker::{self, Networks};

use crate::foreign_drops::span::Span;
use crate::nft::netlink::other_rule::OtherRule;
use crate::nft::netlink::other_rules::{OtherChain, OtherRules, Place};
use crate::nft::{Hook, HookPoint, Verdict};

/// Further spans are not observed.
const SPANS_MAX: usize = 32;
/// Upper limit for the counters of one span and kind that are read in each step. More rules are treated as rules without counters.
const COUNTERS_MAX: usize = 100;

/// The tables of iptables-legacy that are meant for filtering, with their priority and their hooks.
const LEGACY_TABLES: [(&str, i32, &[HookPoint]); 2] = [
    ("raw", -300, &[HookPoint::Prerouting, HookPoint::Output]),
    ("filter", 0, &[HookPoint::Input, HookPoint::Forward, HookPoint::Output]),
];

/// Why a rule drops packets, as far as its conditions and its chain show that.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum DropKind {
    /// The rule picks out single clients, so its drops are never a problem.
    Ban,
    /// The rule can drop all clients of a service.
    Other,
}

/// The rules and policies of one kind in a span, whose counters show its drops. `None` if one of them has no counter.
pub(super) type CountedRules = Option<Vec<Place>>;

/// The other tables at one moment.
#[derive(Default)]
pub(super) struct Survey {
    /// What can drop packets in each span.
    pub(super) spans: Vec<(Span, BTreeMap<DropKind, CountedRules>)>,
    /// The tables with Docker's main chain.
    docker_tables: BTreeSet<String>,
    docker_networks: Networks,
    ufw_tables: BTreeSet<String>,
}

/// What the rules of one chain can do with a packet.
#[derive(Default)]
struct Exits {
    drops: Vec<DroppingRule>,
    /// The chains to which they jump, with the kind that the conditions of the jump show.
    targets: BTreeSet<(String, DropKind)>,
}

/// A rule, or the policy of a chain.
#[derive(Clone)]
struct DroppingRule {
    place: Place,
    kind: DropKind,
    is_counted: bool,
}

impl DropKind {
    /// For a rule that drops, or that jumps to another chain. `table` has its family.
    pub(super) fn of(table: &str, rule: &OtherRule) -> DropKind {
        let (_, name) = table.split_once(' ').unwrap_or_default();
        let is_of_banning_program = owner_of_chain(name, &rule.chain).is_some_and(bans_clients);

        if rule.picks_clients || is_of_banning_program { DropKind::Ban } else { DropKind::Other }
    }
}

impl Survey {
    /// `own` is our table with its family, and `legacy` is the result of [`legacy_spans`].
    pub(super) fn read(kernel: &OtherRules, own: &str, legacy: &[Span]) -> io::Result<Survey> {
        let mut tables = kernel.active_tables()?;
        tables.retain(|table| {
            table != own && matches!(table.split_once(' '), Some(("ip" | "ip6" | "inet", _)))
        });
        let chains = if tables.is_empty() { Vec::new() } else { kernel.chains()? };

        let mut survey = Survey::default();
        survey.spans.extend(legacy.iter().map(|span| (*span, [(DropKind::Other, None)].into())));

        let mut docker_matches = Vec::new();
        for table in &tables {
            let rules = kernel.rules(table)?;
            let exits = exits(kernel, table, &rules)?;
            for chain in chains.iter().filter(|chain| chain.table == *table) {
                survey.add_chain(chain, &exits);
            }

            let of_docker = rules.into_iter().filter(|rule| owner_of(&rule.chain) == Some(DOCKER));
            docker_matches.extend(of_docker.flat_map(|rule| rule.docker_matches));
        }

        survey.docker_networks = Networks::new(docker_matches);
        survey.join_spans();
        Ok(survey)
    }

    /// The counters of each span and kind.
    pub(super) fn counters(&self) -> impl Iterator<Item = (Span, DropKind, &CountedRules)> {
        self.spans
            .iter()
            .flat_map(|(span, by_kind)| by_kind.iter().map(|(kind, counters)| (*span, *kind, counters)))
    }

    /// The spans and kinds whose drops no counter of the other tables shows.
    pub(super) fn uncounted(&self) -> impl Iterator<Item = (Span, DropKind)> {
        self.counters().filter(|(.., counters)| counters.is_none()).map(|(span, kind, _)| (span, kind))
    }

    /// The program that maintains a rule, or without `rule` a policy.
    pub(super) fn program(&self, place: &Place, rule: Option<&OtherRule>) -> Option<&'static str> {
        let (_, table) = place.table.split_once(' ')?;
        let is_of_docker = match rule {
            None => place.chain == docker::POLICY_CHAIN && self.docker_tables.contains(&place.table),
            Some(rule) => {
                !self.docker_tables.is_empty()
                    && self.docker_networks.is_isolation(table, &place.chain, rule.docker_matches.clone())
            }
        };

        if is_of_docker {
            Some(DOCKER)
        } else if place.chain.starts_with("ufw") || (rule.is_none() && self.ufw_tables.contains(&place.table))
        {
            Some("ufw")
        } else if table == "firewalld" {
            Some("firewalld")
        } else {
            owner_of_chain(table, &place.chain)
        }
    }

    /// Notes which program a chain belongs to. For a base chain that can drop packets, it also adds a span.
    fn add_chain(&mut self, chain: &OtherChain, exits: &BTreeMap<&str, Exits>) {
        if chain.name == docker::MAIN_CHAIN {
            self.docker_tables.insert(chain.table.clone());
        } else if chain.name.starts_with("ufw") {
            self.ufw_tables.insert(chain.table.clone());
        }

        let Some(hook) = chain.hook else { return };
        let mut drops = reachable_drops(&chain.name, exits);
        if chain.policy_drops {
            let place = Place { table: chain.table.clone(), chain: chain.name.clone(), handle: None };
            drops.push(DroppingRule { place, kind: DropKind::Other, is_counted: chain.is_counted });
        }

        let mut by_kind = BTreeMap::new();
        for DroppingRule { place, kind, is_counted } in drops {
            add_counters(&mut by_kind, kind, is_counted.then(|| vec![place]));
        }
        if !by_kind.is_empty() {
            self.spans.push((Span::around(hook), by_kind));
        }
    }

    /// Joins the spans that overlap.
    fn join_spans(&mut self) {
        self.spans.compact_sort();
        // A span that can be joined moves its counters into the one before it, and is removed.
        self.spans.dedup_by(|(next, more), (kept, by_kind)| {
            let Some(joined) = kept.join(*next) else { return false };
            *kept = joined;
            for (kind, counters) in std::mem::take(more) {
                add_counters(by_kind, kind, counters);
            }
            true
        });
        self.spans.truncate(SPANS_MAX);
    }
}

/// Appends `more` to the counters of one kind. The kind becomes uncounted if either list is `None`, or if both together are too long.
fn add_counters(by_kind: &mut BTreeMap<DropKind, CountedRules>, kind: DropKind, more: CountedRules) {
    let counters = by_kind.entry(kind).or_insert(Some(Vec::new()));

    *counters = match (counters.take(), more) {
        (Some(known), Some(more)) if known.len() + more.len() <= COUNTERS_MAX => Some([known, more].concat()),
        _ => None,
    };
}

/// The spans of iptables-legacy in the network namespace of the calling thread.
pub(super) fn legacy_spans() -> Vec<Span> {
    let loaded = Family::ALL.map(legacy_tables::loaded);

    let mut spans = Vec::new();
    for (name, priority, points) in LEGACY_TABLES {
        if loaded.iter().any(|tables| tables.contains(name)) {
            let span = |point| Span { has_legacy: true, ..Span::around(Hook::filter(point, priority)) };
            spans.extend(points.iter().copied().map(span));
        }
    }
    spans
}

/// The drops and the jumps of each chain of a table.
fn exits<'a>(
    kernel: &OtherRules,
    table: &str,
    rules: &'a [OtherRule],
) -> io::Result<BTreeMap<&'a str, Exits>> {
    let mut by_chain: BTreeMap<&str, Exits> = BTreeMap::new();
    for rule in rules {
        let mapped = match &rule.verdict_map {
            Some(map) => kernel.verdicts(table, map)?,
            None => Vec::new(),
        };

        let kind = DropKind::of(table, rule);
        let targets = rule.target.as_deref().into_iter().chain(mapped.iter().filter_map(Verdict::target));

        let exits = by_chain.entry(&rule.chain).or_default();
        exits.targets.extend(targets.map(|target| (target.to_owned(), kind)));
        if rule.drops || mapped.contains(&Verdict::Drop) {
            let place =
                Place { table: table.to_owned(), chain: rule.chain.clone(), handle: Some(rule.handle) };
            exits.drops.push(DroppingRule { place, kind, is_counted: rule.is_counted });
        }
    }
    Ok(by_chain)
}

/// The dropping rules to which a base chain leads. Each rule behind a jump that picks out clients is a ban. If another jump leads there
/// too, the rule occurs with both kinds.
fn reachable_drops(base: &str, exits: &BTreeMap<&str, Exits>) -> Vec<DroppingRule> {
    let mut drops = Vec::new();
    let mut seen = BTreeSet::new();
    let mut waiting = vec![(base, DropKind::Other)];

    while let Some((chain, of_jumps)) = waiting.pop() {
        let Some(exits) = exits.get(chain) else { continue };
        let behind_jumps = |own: DropKind| if of_jumps == DropKind::Ban { DropKind::Ban } else { own };

        for rule in &exits.drops {
            drops.push(DroppingRule { kind: behind_jumps(rule.kind), ..rule.clone() });
        }
        let targets = exits.targets.iter().map(|(target, own)| (target.as_str(), behind_jumps(*own)));
        for target in targets {
            if seen.insert(target) {
                waiting.push(target);
            }
        }
    }
    drops
}
