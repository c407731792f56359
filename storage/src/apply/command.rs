//! The commands of the replicated log.
//!
//! A transaction works as in etcd: if all compares are true, the operations in `then` are applied, otherwise those in
//! `otherwise`, in a single revision. The proposer chooses everything that could differ between members, such as times,
//! uids and defaults, and puts it into the command.
//!
//! A *feature level* is a number that rises when all members of the cluster are upgraded. A newer command may be proposed only from its
//! level on.

use crate::{
    author::Author,
    codec,
    delta::{Delta, LARGE_VALUE_BYTES},
    key::Key,
    revision::Revision,
};

/// A command of the replicated log.
#[derive(Clone, Debug, PartialEq, Eq, bincode::Encode, bincode::Decode)]
pub enum Command {
    /// A transaction: compares, and two lists of operations of which one is applied.
    Txn {
        /// Who asked for the transaction.
        author: Author,
        /// The conditions for `then`.
        compare: Vec<Compare>,
        /// Applied if all compares are true.
        then: Vec<Op>,
        /// Applied if a compare is false.
        otherwise: Vec<Op>,
    },
    /// Compacts the history. Events before `before` are removed. Later events and all current records remain.
    Compact {
        /// The first revision whose events remain.
        before: Revision,
    },
    /// A transaction with many operations. If a compare is false, nothing is applied. The outcome has only the reply to the first
    /// operation. Versions before feature level 3 do not know this command.
    Bulk {
        /// Who asked for the transaction.
        author: Author,
        /// The conditions.
        compare: Vec<Compare>,
        /// Applied if all compares are true.
        ops: Vec<Op>,
    },
    /// A transaction for values of every size. The outcome has only the reply to the first operation, and a large value in it is
    /// empty. Versions before feature level 7 do not know this command.
    Write {
        /// Who asked for the transaction.
        author: Author,
        /// The conditions for `then`.
        compare: Vec<Compare>,
        /// Applied if all compares are true.
        then: Vec<Edit>,
        /// Applied if a compare is false.
        otherwise: Vec<Op>,
    },
    /// Applies a [`Command::Write`] that is too large for one log entry. Earlier commands have uploaded the encoded write in parts, each as
    /// a record, and this command does not delete them. A missing part counts as a false compare. Versions before feature level 10 do not
    /// know this command.
    Activate {
        /// Who asked for the write. The author in the upload is ignored.
        author: Author,
        /// The keys of the records, in the order of their bytes.
        parts: Vec<Key>,
    },
}

/// A condition of a transaction.
///
/// The log encodes a variant by its position. Add new variants at the end, and never remove one.
#[derive(Clone, Debug, PartialEq, Eq, bincode::Encode, bincode::Decode)]
pub enum Compare {
    /// The record was last written at this revision; 0 if it must not exist.
    ModRevision {
        /// The key of the record.
        key: Key,
        /// The expected `mod_revision`.
        equals: Revision,
    },
    /// The record was created at this revision; 0 if it must not exist.
    CreateRevision {
        /// The key of the record.
        key: Key,
        /// The expected `create_revision`.
        equals: Revision,
    },
    /// The record has this version; 0 if it must not exist.
    Version {
        /// The key of the record.
        key: Key,
        /// The expected version.
        equals: u64,
    },
    /// The record exists and has this value.
    Value {
        /// The key of the record.
        key: Key,
        /// The expected value.
        equals: Vec<u8>,
    },
    /// The record exists.
    Exists {
        /// The key of the record.
        key: Key,
    },
    /// The record does not exist.
    Absent {
        /// The key of the record.
        key: Key,
    },
    /// No record under the prefix was created or changed after this revision. So a list at that revision has all
    /// records that exist now. Deleted records do not count.
    NoneNewer {
        /// The prefix of the keys.
        prefix: Key,
        /// The revision of the list.
        than: Revision,
    },
}

impl Compare {
    /// The key, or the prefix of the keys.
    pub fn key(&self) -> &Key {
        match self {
            Compare::NoneNewer { prefix, .. } => prefix,
            Compare::ModRevision { key, .. }
            | Compare::CreateRevision { key, .. }
            | Compare::Version { key, .. }
            | Compare::Value { key, .. }
            | Compare::Exists { key }
            | Compare::Absent { key } => key,
        }
    }
}

/// One operation of a transaction. Operations are applied in order, and each sees the result of those before it.
#[derive(Clone, Debug, PartialEq, Eq, bincode::Encode, bincode::Decode)]
pub enum Op {
    /// Writes a record. Writing the existing value changes nothing.
    Put {
        /// The key of the record.
        key: Key,
        /// The new value.
        value: Vec<u8>,
    },
    /// Deletes a record. Deleting a missing record changes nothing.
    Delete {
        /// The key of the record.
        key: Key,
    },
    /// Reads a record.
    Get {
        /// The key of the record.
        key: Key,
    },
}

impl Op {
    /// The key of the record.
    pub fn key(&self) -> &Key {
        match self {
            Op::Put { key, .. } | Op::Delete { key } | Op::Get { key } => key,
        }
    }
}

/// One operation of a [`Command::Write`].
#[derive(Clone, Debug, PartialEq, Eq, bincode::Encode, bincode::Decode)]
pub enum Edit {
    /// An operation that all transactions have.
    Op(Op),
    /// Writes the value that results from applying `delta` to the current value. The command is refused unless the record has the
    /// `mod_revision` in `base`.
    Patch {
        /// The key of the record.
        key: Key,
        /// The `mod_revision` of the base.
        base: Revision,
        /// The difference.
        delta: Delta,
    },
}

impl Edit {
    /// The key of the record.
    pub(crate) fn key(&self) -> &Key {
        match self {
            Edit::Op(op) => op.key(),
            Edit::Patch { key, .. } => key,
        }
    }
}

impl Command {
    /// Encodes the command for the raft log.
    pub fn encode(&self) -> Vec<u8> {
        let plain = || codec::encode(codec::Kind::Command, self);
        let compressed = || codec::encode_compressed(codec::Kind::CompressedCommand, self);
        match self {
            Command::Txn { .. } | Command::Compact { .. } | Command::Activate { .. } => plain(),
            Command::Bulk { .. } => compressed(),
            // To set up the compressor takes longer than to apply a small command.
            Command::Write { .. } => {
                Some(plain()).filter(|bytes| bytes.len() < LARGE_VALUE_BYTES).unwrap_or_else(compressed)
            }
        }
    }

    /// Decodes a command from the raft log.
    pub fn decode(bytes: &[u8]) -> Result<Command, String> {
        Command::decode_within::<{ codec::DECODED_BYTES_MAX }>(bytes)
    }

    /// Decodes a command that has at most `LIMIT` bytes after decompression.
    pub(crate) fn decode_within<const LIMIT: usize>(bytes: &[u8]) -> Result<Command, String> {
        match codec::is_kind(codec::Kind::CompressedCommand, bytes) {
            true => codec::decode_compressed::<_, LIMIT>(codec::Kind::CompressedCommand, bytes),
            false => codec::decode(codec::Kind::Command, bytes),
        }
    }
}
