//! Finds the last change of the objects that hosts enforce. Each status of the cluster needs it, and a command with `--wait` asks for that
//! status several times a second.
//!
//! The outline of a revision has a key for each changed object, which can be thousands. So each revision is read only once.

use std::collections::BTreeMap;
use std::sync::{Mutex, PoisonError};

use appliance_storage::{Outline, Reader, Revision};

use crate::stored;

/// Upper limit for the recent revisions that are searched.
const REVISIONS_MAX: usize = 1_000;

#[derive(Default)]
pub(super) struct EnforcedChanges(Mutex<Known>);

#[derive(Default)]
struct Known {
    /// How many snapshots the store had restored. A snapshot can have another history with the same revisions.
    restores: u64,
    /// Whether each revision changes an enforced object.
    revisions: BTreeMap<Revision, bool>,
}

impl EnforcedChanges {
    pub(super) fn find(&self, reader: &Reader, is_wanted: &dyn Fn(Revision) -> bool) -> Option<Revision> {
        let mut known = self.0.lock().unwrap_or_else(PoisonError::into_inner);
        let restores = reader.restores();
        if known.restores != restores {
            *known = Known { restores, ..Known::default() };
        }
        while known.revisions.len() > REVISIONS_MAX {
            known.revisions.pop_first();
        }

        let mut recent = (reader.compacted().0..=reader.revision().0).rev().take(REVISIONS_MAX).map(Revision);
        recent.find(|revision| match known.revisions.get(revision) {
            Some(is_enforced) => *is_enforced && is_wanted(*revision),
            None => is_wanted(*revision) && known.read(reader, *revision),
        })
    }
}

impl Known {
    fn read(&mut self, reader: &Reader, revision: Revision) -> bool {
        let Ok(Some(outline)) = reader.outline(revision) else { return false };

        *self.revisions.entry(revision).or_insert(is_enforced(&outline))
    }
}

pub(super) fn is_enforced(outline: &Outline) -> bool {
    outline.changes.iter().any(|change| stored::is_enforced(&change.key))
}

#[cfg(test)]
mod tests {
    use appliance_resources::{Kind, ResourceKey};
    use appliance_storage::Op;

    use super::*;
    use crate::testing::TwoHistories;

    fn put(key: &str) -> Op {
        Op::Put { key: key.into(), value: b"{}".to_vec() }
    }

    #[test]
    fn revision_is_read_again_after_a_snapshot_with_another_history() {
        let mut store = TwoHistories::begin_with(put(&ResourceKey::global(Kind::Tier, "a").path()));
        let reader = store.reader();
        let changes = EnforcedChanges::default();
        assert_eq!(changes.find(&reader, &|_| true), Some(reader.revision()));
        assert_eq!(changes.find(&reader, &|_| false), None);

        store.replace_by(put("/other"));
        assert_eq!(changes.find(&reader, &|_| true), None);
    }
}
