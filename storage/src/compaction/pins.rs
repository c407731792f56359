//! Pins protect the rows that readers and snapshots still use. After a compaction, the store *purges* the entries of the history that are
//! *superseded*, because their key was written again or deleted. Without a pin, it could delete a row that a reader is about to read.
//!
//! A pin never stops the purge, it only limits what the purge may delete.
//!
//! * A reader may read every entry that was current or retained when it started. Its pin protects the entries that were
//!   superseded at or after the first revision that was retained then.
//! * A snapshot reads all rows up to its own revision. Its pin protects the entries of these revisions. Entries that are
//!   written and superseded while the snapshot exists can be purged.

use std::{
    collections::BTreeMap,
    sync::{Arc, Mutex, MutexGuard, PoisonError},
};

use crate::revision::Revision;

/// The number of pins of each owner.
#[derive(Debug, Default)]
pub(crate) struct Pins(Mutex<BTreeMap<Owner, usize>>);

/// The pin of one reader or snapshot. Dropping it releases the pin.
#[derive(Debug)]
pub(crate) struct Pin {
    pins: Arc<Pins>,
    owner: Owner,
}

/// Readers are ordered before snapshots, and both by revision.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
enum Owner {
    Reader { retained_from: Revision },
    Snapshot { revision: Revision },
}

/// What the purge must not delete now.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) struct PurgeLimits {
    /// Entries that were superseded at this revision or later: readers use them.
    pub(crate) superseded_from: Option<Revision>,
    /// Entries that were written at this revision or earlier: snapshots use them.
    pub(crate) written_until: Option<Revision>,
}

impl Pins {
    /// Pins the entries that are current, and those of the revisions from `retained_from` on.
    pub(crate) fn pin_reader(self: &Arc<Pins>, retained_from: Revision) -> Pin {
        self.pin(Owner::Reader { retained_from })
    }

    /// Pins the state at a revision.
    pub(crate) fn pin_snapshot(self: &Arc<Pins>, revision: Revision) -> Pin {
        self.pin(Owner::Snapshot { revision })
    }

    /// The limits that result from all pins.
    pub(crate) fn purge_limits(&self) -> PurgeLimits {
        let counts = self.lock();
        let superseded_from = match counts.first_key_value() {
            Some((Owner::Reader { retained_from }, _)) => Some(*retained_from),
            _ => None,
        };
        let written_until = match counts.last_key_value() {
            Some((Owner::Snapshot { revision }, _)) => Some(*revision),
            _ => None,
        };
        PurgeLimits { superseded_from, written_until }
    }

    fn pin(self: &Arc<Pins>, owner: Owner) -> Pin {
        *self.lock().entry(owner).or_default() += 1;
        Pin { pins: self.clone(), owner }
    }

    // The code under this lock cannot panic between two changes.
    fn lock(&self) -> MutexGuard<'_, BTreeMap<Owner, usize>> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

impl Drop for Pin {
    fn drop(&mut self) {
        let mut counts = self.pins.lock();
        match counts.get_mut(&self.owner) {
            Some(count) if *count > 1 => *count -= 1,
            _ => drop(counts.remove(&self.owner)),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn oldest_reader_and_newest_snapshot_set_the_limits() {
        let pins = Arc::new(Pins::default());
        assert_eq!(pins.purge_limits(), PurgeLimits::default());
        let (early, same) = (pins.pin_reader(Revision(3)), pins.pin_reader(Revision(3)));
        let late = pins.pin_reader(Revision(9));
        let (old, new) = (pins.pin_snapshot(Revision(20)), pins.pin_snapshot(Revision(30)));
        let limits = |from, until| PurgeLimits { superseded_from: from, written_until: until };
        assert_eq!(pins.purge_limits(), limits(Some(Revision(3)), Some(Revision(30))));
        drop((early, new));
        assert_eq!(pins.purge_limits(), limits(Some(Revision(3)), Some(Revision(20))), "another reader at 3");
        drop((same, old));
        assert_eq!(pins.purge_limits(), limits(Some(Revision(9)), None));
        drop(late);
        assert_eq!(pins.purge_limits(), PurgeLimits::default());
    }
}
