//! Finds all connections that get another verdict at a host after a change of policy.
//!
//! Each condition of a rule is true in a [`Region`]. Packets that are in the same regions have the same verdict, so one of them is
//! enough. The search divides the packets into such cells, one field after the other, and omits those outside of the rules
//! that differ. Its areas have the numbers of [`AddressClasses`] instead of addresses, so large sets cost no more than small ones.
//!
//! The result is about endpoints, and holds in any network. [`crate::access`] adds the routes, the NAT and the programs of a host.
//!
//! A *variant* of a path is the same path with other interfaces, such as one that a rule names.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use appliance_resources::address::{Family, Range, Ranges};
use appliance_resources::packet::Path;
use appliance_resources::rule::verdict::Verdict;
use appliance_resources::{PolicyType, ResourceKey};

use super::paths::{Variant, paths};
use crate::evaluator::{
    AddressClasses, AddressSet, Area, Difference, Dimension, Evaluator, Region, SetsInUse,
    compared_interfaces, divide,
};
use crate::tracer::{Comparison, PreparedPolicy};

/// Upper limit for the work on one change, in comparisons of a packet with an area. It is reached after some seconds.
const COMPARISONS_MAX: usize = 200_000_000;

/// Upper limit for the cells of one direction of an endpoint.
const CELLS_MAX: usize = 10_000;

/// The work for a range or a cell in addition to its comparisons, counted in comparisons.
const OVERHEAD: usize = 20;

/// Connections that an endpoint treats differently after a change.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) struct ChangedVerdict {
    /// The endpoint.
    pub(super) endpoint: ResourceKey,
    /// Its interface, if the change moves the endpoint from one to another or concerns only some interfaces.
    pub(super) interface: Option<String>,
    /// The direction, seen from the endpoint.
    pub(super) direction: PolicyType,
    /// Whether the host forwards the packets. Otherwise a process of the host is one end.
    pub(super) is_forwarded: bool,
    /// The verdict after the change.
    pub(super) verdict: Verdict,
    /// The first packets of the connections, with the numbers of `classes`.
    cell: Area,
    classes: Arc<AddressClasses>,
}

impl ChangedVerdict {
    /// The first packets of the connections. They can have as many ranges as the network sets.
    pub(super) fn packets(&self) -> Area {
        let restricted = Dimension::ADDRESSES.into_iter().filter(|end| self.cell.ranges(*end).is_some());
        restricted.fold(self.cell.clone(), |area, end| {
            area.with(end, self.classes.ranges(|class| self.cell.contains(end, class as u128)))
        })
    }
}

/// The work that the searches for one change have done.
pub(super) struct Budget<'a> {
    comparisons: usize,
    pub(super) may_continue: &'a dyn Fn() -> bool,
    /// The last classes of each IP version, with their sets. Most endpoints have the same.
    classes: BTreeMap<Family, (Vec<Arc<AddressSet>>, Arc<AddressClasses>)>,
    /// The endpoints whose search has reached a limit.
    pub(super) incomplete: BTreeSet<ResourceKey>,
}

