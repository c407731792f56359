//! Verifies that the rows of a history are complete and unchanged, and builds the index from them.
//!
//! [`crate::mvcc::entry`] describes the format of the rows. A start verifies a database, and `inspect` a snapshot file.
//!
//! The history is verified in ranges of revisions, by several threads in any order. Each range starts with a history
//! hash that is not verified yet. [`HistoryCheck`] joins the ranges in order: each must start with the hash with which
//! the range before it ends. It also checks which record an entry replaced, which needs the entries in order. Nothing
//! may be used before [`HistoryCheck::finish`] has succeeded.
//!
//! A *retained* revision has all of its entries. An older one is *compacted*, and its entries that are not current may be gone.

use std::collections::{BTreeSet, VecDeque};

use crate::history_hash::{HistoryHash, RevisionHasher};
use crate::key::Key;
use crate::mvcc::chains::{Chains, Footprint, saturated};
use crate::mvcc::current::CurrentRecords;
use crate::mvcc::entry::{Entry, FirstEntryView, Location, Mutation, RevisionHead, Superseded};
use crate::mvcc::index::Index;
use crate::mvcc::sizes::HistorySizes;
use crate::mvcc::state::{Counters, Fingerprint, RecordHash, State};
use crate::revision::Revision;

/// A position between two revisions.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct Position {
    /// The next revision.
    pub(crate) next: Revision,
    /// The history hash before it.
    pub(crate) history_hash: HistoryHash,
}

impl Position {
    /// The start of the retained revisions.
    pub(crate) fn first(state: &State) -> Position {
        Position { next: state.first_retained(), history_hash: state.compacted_hash }
    }
}

/// A verified entry, without its value.
#[derive(Debug)]
pub(crate) struct CheckedEntry {
    at: Location,
    key: Key,
    /// The record that it wrote; `None` for a deletion.
    written: Option<Written>,
    before: Option<Location>,
    /// Its size without a whole value. The first entry of a revision includes the head.
    overhead_bytes: u32,
}

#[derive(Debug)]
struct Written {
    counters: Counters,
    hash: RecordHash,
    value_bytes: u32,
    delta_bytes: Option<u32>,
}

/// Verifies a range of revisions.
pub(crate) struct RangeCheck<'a> {
    state: &'a State,
    start: Position,
    position: Position,
    open: Option<OpenRevision>,
    entries: Vec<CheckedEntry>,
}

/// A verified range.
#[derive(Debug)]
pub(crate) struct CheckedRange {
    start: Position,
    end: Position,
    entries: Vec<CheckedEntry>,
}

/// A revision that may have more entries.
struct OpenRevision {
    revision: Revision,
    /// What must be true for a retained revision. `None` for a compacted one, of which only current records remain.
    expected: Option<ExpectedRevision>,
    entries: u32,
}

struct ExpectedRevision {
    /// The hash over the parts so far.
    hasher: RevisionHasher,
    history_hash: HistoryHash,
    entries: u32,
    index: u64,
}

