//! Notices a change in the difference of two counters that cannot be read at the same moment.
//!
//! Packets pass between the two readings, so a reading gives only a range for the difference, such as 5 to 9. The gauge keeps the
//! intersection of these ranges. It reports a change only when a new range, such as 10 to 12, lies outside of that.

use std::cmp::Ordering;
use std::ops::RangeInclusive;

/// The range of the number of packets that have entered but not left. `None` before the first reading.
#[derive(Default)]
pub(super) struct Gauge(Option<RangeInclusive<i128>>);

impl Gauge {
    /// For counters that begin at zero.
    pub(super) fn zero() -> Gauge {
        Gauge(Some(0..=0))
    }

    /// Takes the range of a new reading. Returns `Greater` or `Less` if the number has certainly changed, and otherwise `Equal`.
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