impl<'a> Budget<'a> {
    /// The budget is used up as soon as `may_continue` returns false.
    pub(super) fn new(may_continue: &'a dyn Fn() -> bool) -> Budget<'a> {
        Budget { comparisons: 0, may_continue, classes: BTreeMap::new(), incomplete: BTreeSet::new() }
    }

    fn is_used_up(&self) -> bool {
        self.comparisons > COMPARISONS_MAX || !(self.may_continue)()
    }

    fn classes(&mut self, sets: &[Arc<AddressSet>], family: Family) -> Arc<AddressClasses> {
        if let Some((_, classes)) = self.classes.get(&family).filter(|(known, _)| known == sets) {
            return Arc::clone(classes);
        }
        let classes = Arc::new(AddressClasses::new(sets, family));
        self.comparisons += classes.range_count() * OVERHEAD;
        self.classes.insert(family, (sets.to_vec(), Arc::clone(&classes)));
        classes
    }
}

/// Packets with their new verdict.
type Found = Vec<(Verdict, Area)>;

/// The search for one path through the host.
struct Search<'a, 'b> {
    states: [&'a Evaluator; 2],
    path: Path,
    /// The work for the evaluation of a cell, in comparisons.
    cell_cost: usize,
    /// The number of cells that were evaluated so far.
    cells: usize,
    classes: &'a AddressClasses,
    budget: &'a mut Budget<'b>,
}

/// An area, and whether verdicts can change in it.
type Condition = (Area, bool);

/// All connections that an endpoint of any host treats differently.
pub(super) fn in_cluster<'a>(
    before: &'a PreparedPolicy,
    after: &'a PreparedPolicy,
    budget: &mut Budget<'_>,
) -> impl Iterator<Item = ChangedVerdict> {
    let may_continue = budget.may_continue;
    let hosts = Vec::from_iter(Comparison::new(before, after).hosts());

    hosts.into_iter().take_while(move |_| may_continue()).flat_map(move |node| {
        // A host can be unknown in one of the states.
        let [before, after] = [before, after].map(|state| state.evaluator_of(node));
        changed_verdicts(&before, &after, budget)
    })
}

/// Compares two states of the policy of one host.
pub(super) fn changed_verdicts(
    before: &Evaluator,
    after: &Evaluator,
    budget: &mut Budget<'_>,
) -> Vec<ChangedVerdict> {
    let states = [before, after];

    let mut changed = Vec::new();
    for interface in compared_interfaces(before, after) {
        let [own, any] = after.endpoint_keys_at(interface);
        let [earlier_own, earlier_any] = before.endpoint_keys_at(interface);
        let Some(endpoint) = own.or(earlier_own).or(any).or(earlier_any) else {
            continue;
        };
        let mut named = before.own_endpoints().iter().chain(after.own_endpoints());
        let has_moved = named.any(|(name, key)| key == endpoint && name != interface);
        let difference = Difference::at(before, after, [interface]);
        if difference.is_empty() {
            continue;
        }

        for family in Family::ALL {
            if budget.is_used_up() {
                budget.incomplete.insert(endpoint.clone());
                break;
            }
            let (conditions, classes) = conditions(states, interface, &difference, family, budget);
            let conditions: Vec<&Condition> = conditions.iter().collect();
            for (path, direction) in paths(interface, endpoint.kind) {
                let is_forwarded = matches!(path, Path::Through { .. });
                let variants = Variant::all(states, interface, &path, direction);
                let cell_cost = conditions.len() + OVERHEAD;
                let mut search = Search { states, path, cell_cost, cells: 0, classes: &classes, budget };
                for (variant, verdict, cell) in search.variants(variants, family, &conditions) {
                    // This is the work of `ChangedVerdict::packets`.
                    search.budget.comparisons += classes.range_count();
                    if search.budget.comparisons > 2 * COMPARISONS_MAX {
                        break;
                    }
                    changed.push(ChangedVerdict {
                        endpoint: endpoint.clone(),
                        interface: variant.text().or_else(|| has_moved.then(|| interface.to_owned())),
                        direction,
                        is_forwarded,
                        verdict,
                        cell,
                        classes: Arc::clone(&classes),
                    });
                }
                if search.is_at_limit() {
                    budget.incomplete.insert(endpoint.clone());
                }
            }
        }
    }
    changed
}

impl Search<'_, '_> {
    /// Finds the changes on the path, and those of each variant that has other changes than the more general ones.
    fn variants<'v>(
        &mut self,
        variants: Vec<Variant<'v>>,
        family: Family,
        conditions: &[&Condition],
    ) -> Vec<(Variant<'v>, Verdict, Area)> {
        let general = self.path.clone();
        let mut known = BTreeMap::new();
        let mut changes = Vec::new();
        for variant in variants {
            self.path = variant.of(&general);
            let found = self.divide(&Area::all(family), &Dimension::ALL, conditions);
            let repeats_general = variant.more_general().iter().any(|other| known.get(other) == Some(&found));
            if !repeats_general {
                changes.extend(found.iter().map(|(verdict, cell)| (variant, *verdict, cell.clone())));
            }
            known.insert(variant, found);
        }
        changes
    }

