//! The queue of history entries that are deleted after a compaction, in a safe order.
//!
//! An entry is the change of one key in one revision. It is *superseded* when the key is written again or deleted, and can be *purged* once
//! that later revision is compacted. A snapshot that is being written *pins* the entries that it needs, so these wait.
//!
//! The entry of a deletion must not be purged before the entry that it deleted. After a crash in between, the index would be rebuilt from
//! the remaining rows, and the deleted record would exist again.

use std::collections::VecDeque;

use crate::{
    compaction::pins::PurgeLimits,
    mvcc::entry::{Location, Superseded},
    revision::Revision,
};

/// No more entries are taken once they have this size. sled keeps all rows that a transaction deletes in memory.
const TAKEN_BYTES_MAX: u64 = 2 * 1024 * 1024;

/// Superseded entries that are not purged yet.
///
/// * Both queues are sorted by the revision that superseded the entry. All entries of `pinned` were superseded before those
///   of `queue`.
/// * `pinned` is empty after a `take` without snapshots.
#[derive(Debug, Default)]
pub(crate) struct PurgeQueue {
    queue: VecDeque<Superseded>,
    /// Entries that a snapshot protected when `take` reached them.
    pinned: VecDeque<Superseded>,
}

impl PurgeQueue {
    pub(crate) fn new(queue: VecDeque<Superseded>) -> PurgeQueue {
        PurgeQueue { queue, pinned: VecDeque::new() }
    }

    /// Adds entries that a batch superseded.
    pub(crate) fn extend(&mut self, superseded: Vec<Superseded>) {
        self.queue.extend(superseded);
    }

    /// Looks at up to `limit` entries, and returns those to delete now.
    pub(crate) fn take(&mut self, compacted: Revision, limits: PurgeLimits, limit: usize) -> Vec<Location> {
        if limits.written_until.is_none() {
            while let Some(last) = self.pinned.pop_back() {
                self.queue.push_front(last);
            }
        }

        let mut taken = Vec::new();
        let mut bytes = 0;
        for _ in 0..limit {
            if bytes >= TAKEN_BYTES_MAX || !self.is_due(compacted, limits) {
                break;
            }
            let Some(next) = self.queue.pop_front() else { break };
            let pinned = limits.written_until.is_some_and(|until| next.entry.revision <= until);
            // A deletion waits for all pinned entries, because one of them may be the record that it deleted.
            if pinned || next.may_be_deletion() && !self.pinned.is_empty() {
                self.pinned.push_back(next);
            } else {
                taken.push(next.entry);
                bytes += u64::from(next.bytes);
            }
        }
        taken
    }

    /// Whether `take` has entries to look at.
    pub(crate) fn is_due(&self, compacted: Revision, limits: PurgeLimits) -> bool {
        let before = limits.superseded_from.map_or(compacted, |from| from.min(compacted));
        let next = if limits.written_until.is_none() { self.pinned.front() } else { None };
        next.or(self.queue.front()).is_some_and(|next| next.by < before)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn queue() -> PurgeQueue {
        // Revisions 2 and 4 put one key, and 6 deletes it. 3 and 5 put another key, which 7 overwrites.
        let entries = [(2, 4), (3, 5), (4, 6), (6, 6), (5, 7)];
        let superseded = entries.into_iter().map(|(written, by)| Superseded {
            by: Revision(by),
            entry: Location { revision: Revision(written), sub: 0 },
            bytes: 0,
        });
        PurgeQueue::new(superseded.collect())
    }

    fn take(queue: &mut PurgeQueue, compacted: u64, limits: PurgeLimits) -> Vec<u64> {
        queue.take(Revision(compacted), limits, 100).iter().map(|at| at.revision.0).collect()
    }

    #[test]
    fn entries_superseded_before_the_compaction_are_purged_in_order() {
        let mut queue = queue();
        assert_eq!(take(&mut queue, 4, PurgeLimits::default()), [0; 0]);
        assert_eq!(take(&mut queue, 6, PurgeLimits::default()), [2, 3]);
        assert_eq!(take(&mut queue, 100, PurgeLimits::default()), [4, 6, 5]);
    }

    #[test]
    fn large_entries_are_purged_a_few_at_a_time() {
        let mut queue = queue();
        queue.queue.iter_mut().for_each(|superseded| superseded.bytes = TAKEN_BYTES_MAX as u32 - 1);
        assert_eq!(take(&mut queue, 100, PurgeLimits::default()), [2, 3]);
        assert_eq!(take(&mut queue, 100, PurgeLimits::default()), [4, 6]);
    }

    #[test]
    fn reader_protects_what_was_retained_when_it_started() {
        let reader = PurgeLimits { superseded_from: Some(Revision(6)), written_until: None };
        let mut queue = queue();
        assert_eq!(take(&mut queue, 100, reader), [2, 3]);
        assert!(!queue.is_due(Revision(100), reader));
        assert_eq!(take(&mut queue, 100, PurgeLimits::default()), [4, 6, 5]);
    }

    #[test]
    fn snapshot_protects_its_entries_and_their_deletions_but_no_newer_puts() {
        let snapshot = PurgeLimits { superseded_from: None, written_until: Some(Revision(3)) };
        let mut queue = queue();
        assert_eq!(
            take(&mut queue, 100, snapshot),
            [4, 5],
            "2 and 3 are pinned, and deletion 6 waits for them"
        );
        assert!(!queue.is_due(Revision(100), snapshot));
        assert!(queue.is_due(Revision(100), PurgeLimits::default()), "due once the snapshot is dropped");
        assert_eq!(take(&mut queue, 100, PurgeLimits::default()), [2, 3, 6]);
        assert!(!queue.is_due(Revision(100), PurgeLimits::default()));
    }
}
