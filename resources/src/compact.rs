//! Sorts slices and collects maps with little machine code.
//!
//! The compiler makes a new copy of the stable sort, about 6 kB, for each call of `sort_by`. It does the same for each `collect` into a
//! `BTreeMap`, which sorts its entries first. The methods here give the same results without these copies. Prefer the standard library's
//! methods for many thousand items, or in a hot loop: they are faster there, and a map from `collect` needs less memory.

use std::cmp::Ordering;
use std::collections::BTreeMap;

/// Collects pairs into a map.
pub trait CollectMap<K: Ord, V>: Iterator<Item = (K, V)> + Sized {
    /// Like `collect`: of several values for one key, the last one stays.
    fn collect_map(self) -> BTreeMap<K, V> {
        let mut map = BTreeMap::new();
        for (key, value) in self {
            map.insert(key, value);
        }
        map
    }
}

impl<K: Ord, V, I: Iterator<Item = (K, V)>> CollectMap<K, V> for I {}

/// Stable sorts that share one copy of the algorithm, because it sorts the positions of the items.
pub trait CompactSort<T> {
    /// Like `sort_by`.
    fn compact_sort_by(&mut self, compare: impl FnMut(&T, &T) -> Ordering);

    /// Like `sort_by_key`.
    fn compact_sort_by_key<K: Ord>(&mut self, mut key: impl FnMut(&T) -> K) {
        self.compact_sort_by(|one, other| key(one).cmp(&key(other)));
    }

    /// Like `sort`.
    fn compact_sort(&mut self)
    where
        T: Ord,
    {
        self.compact_sort_by(T::cmp);
    }
}

impl<T> CompactSort<T> for [T] {
    fn compact_sort_by(&mut self, mut compare: impl FnMut(&T, &T) -> Ordering) {
        let mut targets = sorted_places(self.len(), &mut |one, other| compare(&self[one], &self[other]));

        // Each swap brings one item to its final place.
        for position in 0..self.len() {
            while targets[position] != position {
                let target = targets[position];
                self.swap(position, target);
                targets.swap(position, target);
            }
        }
    }
}

/// For the item at each position, its place in the sorted order. `compare` takes two positions.
#[inline(never)]
fn sorted_places(length: usize, compare: &mut dyn FnMut(usize, usize) -> Ordering) -> Vec<usize> {
    let mut positions = Vec::from_iter(0..length);
    positions.sort_by(|&one, &other| compare(one, other));

    let mut places = vec![0; length];
    for (place, position) in positions.into_iter().enumerate() {
        places[position] = place;
    }
    places
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    proptest! {
        /// The keys repeat, so the values show whether the sort is stable, and which value a map keeps.
        #[test]
        fn results_are_those_of_the_standard_library(pairs in prop::collection::vec((0..8_u8, any::<u8>()), 0..80)) {
            let mut compact = pairs.clone();
            let mut standard = pairs.clone();

            compact.compact_sort_by_key(|(key, _)| *key);
            standard.sort_by_key(|(key, _)| *key);
            prop_assert_eq!(&compact, &standard);

            compact.compact_sort();
            standard.sort();
            prop_assert_eq!(compact, standard);

            prop_assert_eq!(pairs.iter().copied().collect_map(), BTreeMap::from_iter(pairs));
        }
    }
}
