//! The outcome of a command, for its proposer.
//!
//! It contains the records, so that a client is answered with the state right after its command, and without another
//! read.

use crate::{codec, record::Record, revision::Revision};

/// The outcome of a command.
///
/// Members exchange outcomes, and a variant is encoded by its position. Add new variants at the end, and never remove
/// one.
#[derive(Clone, Debug, PartialEq, Eq, bincode::Encode, bincode::Decode)]
pub enum Outcome {
    /// All compares were true, and `then` was applied.
    Succeeded {
        /// The revision of the store after the command. It is a new one only if the command changed something.
        revision: Revision,
        /// One reply for each operation, in order.
        replies: Vec<Reply>,
    },
    /// A compare was false, and `otherwise` was applied.
    Failed {
        /// The revision of the store after the command. It is a new one only if the command changed something.
        revision: Revision,
        /// One reply for each operation, in order.
        replies: Vec<Reply>,
    },
    /// The command is invalid. Nothing was applied.
    Refused {
        /// What is wrong. Its length counts for the size of the stored outcomes, so a changed text would make members of
        /// different versions drop different outcomes.
        reason: String,
    },
    /// Nothing was applied now. A request with this id was answered before, and the answer is no longer stored.
    AlreadyAnswered,
}

/// The reply to one operation.
#[derive(Clone, Debug, PartialEq, Eq, bincode::Encode, bincode::Decode)]
pub enum Reply {
    /// The record after a put.
    Put {
        /// The new record, or the existing one if nothing changed.
        record: Record,
        /// Whether the operation changed the record. False if it had this value already.
        changed: bool,
    },
    /// The deleted record, if there was one.
    Delete {
        /// The deleted record.
        before: Option<Record>,
    },
    /// The record, if it exists.
    Get {
        /// The record.
        record: Option<Record>,
    },
}

impl Reply {
    /// The record that was written, deleted or read.
    pub fn record_mut(&mut self) -> Option<&mut Record> {
        match self {
            Reply::Put { record, .. } => Some(record),
            Reply::Delete { before: record } | Reply::Get { record } => record.as_mut(),
        }
    }
}

impl Outcome {
    /// Encodes the outcome for the member that proposed the command.
    pub fn encode(&self) -> Vec<u8> {
        codec::encode(codec::Kind::Outcome, self)
    }

    /// Decodes an outcome.
    pub fn decode(bytes: &[u8]) -> Result<Outcome, String> {
        codec::decode(codec::Kind::Outcome, bytes)
    }
}
