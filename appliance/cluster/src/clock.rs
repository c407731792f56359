//! Helpers for wall clocks that may be wrong. A device without a battery starts in 1970, and any clock can be set wrong.
//!
//! A time before [`EARLIEST`] is *impossible*, and shows that the clock was not set. Two clocks *agree* if they differ by at most
//! [`TOLERANCE`].

use appliance_dataplane::test_clock;
pub(crate) use appliance_resources::expiry::EARLIEST;
use appliance_storage::{Reader, Revision};
use time::OffsetDateTime;
use time::macros::format_description;

/// Upper limit for the difference between two clocks. With a larger difference, certificates and tokens would expire
/// at the wrong time.
const TOLERANCE: time::Duration = time::Duration::minutes(10);

/// How many of the newest revisions are searched for a possible time. The very latest may have been written with this host's own clock.
const REVISIONS_READ: usize = 256;

/// The time of a clock that was sent in milliseconds since 1970.
pub fn from_ms(milliseconds: u64) -> OffsetDateTime {
    let milliseconds = i64::try_from(milliseconds).unwrap_or(i64::MAX);
    OffsetDateTime::UNIX_EPOCH.saturating_add(time::Duration::milliseconds(milliseconds))
}

pub(crate) fn agree(one: OffsetDateTime, other: OffsetDateTime) -> bool {
    (one - other).abs() <= TOLERANCE
}

/// The time with which expiry dates are compared. That is `now`, unless `now` is impossible: such a clock would accept expired credentials,
/// so the time of the latest write with a possible time counts instead.
pub fn for_expiry(reader: &Reader, now: OffsetDateTime) -> OffsetDateTime {
    if now >= EARLIEST {
        return now + test_clock::skipped("expiry");
    }
    let newest = (1..=reader.revision().0).rev().take(REVISIONS_READ);
    let authors = newest.filter_map(|revision| reader.author(Revision(revision)).ok()?);
    authors.map(|author| from_ms(author.time)).find(|time| *time >= EARLIEST).unwrap_or(now)
}

/// A time for a message.
pub(crate) fn show(time: OffsetDateTime) -> String {
    time.format(format_description!("[year]-[month]-[day] [hour]:[minute] UTC")).unwrap_or_default()
}

/// Decides which of two named clocks that disagree is wrong, and returns its name. That is the impossible one, or else the one with which
/// fewer of the `others` agree. `None` for a tie.
pub fn wrong_one<'a>(clocks: [(&'a str, OffsetDateTime); 2], others: &[OffsetDateTime]) -> Option<&'a str> {
    let credibility = |time| (time >= EARLIEST, others.iter().filter(|other| agree(time, **other)).count());
    let [(first, first_name), (second, second_name)] = clocks.map(|(name, time)| (credibility(time), name));

    (first != second).then_some(if first < second { first_name } else { second_name })
}

#[cfg(test)]
mod tests {
    use time::macros::datetime;

    use super::*;

    #[test]
    fn wrong_clock_is_impossible_or_in_the_minority() {
        let (now, later) = (datetime!(2027-01-01 0:00 UTC), datetime!(2027-01-01 2:00 UTC));
        assert_eq!(wrong_one([("a", from_ms(0)), ("b", now)], &[from_ms(0)]), Some("a"));
        assert_eq!(wrong_one([("a", later), ("b", now)], &[later]), Some("b"));
        assert_eq!(wrong_one([("a", later), ("b", now)], &[]), None);
        assert_eq!(show(from_ms(u64::MAX)), "9999-12-31 23:59 UTC");
    }
}
