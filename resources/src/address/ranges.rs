//! A set of numbers, such as addresses or ports, as sorted ranges.

use std::cmp::Ordering;
use std::collections::BTreeSet;
use std::sync::Arc;

/// The first and the last number of a range. Both belong to it.
pub type Range<N = u128> = (N, N);

/// Sorted ranges that do not touch each other. A clone is cheap.
///
/// A set that is only searched can have a smaller type of numbers, so that a long list of IPv4 networks needs less memory.
#[derive(Clone, Debug, Default)]
pub struct Ranges<N = u128> {
    ranges: Arc<[Range<N>]>,
    name: Option<Arc<str>>,
}

impl<N: Copy + Ord + Into<u128>> Ranges<N> {
    /// The ranges can overlap and have any order. A range that ends before it begins is empty.
    pub fn new(ranges: impl IntoIterator<Item = Range<N>>) -> Ranges<N> {
        let mut ranges: Vec<Range<N>> = ranges.into_iter().collect();
        ranges.retain(|(first, last)| first <= last);
        ranges.sort_unstable();

        // Merge each range into the previous one if they overlap or are adjacent.
        ranges.dedup_by(|next, previous| {
            let touches = next.0.into() <= u128::saturating_add(previous.1.into(), 1);
            if touches {
                previous.1 = previous.1.max(next.1);
            }
            touches
        });
        Ranges { ranges: ranges.into(), name: None }
    }

    /// The numbers that are in at least one of the sets.
    pub fn union<'a>(sets: impl IntoIterator<Item = &'a Ranges<N>>) -> Ranges<N>
    where
        N: 'a,
    {
        Ranges::new(sets.into_iter().flat_map(Ranges::iter))
    }

    /// The ranges in their order.
    pub fn as_slice(&self) -> &[Range<N>] {
        &self.ranges
    }

    /// The ranges in their order.
    pub fn iter(&self) -> impl Iterator<Item = Range<N>> {
        self.ranges.iter().copied()
    }

    /// The lowest and the highest number.
    pub fn bounds(&self) -> Option<Range<N>> {
        Some((self.ranges.first()?.0, self.ranges.last()?.1))
    }

    /// Whether the set has no number.
    pub fn is_empty(&self) -> bool {
        self.ranges.is_empty()
    }

    /// Whether the set has this number. This is a binary search.
    pub fn has(&self, value: impl Into<N>) -> bool {
        let value = value.into();
        let after = self.ranges.partition_point(|(first, _)| *first <= value);
        after > 0 && value <= self.ranges[after - 1].1
    }
}

impl Ranges {
    /// The set of these single numbers.
    pub fn of<T: Into<u128>>(values: impl IntoIterator<Item = T>) -> Ranges {
        Ranges::new(values.into_iter().map(Into::into).map(|value: u128| (value, value)))
    }

    /// The set of all numbers.
    pub fn all() -> Ranges {
        Ranges::new([(0, u128::MAX)])
    }

    /// Adds the name under which a person knows the set, such as that of an ipset. Comparisons ignore the name.
    pub fn named(self, name: &str) -> Ranges {
        Ranges { name: Some(name.into()), ..self }
    }

    /// The name from [`Ranges::named`]. It survives an intersection or a difference that leaves the set as it is.
    pub fn name(&self) -> Option<&str> {
        self.name.as_deref()
    }

    /// Each number. This is only for small sets.
    pub fn values(&self) -> impl Iterator<Item = u128> {
        self.iter().flat_map(|(first, last)| first..=last)
    }

    /// The parts of the set that lie in one range. A binary search finds the first part.
    pub fn within(&self, (first, last): Range) -> impl Iterator<Item = Range> {
        let later = &self.ranges[self.ranges.partition_point(|range| range.1 < first)..];
        later
            .iter()
            .take_while(move |range| range.0 <= last)
            .map(move |range| (range.0.max(first), range.1.min(last)))
    }

    /// Whether this set has all numbers of the other one.
    pub fn covers(&self, other: &Ranges) -> bool {
        Arc::ptr_eq(&self.ranges, &other.ranges)
            || other.bounds().is_none_or(|bounds| self.has_range(bounds))
            || other.iter().all(|range| self.has_range(range))
    }

    /// Whether a number is in both sets.
    pub fn overlaps(&self, other: &Ranges) -> bool {
        self.common(other).next().is_some()
    }

    /// The intersection.
    pub fn and(&self, other: &Ranges) -> Ranges {
        if other.covers(self) {
            self.clone()
        } else if self.covers(other) {
            other.clone()
        } else {
            Ranges::new(self.common(other))
        }
    }

    /// The difference.
    pub fn without(&self, other: &Ranges) -> Ranges {
        self.and(&other.and(self).complement())
    }

    /// All numbers that the set lacks.
    pub fn complement(&self) -> Ranges {
        let mut gaps = Vec::new();
        // `None` after a range that ends at the highest number.
        let mut gap_start = Some(0);
        for (first, last) in self.iter() {
            if let (Some(start), Some(end)) = (gap_start, first.checked_sub(1)) {
                gaps.push((start, end));
            }
            gap_start = last.checked_add(1);
        }
        if let Some(start) = gap_start {
            gaps.push((start, u128::MAX));
        }

        Ranges { ranges: gaps.into(), name: None }
    }

