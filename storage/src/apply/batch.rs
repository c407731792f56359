//! Applies a batch of commands: computes the rows to write, the new state and the outcomes.
//!
//! The result depends only on the state, the log index and the command. There is no clock, no randomness and no
//! configuration, and all maps are ordered. So the same log produces the same store on every member. A batch reads the
//! store but does not write to it; `Store::apply` commits the result.
//!
//! A *record* is a key with its value. An *entry* stores the change of one key in one revision, and `sub` is its position in that revision.
//! It has a whole value, a deletion, or a *delta* from the previous value. The deltas since the last whole value are the key's *chain*.

use std::collections::BTreeMap;
use std::ops::Bound;
use std::sync::Arc;

use crate::apply::command::{Command, Compare, Edit, Op};
use crate::apply::limits::UPLOAD_ENCODED_BYTES_MAX;
use crate::apply::outcome::{Outcome, Reply};
use crate::apply::requests::Requests;
use crate::author::Author;
use crate::codec::{self, Kind};
use crate::database::db::Db;
use crate::database::layout::Row;
use crate::delta::{Delta, LARGE_VALUE_BYTES};
use crate::error::Fatal;
use crate::event::{Change, Event};
use crate::history_hash::HistoryHash;
use crate::key::Key;
use crate::mvcc::chains::{Chains, Footprint, saturated};
use crate::mvcc::entry::{Entry, Location, Mutation, RevisionHead, Superseded, revision_rows};
use crate::mvcc::history::{read_current, read_first_entry};
use crate::mvcc::index::Index;
use crate::mvcc::state::{Counters, State};
use crate::record::Record;
use crate::revision::Revision;

/// Maximum size of the replies to a [`Command::Txn`], because the outcome is stored.
pub const REPLIES_BYTES_MAX: usize = 3 * 1024 * 1024;

/// A current record and the location of its entry.
#[derive(Clone, Debug)]
pub(crate) struct Current {
    pub(crate) record: Record,
    pub(crate) at: Location,
    pub(crate) footprint: Footprint,
}

impl Current {
    fn counters(&self) -> Counters {
        let Record { create_revision, version, .. } = self.record;
        Counters { create_revision, at: self.at, version }
    }
}

/// The result of the commands so far.
pub(crate) struct Batch<'a> {
    db: &'a Db,
    index: &'a Index,
    requests: &'a mut Requests,
    chains: &'a mut Chains,
    /// The state after the commands so far.
    pub(crate) state: State,
    /// The keys that the commands wrote, with their current records; `None` for deleted ones.
    pub(crate) writes: BTreeMap<Key, Option<Current>>,
    pub(crate) changes: Vec<Arc<Change>>,
    pub(crate) superseded: Vec<Superseded>,
    /// What each new revision adds to the size of the history.
    pub(crate) sizes: Vec<(Revision, u32)>,
    rows: Vec<Row>,
}

/// The changes of one transaction, before they become a revision.
struct Draft {
    revision: Revision,
    events: Vec<Arc<Event>>,
    /// For each event, how it is stored.
    storage: Vec<Storage>,
    /// Each key of the transaction, with the position of its last event.
    last_events: BTreeMap<Key, Option<usize>>,
}

/// What the entry of an event needs besides the event.
struct Storage {
    /// The entry of the record that it replaced or deleted.
    before: Option<Location>,
    /// The encoded delta that is stored instead of the value.
    delta: Option<Vec<u8>>,
    /// The record that it wrote; `None` for a deletion.
    after: Option<Current>,
}

