//! The hash over the history: each revision's hash covers its author, its operations and the hash before it.
//!
//! Members that applied the same log have the same hash at the same revision. Different hashes prove that the members have
//! diverged. The hash is stored with each revision, so members can compare any retained revision, and every start
//! recomputes the hashes of all retained revisions.

use std::fmt;

use bincode::{Decode, Encode};
use sha2::{Digest, Sha256};

use crate::revision::Revision;

/// A revision and the hash over the history up to it.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Encode, Decode)]
pub struct RevisionHash {
    /// The revision.
    pub revision: Revision,
    /// SHA-256 over the hash before it, the revision, its author and its operations.
    pub hash: HistoryHash,
}

/// A hash over the history. It prints as hexadecimal.
#[derive(Clone, Copy, PartialEq, Eq, Encode, Decode)]
pub struct HistoryHash(pub [u8; 32]);

impl HistoryHash {
    /// The hash of an empty history.
    pub const ZERO: HistoryHash = HistoryHash([0; 32]);

    /// The hash after the next revision. `parts` are the encoded head of the revision and each of its encoded entries.
    pub(crate) fn next<'a>(&self, revision: Revision, parts: impl Iterator<Item = &'a [u8]>) -> HistoryHash {
        let mut hasher = self.hasher(revision);
        parts.for_each(|part| hasher.update(part));
        hasher.finish()
    }

    /// Computes the hash after the next revision part by part.
    pub(crate) fn hasher(&self, revision: Revision) -> RevisionHasher {
        let mut hasher = Sha256::new();
        hasher.update(self.0);
        hasher.update(revision.0.to_be_bytes());
        RevisionHasher(hasher)
    }
}

/// The unfinished hash of one revision.
#[derive(Debug)]
pub(crate) struct RevisionHasher(Sha256);

impl RevisionHasher {
    /// Adds the next part.
    pub(crate) fn update(&mut self, part: &[u8]) {
        // The length comes first, so that no two different revisions hash the same bytes.
        self.0.update((part.len() as u64).to_be_bytes());
        self.0.update(part);
    }

    /// The hash over all parts.
    pub(crate) fn finish(self) -> HistoryHash {
        HistoryHash(self.0.finalize().into())
    }
}

impl fmt::Display for HistoryHash {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.0.iter().try_for_each(|byte| write!(f, "{byte:02x}"))
    }
}

impl fmt::Debug for HistoryHash {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        fmt::Display::fmt(self, f)
    }
}