    /// The complement if `is_negated`, and otherwise the set itself.
    pub fn negated_if(self, is_negated: bool) -> Ranges {
        if is_negated { self.complement() } else { self }
    }

    fn has_range(&self, range: Range) -> bool {
        self.within(range).next() == Some(range)
    }

    /// The ranges that are in both sets. The cost depends on the shorter of the two sets.
    fn common<'a>(&'a self, other: &'a Ranges) -> impl Iterator<Item = Range> {
        let (short, long) =
            if self.ranges.len() <= other.ranges.len() { (self, other) } else { (other, self) };
        short.iter().flat_map(|range| long.within(range))
    }
}

impl<N: Eq> PartialEq for Ranges<N> {
    fn eq(&self, other: &Ranges<N>) -> bool {
        Arc::ptr_eq(&self.ranges, &other.ranges) || self.ranges == other.ranges
    }
}

impl<N: Eq> Eq for Ranges<N> {}

impl<N: Ord> PartialOrd for Ranges<N> {
    fn partial_cmp(&self, other: &Ranges<N>) -> Option<Ordering> {
        Some(self.cmp(other))
    }
}

impl<N: Ord> Ord for Ranges<N> {
    fn cmp(&self, other: &Ranges<N>) -> Ordering {
        self.ranges.cmp(&other.ranges)
    }
}

/// Divides the numbers from `lowest` to `highest` into consecutive parts, so that each of `ranges` has all of a part or none of it.
/// For example, the range 20-22 divides 0-99 into 0-19, 20-22 and 23-99.
pub fn partition((lowest, highest): Range, ranges: impl IntoIterator<Item = Range>) -> Vec<Range> {
    let edges = ranges.into_iter().flat_map(|(first, last)| [Some(first), last.checked_add(1)]).flatten();
    let starts: BTreeSet<u128> =
        edges.chain([lowest]).filter(|edge| (lowest..=highest).contains(edge)).collect();

    let ends = starts.iter().skip(1).map(|next| next - 1).chain([highest]);
    starts.iter().copied().zip(ends).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    /// The model of a set is a byte, with one bit for each of so many consecutive numbers.
    const BITS: u8 = 6;

    fn from_bits(lowest: u128, bits: u8) -> Ranges {
        Ranges::of((0..BITS).filter(|bit| bits & (1 << bit) != 0).map(|bit| lowest + u128::from(bit)))
    }

    /// Compares all pairs of sets of the numbers from `lowest` on with the model.
    fn check_against_bits(lowest: u128) {
        let sets: Vec<Ranges> = (0..1 << BITS).map(|bits| from_bits(lowest, bits)).collect();
        let window = (lowest, lowest + u128::from(BITS - 1));

        for (one, set) in sets.iter().enumerate() {
            for bit in 0..BITS {
                assert_eq!(set.has(lowest + u128::from(bit)), one & (1 << bit) != 0);
            }
            assert_eq!(Ranges::new(set.complement().within(window)), sets[one ^ (sets.len() - 1)]);
            assert_eq!(set.complement().complement(), *set);

            for (other, other_set) in sets.iter().enumerate() {
                assert_eq!(Ranges::union([set, other_set]), sets[one | other]);
                assert_eq!(set.and(other_set), sets[one & other]);
                assert_eq!(set.without(other_set), sets[one & !other]);
                assert_eq!(set.covers(other_set), one & other == other);
                assert_eq!(set.overlaps(other_set), one & other != 0);
                assert_eq!(set == other_set, one == other);
            }
        }
    }

    #[test]
    fn operations_agree_with_those_on_bits() {
        check_against_bits(0);
        check_against_bits(1_000);
        check_against_bits(u128::MAX - u128::from(BITS - 1));
    }

    #[test]
    fn ranges_that_overlap_or_touch_are_merged() {
        let set: Ranges<u32> = Ranges::new([(9, u32::MAX), (4, 5), (7, 6), (0, 3), (1, 2), (20, 30)]);
        assert_eq!(set.as_slice(), [(0, 5), (9, u32::MAX)]);
    }

    #[test]
    fn name_lasts_as_long_as_the_set_is_unchanged() {
        let office = Ranges::new([(10, 20)]).named("office");
        assert_eq!(office, Ranges::new([(10, 20)]));
        assert_eq!(Ranges::all().and(&office).name(), Some("office"));
        assert_eq!(office.without(&Ranges::of([21_u8])).name(), Some("office"));
        assert_eq!(office.without(&Ranges::of([20_u8])).name(), None);
    }

    #[test]
    fn partition_cuts_at_each_edge_inside_the_limits() {
        assert_eq!(partition((1, 9), []), [(1, 9)]);
        assert_eq!(
            partition((1, 9), [(3, 5), (0, 3), (8, u128::MAX)]),
            [(1, 2), (3, 3), (4, 5), (6, 7), (8, 9)]
        );
    }
}
