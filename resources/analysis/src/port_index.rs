//! Finds the items of a list that have some ports, without reading all of them. A host can have thousands of port forwards, and a search or
//! a table asks about the port of each.

use appliance_resources::address::Range;
use appliance_resources::compact::CompactSort;

/// Upper limit for the ports of a range that is found by a binary search. Only few wider ranges can exist without an overlap.
const NARROW_PORTS_MAX: u128 = 256;

/// Ranges of ports, each with the position of its item.
#[derive(Default)]
pub struct PortIndex {
    /// In ascending order.
    narrow: Vec<(Range, usize)>,
    /// The greatest distance between the first and the last port of a narrow range.
    width: u128,
    wide: Vec<(Range, usize)>,
}

impl PortIndex {
    /// An item can have several ranges.
    pub fn new(ranges: Vec<(Range, usize)>) -> PortIndex {
        let width_of = |((first, last), _): &(Range, usize)| last.saturating_sub(*first);
        let (mut narrow, wide): (Vec<_>, Vec<_>) =
            ranges.into_iter().partition(|range| width_of(range) < NARROW_PORTS_MAX);

        narrow.compact_sort();
        PortIndex { width: narrow.iter().map(width_of).max().unwrap_or(0), narrow, wide }
    }

    /// The positions of the items that have a port in one of these ranges, in ascending order.
    pub fn find(&self, ports: &[Range]) -> Vec<usize> {
        let mut positions = Vec::new();
        for (first, last) in ports {
            let start = self.narrow.partition_point(|(range, _)| range.0 < first.saturating_sub(self.width));
            let near = self.narrow[start..].iter().take_while(|(range, _)| range.0 <= *last);

            let overlapping =
                near.chain(&self.wide).filter(|(range, _)| range.0 <= *last && *first <= range.1);
            positions.extend(overlapping.map(|(_, position)| *position));
        }

        positions.sort_unstable();
        positions.dedup();
        positions
    }
}

#[test]
fn index_finds_what_a_comparison_with_each_range_finds() {
    let ranges = [(80, 80), (0, u128::MAX), (70, 90), (1_000, 2_000), (91, 91), (80, 80), (300, 555)];
    let index = PortIndex::new(ranges.into_iter().zip(0..).collect());

    for first in 0..2_100 {
        for last in [first, first + 10, u128::MAX] {
            let overlaps = |position: &usize| ranges[*position].0 <= last && first <= ranges[*position].1;
            assert_eq!(index.find(&[(first, last)]), Vec::from_iter((0..ranges.len()).filter(overlaps)));
        }
    }
}
