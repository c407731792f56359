//! For each key, the revisions that changed it. With this index, a read of the past needs only one change for each key.
//!
//! The index is only in memory. It covers a range of revisions, and grows at both ends when a read needs more.

use std::collections::{BTreeMap, BTreeSet};
use std::ops::Range;

use appliance_storage::{Fatal, Key, KeyChange, Reader, Revision};

use super::archive;
use super::retention::{Class, is_archive};

#[derive(Default)]
pub(crate) struct Index {
    /// Most keys have only one revision, so a list for each would be mostly overhead.
    changes: BTreeSet<(Key, Revision)>,
    /// What each revision has changed.
    pub(crate) classes: BTreeMap<Revision, Class>,
    /// The index has all changes that the store and the archive have of these revisions.
    covered: Range<Revision>,
    /// The compacted revision of the store at the last update.
    compacted: Revision,
}

impl Index {
    /// Reads the new revisions, and the old ones back to `first`. It stops before a change of the archive that cannot be read.
    pub(crate) fn update(&mut self, reader: &Reader, first: Revision) -> Result<(), Fatal> {
        self.remove_compacted(reader)?;
        self.add_newer(reader)?;
        self.add_older(reader, first)
    }

    /// The oldest revision that the index covers.
    pub(crate) fn first(&self) -> Revision {
        self.covered.start
    }

    /// The changes of the keys with a prefix, by key and then by revision.
    pub(crate) fn under<'a>(&'a self, prefix: &'a Key) -> impl Iterator<Item = &'a (Key, Revision)> {
        self.changes
            .range((prefix.clone(), Revision::ZERO)..)
            .take_while(move |(key, _)| key.starts_with(prefix))
    }

    /// Forgets the revisions that a compaction has removed without copying them to the archive.
    fn remove_compacted(&mut self, reader: &Reader) -> Result<(), Fatal> {
        if self.compacted == reader.compacted() {
            return Ok(());
        }

        let archived = archive::range(reader)?;
        self.compacted = archived.end;
        if self.covered.start >= archived.end {
            return Ok(());
        }

        let kept = archive::revisions(reader, &archived);
        let is_kept = |revision: &Revision| *revision >= archived.end || kept.binary_search(revision).is_ok();
        self.classes.retain(|revision, _| is_kept(revision));
        self.changes.retain(|(_, revision)| is_kept(revision));
        Ok(())
    }

    /// Extends the index to the current revision.
    fn add_newer(&mut self, reader: &Reader) -> Result<(), Fatal> {
        let end = reader.revision().next();
        while self.covered.end < end {
            match reader.outline(self.covered.end)? {
                Some(outline) => {
                    self.add(reader, self.covered.end, outline.changes);
                    self.covered.end = self.covered.end.next();
                }
                // The index is new, or the store has compacted revisions that the index has not read.
                None => *self = Index { covered: end..end, compacted: self.compacted, ..Index::default() },
            }
        }
        Ok(())
    }

    /// Extends the index back to `first`, from the history of the store and then from the archive.
    fn add_older(&mut self, reader: &Reader, first: Revision) -> Result<(), Fatal> {
        while self.covered.start > first
            && let Some(outline) = reader.outline(self.covered.start.previous())?
        {
            self.covered.start = self.covered.start.previous();
            self.add(reader, self.covered.start, outline.changes);
        }

        let missing = first.max(archive::range(reader)?.start)..self.covered.start;
        if missing.is_empty() {
            return Ok(());
        }

        for revision in archive::revisions(reader, &missing).into_iter().rev() {
            let Some(outline) = archive::outline(reader, revision)? else {
                self.covered.start = revision.next();
                return Ok(());
            };
            self.add(reader, revision, outline.changes);
        }
        self.covered.start = missing.start;
        Ok(())
    }

    fn add(&mut self, reader: &Reader, revision: Revision, changes: Vec<KeyChange>) {
        self.classes.extend(Class::of(&changes).map(|class| (revision, class)));
        for KeyChange { key, .. } in changes.into_iter().filter(|change| !is_archive(&change.key)) {
            // Share the memory of an equal key in the index or in the store.
            let known = self.under(&key).next().map(|(known, _)| known.clone()).filter(|known| *known == key);
            self.changes.insert((known.unwrap_or_else(|| reader.shared_key(key)), revision));
        }
    }
}
