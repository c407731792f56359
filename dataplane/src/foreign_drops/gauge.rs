//! Notices a change in the difference of two counters that cannot be read at the same moment.

use std::cmp::Ordering;
use std::ops::RangeInclusive;

/// The number of packets that have entered but not left, as far as it is known.
#[derive(Default)]
pub(super) struct Gauge(Option<RangeInclusive<i128>>);

impl Gauge {
    /// For counters that begin at zero.
    pub(super) fn zero() -> Gauge {
        Gauge(Some(0..=0))
    }

    /// Takes the limits of the current number, and says whether it is certainly greater or less than the last one.
    pub(super) fn update(&mut self, reading: RangeInclusive<i128>) -> Ordering {
        let Some(known) = self.0.replace(reading.clone()) else { return Ordering::Equal };

        if reading.start() > known.end() {
            Ordering::Greater
        } else if reading.end() < known.start() {
            Ordering::Less
        } else {
            self.0 = Some(*known.start().max(reading.start())..=*known.end().min(reading.end()));
            Ordering::Equal
        }
    }
}

#[test]
fn packets_that_pass_during_a_reading_are_no_loss_and_hide_no_slow_one() {
    use Ordering::{Equal, Greater, Less};

    let mut gauge = Gauge::default();
    let changes = [5..=9, 3..=7, 6..=10, 7..=11, 8..=12, 0..=0].map(|reading| gauge.update(reading));

    assert_eq!(changes, [Equal, Equal, Equal, Equal, Greater, Less]);
}
