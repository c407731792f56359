//! What a node can know about wall clocks. A device without a battery starts in 1970, and any clock can be set wrong.

use appliance_dataplane::test_clock;
pub(crate) use appliance_resources::expiry::EARLIEST;
use appliance_storage::{Reader, Revision};
use time::OffsetDateTime;
use time::macros::format_description;

/// Upper limit for the difference between two clocks. With a larger difference, certificates and tokens would expire
/// at the wrong time.
const TOLERANCE: time::Duration = time::Duration::minutes(10);

/// The revisions that are searched for a possible time. The latest ones may be those of this host.
const REVISIONS_READ: usize = 256;

/// The time of a clock that was sent in milliseconds since 1970.
pub fn from_ms(milliseconds: u64) -> OffsetDateTime {
    let milliseconds = i64::try_from(milliseconds).unwrap_or(i64::MAX);
    OffsetDateTime::UNIX_EPOCH.saturating_add(time::Duration::milliseconds(milliseconds))
}

pub(crate) fn agree(one: OffsetDateTime, other: OffsetDateTime) -> bool {
    (one - other).abs() <= TOLERANCE
}

/// The time for the expiry of credentials. An impossible clock would accept expired ones, so then the latest write counts.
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

/// Which of two clocks that disagree is wrong: the impossible one, or the one that fewer `others` agree with. `None` if that is unknown.
pub fn wrong_one<'a>(clocks: [(&'a str, OffsetDateTime); 2], others: &[OffsetDateTime]) -> Option<&'a str> {
    let [one, other] = clocks.map(|(name, time)| {
        ((time >= EARLIEST, others.iter().filter(|other| agree(time, **other)).count()), name)
    });
    (one.0 != other.0).then(|| one.min(other).1)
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
