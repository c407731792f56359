//! The entries of the history, and how they are encoded.
//!
//! A revision has one *entry* for each key that it changed, and a *head* with its author. As in etcd, `sub` is the number of an entry
//! within its revision. Each entry is one blob, which is stored in one or more rows with the key (revision, sub, part):
//!
//! - The blob of sub 0 holds the head of the revision, its history hash and the first entry.
//! - The blob of sub n holds entry n.
//!
//! So a put writes one row, and each entry can be read and deleted separately. Entries never change.

use std::fmt;

use bincode::{BorrowDecode, Decode, Encode};

use crate::author::Author;
use crate::codec::{self, Kind};
use crate::database::chunk;
use crate::database::layout::{Row, Tree};
use crate::history_hash::HistoryHash;
use crate::revision::Revision;

/// The size of an entry's counters, and of the key and the header of its row.
const ENTRY_BYTES: usize = 80;

/// The size of a head without its texts.
const HEAD_BYTES: usize = 100;

/// The head of a revision.
#[derive(Clone, Debug, PartialEq, Eq, Encode, Decode)]
pub(crate) struct RevisionHead {
    pub(crate) author: Author,
    /// The log entry that made the revision.
    pub(crate) index: u64,
    /// The number of entries when the revision was made. Some may be purged since.
    pub(crate) entries: u32,
}

/// The change of one key in one revision.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Encode, BorrowDecode)]
pub(crate) struct Entry<'a> {
    pub(crate) key: &'a [u8],
    pub(crate) mutation: Mutation<'a>,
    /// The entry of the record that this one replaced or deleted.
    pub(crate) before: Option<Location>,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, Encode, BorrowDecode)]
pub(crate) enum Mutation<'a> {
    Put {
        create_revision: Revision,
        version: u64,
        value: &'a [u8],
    },
    Delete,
    /// A put whose value is an encoded [`Delta`](crate::Delta) from the record that it replaced.
    Delta {
        create_revision: Revision,
        version: u64,
        value_bytes: u32,
        delta: &'a [u8],
    },
}

/// The location of an entry: its revision, and its number in the revision.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Encode, Decode)]
pub(crate) struct Location {
    pub(crate) revision: Revision,
    pub(crate) sub: u32,
}

/// An entry that is no longer current. It can be purged once the history before `by` is compacted.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct Superseded {
    pub(crate) by: Revision,
    pub(crate) entry: Location,
    /// The size of its whole value, if it has one.
    pub(crate) bytes: u32,
}

impl Location {
    /// The prefix of the keys of its rows.
    pub(crate) fn prefix(self) -> [u8; 12] {
        let mut prefix = [0; 12];
        prefix[..8].copy_from_slice(&self.revision.0.to_be_bytes());
        prefix[8..].copy_from_slice(&self.sub.to_be_bytes());
        prefix
    }

    /// Parses the key of a row into the location and the number of the part.
    pub(crate) fn parse(key: &[u8]) -> Result<(Location, u16), String> {
        let Some((revision, rest)) = key.split_first_chunk::<8>() else {
            return Err(format!("row {} has no revision", key.escape_ascii()));
        };
        let &[a, b, c, d, e, f] = rest else {
            return Err(format!("row {} has a key of the wrong length", key.escape_ascii()));
        };
        let location = Location {
            revision: Revision(u64::from_be_bytes(*revision)),
            sub: u32::from_be_bytes([a, b, c, d]),
        };
        Ok((location, u16::from_be_bytes([e, f])))
    }
}

impl fmt::Display for Location {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "revision {} entry {}", self.revision, self.sub)
    }
}

impl Superseded {
    /// Whether the entry may be that of a deletion, which is superseded by its own revision. So is a put that its own transaction
    /// overwrote, but keeping that one as long as a deletion does no harm.
    pub(crate) fn may_be_deletion(&self) -> bool {
        self.entry.revision == self.by
    }
}

