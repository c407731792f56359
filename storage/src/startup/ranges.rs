//! Splits the history into ranges of revisions, so that several threads can verify it in parallel when the store opens.
//!
//! The number of rows between two revisions is not known. A restored store skips a billion revisions, and compaction removes
//! most of the old ones. So the widest range is split in the middle again and again, and each new range starts at its first
//! existing revision. This gives ranges of similar size after a few lookups.

use crate::{
    database::{db::Db, layout::Tree},
    error::Fatal,
    mvcc::entry::Location,
    revision::Revision,
};

/// Maximum number of ranges. With so many, all threads finish at about the same time.
pub(crate) const RANGES_MAX: usize = 32;

/// Maximum number of lookups. Each takes about ten microseconds.
const LOOKUPS_MAX: usize = 128;

/// A range of fewer revisions is not split.
const SPLIT_REVISIONS_MIN: u64 = 512;

/// The revisions from `first` to `last`, both included.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct RevisionRange {
    pub(crate) first: Revision,
    pub(crate) last: Revision,
}

impl RevisionRange {
    /// Whether a row belongs to the range. An invalid key belongs to every range, so that the check of a range finds it.
    pub(crate) fn contains(&self, key: &[u8]) -> bool {
        Location::parse(key).map_or(true, |(at, _)| at.revision <= self.last)
    }

    fn width(&self) -> u64 {
        self.last.0 - self.first.0
    }
}

/// Splits the history of a database into ranges, in order.
pub(crate) fn split(db: &Db, newest: Revision) -> Result<Vec<RevisionRange>, Fatal> {
    let mut ranges = split_with(newest, |from| first_revision(db, from))?;
    // Rows after the newest revision are damage, which the check of the last range must find.
    if let Some(range) = ranges.last_mut() {
        range.last = Revision(u64::MAX);
    }
    Ok(ranges)
}

/// Splits the revisions up to `newest`. `first_revision` returns the first existing revision at or after its argument.
fn split_with<E>(
    newest: Revision,
    mut first_revision: impl FnMut(Revision) -> Result<Option<Revision>, E>,
) -> Result<Vec<RevisionRange>, E> {
    let Some(first) = first_revision(Revision::ZERO)? else { return Ok(Vec::new()) };
    let mut ranges = vec![RevisionRange { first, last: newest.max(first) }];
    for _ in 0..LOOKUPS_MAX {
        let widest = (0..ranges.len()).max_by_key(|at| ranges[*at].width()).unwrap_or(0);
        let RevisionRange { first, last } = ranges[widest];
        if ranges.len() == RANGES_MAX || ranges[widest].width() < SPLIT_REVISIONS_MIN {
            break;
        }
        let middle = Revision(first.0 + (last.0 - first.0) / 2 + 1);
        ranges[widest].last = middle.previous();
        if let Some(found) = first_revision(middle)?.filter(|found| *found <= last) {
            ranges.insert(widest + 1, RevisionRange { first: found, last });
        }
    }
    Ok(ranges)
}

/// The first revision with rows, starting at `from`.
fn first_revision(db: &Db, from: Revision) -> Result<Option<Revision>, Fatal> {
    let mut found = None;
    db.scan::<Fatal>(Tree::Rev, &from.0.to_be_bytes(), |key, _| {
        let (at, _) = Location::parse(key).map_err(Fatal::Damaged)?;
        found = Some(at.revision);
        Ok(false)
    })?;
    Ok(found)
}

#[cfg(test)]
mod tests {
    use std::{collections::BTreeSet, convert::Infallible};

    use super::*;

    /// The number of revisions in each range. Checks that each revision is in exactly one range, in order.
    fn range_sizes(revisions: &BTreeSet<u64>) -> Vec<usize> {
        let newest = revisions.last().map_or(Revision::FIRST, |last| Revision(*last));
        let lookup =
            |from: Revision| Ok::<_, Infallible>(revisions.range(from.0..).next().copied().map(Revision));
        let Ok(ranges) = split_with(newest, lookup);
        assert!(ranges.windows(2).all(|pair| pair[0].last < pair[1].first), "{ranges:?}");
        let sizes = ranges.iter().map(|range| revisions.range(range.first.0..=range.last.0).count());
        let sizes: Vec<usize> = sizes.collect();
        assert_eq!(sizes.iter().sum::<usize>(), revisions.len(), "{ranges:?}");
        sizes
    }

    #[test]
    fn empty_history_has_no_range_and_short_history_has_one() {
        assert!(range_sizes(&BTreeSet::new()).is_empty());
        assert_eq!(range_sizes(&(2..300).collect()), [298]);
    }

    #[test]
    fn ranges_have_similar_sizes_even_if_revisions_were_skipped() {
        for skipped in [0, 1_000_000_000, 1 << 60] {
            let revisions = (2..50_000).chain((50_000..100_000).map(|revision| revision + skipped)).collect();
            let sizes = range_sizes(&revisions);
            assert!(sizes.len() >= RANGES_MAX / 2, "{sizes:?}");
            assert!(sizes.iter().all(|size| *size <= 100_000 / 8), "{sizes:?}");
        }
    }
}
