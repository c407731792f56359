//! Collects the conditions that can decide about the first packets of a host: those of its rules, its built-in checks and its NAT.
//!
//! A *condition* is a set of packets, such as "to 5432/tcp from 10.0.0.0/24" for a rule with these flags. Two packets on one path get the
//! same decision if the same conditions are true for them, so the search needs only one of the two. A needless condition only costs time.
//!
//! The evaluator describes these sets as [`Region`]s. A [`Condition`] is the same in the numbers of the search. It is *in focus* if the
//! search must visit its packets, for example because its rule has changed.
//!
//! A *way* is incoming, outgoing or forwarded. A *state* is one version of the policy. An *end* is the source or the destination.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use appliance_resources::ResourceKey;
use appliance_resources::address::{Family, Ranges};
use appliance_resources::blocks::LIST;
use appliance_resources::name_list::NAMED_MAX;
use appliance_resources::packet::stage::Stage;

use super::dns_names::DnsNames;
use super::focus::Focus;
use super::peers::Group;
use super::ports::port_numbers;
use super::row::Way;
use super::sets::SetList;
use super::state::State;
use crate::evaluator::{AddressSet, AddressUnion, Dimension, PlacedRule, Region};

/// If more rules than this differ only in their addresses, they count as one. A thousand denied clients then need one packet.
const SIMILAR_RULES_MAX: usize = 64;

/// Similar rules also count as one if they would add more *shares* than this to the table. A share is the part of a row for the peers with
/// one decision, and a rule for all ports adds one to the row of each other rule.
const SHARES_MAX: usize = 4_096;

/// The positions in [`Condition::ends`].
pub(super) const SOURCE: usize = 0;
pub(super) const DESTINATION: usize = 1;

/// The packets for which a condition is true.
#[derive(Clone, PartialEq, Eq, PartialOrd, Ord)]
pub(super) struct Condition {
    /// The port numbers before NAT.
    pub(super) ports: Ranges,
    /// `None` for all.
    pub(super) source_ports: Option<Ranges>,
    /// The positions of the sets for the source and the destination. `None` for all addresses.
    pub(super) ends: [Option<usize>; 2],
    /// Whether a user has written it.
    pub(super) is_of_rule: bool,
    /// Whether the search must judge these packets.
    pub(super) is_in_focus: bool,
}

/// The positions of the rules that count as one with others, by their policy.
pub(super) type SimilarRules = BTreeMap<ResourceKey, BTreeSet<usize>>;

/// The conditions of one host while they are collected. `nat_conditions` and `selector_names` have further methods.
pub(super) struct Collector<'a> {
    pub(super) states: &'a [State<'a>],
    pub(super) focus: &'a Focus,
    pub(super) names: &'a DnsNames,
    pub(super) sets: SetList,
    pub(super) similar: SimilarRules,
    /// The cached results of [`Collector::of_filters`], which NAT needs again.
    pub(super) filters: BTreeMap<(Way, Ranges), Vec<Condition>>,
}

impl Condition {
    pub(super) fn of_ports(ports: Ranges) -> Condition {
        Condition { ports, source_ports: None, ends: [None; 2], is_of_rule: false, is_in_focus: false }
    }
}

