//! Reads the *archive*, which keeps important changes after compaction has removed them from the history of the store. The archive consists
//! of ordinary records below [`ARCHIVE`], and data that is too large for one record is divided into numbered parts.
//!
//! | key | value |
//! |---|---|
//! | `changes/REVISION/PART` | the author, and each key with its record before and after; large values are left empty |
//! | `values/WRITTEN/KEY/REPLACED/PART` | the large value that `KEY` had from revision `WRITTEN` until revision `REPLACED` |
//! | `range` | the revisions for which the archive is complete; written after their records, and before older ones are deleted |
//!
//! A large value, such as a block list, is usually stored as a delta from the value that replaced it. So a chain of deltas begins at a
//! value in the store and leads to ever older values, and the oldest ones can be deleted at any time.

pub(crate) mod encoding;
pub(crate) mod writer;

use std::ops::Range;
use std::sync::Arc;

use appliance_storage::{
    Author, Delta, Event, Fatal, Key, KeyChange, LARGE_VALUE_BYTES, Outline, PastChange, Reader, Rebuild,
    Record, Revision,
};
use bincode::{Decode, Encode};
use serde::{Deserialize, Serialize};

pub(crate) use self::writer::Writer;
use appliance_cluster::records::{self, ARCHIVE};

/// What the store needs for a record besides its key and its value.
const RECORD_BYTES: usize = 200;

/// The stored form of a change: its author, and each key with its record before and after.
type StoredChange = (Author, Vec<(Key, Option<Record>, Option<Record>)>);

/// The stored form of a large value.
#[derive(Encode, Decode)]
enum StoredValue {
    Whole(Vec<u8>),
    Delta(Delta),
}

/// The archive has all changes of policy from `start` to the revision before `end`, except for large ones before `large_start`.
#[derive(Default, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
struct RangeRecord {
    start: u64,
    end: u64,
    #[serde(default)]
    large_start: u64,
}

/// One record of the archive, which holds a part of a change or of a large value.
pub(crate) struct Part {
    key: Key,
    /// The revision of the change, or the one that replaced the value.
    pub(crate) revision: Revision,
    pub(crate) is_value: bool,
    pub(crate) bytes: usize,
}

/// The revisions that are only in the archive. They end where the history of the store begins.
///
/// A leader of an older version compacts without the archive. Then changes are missing between the two, and the range is empty.
pub(crate) fn range(reader: &Reader) -> Result<Range<Revision>, Fatal> {
    let compacted = reader.compacted();
    let (RangeRecord { start, end, .. }, _) = read_range(reader)?;
    let start = if end < compacted.0 { compacted } else { compacted.min(Revision(start)) };
    Ok(start..compacted)
}

/// The first revision from which on no large change is missing.
pub(crate) fn large_start(reader: &Reader) -> Result<Revision, Fatal> {
    Ok(range(reader)?.start.max(Revision(read_range(reader)?.0.large_start)))
}

/// The revisions in a range whose changes the archive has, in ascending order.
pub(crate) fn revisions(reader: &Reader, range: &Range<Revision>) -> Vec<Revision> {
    let changes = parts_under(reader, &format!("{ARCHIVE}changes/")).into_iter();
    let mut revisions: Vec<Revision> =
        changes.map(|part| part.revision).filter(|found| range.contains(found)).collect();
    revisions.dedup();
    revisions
}

/// All records with changes and values.
pub(crate) fn parts(reader: &Reader) -> Vec<Part> {
    parts_under(reader, ARCHIVE)
}

/// Reads a change without its large values. `None` if it is missing or incomplete.
pub(crate) fn read(reader: &Reader, revision: Revision) -> Result<Option<PastChange>, Fatal> {
    let (_, parts) = reader.list(&Key::from(change_prefix(revision)))?;
    let event = |(key, before, after)| Arc::new(Event { revision, key, before, after });
    Ok(encoding::decode(&parts).map(|(author, events): StoredChange| PastChange {
        revision,
        author,
        events: events.into_iter().map(event).collect(),
    }))
}

