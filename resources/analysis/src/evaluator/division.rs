//! Divides the values of one field of a packet, so that each condition is true for all values of a part or for none.
//!
//! For example, the conditions "port 80" and "ports 80-90" divide all ports into three parts: 80 with both conditions, 81-90 with the second,
//! and the rest with none. A search then needs only one value of each part.

use std::collections::{BTreeMap, BTreeSet};

use appliance_resources::address::{Range, Ranges};

/// The parts of `values`, each with the conditions that are true there. `ranges_of` returns `None` if a condition has all values.
///
/// `spend` gets the work for each step. If it returns false, the result lacks the remaining values.
pub(crate) fn divide<'c, C>(
    values: &Ranges,
    conditions: &[&'c C],
    ranges_of: impl Fn(&'c C) -> Option<&'c [Range]>,
    mut spend: impl FnMut(usize) -> bool,
) -> Vec<(Ranges, Vec<&'c C>)> {
    let mut everywhere = Vec::new();
    let mut edges = Vec::new();
    for (position, condition) in conditions.iter().copied().enumerate() {
        let Some(ranges) = ranges_of(condition) else {
            everywhere.push(condition);
            continue;
        };
        for (first, last) in ranges {
            edges.extend([(*first, position), (last.saturating_add(1), position)]);
        }
    }

    if edges.is_empty() && !values.is_empty() {
        return vec![(values.clone(), everywhere)];
    }

    edges.sort_unstable();

    // Each edge switches one condition on or off. The additional edge ends the last part.
    let mut parts: BTreeMap<Vec<usize>, Vec<Range>> = BTreeMap::new();
    let mut active = BTreeSet::new();
    let mut start = 0;
    for (edge, position) in edges.into_iter().chain([(u128::MAX, 0)]) {
        if start < edge && values.within((start, edge - 1)).next().is_some() {
            if !spend(active.len() + everywhere.len()) {
                break;
            }
            parts
                .entry(active.iter().copied().collect())
                .or_default()
                .extend(values.within((start, edge - 1)));
        }

        start = edge;
        if !active.remove(&position) {
            active.insert(position);
        }
    }

    let with_conditions = |(positions, ranges): (Vec<usize>, Vec<Range>)| {
        let own = positions.into_iter().map(|position| conditions[position]);
        (Ranges::new(ranges), own.chain(everywhere.iter().copied()).collect())
    };
    parts.into_iter().map(with_conditions).collect()
}