impl<'a> Batch<'a> {
    pub(crate) fn new(
        db: &'a Db,
        index: &'a Index,
        state: &State,
        requests: &'a mut Requests,
        chains: &'a mut Chains,
    ) -> Batch<'a> {
        Batch {
            db,
            index,
            requests,
            chains,
            state: state.clone(),
            writes: BTreeMap::new(),
            changes: Vec::new(),
            superseded: Vec::new(),
            sizes: Vec::new(),
            rows: Vec::new(),
        }
    }

    /// Applies the command of the next log entry. Raft's own entries have no command.
    pub(crate) fn apply(&mut self, index: u64, command: Option<&Command>) -> Result<Outcome, Fatal> {
        let applied = self.state.applied;
        // The indices must have no gap. Only the first entry of an empty store may have any index.
        if index <= applied || (applied != 0 && index != applied + 1) {
            return Err(self.db.fail(Fatal::Order { applied, index }));
        }
        self.state.applied = index;
        let Some(command) = command else {
            return Ok(Outcome::Succeeded { revision: self.state.revision, replies: Vec::new() });
        };

        if let Some(outcome) = self.requests.stored_outcome(self.db, command)? {
            return Ok(outcome);
        }
        let outcome = match command.check() {
            Ok(()) => self.execute(index, command)?,
            Err(reason) => Outcome::Refused { reason },
        };
        let rows = self.requests.insert(index, command, &outcome);
        self.rows.extend(rows);
        Ok(outcome)
    }

    /// The rows to write, including the new state.
    pub(crate) fn finish(&mut self) -> Vec<Row> {
        let mut rows = std::mem::take(&mut self.rows);
        rows.extend(self.requests.finish_batch());
        rows.extend(self.state.rows());
        rows
    }

    /// Executes a command that is within its limits.
    fn execute(&mut self, index: u64, command: &Command) -> Result<Outcome, Fatal> {
        match command {
            Command::Txn { author, compare, then, otherwise } => {
                let succeeded = self.compares_hold(compare)?;
                let (draft, replies) = self.draft(if succeeded { then } else { otherwise })?;
                let bytes: usize = replies.iter().map(reply_bytes).sum();
                if bytes > REPLIES_BYTES_MAX {
                    let reason = format!("answers of {bytes} bytes; at most {REPLIES_BYTES_MAX}");
                    return Ok(Outcome::Refused { reason });
                }
                self.add_revision(index, author, draft);
                let revision = self.state.revision;
                Ok(match succeeded {
                    true => Outcome::Succeeded { revision, replies },
                    false => Outcome::Failed { revision, replies },
                })
            }
            Command::Bulk { author, compare, ops } => {
                if !self.compares_hold(compare)? {
                    return Ok(Outcome::Failed { revision: self.state.revision, replies: Vec::new() });
                }
                let (draft, mut replies) = self.draft(ops)?;
                replies.truncate(1);
                self.add_revision(index, author, draft);
                Ok(Outcome::Succeeded { revision: self.state.revision, replies })
            }
            Command::Write { author, compare, then, otherwise } => {
                let succeeded = self.compares_hold(compare)?;
                let drafted = if succeeded { self.draft_edits(then)? } else { Ok(self.draft(otherwise)?) };
                let (draft, replies) = match drafted {
                    Ok(drafted) => drafted,
                    Err(reason) => return Ok(Outcome::Refused { reason }),
                };
                self.add_revision(index, author, draft);
                let replies = replies.into_iter().take(1).map(without_large_value).collect();
                let revision = self.state.revision;
                Ok(match succeeded {
                    true => Outcome::Succeeded { revision, replies },
                    false => Outcome::Failed { revision, replies },
                })
            }
            Command::Compact { before } => self.compact(*before),
            Command::Activate { author, parts } => self.activate(index, author, parts),
        }
    }

    /// Joins the parts of an uploaded write, and executes it.
    fn activate(&mut self, index: u64, author: &Author, parts: &[Key]) -> Result<Outcome, Fatal> {
        let mut encoded = Vec::new();
        for key in parts {
            let Some(part) = self.current(key)? else {
                return Ok(Outcome::Failed { revision: self.state.revision, replies: Vec::new() });
            };
            if encoded.len() + part.record.value.len() > UPLOAD_ENCODED_BYTES_MAX {
                let reason = format!("upload of more than {UPLOAD_ENCODED_BYTES_MAX} bytes");
                return Ok(Outcome::Refused { reason });
            }
            encoded.extend_from_slice(&part.record.value);
        }

        let decoded = Command::decode_within::<UPLOAD_ENCODED_BYTES_MAX>(&encoded);
        drop(encoded);
        let Ok(Command::Write { compare, then, otherwise, .. }) = decoded else {
            // The outcome is replicated state, so it must not contain the error text of a library.
            return Ok(Outcome::Refused { reason: "the upload is not a write".to_owned() });
        };

        let write = Command::Write { author: author.clone(), compare, then, otherwise };
        match write.check_upload() {
            Ok(()) => self.execute(index, &write),
            Err(reason) => Ok(Outcome::Refused { reason }),
        }
    }

    /// Like [`Batch::draft`]. The inner error is the reason to refuse the command.
    fn draft_edits(&self, edits: &[Edit]) -> Result<Result<(Draft, Vec<Reply>), String>, Fatal> {
        let mut draft = Draft::new(self.state.revision.next(), edits.iter().map(Edit::key));
        let mut replies = Vec::with_capacity(edits.len());
        for edit in edits {
            replies.push(match edit {
                Edit::Op(op) => self.apply_op(&mut draft, op)?,
                Edit::Patch { key, base, delta } => {
                    let before = self.current(key)?.filter(|current| current.at.revision == *base);
                    let Some(value) = before.as_ref().and_then(|before| delta.apply(&before.record.value))
                    else {
                        return Ok(Err(format!("the delta for {key} does not fit its record")));
                    };
                    draft.put(key, &value, before, Some(delta))
                }
            });
        }
        Ok(Ok((draft, replies)))
    }

    /// The changes of the operations, and the reply to each of them.
    fn draft(&self, ops: &[Op]) -> Result<(Draft, Vec<Reply>), Fatal> {
        let mut draft = Draft::new(self.state.revision.next(), ops.iter().map(Op::key));
        let mut replies = Vec::with_capacity(ops.len());
        for op in ops {
            replies.push(self.apply_op(&mut draft, op)?);
        }
        Ok((draft, replies))
    }

    fn compares_hold(&self, compares: &[Compare]) -> Result<bool, Fatal> {
        for compare in compares {
            if !self.compare_holds(compare)? {
                return Ok(false);
            }
        }
        Ok(true)
    }

    fn compare_holds(&self, compare: &Compare) -> Result<bool, Fatal> {
        if let Compare::Value { key, equals } = compare {
            let current = self.current(key)?;
            return Ok(current.is_some_and(|current| *current.record.value == **equals));
        }
        if let Compare::NoneNewer { prefix, than } = compare {
            return Ok(self.none_newer(prefix, *than));
        }
        let counters = self.counters(compare.key());
        Ok(match compare {
            Compare::ModRevision { equals, .. } => {
                counters.map_or(Revision::ZERO, |counters| counters.at.revision) == *equals
            }
            Compare::CreateRevision { equals, .. } => {
                counters.map_or(Revision::ZERO, |counters| counters.create_revision) == *equals
            }
            Compare::Version { equals, .. } => counters.map_or(0, |counters| counters.version) == *equals,
            Compare::Exists { .. } => counters.is_some(),
            // `Value` and `NoneNewer` returned above.
            Compare::Absent { .. } | Compare::Value { .. } | Compare::NoneNewer { .. } => counters.is_none(),
        })
    }

    /// Whether no record under the prefix was written after this revision.
    fn none_newer(&self, prefix: &Key, than: Revision) -> bool {
        let from = (Bound::Included(prefix), Bound::Unbounded);
        let mut written = self.writes.range::<Key, _>(from).take_while(|(key, _)| key.starts_with(prefix));
        let mut indexed = self.index.range(prefix).filter(|(key, _)| !self.writes.contains_key(key));
        !written.any(|(_, current)| current.as_ref().is_some_and(|current| current.at.revision > than))
            && !indexed.any(|(_, entry)| entry.counters.at.revision > than)
    }

    fn apply_op(&self, draft: &mut Draft, op: &Op) -> Result<Reply, Fatal> {
        let before = match draft.last_events.get(op.key()).copied().flatten() {
            Some(position) => draft.storage[position].after.clone(),
            None => self.current(op.key())?,
        };
        Ok(match op {
            Op::Get { .. } => Reply::Get { record: before.map(|current| current.record) },
            Op::Put { key, value } => draft.put(key, value, before, None),
            Op::Delete { key } => match before {
                None => Reply::Delete { before: None },
                Some(current) => Reply::Delete { before: Some(draft.delete(key, current)) },
            },
        })
    }

    /// Adds a draft as the next revision. A draft without changes makes no revision.
    fn add_revision(&mut self, index: u64, author: &Author, draft: Draft) {
        let Draft { revision, events, mut storage, last_events } = draft;
        if events.is_empty() {
            return;
        }

        let entries: Vec<Entry<'_>> =
            events.iter().zip(&storage).map(|(event, how)| entry(event, how)).collect();
        let head = RevisionHead { author: author.clone(), index, entries: entries.len() as u32 };
        let (rows, history_hash) = revision_rows(self.state.history_hash, revision, &head, &entries);
        self.rows.extend(rows);
        self.state.history_hash = history_hash;
        self.state.revision = revision;

        // Record how much the history grows.
        let mut bytes = head.bytes();
        for (sub, (event, entry)) in (0..).zip(events.iter().zip(&entries)) {
            bytes += entry.overhead_bytes() + self.supersede(event, entry, sub);
        }
        self.sizes.push((revision, saturated(bytes)));

        // Update the fingerprint of the current records.
        for (key, position) in last_events {
            let Some(position) = position else { continue };
            let after = storage[position].after.take();

            if let Some(before) = self.counters(&key) {
                self.state.records.remove(&key, &before);
            }
            if let Some(after) = &after {
                self.state.records.add(&key, &after.counters());
            }
            self.writes.insert(key, after);
        }
        self.changes.push(Arc::new(Change { revision, history_hash, events }));
    }

    /// Notes the entries that are no longer current after this one, so that compaction can delete them. Returns the size of the value that
    /// has become history. A delta supersedes nothing, because it still needs its base.
    fn supersede(&mut self, event: &Event, entry: &Entry<'_>, sub: u32) -> usize {
        let Event { revision, key, before, .. } = event;
        let (Some(replaced), Some(record)) = (entry.before, before) else { return 0 };
        if let Mutation::Delta { .. } = entry.mutation {
            self.chains.extend(key, replaced);

            return 0;
        }
        self.superseded.extend(self.chains.end(key, replaced, *revision, saturated(record.value.len())));
        if entry.mutation == Mutation::Delete {
            self.superseded.push(Superseded {
                by: *revision,
                entry: Location { revision: *revision, sub },
                bytes: 0,
            });
        }
        record.value.len()
    }

    fn compact(&mut self, before: Revision) -> Result<Outcome, Fatal> {
        let revision = self.state.revision;
        if before > revision {
            return Ok(Outcome::Refused {
                reason: format!("compact before {before}: the store is at {revision}"),
            });
        }
        if before > self.state.compacted {
            self.state.compacted_hash = self.history_hash_at(before.previous())?;
            self.state.compacted = before;
        }
        Ok(Outcome::Succeeded { revision, replies: Vec::new() })
    }

    /// The history hash at a retained revision, which may be part of this batch.
    fn history_hash_at(&self, revision: Revision) -> Result<HistoryHash, Fatal> {
        if revision <= Revision::FIRST {
            return Ok(HistoryHash::ZERO);
        }
        if let Some(change) = self.changes.iter().find(|change| change.revision == revision) {
            return Ok(change.history_hash);
        }
        let first = read_first_entry(self.db, revision)?;
        let missing = || self.db.fail(Fatal::Damaged(format!("revision {revision} is missing")));
        Ok(first.ok_or_else(missing)?.history_hash)
    }

    fn counters(&self, key: &Key) -> Option<Counters> {
        match self.writes.get(key) {
            Some(written) => written.as_ref().map(Current::counters),
            None => self.index.get(key).map(|entry| entry.counters),
        }
    }

    fn current(&self, key: &Key) -> Result<Option<Current>, Fatal> {
        if let Some(written) = self.writes.get(key) {
            return Ok(written.clone());
        }
        let Some(entry) = self.index.get(key) else { return Ok(None) };
        let record = read_current(self.db, key, entry)?;
        Ok(Some(Current { record, at: entry.counters.at, footprint: entry.footprint }))
    }
}