impl Collector<'_> {
    /// The conditions of all states for the connections of one way. The first one has the ports that the focus names itself.
    pub(super) fn collect(&mut self, way: Way) -> Vec<Condition> {
        let ports = self.focus.rule_ports(way, self.states);
        let wanted = if self.focus.has_all(way) { Ranges::all() } else { self.focus.ports.clone() };

        let mut conditions = self.of_filters(way, &ports);
        if way != Way::Outgoing {
            conditions.extend(self.of_nat(way, &ports));
            conditions.extend(self.of_changed_blocks());
        }

        conditions.sort_unstable();
        conditions.dedup();
        conditions.insert(0, Condition { is_in_focus: true, ..Condition::of_ports(wanted) });
        conditions
    }

    /// The conditions for a packet that is not translated.
    pub(super) fn of_filters(&mut self, way: Way, ports: &Ranges) -> Vec<Condition> {
        if let Some(known) = self.filters.get(&(way, ports.clone())) {
            return known.clone();
        }

        let filters_replies = self.states.iter().any(|state| state.evaluator.filters_replies());
        let stages = if filters_replies { &Stage::ALL } else { stages(way) };

        let mut conditions = Vec::new();
        for (position, state) in self.states.iter().enumerate() {
            for (region, is_in_focus) in self.regions_of_stages(position, stages, ports) {
                conditions.push(Condition { is_of_rule: true, is_in_focus, ..self.condition(&region) });
                if filters_replies {
                    conditions.extend(self.of_requests(&region, is_in_focus));
                }
            }

            for region in self.built_in_regions(position, way) {
                conditions.push(self.condition(&region));
                if filters_replies {
                    conditions.extend(self.of_requests(&region, false));
                }
            }

            if way == Way::Forwarded {
                conditions.extend(self.of_forwarding(state));
            }
        }

        conditions.sort_unstable();
        conditions.dedup();
        self.filters.insert((way, ports.clone()), conditions.clone());
        conditions
    }

    /// The conditions for the first packets whose replies are in a region. Untracked policy filters replies too.
    fn of_requests(&mut self, region: &Region, is_in_focus: bool) -> [Condition; 2] {
        region.requests().map(|region| Condition { is_in_focus, ..self.condition(&region) })
    }

    /// The regions of the rules for some ports, and whether each is in the focus.
    fn regions_of_stages(&mut self, state: usize, stages: &[Stage], ports: &Ranges) -> Vec<(Region, bool)> {
        let evaluator = &self.states[state].evaluator;
        let lists = Vec::from_iter(stages.iter().flat_map(|stage| evaluator.rule_lists(*stage, ports)));
        let rule_count = lists.iter().map(Vec::len).sum();

        let mut regions = Vec::new();
        for list in lists {
            for placed in &list {
                self.name_selectors(state, placed);
            }
            for series in list.chunk_by(|one, next| one.rule.has_effect_of(next.rule)) {
                regions.extend(self.rule_regions(series, rule_count));
            }
        }
        regions
    }

    /// The regions of neighbouring rules with the same effect, and whether each is in the focus.
    fn rule_regions(&mut self, series: &[PlacedRule<'_>], rule_count: usize) -> Vec<(Region, bool)> {
        let mut regions = Vec::new();

        // Rules that name only the addresses of one end, by all else that they match.
        let mut similar: BTreeMap<_, Vec<_>> = BTreeMap::new();
        for (placed, family) in series.iter().flat_map(|placed| Family::ALL.map(|family| (placed, family))) {
            let mut own = placed.rule.regions(family);
            let Some(outer) = own.pop() else { continue };
            if self.focus.has_rule(placed.rule) {
                regions.push((outer.clone(), true));
            }

            let patterns = [placed.rule.client_names(), placed.rule.server_names()];
            for (end, patterns) in Dimension::ADDRESSES.into_iter().zip(patterns) {
                let named = patterns.iter().flat_map(|pattern| self.names.matching(pattern));
                own.extend(named.map(|addresses| outer.clone().with_addresses(end, Some(addresses))));
            }

            let can_be_joined = own.is_empty() && !self.focus.has_rule(placed.rule);
            match &outer.ends {
                [Some(_), None] | [None, Some(_)] if can_be_joined => {
                    let end = if outer.ends[SOURCE].is_some() { SOURCE } else { DESTINATION };
                    similar
                        .entry((outer.area.clone(), end, placed.rule.interfaces()))
                        .or_default()
                        .push((placed, outer));
                }
                _ => regions.extend(own.into_iter().chain([outer]).map(|region| (region, false))),
            }
        }

        // A large group of similar rules becomes one region with the addresses of all of them.
        for ((area, end, _), rules) in similar {
            let has_many_shares =
                area.ranges(Dimension::Port).is_none() && (rules.len() - 1) * rule_count > SHARES_MAX;
            if rules.len() > SIMILAR_RULES_MAX || has_many_shares {
                let all = self.join(&rules, end);
                regions
                    .push((Region::from(area).with_addresses(Dimension::ADDRESSES[end], Some(&all)), false));
            } else {
                regions.extend(rules.into_iter().map(|(_, region)| (region, false)));
            }
        }
        regions
    }

    /// Lets similar rules count as one, and returns the addresses of all of them.
    fn join(&mut self, rules: &[(&PlacedRule<'_>, Region)], end: usize) -> AddressUnion {
        for (placed, _) in rules {
            self.similar.entry(placed.policy.clone()).or_default().insert(placed.index);
        }

        let sets =
            rules.iter().flat_map(|(_, region)| &region.ends[end]).flat_map(|addresses| addresses.0.iter());
        let distinct = BTreeMap::from_iter(sets.map(|set| (Arc::as_ptr(set), &**set)));
        let all = AddressSet::union(distinct.values().copied()).into();
        if rules.len() > SIMILAR_RULES_MAX {
            self.sets.name(&all, None, || Group::named(&format!("the addresses of {} rules", rules.len())));
        }
        all
    }

    fn built_in_regions(&mut self, state: usize, way: Way) -> Vec<Region> {
        let evaluator = &self.states[state].evaluator;
        if way == Way::Forwarded && !evaluator.checks_forwarded_packets() {
            return Vec::new();
        }

        let mut regions = evaluator.member_regions();
        for members in regions.iter().flat_map(|region| region.ends.iter().flatten()) {
            self.sets.name(members, None, || Group::named("the members"));
        }
        for family in Family::ALL {
            regions.extend(evaluator.built_in_regions(family));
            regions.extend(evaluator.workload_regions(family));
        }
        regions
    }

    /// The blocks that only one state has get sets of their own, so that a row can name them.
    fn of_changed_blocks(&mut self) -> Vec<Condition> {
        let mut conditions = Vec::new();
        let [before, after, ..] = self.states else { return conditions };

        for (position, (state, other)) in [(before, after), (after, before)].into_iter().enumerate() {
            let (blocks, all) = state.evaluator.block_sets();
            let others =
                BTreeMap::from_iter(other.evaluator.block_sets().0.iter().map(|(key, set)| (key, set)));
            let (common, own): (Vec<_>, Vec<_>) =
                blocks.iter().partition(|(key, set)| others.get(key) == Some(&set));
            if own.len() > SIMILAR_RULES_MAX {
                continue;
            }
            if own.is_empty() && common.len() > NAMED_MAX {
                self.sets.name(all, None, || Group::named("blocked addresses"));
            }

            for (key, set) in own {
                let addresses = AddressUnion(Arc::new([Arc::clone(set)]));
                if let Some(list) = state.policy.object(key).and_then(|block| block.meta().labels.get(LIST)) {
                    self.sets.name(&addresses, Some(position), || Group::named(&format!("list {list}")));
                }
                conditions.push(self.with_end(Ranges::all(), SOURCE, &addresses));
            }
        }
        conditions
    }

    /// The condition for these ports with these addresses at one end, which is [`SOURCE`] or [`DESTINATION`].
    pub(super) fn with_end(&mut self, ports: Ranges, end: usize, addresses: &AddressUnion) -> Condition {
        let mut condition = Condition::of_ports(ports);
        condition.ends[end] = Some(self.sets.add(addresses));
        condition
    }

    fn condition(&mut self, Region { area, ends }: &Region) -> Condition {
        let ports = port_numbers(area.family, area.ranges(Dimension::Protocol), area.ranges(Dimension::Port));

        Condition {
            source_ports: area
                .ranges(Dimension::SourcePort)
                .map(|ranges| Ranges::new(ranges.iter().copied())),
            ends: ends.each_ref().map(|end| Some(self.sets.add(end.as_ref()?))),
            ..Condition::of_ports(ports)
        }
    }
}

/// The stages whose rules can decide about a way. `published` and `output-translated` are left out, because they repeat the policies of others.
fn stages(way: Way) -> &'static [Stage] {
    match way {
        Way::Incoming => &[Stage::UntrackedIngress, Stage::PreDnat, Stage::Input, Stage::WorkloadToHost],
        Way::Outgoing => &[Stage::UntrackedEgress, Stage::Output],
        Way::Forwarded => &[
            Stage::UntrackedIngress,
            Stage::PreDnat,
            Stage::ForwardIngress,
            Stage::WorkloadEgress,
            Stage::WorkloadIngress,
            Stage::ForwardEgress,
        ],
    }
}
