//! Divides the addresses of one IP version into *classes*: two addresses are in one class if each of some sets has both or none.
//!
//! The sets 10.0.0.0/8 and 10.1.0.0/16 give three classes: the addresses in both, those only in the first, and all others. A search then has
//! one value for each class, however many networks the sets have.

use std::cmp::Reverse;
use std::collections::{BTreeMap, BTreeSet, BinaryHeap};
use std::sync::Arc;

use appliance_resources::address::{Family, Range};

use super::address_set::AddressSet;

/// The classes for some sets. They are numbered in the order of their first addresses.
#[derive(Debug, PartialEq, Eq)]
pub(crate) struct AddressClasses {
    /// The addresses at which the class changes, in their order. The first one is 0.
    starts: Vec<u128>,
    /// The class that begins at each of `starts`.
    classes: Vec<usize>,
    /// The first address of each class.
    first: Vec<u128>,
    /// The classes in each set.
    of_set: Vec<Vec<usize>>,
    highest: u128,
}

impl AddressClasses {
    /// Sweeps through the addresses in ascending order, and stops at each *edge*, where a range of a set begins or ends.
    pub(crate) fn new(sets: &[Arc<AddressSet>], family: Family) -> AddressClasses {
        let highest = family.highest();
        let of_set = vec![Vec::new(); sets.len()];
        let mut all =
            AddressClasses { starts: Vec::new(), classes: Vec::new(), first: Vec::new(), of_set, highest };

        // The edge with this number in a set. Even edges begin a range, and odd ones follow its end.
        let edge = |set: usize, number: usize| {
            let (first, last) = sets[set].range(family, number / 2)?;
            let address =
                if number.is_multiple_of(2) { first } else { (last < highest).then(|| last + 1)? };
            Some(Reverse((address, set, number)))
        };

        // The heap has the next edge of each set. `open` has the sets that contain the addresses from `start` on, and `known` the class of
        // each combination of sets so far.
        let mut edges: BinaryHeap<_> = (0..sets.len()).filter_map(|set| edge(set, 0)).collect();
        let mut open = BTreeSet::new();
        let mut known = BTreeMap::new();
        let mut start = 0;
        while let Some(Reverse((address, set, number))) = edges.pop() {
            if address != start {
                all.add(start, &open, &mut known);
                start = address;
            }
            // The edges of a set alternate, so each one either leaves the set or enters it.
            let was_open = open.remove(&set);
            if !was_open {
                open.insert(set);
            }
            edges.extend(edge(set, number + 1));
        }

        all.add(start, &open, &mut known);
        all
    }

    /// Adds the addresses from `start` on, which are in the sets `open`.
    fn add(&mut self, start: u128, open: &BTreeSet<usize>, known: &mut BTreeMap<BTreeSet<usize>, usize>) {
        let class = if let Some(&class) = known.get(open) {
            class
        } else {
            let class = self.first.len();
            known.insert(open.clone(), class);
            self.first.push(start);
            for set in open {
                self.of_set[*set].push(class);
            }
            class
        };
        if self.classes.last() != Some(&class) {
            self.starts.push(start);
            self.classes.push(class);
        }
    }

    /// The number of classes; at least one.
    pub(crate) fn count(&self) -> usize {
        self.first.len()
    }

    pub(crate) fn first_address(&self, class: usize) -> u128 {
        self.first[class]
    }

    /// The classes of the addresses in the set at this position.
    pub(crate) fn of_set(&self, position: usize) -> &[usize] {
        &self.of_set[position]
    }

    /// The ranges of the addresses in the wanted classes.
    pub(crate) fn ranges(&self, is_wanted: impl Fn(usize) -> bool) -> impl Iterator<Item = Range> {
        let wanted: Vec<bool> = (0..self.count()).map(is_wanted).collect();
        let ends = self.starts.iter().skip(1).map(|next| next - 1).chain([self.highest]);
        let ranges = self.starts.iter().copied().zip(ends).zip(&self.classes);
        ranges.filter(move |(_, class)| wanted[**class]).map(|(range, _)| range)
    }

    pub(crate) fn class_of(&self, address: u128) -> usize {
        self.classes[self.starts.partition_point(|start| *start <= address) - 1]
    }

    /// One address of each class in a range.
    pub(crate) fn one_of_each(&self, first: u128, last: u128) -> impl Iterator<Item = u128> {
        let from = self.starts.partition_point(|start| *start <= first) - 1;
        let inside = self.starts[from..]
            .iter()
            .zip(&self.classes[from..])
            .take_while(move |(start, _)| **start <= last);
        let mut seen = BTreeSet::new();
        inside.filter_map(move |(start, class)| seen.insert(class).then_some(first.max(*start)))
    }
}
