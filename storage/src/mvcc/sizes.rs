//! Tracks how many bytes each revision adds to the history, so that compaction can choose how many revisions to keep.
//!
//! The size of a revision is what the store keeps only for the history: its author, its keys, its deltas, and the whole values
//! that it has replaced. The values of current records do not count, because no compaction frees them.

use std::collections::VecDeque;

use crate::revision::Revision;

/// The bytes of each retained revision.
#[derive(Debug)]
pub(crate) struct HistorySizes {
    /// The revision to which `bytes[0]` belongs.
    first: Revision,
    bytes: VecDeque<u32>,
}

impl HistorySizes {
    pub(crate) fn new(first_retained: Revision) -> HistorySizes {
        HistorySizes { first: first_retained, bytes: VecDeque::new() }
    }

    /// Adds the size of an entry. Entries are added in order; those of compacted revisions are ignored.
    pub(crate) fn add(&mut self, revision: Revision, bytes: u32) {
        let Some(position) = revision.0.checked_sub(self.first.0) else { return };
        match self.bytes.get_mut(position as usize) {
            Some(sum) => *sum = sum.saturating_add(bytes),
            None => self.bytes.push_back(bytes),
        }
    }

    /// Forgets the revisions before this one.
    pub(crate) fn compact(&mut self, first_retained: Revision) {
        self.bytes.drain(..self.position(first_retained));
        self.first = self.first.max(first_retained);
    }

    /// The size of this revision and all later ones.
    pub(crate) fn since(&self, revision: Revision) -> u64 {
        self.bytes.range(self.position(revision)..).copied().map(u64::from).sum()
    }

    /// The oldest revision that can be kept if the history may have at most `bytes_max` bytes. The newest revision is always kept.
    pub(crate) fn first_within(&self, bytes_max: u64) -> Revision {
        let mut sum = 0;
        let too_much = self.bytes.iter().rposition(|bytes| {
            sum += u64::from(*bytes);
            sum > bytes_max
        });
        let skipped = too_much.map_or(0, |position| (position + 1).min(self.bytes.len() - 1));
        Revision(self.first.0 + skipped as u64)
    }

    fn position(&self, revision: Revision) -> usize {
        revision.0.saturating_sub(self.first.0).min(self.bytes.len() as u64) as usize
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn newest_revisions_that_fit_are_kept() {
        let mut sizes = HistorySizes::new(Revision(5));
        for (revision, bytes) in [(4, 1_000), (5, 100), (6, 5), (6, 15), (7, 30), (8, 40)] {
            sizes.add(Revision(revision), bytes);
        }
        assert_eq!([0, 6, 8, 9].map(|revision| sizes.since(Revision(revision))), [190, 90, 40, 0]);
        assert_eq!([190, 189, 90, 89, 0].map(|bytes| sizes.first_within(bytes).0), [5, 6, 6, 7, 8]);
        sizes.compact(Revision(7));
        assert_eq!((sizes.since(Revision::ZERO), sizes.first_within(1_000)), (70, Revision(7)));
    }
}
