//! Finds where other tables can drop packets, and to which programs their rules belong.

use std::collections::{BTreeMap, BTreeSet};
use std::io;

use appliance_resources::host::other_firewalls::{DOCKER, owner_of, owner_of_chain};
use appliance_resources::network::docker::{self, Match, Networks};

use crate::foreign_drops::ip_statistics::network_file;
use crate::foreign_drops::span::Span;
use crate::nft::netlink::other_rule::OtherRule;
use crate::nft::netlink::other_rules::{OtherChain, OtherRules, Place};
use crate::nft::{Hook, HookPoint, Verdict};

/// Further spans are not observed.
const SPANS_MAX: usize = 32;
/// The counters of one span that are read in each step. A span with more counts as one without counters.
const COUNTERS_MAX: usize = 100;

/// The tables of iptables-legacy that are meant for filtering, with their priority and their hooks.
const LEGACY_TABLES: [(&str, i32, &[HookPoint]); 2] = [
    ("raw", -300, &[HookPoint::Prerouting, HookPoint::Output]),
    ("filter", 0, &[HookPoint::Input, HookPoint::Forward, HookPoint::Output]),
];

/// All rules and policies that drop in a span. `None` if one of them has no counter.
pub(super) type Counters = Option<Vec<Place>>;

/// The other tables at one moment.
#[derive(Default)]
pub(super) struct Survey {
    pub(super) spans: Vec<(Span, Counters)>,
    /// The tables with Docker's main chain.
    docker_tables: BTreeSet<String>,
    /// The conditions that name Docker's bridges.
    docker_bridges: Vec<Match>,
    ufw_tables: BTreeSet<String>,
}

/// What the rules of one chain can do with a packet.
#[derive(Default)]
struct Exits {
    /// The rules that drop, and whether each has a counter.
    drops: Vec<(Place, bool)>,
    targets: BTreeSet<String>,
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
        survey.spans.extend(legacy.iter().map(|span| (*span, None)));
        for table in &tables {
            let rules = kernel.rules(table)?;
            let exits = exits(kernel, table, &rules)?;
            for chain in chains.iter().filter(|chain| chain.table == *table) {
                survey.add_chain(chain, &exits);
            }

            let of_docker = rules.into_iter().filter(|rule| owner_of(&rule.chain) == Some(DOCKER));
            let matches = of_docker.flat_map(|rule| rule.docker_matches);
            survey.docker_bridges.extend(matches.filter(|condition| matches!(condition, Match::Leaving(_))));
        }

        survey.join_spans();
        Ok(survey)
    }

    /// The program that maintains a rule, or without `rule` a policy.
    pub(super) fn program(&self, place: &Place, rule: Option<&OtherRule>) -> Option<&'static str> {
        let (_, table) = place.table.split_once(' ')?;
        let is_of_docker = match rule {
            None => place.chain == docker::POLICY_CHAIN && self.docker_tables.contains(&place.table),
            Some(rule) => {
                let networks = Networks::new(self.docker_bridges.clone());
                !self.docker_tables.is_empty()
                    && networks.is_isolation(table, &place.chain, rule.docker_matches.clone())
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

    fn add_chain(&mut self, chain: &OtherChain, exits: &BTreeMap<&str, Exits>) {
        if chain.name == docker::MAIN_CHAIN {
            self.docker_tables.insert(chain.table.clone());
        } else if chain.name.starts_with("ufw") {
            self.ufw_tables.insert(chain.table.clone());
        }

        let Some(hook) = chain.hook else { return };
        let mut drops = reachable_drops(&chain.name, exits);
        if chain.policy_drops {
            let policy = Place { table: chain.table.clone(), chain: chain.name.clone(), handle: None };
            drops.push((policy, chain.is_counted));
        }
        if !drops.is_empty() {
            let counters = drops.into_iter().map(|(place, is_counted)| is_counted.then_some(place)).collect();
            self.spans.push((Span::around(hook), counters));
        }
    }

    fn join_spans(&mut self) {
        self.spans.sort();
        self.spans.dedup_by(|(next, more), (kept, counters)| {
            let Some(joined) = kept.join(*next) else { return false };
            *kept = joined;
            *counters = counters.take().zip(more.take()).map(|(first, second)| [first, second].concat());
            true
        });

        self.spans.truncate(SPANS_MAX);
        for (_, counters) in &mut self.spans {
            counters.take_if(|places| places.len() > COUNTERS_MAX);
        }
    }
}

/// The spans of iptables-legacy in the network namespace of the calling thread.
pub(super) fn legacy_spans() -> Vec<Span> {
    let loaded = ["ip_tables_names", "ip6_tables_names"].map(network_file).concat();

    let mut spans = Vec::new();
    for (name, priority, points) in LEGACY_TABLES {
        if loaded.lines().any(|line| line == name) {
            let span = |point| Span { has_legacy: true, ..Span::around(Hook::filter(point, priority)) };
            spans.extend(points.iter().copied().map(span));
        }
    }
    spans
}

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

        let exits = by_chain.entry(&rule.chain).or_default();
        exits.targets.extend(rule.target.clone());
        exits.targets.extend(mapped.iter().filter_map(Verdict::target).map(str::to_owned));
        if rule.drops || mapped.contains(&Verdict::Drop) {
            let place =
                Place { table: table.to_owned(), chain: rule.chain.clone(), handle: Some(rule.handle) };
            exits.drops.push((place, rule.is_counted));
        }
    }
    Ok(by_chain)
}

fn reachable_drops(base: &str, exits: &BTreeMap<&str, Exits>) -> Vec<(Place, bool)> {
    let mut drops = Vec::new();
    let mut seen = BTreeSet::new();
    let mut waiting = vec![base];

    while let Some(chain) = waiting.pop() {
        let Some(exits) = exits.get(chain) else { continue };
        drops.extend(exits.drops.iter().cloned());
        waiting.extend(exits.targets.iter().map(String::as_str).filter(|target| seen.insert(*target)));
    }
    drops
}