impl<'a> Entry<'a> {
    pub(crate) fn decode(bytes: &'a [u8]) -> Result<Entry<'a>, String> {
        codec::decode(Kind::Entry, bytes)
    }

    /// The size of the entry without a whole value.
    pub(crate) fn overhead_bytes(&self) -> usize {
        let delta = if let Mutation::Delta { delta, .. } = self.mutation { delta.len() } else { 0 };
        ENTRY_BYTES + self.key.len() + delta
    }
}

/// The decoded blob of sub 0.
#[derive(Clone, Debug)]
pub(crate) struct FirstEntry {
    /// The length of the blob.
    pub(crate) length: usize,
    pub(crate) head: RevisionHead,
    /// The head as the history hash covers it.
    head_bytes: Vec<u8>,
    pub(crate) history_hash: HistoryHash,
    /// The first entry as the history hash covers it. Empty if it was purged before other entries of the revision.
    pub(crate) entry_bytes: Vec<u8>,
}

impl FirstEntry {
    /// Decodes the blob of sub 0.
    pub(crate) fn decode(blob: &[u8]) -> Result<FirstEntry, String> {
        let FirstEntryView { head, history_hash, entry } = FirstEntryView::split(blob)?;
        Ok(FirstEntry {
            length: blob.len(),
            head: RevisionHead::decode(head)?,
            head_bytes: head.to_vec(),
            history_hash,
            entry_bytes: entry.to_vec(),
        })
    }

    /// The blob after the first entry was purged.
    pub(crate) fn without_entry(&self) -> Vec<u8> {
        FirstEntryView { head: &self.head_bytes, history_hash: self.history_hash, entry: &[] }.encode()
    }
}

/// The parts of the blob of sub 0, not decoded.
#[derive(Clone, Copy, Debug)]
pub(crate) struct FirstEntryView<'a> {
    pub(crate) head: &'a [u8],
    pub(crate) history_hash: HistoryHash,
    /// Empty if the first entry was purged.
    pub(crate) entry: &'a [u8],
}

impl<'a> FirstEntryView<'a> {
    /// Splits the blob of sub 0.
    pub(crate) fn split(blob: &'a [u8]) -> Result<FirstEntryView<'a>, String> {
        let short = || "head of a revision is too short".to_owned();
        let (length, rest) = blob.split_first_chunk::<4>().ok_or_else(short)?;
        let (head, rest) = rest.split_at_checked(u32::from_be_bytes(*length) as usize).ok_or_else(short)?;
        let (history_hash, entry) = rest.split_first_chunk::<32>().ok_or_else(short)?;
        Ok(FirstEntryView { head, history_hash: HistoryHash(*history_hash), entry })
    }

    fn encode(&self) -> Vec<u8> {
        let length = (self.head.len() as u32).to_be_bytes();
        [&length, self.head, &self.history_hash.0, self.entry].concat()
    }
}

impl RevisionHead {
    /// The size of the head in its row, with the history hash.
    pub(crate) fn bytes(&self) -> usize {
        let Author { name, source, reason, .. } = &self.author;
        HEAD_BYTES + name.len() + source.len() + reason.len()
    }

    pub(crate) fn decode(bytes: &[u8]) -> Result<RevisionHead, String> {
        codec::decode(Kind::RevisionHead, bytes)
    }
}

/// The rows of a new revision, and its history hash. `before` is the history hash of the revision before it.
pub(crate) fn revision_rows(
    before: HistoryHash,
    revision: Revision,
    head: &RevisionHead,
    entries: &[Entry<'_>],
) -> (Vec<Row>, HistoryHash) {
    let head = codec::encode(Kind::RevisionHead, head);
    let rows_of = |sub, blob: &[u8]| chunk::put_rows(Tree::Rev, &Location { revision, sub }.prefix(), blob);
    let mut hasher = before.hasher(revision);
    hasher.update(&head);

    // A revision can have megabytes, so each encoded entry is freed before the next. Only the first one waits for the hash.
    let mut first = None;
    let mut rows = Vec::with_capacity(entries.len());
    for (entry, sub) in entries.iter().zip(0_u32..) {
        let blob = codec::encode(Kind::Entry, entry);
        hasher.update(&blob);
        match sub {
            0 => first = Some(blob),
            _ => rows.extend(rows_of(sub, &blob)),
        }
    }

    let history_hash = hasher.finish();
    if let Some(entry) = &first {
        rows.splice(..0, rows_of(0, &FirstEntryView { head: &head, history_hash, entry }.encode()));
    }
    (rows, history_hash)
}
