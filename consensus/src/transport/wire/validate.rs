//! Checks of received raft messages that do not need the receiver's log.
//!
//! Raft 0.7 trusts its peers. A message with an index that overflows, with an empty list, or without a term can make it
//! panic or lose its own term. The other checks are in `raft_node::message_filter`.

use raft::eraftpb::{ConfState, Message, MessageType, Snapshot};

/// The largest index or term. No cluster reaches it, and below it no addition in raft overflows.
pub(crate) const NUMBER_MAX: u64 = u64::MAX / 2;

/// Upper limit for the context of a read or a campaign. Members send at most 24 bytes. The leader stores the context until the read is
/// answered, and sends it to every member.
pub(crate) const CONTEXT_BYTES_MAX: usize = 64;

/// Upper limit for the members in one configuration, or in one change of it.
pub(crate) const MEMBERS_MAX: usize = 4_096;

/// Why a raft message is not accepted.
#[derive(Debug, PartialEq, Eq, thiserror::Error)]
pub(crate) enum MessageError {
    #[error("raft message of kind {0}, which members do not send on this connection")]
    Kind(i32),
    #[error("entry {index} of term {term} does not follow the previous entry")]
    Order { index: u64, term: u64 },
    #[error("{0} entries in a message that has none")]
    Entries(usize),
    #[error("invalid change of the members")]
    Change,
    #[error("configuration with {0} members, the limit is {MEMBERS_MAX}")]
    Members(usize),
    #[error("snapshot without metadata, with a later term than the message, or with too much data")]
    Snapshot,
    #[error("message with term {0}, which this kind never has")]
    Term(u64),
    #[error("index or term {0} is too large")]
    Number(u64),
    #[error("context of {0} bytes, the limit is {CONTEXT_BYTES_MAX}")]
    Context(usize),
    #[error("message with a priority or a request for a snapshot, which members do not use")]
    UnusedField,
    #[error("read with {0} contexts instead of one")]
    ReadContexts(usize),
    #[error("snapshot with an invalid configuration")]
    Configuration,
}

/// Checks everything except the snapshot.
pub(crate) fn check(message: &Message) -> Result<(), MessageError> {
    let numbers = [
        message.term,
        message.log_term,
        message.index,
        message.commit,
        message.commit_term,
        message.reject_hint,
    ];
    if let Some(number) = numbers.into_iter().find(|number| *number > NUMBER_MAX) {
        return Err(MessageError::Number(number));
    }

    // Raft takes a message without a term for a local one. Only a read index request has no term, and raft panics
    // when it forwards one that has.
    let has_term = message.term != 0;
    let needs_term = message.msg_type != MessageType::MsgReadIndex;
    if has_term != needs_term {
        return Err(MessageError::Term(message.term));
    }
    if message.context.len() > CONTEXT_BYTES_MAX {
        return Err(MessageError::Context(message.context.len()));
    }

    // Raft panics when it answers a vote request with a negative priority before it has a term.
    if message.priority != 0 || message.deprecated_priority != 0 || message.request_snapshot != 0 {
        return Err(MessageError::UnusedField);
    }
    check_entries(message)
}

/// Checks the entries of a message. Those of an append must follow the index in the message, a read has its context as its only entry, and
/// other messages have none.
fn check_entries(message: &Message) -> Result<(), MessageError> {
    let entries = message.entries.len();
    match message.msg_type {
        MessageType::MsgAppend => {
            let (mut index, mut term) = (message.index, message.log_term.max(1));
            for entry in &message.entries {
                let follows = index.checked_add(1) == Some(entry.index);
                if !follows || entry.term < term || entry.term > message.term {
                    return Err(MessageError::Order { index: entry.index, term: entry.term });
                }
                (index, term) = (entry.index, entry.term);
            }
            Ok(())
        }
        MessageType::MsgReadIndex | MessageType::MsgReadIndexResp => match message.entries.as_ref() {
            [read] if read.data.len() <= CONTEXT_BYTES_MAX => Ok(()),
            [read] => Err(MessageError::Context(read.data.len())),
            _ => Err(MessageError::ReadContexts(entries)),
        },
        _ if entries == 0 => Ok(()),
        _ => Err(MessageError::Entries(entries)),
    }
}

/// Checks the snapshot of a message: its term, and that raft does not panic over its members.
pub(crate) fn check_snapshot(snapshot: &Snapshot, message_term: u64) -> Result<(), MessageError> {
    let metadata = snapshot.get_metadata();
    if metadata.index > NUMBER_MAX {
        return Err(MessageError::Number(metadata.index));
    }
    if metadata.index == 0 || metadata.term == 0 || metadata.term > message_term {
        return Err(MessageError::Snapshot);
    }
    if is_configuration(metadata.get_conf_state()) { Ok(()) } else { Err(MessageError::Configuration) }
}

/// A configuration has a voter, and no member twice or with the id 0. A member is voter or learner, not both, except an
/// outgoing voter that becomes a learner next.
fn is_configuration(conf: &ConfState) -> bool {
    let lists = [&conf.voters, &conf.learners, &conf.voters_outgoing, &conf.learners_next];
    let has_distinct_nonzero_ids = |list: &&Vec<u64>| {
        let mut sorted = (*list).clone();
        sorted.sort_unstable();
        sorted.first() != Some(&0) && sorted.windows(2).all(|pair| pair[0] != pair[1])
    };
    let disjoint = |list: &[u64], other: &[u64]| !list.iter().any(|id| other.contains(id));
    let is_joint = !conf.voters_outgoing.is_empty();
    !conf.voters.is_empty()
        && lists.iter().all(has_distinct_nonzero_ids)
        && disjoint(&conf.learners, &conf.voters)
        && disjoint(&conf.learners, &conf.voters_outgoing)
        && disjoint(&conf.learners_next, &conf.voters)
        && conf.learners_next.iter().all(|id| conf.voters_outgoing.contains(id))
        && (is_joint || !conf.auto_leave)
}
