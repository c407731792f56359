//! Reads the current records of a snapshot file without a store. A snapshot has the history of the store, so its entries are replayed in
//! order. The file is read only once, so it may be a pipe.

use std::collections::BTreeMap;
use std::path::Path;

use crate::apply::limits::VALUE_BYTES_MAX;
use crate::delta::Delta;
use crate::error::SnapshotError;
use crate::key::Key;
use crate::mvcc::current::Digests;
use crate::mvcc::entry::{Entry, FirstEntryView, Location, RevisionHead};
use crate::mvcc::history::Put;
use crate::record::Record;
use crate::snapshot_file::inspect::{SnapshotInfo, read_and_verify};

/// A verified snapshot file with some of its records.
#[derive(Debug)]
pub struct SnapshotContents {
    /// The counters of the whole file.
    pub info: SnapshotInfo,
    /// The time of the newest change, in milliseconds since the epoch.
    pub changed: Option<u64>,
    /// The wanted records in key order.
    pub records: Vec<Record>,
}

/// Verifies a whole snapshot file, and returns the current records of the wanted keys.
pub fn read_contents(
    file: &Path,
    is_wanted: impl Fn(&Key) -> bool,
) -> Result<SnapshotContents, SnapshotError> {
    let mut replay = Replay::default();
    let snapshot = read_and_verify(file, Digests::default(), |key, blob| replay.add(key, blob, &is_wanted))?;

    let records: Result<_, _> = replay.chains.into_values().map(Chain::into_record).collect();
    Ok(SnapshotContents {
        info: SnapshotInfo::new(&snapshot.head, snapshot.bytes),
        changed: replay.changed,
        records: records.map_err(SnapshotError::Damaged)?,
    })
}

/// The state after the entries that were read so far.
#[derive(Default)]
struct Replay {
    chains: BTreeMap<Key, Chain>,
    changed: Option<u64>,
}

/// A record with its last whole value, and the deltas since then. The deltas are applied only at the end, because the chain of
/// a replaced value may be partly purged.
struct Chain {
    record: Record,
    deltas: Vec<Delta>,
}

impl Replay {
    fn add(
        &mut self,
        row_key: &[u8],
        mut blob: &[u8],
        is_wanted: impl Fn(&Key) -> bool,
    ) -> Result<(), String> {
        let (at, _) = Location::parse(row_key)?;
        if at.sub == 0 {
            let first = FirstEntryView::split(blob)?;
            self.changed = Some(RevisionHead::decode(first.head)?.author.time);
            blob = first.entry;
        }
        // The head of a revision can outlast its first entry.
        if blob.is_empty() {
            return Ok(());
        }

        let entry = Entry::decode(blob)?;
        let key = Key::from(entry.key);
        if !is_wanted(&key) {
            return Ok(());
        }

        let earlier = self.chains.remove(&key);
        let Some(Put { record, delta }) = Put::of(entry, at.revision)? else { return Ok(()) };
        let mut chain = Chain { record, deltas: Vec::new() };
        if let Some((delta, _)) = delta {
            if let Some(earlier) = earlier {
                chain.record.value = earlier.record.value;
                chain.deltas = earlier.deltas;
            }
            chain.deltas.push(delta);
        }
        self.chains.insert(key, chain);
        Ok(())
    }
}

impl Chain {
    fn into_record(self) -> Result<Record, String> {
        let Chain { mut record, deltas } = self;
        for delta in deltas {
            if delta.value_bytes() > VALUE_BYTES_MAX {
                return Err(format!("the value of {} is too large", record.key));
            }
            let value = delta.apply(&record.value);
            record.value =
                value.ok_or_else(|| format!("a delta of {} does not fit its base", record.key))?.into();
        }
        Ok(record)
    }
}