impl Draft {
    /// The keys outlive the values, so they are copied to lie side by side. Then the map is completed, so that its nodes leave no holes
    /// between the values, which long-lived data would fill. Otherwise the allocator could not return the pages of a large write.
    fn new<'k>(revision: Revision, keys: impl Iterator<Item = &'k Key>) -> Draft {
        let copies = Vec::from_iter(keys.map(|key| Key::from(key.as_bytes())));

        let mut last_events = BTreeMap::new();
        for key in copies {
            last_events.insert(key, None);
        }

        Draft { revision, events: Vec::new(), storage: Vec::new(), last_events }
    }

    /// Writes a value. `delta`, if there is one, makes it from the value of `before`. It is stored in place of the value, unless the chain
    /// of deltas would become too long.
    fn put(&mut self, key: &Key, value: &[u8], before: Option<Current>, delta: Option<&Delta>) -> Reply {
        let (create_revision, version) = match &before {
            Some(Current { record, .. }) if *record.value == *value => {
                return Reply::Put { record: record.clone(), changed: false };
            }
            Some(Current { record, .. }) => (record.create_revision, record.version + 1),
            None => (self.revision, 1),
        };

        let mut footprint = Footprint::whole(value.len());
        let mut stored_delta = None;
        if let (Some(before), Some(delta)) = (&before, delta) {
            let encoded = codec::encode(Kind::Delta, delta);
            let chained = before.footprint.with_delta(value.len(), encoded.len());
            if !chained.is_chain_too_long() {
                footprint = chained;
                stored_delta = Some(encoded);
            }
        }

        let key = self.last_events.get_key_value(key).map_or(key, |(copy, _)| copy).clone();
        let record =
            Record { key, value: value.into(), create_revision, mod_revision: self.revision, version };
        let after = Current { record: record.clone(), at: self.next_location(), footprint };
        self.write(&record.key, before, Some(after), stored_delta);
        Reply::Put { record, changed: true }
    }

    fn delete(&mut self, key: &Key, before: Current) -> Record {
        let record = before.record.clone();
        self.write(key, Some(before), None, None);
        record
    }

    fn next_location(&self) -> Location {
        Location { revision: self.revision, sub: self.events.len() as u32 }
    }

    fn write(&mut self, key: &Key, before: Option<Current>, after: Option<Current>, delta: Option<Vec<u8>>) {
        self.last_events.insert(key.clone(), Some(self.events.len()));
        self.storage.push(Storage {
            before: before.as_ref().map(|current| current.at),
            delta,
            after: after.clone(),
        });

        let [before, after] = [before, after].map(|current| current.map(|current| current.record));
        self.events.push(Arc::new(Event { revision: self.revision, key: key.clone(), before, after }));
    }
}