/// Reads the author of a change and the keys that it changed, without their records.
pub(crate) fn outline(reader: &Reader, revision: Revision) -> Result<Option<Outline>, Fatal> {
    let change = |event: &Arc<Event>| {
        let change = KeyChange::from(&**event);

        // An empty value stands for a large one that is stored separately.
        let value_bytes = change.value_bytes.map(|bytes| if bytes == 0 { LARGE_VALUE_BYTES } else { bytes });
        KeyChange { value_bytes, ..change }
    };
    let outline =
        |PastChange { author, events, .. }| Outline { author, changes: events.iter().map(change).collect() };
    Ok(read(reader, revision)?.map(outline))
}

/// Fills in the large value that the archive has left empty in a record. It stays empty if the history does not have it any more.
pub(crate) fn with_value(reader: &Reader, record: &Record) -> Result<Record, Fatal> {
    let value = match record.value.is_empty() {
        true => read_value(reader, &record.key, record.mod_revision)?.map(Arc::from),
        false => None,
    };
    Ok(Record { value: value.unwrap_or_else(|| record.value.clone()), ..record.clone() })
}

/// Reads the value that `key` got in the revision `written`. If that is a delta, this follows the chain of newer values until it finds a
/// whole one, and rebuilds the wanted value from it.
fn read_value(reader: &Reader, key: &Key, mut written: Revision) -> Result<Option<Vec<u8>>, Fatal> {
    let mut rebuild: Option<Rebuild> = None;
    loop {
        // Look for the value in the archive, and then in the store.
        let stored = match read_stored_value(reader, key, written)? {
            None => match reader.version(key, written)? {
                Some(record) => Some((StoredValue::Whole(record.value.to_vec()), written)),
                // A compaction may have moved the value to the archive between the two reads.
                None => read_stored_value(reader, key, written)?,
            },
            stored => stored,
        };

        match (stored, &mut rebuild) {
            (None, _) => return Ok(None),
            (Some((StoredValue::Whole(value), _)), None) => return Ok(Some(value)),
            (Some((StoredValue::Whole(base), _)), Some(_)) => {
                return Ok(rebuild.and_then(|rebuild| rebuild.finish(&base)));
            }
            (Some((StoredValue::Delta(delta), replaced)), rebuild) => {
                if let Some(rebuild) = rebuild {
                    let fits = rebuild.through(&delta);
                    if !fits {
                        return Ok(None);
                    }
                } else {
                    *rebuild = Some(Rebuild::new(&delta));
                }
                written = replaced;
            }
        }
    }
}

/// The value that a revision wrote, and the later revision that replaced it.
fn read_stored_value(
    reader: &Reader,
    key: &Key,
    written: Revision,
) -> Result<Option<(StoredValue, Revision)>, Fatal> {
    let (_, parts) = reader.list(&Key::from(value_prefix(key, written)))?;
    let replaced =
        parts.first().and_then(|part| revision_of(&part.key)).filter(|replaced| *replaced > written);
    Ok(encoding::decode(&parts).zip(replaced))
}

/// The record of the range, and its revision. A record that cannot be read is an empty range.
fn read_range(reader: &Reader) -> Result<(RangeRecord, Revision), Fatal> {
    let record = reader.get(&range_key())?;
    Ok(record
        .map(|record| (records::decode(&record.value).unwrap_or_default(), record.mod_revision))
        .unwrap_or_default())
}

fn parts_under(reader: &Reader, prefix: &str) -> Vec<Part> {
    let values = Key::from(format!("{ARCHIVE}values/"));
    let part = |(key, value_bytes): (Key, usize)| {
        let bytes = RECORD_BYTES + key.as_bytes().len() + value_bytes;
        Some(Part { revision: revision_of(&key)?, is_value: key.starts_with(&values), bytes, key })
    };
    reader.sizes(&Key::from(prefix)).into_iter().filter_map(part).collect()
}

/// The revision in a key of the archive. It is the segment before the number of the part.
fn revision_of(key: &Key) -> Option<Revision> {
    key.as_str()?.rsplit('/').nth(1)?.parse().ok().map(Revision)
}

fn change_prefix(revision: Revision) -> String {
    format!("{ARCHIVE}changes/{:020}/", revision.0)
}

/// The prefix of the parts of a large value. It needs no slash before `key`, which begins with one.
fn value_prefix(key: &Key, written: Revision) -> String {
    format!("{ARCHIVE}values/{:020}{key}/", written.0)
}

fn range_key() -> Key {
    Key::from(format!("{ARCHIVE}range"))
}
