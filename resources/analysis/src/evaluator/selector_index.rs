//! Finds the policies that select an endpoint without evaluating the selector of each. In a fleet, each host can have rules of its own, and
//! a search prepares the evaluators of all hosts.
//!
//! The policies with the same selector form a *group*. Most selectors require one of a few values of a label, and the index has their groups
//! under a hash of that label and value. The selector of such a *candidate* is still evaluated, so equal hashes cost only time.

use std::collections::BTreeMap;
use std::hash::{DefaultHasher, Hash, Hasher};

use appliance_resources::protection::{HOST, PROTECTED};
use appliance_resources::{Restriction, Selector};

use super::objects::AllLabels;

/// The hashes of the label values of which a selector requires one. Empty if it can match without any.
pub(super) struct RequiredLabels(Box<[usize]>);

pub(super) struct SelectorIndex {
    /// The positions of the policies of each group, in ascending order.
    groups: Vec<Vec<usize>>,
    by_label: BTreeMap<usize, Vec<usize>>,
    /// The groups that are candidates for every endpoint.
    unrestricted: Vec<usize>,
}

impl RequiredLabels {
    pub(super) fn of(selector: Option<&Selector>) -> RequiredLabels {
        let restrictions = selector.map(Selector::restrictions).unwrap_or_default();
        let with_values = restrictions.iter().filter_map(|(label, restriction)| match restriction {
            Restriction::OneOf(values) => Some((label, values)),
            Restriction::Present | Restriction::Absent => None,
        });

        // The name of a host leaves the fewest endpoints, and the label that all protected hosts have leaves the most.
        let best = with_values.min_by_key(|(label, _)| (*label != HOST, *label == PROTECTED));
        let hashes =
            best.into_iter().flat_map(|(label, values)| values.iter().map(|value| hash(label, value)));
        RequiredLabels(hashes.collect())
    }
}

impl SelectorIndex {
    /// `selectors` has the text of each policy's selector, and `required` gets the position of a policy.
    pub(super) fn new<'a>(
        selectors: impl Iterator<Item = &'a Option<String>>,
        required: impl Fn(usize) -> &'a RequiredLabels,
    ) -> SelectorIndex {
        let mut index =
            SelectorIndex { groups: Vec::new(), by_label: BTreeMap::new(), unrestricted: Vec::new() };

        let mut group_of_selector = BTreeMap::new();
        for (position, selector) in selectors.enumerate() {
            // A selector with an error depends on the namespace of its policy, so it gets a group of its own.
            let next = index.groups.len();
            let group =
                if selector.is_some() { *group_of_selector.entry(selector).or_insert(next) } else { next };
            if group == next {
                index.add_group(required(position));
            }
            index.groups[group].push(position);
        }
        index
    }

    fn add_group(&mut self, RequiredLabels(hashes): &RequiredLabels) {
        let group = self.groups.len();
        self.groups.push(Vec::new());

        if hashes.is_empty() {
            self.unrestricted.push(group);
        }
        for hash in hashes {
            self.by_label.entry(*hash).or_default().push(group);
        }
    }

    /// The groups that select these labels, in ascending order. `selects` evaluates the selector of the policy at a position.
    pub(super) fn groups(&self, labels: &AllLabels<'_>, selects: &dyn Fn(usize) -> bool) -> Vec<usize> {
        let restricted = labels.iter().filter_map(|(label, value)| self.by_label.get(&hash(label, value)));

        let mut groups = Vec::from_iter(restricted.flatten().chain(&self.unrestricted).copied());
        groups.sort_unstable();
        groups.dedup();
        groups.retain(|group| selects(self.groups[*group][0]));
        groups
    }

    /// The positions of the policies of these groups, in ascending order.
    pub(super) fn policies(&self, groups: &[usize]) -> Vec<usize> {
        let mut positions = Vec::from_iter(groups.iter().flat_map(|group| &self.groups[*group]).copied());
        positions.sort_unstable();
        positions
    }
}

fn hash(label: &str, value: &str) -> usize {
    let mut hasher = DefaultHasher::new();
    (label, value).hash(&mut hasher);
    hasher.finish() as usize
}

#[cfg(test)]
mod tests {
    use std::cell::Cell;

    use super::*;

    #[test]
    fn only_the_selectors_that_can_match_are_evaluated() {
        let mut texts =
            Vec::from_iter((0..100).map(|number| format!("role == 'web' && {HOST} == 'h{number}'")));
        texts.extend(
            ["has(role)", "role in {'db', 'web'}", "role == 'db'", "has(zone)", "has(role)"]
                .map(String::from),
        );
        let selectors = Vec::from_iter(texts.iter().map(|text| text.parse::<Selector>().unwrap()));
        let required = Vec::from_iter(selectors.iter().map(|selector| RequiredLabels::of(Some(selector))));
        let texts = Vec::from_iter(texts.into_iter().map(Some));
        let index = SelectorIndex::new(texts.iter(), |position| &required[position]);

        let labels = AllLabels::from([(HOST, "h7"), ("role", "web")]);
        let evaluated = Cell::new(0);
        let groups = index.groups(&labels, &|position| {
            evaluated.set(evaluated.get() + 1);
            selectors[position].matches_with(&|label| labels.get(label).copied())
        });

        assert_eq!(index.policies(&groups), [7, 100, 101, 104]);
        assert_eq!(evaluated.get(), 4);
    }
}