fn entry<'a>(event: &'a Event, Storage { before, delta, .. }: &'a Storage) -> Entry<'a> {
    let mutation = match (&event.after, delta) {
        (None, _) => Mutation::Delete,
        (Some(Record { create_revision, version, value, .. }), None) => {
            Mutation::Put { create_revision: *create_revision, version: *version, value }
        }
        (Some(Record { create_revision, version, value, .. }), Some(delta)) => Mutation::Delta {
            create_revision: *create_revision,
            version: *version,
            value_bytes: saturated(value.len()),
            delta,
        },
    };
    Entry { key: event.key.as_bytes(), mutation, before: *before }
}

/// Removes a large value from a reply, because it would push many other outcomes out of the store. The proposer reads the value with
/// [`Reader::version`](crate::Reader::version).
fn without_large_value(mut reply: Reply) -> Reply {
    if let Some(record) = reply.record_mut().filter(|record| record.value.len() >= LARGE_VALUE_BYTES) {
        record.value = [].into();
    }
    reply
}

fn reply_bytes(reply: &Reply) -> usize {
    let record = match reply {
        Reply::Put { record, .. } => Some(record),
        Reply::Delete { before } => before.as_ref(),
        Reply::Get { record } => record.as_ref(),
    };
    record.map_or(0, |record| record.key.as_bytes().len() + record.value.len())
}