impl<'a> RangeCheck<'a> {
    /// Starts at a position that is not verified yet.
    pub(crate) fn new(state: &'a State, start: Position) -> RangeCheck<'a> {
        RangeCheck { state, start, position: start, open: None, entries: Vec::new() }
    }

    /// Adds the next blob: the joined content of the rows of one entry. `key` is the key of its first row. The first
    /// blob of a revision begins with the head of the revision.
    pub(crate) fn add_blob(&mut self, key: &[u8], blob: &[u8]) -> Result<(), String> {
        let (at, part) = Location::parse(key)?;
        if part != 0 {
            return Err(format!("{at} begins with part {part}"));
        }
        if at.sub > 0 {
            return self.add_entry(at, blob, 0);
        }
        self.close_revision()?;
        let with_revision = |text: String| format!("revision {}: {text}", at.revision);
        let first = FirstEntryView::split(blob).map_err(with_revision)?;
        let head = RevisionHead::decode(first.head).map_err(with_revision)?;

        let retained = at.revision >= self.state.first_retained();
        let expected = retained.then(|| {
            let mut hasher = self.position.history_hash.hasher(at.revision);
            hasher.update(first.head);
            let (entries, index) = (head.entries, head.index);
            ExpectedRevision { hasher, history_hash: first.history_hash, entries, index }
        });
        self.open = Some(OpenRevision { revision: at.revision, expected, entries: 0 });
        // A compaction may have removed the first entry of a revision and kept its head, because another entry of the
        // revision is still current.
        if first.entry.is_empty() && !retained {
            Ok(())
        } else {
            self.add_entry(at, first.entry, head.bytes())
        }
    }

    fn add_entry(&mut self, at: Location, bytes: &[u8], head_bytes: usize) -> Result<(), String> {
        let open = self.open.as_mut().filter(|open| open.revision == at.revision);
        let open = open.ok_or_else(|| format!("{at} has no head"))?;
        let entry = Entry::decode(bytes).map_err(|text| format!("{at}: {text}"))?;
        open.entries += 1;
        if let Some(expected) = &mut open.expected {
            expected.hasher.update(bytes);
        }

        let key = Key::from(entry.key);
        let new_record = |create_revision, version, value_bytes, delta_bytes| {
            let counters = Counters { create_revision, at, version };
            Some(Written { counters, hash: RecordHash::of(&key, &counters), value_bytes, delta_bytes })
        };
        let written = match entry.mutation {
            Mutation::Delete => None,
            Mutation::Put { create_revision, version, value } => {
                new_record(create_revision, version, saturated(value.len()), None)
            }
            Mutation::Delta { create_revision, version, value_bytes, delta } => {
                new_record(create_revision, version, value_bytes, Some(saturated(delta.len())))
            }
        };

        let overhead_bytes = saturated(head_bytes + entry.overhead_bytes());
        self.entries.push(CheckedEntry { at, key, written, before: entry.before, overhead_bytes });
        Ok(())
    }

    /// Verifies a revision after its last entry.
    fn close_revision(&mut self) -> Result<(), String> {
        let Some(OpenRevision { revision, expected, entries }) = self.open.take() else { return Ok(()) };
        let Some(expected) = expected else { return Ok(()) };
        if revision != self.position.next || expected.entries != entries {
            return Err(format!("revision {} is missing or incomplete", self.position.next));
        }
        if expected.index > self.state.applied {
            return Err(format!("revision {revision} comes from a log entry that was not applied"));
        }
        if expected.hasher.finish() != expected.history_hash {
            return Err(format!("wrong history hash at revision {revision}"));
        }
        self.position = Position { next: revision.next(), history_hash: expected.history_hash };
        Ok(())
    }

    /// Takes the entries that were verified since the last call, in order.
    pub(crate) fn take_entries(&mut self) -> impl Iterator<Item = CheckedEntry> {
        self.entries.drain(..)
    }

    /// The verified range, with the entries that were not taken.
    pub(crate) fn finish(mut self) -> Result<CheckedRange, String> {
        self.close_revision()?;
        Ok(CheckedRange { start: self.start, end: self.position, entries: self.entries })
    }
}

/// Joins verified ranges in order, and collects the current records from their entries in `I`.
pub(crate) struct HistoryCheck<'a, I> {
    state: &'a State,
    position: Position,
    history: CheckedHistory<I>,
    /// The fingerprint of the records in the index.
    records: Fingerprint,
    /// The keys whose chain of deltas lacks an entry. The purge leaves such chains behind if it is interrupted.
    broken_chains: BTreeSet<Key>,
}

/// What the store keeps in memory about a verified history.
#[derive(Debug)]
pub(crate) struct CheckedHistory<I = Index> {
    pub(crate) index: I,
    pub(crate) superseded: VecDeque<Superseded>,
    pub(crate) chains: Chains,
    pub(crate) sizes: HistorySizes,
}

