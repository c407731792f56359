//! Merges successive `MsgAppend` messages to the same member into one, so that a leader sends fewer messages.
//!
//! Raft 0.7 has an option for this (`batch_append`), but it must stay off. It adds entries to an *empty* append
//! without a check that they follow its index. After a rejected append they do not. The follower then acknowledges
//! entries that it does not have, and the leader commits entries without a majority. The simulation found this
//! (`sim::KNOWN_SEEDS`, seed 22).

use protobuf::Message as _;
use raft::eraftpb::{Message, MessageType};

use crate::config::MESSAGE_BYTES_MAX;

/// Merges the appends. The order of the messages to each member stays the same.
pub(crate) fn merge(messages: Vec<Message>) -> Vec<Message> {
    // Each message is kept with its size in bytes.
    let mut merged: Vec<(Message, u64)> = Vec::with_capacity(messages.len());
    for mut message in messages {
        let bytes = u64::from(message.compute_size());
        // Only the last message to a member can take more entries. Otherwise the order would change.
        match merged.iter_mut().rev().find(|(before, _)| before.to == message.to) {
            Some((before, size)) if *size + bytes <= MESSAGE_BYTES_MAX && follows(before, &message) => {
                // `compute_size` of the merged message each time would take quadratic time.
                *size += bytes;
                before.commit = before.commit.max(message.commit);
                before.mut_entries().extend(message.take_entries());
            }
            _ => merged.push((message, bytes)),
        }
    }
    merged.into_iter().map(|(message, _)| message).collect()
}

/// Whether the entries of `after` follow directly those of `before`.
fn follows(before: &Message, after: &Message) -> bool {
    let appends = [before, after].iter().all(|message| message.get_msg_type() == MessageType::MsgAppend);
    let (index, term) = before
        .get_entries()
        .last()
        .map_or((before.index, before.log_term), |entry| (entry.index, entry.term));
    appends && before.term == after.term && (index, term) == (after.index, after.log_term)
}

#[cfg(test)]
mod tests {
    use raft::eraftpb::Entry;

    use super::*;

    fn append(to: u64, index: u64, entries: &[u64], commit: u64) -> Message {
        let mut message = Message { to, term: 3, index, log_term: 3, commit, ..Message::default() };
        message.set_msg_type(MessageType::MsgAppend);
        let entry = |index: &u64| Entry { index: *index, term: 3, ..Entry::default() };
        message.set_entries(entries.iter().map(entry).collect());
        message
    }

    #[test]
    fn successive_appends_are_merged() {
        let messages = vec![
            append(2, 4, &[5], 3),
            append(3, 4, &[5], 3),
            append(2, 5, &[6, 7], 4),
            append(2, 7, &[], 5),
            append(2, 7, &[8], 5),
        ];
        assert_eq!(merge(messages), [append(2, 4, &[5, 6, 7, 8], 5), append(3, 4, &[5], 3)]);
    }

    #[test]
    fn entries_that_do_not_follow_an_empty_append_are_not_merged() {
        let messages = vec![append(2, 61, &[], 54), append(2, 54, &[55, 56], 54)];
        assert_eq!(merge(messages.clone()), messages);
    }

    #[test]
    fn messages_of_other_terms_or_kinds_and_large_ones_are_not_merged() {
        let mut heartbeat = append(2, 5, &[], 0);
        heartbeat.set_msg_type(MessageType::MsgHeartbeat);
        let mut later = append(2, 5, &[6], 0);
        later.term = 4;
        let mut large = append(2, 5, &[6], 0);
        large.mut_entries()[0].data = vec![0; MESSAGE_BYTES_MAX as usize].into();
        for other in [heartbeat, later, large] {
            let messages = vec![append(2, 4, &[5], 0), other];
            assert_eq!(merge(messages.clone()), messages);
        }
    }
}
