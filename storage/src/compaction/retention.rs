//! Chooses how much history to keep.
//!
//! The store never compacts by itself, because the members would compact to different revisions. The leader proposes the
//! revision that this module returns.

use crate::{options::HistoryBounds, revision::Revision};

/// The revision to compact to, for a history from `first` to `newest`. `None` if the compaction would remove too little.
/// `time_of` returns when a revision was made, in milliseconds.
///
/// The times come from the clocks of different members and may go back a little. The search by age is then off by as much.
pub(crate) fn compact_to<E>(
    bounds: &HistoryBounds,
    first: Revision,
    newest: Revision,
    now_ms: u64,
    time_of: impl Fn(Revision) -> Result<u64, E>,
) -> Result<Option<Revision>, E> {
    // The result is at most `by_count`, so that enough revisions stay, and at least `by_maximum`, so that not too many do.
    let by_count = (newest.0 + 1).saturating_sub(bounds.revisions);
    let by_maximum = (newest.0 + 1).saturating_sub(bounds.revisions_max);

    // A compaction costs every member some work, so it must remove at least a tenth of what is kept.
    let min_target = first.0 + bounds.revisions.min(bounds.revisions_max) / 10 + 1;
    if by_count.max(by_maximum) < min_target {
        return Ok(None);
    }

    // Between these, a binary search finds the first revision that is young enough.
    let oldest_time = now_ms.saturating_sub(u64::try_from(bounds.age.as_millis()).unwrap_or(u64::MAX));
    let (mut low, mut high) = (first.0, by_count);
    while low < high {
        let middle = low + (high - low) / 2;
        if time_of(Revision(middle))? < oldest_time { low = middle + 1 } else { high = middle }
    }

    let keep_from = low.max(by_maximum);
    Ok((keep_from >= min_target).then_some(Revision(keep_from)))
}

#[cfg(test)]
mod tests {
    use std::{convert::Infallible, time::Duration};

    use super::*;

    /// For revisions 1 to 1,000, where revision r was made at second r.
    fn compact_at(age_seconds: u64, revisions: u64, revisions_max: u64, now_seconds: u64) -> Option<u64> {
        let bounds = HistoryBounds { age: Duration::from_secs(age_seconds), revisions, revisions_max };
        let time_of = |revision: Revision| Ok::<u64, Infallible>(revision.0 * 1000);
        let Ok(revision) = compact_to(&bounds, Revision(1), Revision(1000), now_seconds * 1000, time_of);
        revision.map(|revision| revision.0)
    }

    #[test]
    fn young_and_newest_revisions_are_kept() {
        assert_eq!(compact_at(300, 100, 100_000, 1000), Some(700), "age keeps more than count");
        assert_eq!(compact_at(300, 500, 100_000, 1000), Some(501), "count keeps more than age");
        assert_eq!(compact_at(0, 100, 100_000, 1000), Some(901), "age keeps nothing");
        assert_eq!(compact_at(5000, 100, 100_000, 1000), None, "all revisions are young");
        assert_eq!(compact_at(300, 100, 200, 1000), Some(801), "the maximum is stronger than the age");
        assert_eq!(compact_at(300, 1000, 100_000, 5000), None, "fewer revisions than the count");
    }

    #[test]
    fn compaction_that_removes_little_is_skipped() {
        assert_eq!(compact_at(0, 950, 100_000, 1000), None);
        assert_eq!(compact_at(0, 900, 100_000, 1000), Some(101));
    }
}