impl<'a, I: CurrentRecords> HistoryCheck<'a, I> {
    /// `index` must be empty.
    pub(crate) fn new(state: &'a State, index: I) -> HistoryCheck<'a, I> {
        let history = CheckedHistory {
            index,
            superseded: VecDeque::new(),
            chains: Chains::default(),
            sizes: HistorySizes::new(state.first_retained()),
        };
        let (position, records) = (Position::first(state), Fingerprint::default());
        HistoryCheck { state, position, history, records, broken_chains: BTreeSet::new() }
    }

    /// Adds the next range.
    pub(crate) fn add_range(&mut self, range: CheckedRange) -> Result<(), String> {
        if range.start.next != self.position.next {
            return Err(format!("revision {} is missing or incomplete", self.position.next));
        }
        if range.start.history_hash != self.position.history_hash {
            return Err(format!("wrong history hash before revision {}", self.position.next));
        }
        range.entries.into_iter().try_for_each(|entry| self.add_entry(entry))?;
        self.position = range.end;
        Ok(())
    }

    /// Adds the next entry of a range, before the range itself is added.
    pub(crate) fn add_entry(&mut self, entry: CheckedEntry) -> Result<(), String> {
        let CheckedEntry { at, key, written, before, overhead_bytes } = entry;
        let CheckedHistory { index, superseded, chains, sizes } = &mut self.history;
        let replaced = index.find(&key);
        let is_delta = written.as_ref().is_some_and(|written| written.delta_bytes.is_some());

        // The entry must name the current record of its key as the one that it replaced.
        let follows = replaced.map(|(counters, _)| counters.at) == before;
        let was_broken = self.broken_chains.remove(&key);
        let is_broken = was_broken || !follows;
        // In the compacted part, the replaced record may be purged.
        if is_broken && at.revision >= self.state.first_retained() {
            return Err(format!("{at} does not follow the record that it replaced"));
        }
        if is_delta && (is_broken || replaced.is_none()) {
            self.broken_chains.insert(key.clone());
        }

        // The replaced record becomes history, unless this entry is a delta that still needs it.
        sizes.add(at.revision, overhead_bytes);
        if let Some((counters, footprint)) = replaced {
            self.records.remove(&key, &counters);
            if is_delta {
                chains.extend(&key, counters.at);
            } else {
                superseded.extend(chains.end(&key, counters.at, at.revision, footprint.value_bytes));
                sizes.add(at.revision, footprint.value_bytes);
            }
        }

        // Update the index.
        let Some(Written { counters, hash, value_bytes, delta_bytes }) = written else {
            index.delete(&key);
            superseded.push_back(Superseded { by: at.revision, entry: at, bytes: 0 });
            return Ok(());
        };
        let footprint = match delta_bytes.zip(replaced) {
            Some((delta_bytes, (_, base))) => base.with_delta(value_bytes as usize, delta_bytes as usize),
            None => Footprint::whole(value_bytes as usize),
        };
        index.set(key, counters, footprint);
        self.records.add_hash(hash);
        Ok(())
    }

    /// Fails if the history does not agree with the state.
    pub(crate) fn finish(self) -> Result<CheckedHistory<I>, String> {
        if let Some(key) = self.broken_chains.first() {
            return Err(format!("an entry that the value of {key} needs is missing"));
        }
        let Position { next, history_hash } = self.position;
        if next != self.state.revision.next() {
            let last = next.previous();
            return Err(format!(
                "the history ends at revision {last}, the state is at {}",
                self.state.revision
            ));
        }
        if history_hash != self.state.history_hash {
            return Err("the history hash is not that of the state".to_owned());
        }
        if self.records != self.state.records {
            let (found, expected) = (self.records.count(), self.state.records.count());
            return Err(format!("wrong fingerprint: {found} current records, the state has {expected}"));
        }
        Ok(self.history)
    }
}
