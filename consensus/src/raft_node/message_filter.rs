//! Rejects messages on which raft 0.7 would panic, or which it would accept although this member's own log
//! contradicts them.
//!
//! The messages here are valid in another situation, and a slow network can deliver some of them too late. Messages that
//! are never valid do not arrive here: the transport closes their connection (`transport::wire::validate`).

use raft::{
    INVALID_ID, Raft, StateRole, Storage,
    eraftpb::{Message, MessageType},
};

/// The largest accepted distance between the term of a message and this member's term: one election per second for a
/// century. Without this limit one message could set the term so high that no term is left for the next election.
const TERMS_AHEAD_MAX: u64 = 1 << 32;

/// Why a message must not reach raft.
#[derive(Debug, PartialEq, Eq)]
pub(crate) enum FilterReason {
    /// It is ignored for this reason.
    Ignored(&'static str),
    /// It proves that this member has lost entries that it acknowledged.
    ProvesLoss(String),
}

/// Checks a message against the current state of raft. Returns `None` if raft can receive it.
pub(crate) fn reject<S: Storage>(raft: &Raft<S>, message: &Message) -> Option<FilterReason> {
    let (log, last) = (&raft.raft_log, raft.raft_log.last_index());
    if message.term > raft.term.saturating_add(TERMS_AHEAD_MAX) {
        return Some(FilterReason::Ignored("its term is impossibly far ahead"));
    }
    if message.term != 0 && message.term < raft.term {
        // Raft ignores messages of earlier terms, or answers with the current term.
        return None;
    }
    let reason = match message.msg_type {
        MessageType::MsgAppend | MessageType::MsgHeartbeat | MessageType::MsgSnapshot
            if contradicts_leader(raft, message) =>
        {
            "another member leads this term"
        }
        // A leader sends no higher commit index than this member acknowledged. Raft would panic.
        MessageType::MsgHeartbeat if message.commit > last => {
            return Some(FilterReason::ProvesLoss(format!(
                "it acknowledged entry {} to its leader, but its log ends at {last}",
                message.commit
            )));
        }
        // Raft reads term 0 where it has no entry, so it would accept entries after a gap.
        MessageType::MsgAppend if message.log_term == 0 && message.index > last => {
            "it follows entries that this member does not have"
        }
        // The sender has committed entries that this leader has lost. Raft would count it as having all later ones.
        MessageType::MsgAppendResponse if !message.reject && message.index > last => {
            "it acknowledges entries that this member does not have"
        }
        // Raft would forward it, but the leader accepts no messages in the name of other members. The sender repeats it.
        MessageType::MsgReadIndex if raft.state != StateRole::Leader => "this member does not lead",
        // Raft requires that the whole log of a new leader is durable.
        MessageType::MsgTimeoutNow
        | MessageType::MsgRequestVoteResponse
        | MessageType::MsgRequestPreVoteResponse
            if log.persisted != last =>
        {
            "the log must be durable before an election"
        }
        _ => return None,
    };
    Some(FilterReason::Ignored(reason))
}

/// Checks whether an append contradicts an entry that this member has committed, and describes the first such entry. Every later leader has
/// all committed entries, so the sender has returned with an older copy of its data. Raft would ignore the difference, or panic.
pub(crate) fn conflict_with_committed<S: Storage>(raft: &Raft<S>, message: &Message) -> Option<String> {
    if message.msg_type != MessageType::MsgAppend || message.term < raft.term {
        return None;
    }

    let log = &raft.raft_log;
    let entries = message.entries.iter().map(|entry| (entry.index, entry.term));
    // The index and the term of the entry that precedes the append, and then those of its own entries.
    let positions = [(message.index, message.log_term)].into_iter().chain(entries);
    positions.take_while(|(index, _)| *index <= log.committed).find_map(|(index, term)| {
        // The term of a compacted entry is not known, which raft reports as 0.
        let own = log.term(index).ok()?;
        let is_conflict = own != 0 && term != 0 && own != term;
        is_conflict.then(|| {
            format!("it has committed entry {index} in term {own}, but its leader has one of term {term}")
        })
    })
}

/// Whether the message comes from a second leader of the current term, which Raft rules out. A replica also receives entries while no
/// leader is known, which is no contradiction.
///
/// The check ends when the known leader has been silent for long. After a revert of their disks, the voters can elect a second leader for a
/// term. A learner starts no election, so it would otherwise never forget the first.
fn contradicts_leader<S: Storage>(raft: &Raft<S>, message: &Message) -> bool {
    let is_known = raft.leader_id != INVALID_ID && message.from != INVALID_ID;
    let is_silent = raft.election_elapsed > 2 * raft.election_timeout();
    message.term == raft.term && is_known && !is_silent && raft.leader_id != message.from
}
