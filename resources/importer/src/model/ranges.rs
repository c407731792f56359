//! A set of numbers.

use std::cmp::Ordering;
use std::rc::Rc;

/// Sorted, inclusive ranges that do not touch each other. A clone is cheap.
#[derive(Clone, Debug, Default)]
pub(crate) struct Ranges {
    ranges: Rc<[(u128, u128)]>,
    /// The name of the set from which they come. Comparisons ignore it.
    pub(crate) name: Option<Rc<str>>,
}

impl Ranges {
    pub(crate) fn new(ranges: impl IntoIterator<Item = (u128, u128)>) -> Ranges {
        let mut sorted: Vec<_> = ranges.into_iter().filter(|(first, last)| first <= last).collect();
        sorted.sort_unstable();
        let mut merged: Vec<(u128, u128)> = Vec::new();
        for (first, last) in sorted {
            match merged.last_mut() {
                Some((_, end)) if first <= end.saturating_add(1) => *end = last.max(*end),
                _ => merged.push((first, last)),
            }
        }
        Ranges { ranges: merged.into(), name: None }
    }

    pub(crate) fn of<T: Into<u128>>(values: impl IntoIterator<Item = T>) -> Ranges {
        Ranges::new(values.into_iter().map(Into::into).map(|value| (value, value)))
    }

    pub(crate) fn all() -> Ranges {
        Ranges::new([(0, u128::MAX)])
    }

    pub(crate) fn union<'a>(sets: impl IntoIterator<Item = &'a Ranges>) -> Ranges {
        Ranges::new(sets.into_iter().flat_map(Ranges::iter))
    }

    pub(crate) fn named(self, name: &str) -> Ranges {
        Ranges { name: Some(name.into()), ..self }
    }

    pub(crate) fn iter(&self) -> impl Iterator<Item = (u128, u128)> {
        self.ranges.iter().copied()
    }

    /// Only for small sets.
    pub(crate) fn values(&self) -> impl Iterator<Item = u128> {
        self.iter().flat_map(|(first, last)| first..=last)
    }

    /// The lowest and the highest number.
    pub(crate) fn bounds(&self) -> Option<(u128, u128)> {
        Some((self.ranges.first()?.0, self.ranges.last()?.1))
    }

    pub(crate) fn is_empty(&self) -> bool {
        self.ranges.is_empty()
    }

    pub(crate) fn has(&self, value: impl Into<u128>) -> bool {
        let value = value.into();
        self.has_range((value, value))
    }

    pub(crate) fn covers(&self, other: &Ranges) -> bool {
        Rc::ptr_eq(&self.ranges, &other.ranges)
            || other.bounds().is_none_or(|bounds| self.has_range(bounds))
            || other.iter().all(|range| self.has_range(range))
    }

    pub(crate) fn overlaps(&self, other: &Ranges) -> bool {
        self.common(other).next().is_some()
    }

    pub(crate) fn and(&self, other: &Ranges) -> Ranges {
        if other.covers(self) {
            self.clone()
        } else if self.covers(other) {
            other.clone()
        } else {
            Ranges::new(self.common(other))
        }
    }

    pub(crate) fn without(&self, other: &Ranges) -> Ranges {
        self.and(&other.and(self).complement())
    }

    pub(crate) fn complement(&self) -> Ranges {
        let (mut gaps, mut next) = (Vec::new(), Some(0));
        for (first, last) in self.iter() {
            gaps.extend(next.zip(first.checked_sub(1)));
            next = last.checked_add(1);
        }
        gaps.extend(next.map(|first| (first, u128::MAX)));
        Ranges::new(gaps)
    }

    pub(crate) fn negated_if(self, is_negated: bool) -> Ranges {
        if is_negated { self.complement() } else { self }
    }

    fn has_range(&self, range: (u128, u128)) -> bool {
        self.within(range).next() == Some(range)
    }

    /// The cost depends on the shorter of the two.
    fn common<'a>(&'a self, other: &'a Ranges) -> impl Iterator<Item = (u128, u128)> {
        let (short, long) =
            if self.ranges.len() <= other.ranges.len() { (self, other) } else { (other, self) };
        short.iter().flat_map(|range| long.within(range))
    }

    fn within(&self, (first, last): (u128, u128)) -> impl Iterator<Item = (u128, u128)> {
        let later = &self.ranges[self.ranges.partition_point(|range| range.1 < first)..];
        later
            .iter()
            .take_while(move |range| range.0 <= last)
            .map(move |range| (range.0.max(first), range.1.min(last)))
    }
}

impl PartialEq for Ranges {
    fn eq(&self, other: &Ranges) -> bool {
        Rc::ptr_eq(&self.ranges, &other.ranges) || self.ranges == other.ranges
    }
}

impl Eq for Ranges {}

impl PartialOrd for Ranges {
    fn partial_cmp(&self, other: &Ranges) -> Option<Ordering> {
        Some(self.cmp(other))
    }
}

impl Ord for Ranges {
    fn cmp(&self, other: &Ranges) -> Ordering {
        self.ranges.cmp(&other.ranges)
    }
}

#[test]
fn operations_agree_with_those_on_bits() {
    let set = |bits: u8| Ranges::of((0..6_u8).filter(|bit| bits & (1 << bit) != 0));
    for (one, other) in (0..64).flat_map(|one| (0..64).map(move |other| (one, other))) {
        assert_eq!(set(one).and(&set(other)), set(one & other));
        assert_eq!(set(one).without(&set(other)), set(one & !other));
        assert_eq!(set(one).covers(&set(other)), one & other == other);
        assert_eq!(set(one).overlaps(&set(other)), one & other != 0);
    }
}
