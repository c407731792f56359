//! Saves the traffic of an idle cluster, nearly all of which is heartbeats: the leader leaves out most heartbeats to a follower that has
//! the whole log.
//!
//! A failover takes no longer, because the election timeout counts from the last message. Two kinds of heartbeats are always sent. One goes
//! to a follower that lags, whose response makes raft repeat lost entries. The other has the context of a read, which the response
//! confirms.

use std::collections::BTreeMap;

use raft::eraftpb::{Message, MessageType};

/// An idle follower gets at least one of this many heartbeats.
const PERIOD_MAX: u32 = 3;

/// It also gets at least this many heartbeats within the shortest election timeout.
const HEARTBEATS_PER_TIMEOUT: u32 = 3;

/// The heartbeats that each follower has got last.
pub(super) struct IdleHeartbeats {
    /// One of this many heartbeats is sent.
    period: u32,
    /// The term and the commit index in the last heartbeat to each follower, and how many were left out since.
    sent: BTreeMap<u64, ((u64, u64), u32)>,
}

impl IdleHeartbeats {
    pub(super) fn new(election_ticks: u32) -> IdleHeartbeats {
        IdleHeartbeats {
            period: PERIOD_MAX.min(election_ticks / HEARTBEATS_PER_TIMEOUT),
            sent: BTreeMap::new(),
        }
    }

    /// Whether the message is a heartbeat that can be left out. `last` is the last entry in the log of the leader.
    pub(super) fn skips(&mut self, message: &Message, last: u64) -> bool {
        if message.msg_type != MessageType::MsgHeartbeat || !message.context.is_empty() {
            return false;
        }

        // The commit index in a heartbeat is never beyond the entries that the follower has acknowledged.
        let content = (message.term, message.commit);
        let (earlier, skipped) = self.sent.entry(message.to).or_default();
        let skips = *earlier == content && message.commit == last && *skipped + 1 < self.period;

        *earlier = content;
        *skipped = if skips { *skipped + 1 } else { 0 };
        skips
    }

    /// Forgets the followers, after the members have changed.
    pub(super) fn clear(&mut self) {
        self.sent.clear();
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// One character for each of six ticks: `x` if the heartbeat is sent.
    fn sent(election_ticks: u32, commit: u64, context: &'static [u8]) -> String {
        let mut heartbeats = IdleHeartbeats::new(election_ticks);
        let msg_type = MessageType::MsgHeartbeat;
        let message =
            Message { msg_type, to: 2, term: 1, commit, context: context.into(), ..Message::default() };

        (0..6).map(|_| if heartbeats.skips(&message, 7) { '.' } else { 'x' }).collect()
    }

    #[test]
    fn only_an_idle_follower_gets_fewer_heartbeats() {
        assert_eq!(sent(10, 7, b""), "x..x..");
        assert_eq!(sent(10, 6, b""), "xxxxxx", "the follower lags");
        assert_eq!(sent(10, 7, b"read"), "xxxxxx");
        assert_eq!(sent(5, 7, b""), "xxxxxx", "the election timeout leaves no room");
    }
}