    /// Finds the changes in a cell, which all `conditions` overlap. The result has values only for the remaining `dimensions`.
    fn divide(&mut self, cell: &Area, dimensions: &[Dimension], conditions: &[&Condition]) -> Found {
        let Some((&dimension, rest)) = dimensions.split_first() else { return self.evaluate(cell) };
        let limits = match Dimension::ADDRESSES.contains(&dimension) {
            true => (0, self.classes.count() as u128 - 1),
            false => cell.limits(dimension),
        };

        // The first range of a part stands for all of it. Parts with the same result in the further dimensions are joined.
        let mut values: BTreeMap<(Verdict, Area), Vec<Range>> = BTreeMap::new();
        for (ranges, conditions) in self.parts(dimension, limits, conditions) {
            for found in self.divide(&cell.clone().with(dimension, ranges.iter().take(1)), rest, &conditions)
            {
                values.entry(found).or_default().extend(ranges.iter());
            }
        }

        // A result that holds for all values of this dimension needs no restriction in it.
        let restrict = |((verdict, area), ranges): ((Verdict, Area), Vec<Range>)| {
            let restricted = area.clone().with(dimension, ranges);
            (verdict, if restricted.ranges(dimension) == Some(&[limits]) { area } else { restricted })
        };
        values.into_iter().map(restrict).collect()
    }

    /// The values of a field where verdicts can change, with the conditions that contain them.
    fn parts<'c>(
        &mut self,
        dimension: Dimension,
        limits: Range,
        conditions: &[&'c Condition],
    ) -> Vec<(Ranges, Vec<&'c Condition>)> {
        if self.is_at_limit() {
            return Vec::new();
        }

        let all = [limits];
        let changed = conditions.iter().filter(|(_, is_changed)| *is_changed);
        let values =
            Ranges::new(changed.flat_map(|(area, _)| area.ranges(dimension).unwrap_or(&all)).copied());
        let spend = |work| {
            self.budget.comparisons += work + OVERHEAD;
            !self.is_at_limit()
        };
        divide(&Ranges::new(values.within(limits)), conditions, |(area, _)| area.ranges(dimension), spend)
    }

    /// Evaluates one packet of a cell in both states, and returns the new verdict if it differs.
    fn evaluate(&mut self, cell: &Area) -> Found {
        self.cells += 1;
        self.budget.comparisons += self.cell_cost;
        if self.is_at_limit() {
            return Found::new();
        }
        let with_address =
            |area: Area, end| area.with_value(end, Some(self.classes.first_address(cell.first(end))));
        let packet =
            Dimension::ADDRESSES.into_iter().fold(cell.clone(), with_address).first_packet(&self.path);
        let [before, after] = self.states.map(|state| state.verdict(&packet));
        if before == after { Found::new() } else { vec![(after, Area::all(cell.family))] }
    }

    fn is_at_limit(&self) -> bool {
        self.cells > CELLS_MAX || self.budget.is_used_up()
    }
}

/// Everything that decides about packets at an interface, before or after the change.
fn conditions(
    states: [&Evaluator; 2],
    interface: &str,
    difference: &Difference<'_>,
    family: Family,
    budget: &mut Budget<'_>,
) -> (Vec<Condition>, Arc<AddressClasses>) {
    let changed: Vec<Region> = match &difference.rules {
        Some(rules) => {
            rules.iter().flatten().flatten().filter_map(|rule| rule.outer_region(family)).collect()
        }
        None => vec![Area::all(family).into()],
    };

    // A rule for other ports cannot divide the cells that are judged. Leaving it out saves most of the work of a long policy.
    let ports = match &difference.rules {
        Some(rules) if !difference.concerns_replies => {
            Ranges::new(rules.iter().flatten().flatten().map(|rule| rule.port_span()))
        }
        _ => Ranges::all(),
    };

    let all = states.into_iter().flat_map(|host| {
        [host.built_in_regions(family), host.member_regions(), host.rule_regions(interface, family, &ports)]
    });
    let all: Vec<Region> = all.flatten().filter(|region| region.area.family == family).collect();
    let used = SetsInUse::of(all.iter().chain(&changed));
    let classes = budget.classes(&used.sets, family);
    let mut conditions: BTreeSet<Condition> =
        all.iter().map(|region| (used.area(region, &classes), false)).collect();
    conditions.extend(changed.iter().map(|region| (used.area(region, &classes), true)));
    if difference.concerns_replies {
        for (area, is_changed) in conditions.clone() {
            conditions.extend(area.requests().map(|area| (area, is_changed)));
        }
    }
    (conditions.into_iter().collect(), classes)
}
