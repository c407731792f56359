//! Limits a member whose files are deleted, moved or replaced while it runs. Its next start will lack what it writes, so it must not
//! promise that a vote or an entry is durable:
//!
//! * It does not vote, and starts no election.
//! * It acknowledges only entries that are committed without it. So it follows the cluster, but counts for no write.
//! * As the leader it appends nothing. It steps down if the other voters are a majority.
//!
//! The member keeps running, because its open files may be the only copy of the data. If the files return, it works normally.

use raft::eraftpb::{Message, MessageType};
use raft::majority;

use crate::raft_core::RaftCore;
use crate::state_machine::StateMachine;

impl<M: StateMachine> RaftCore<M> {
    /// Looks for lost files. The driver calls this between the arrival of a write and its processing.
    pub(crate) fn check_files(&mut self) {
        self.node.lost_file = self.node.log().lost_file().or_else(|| self.machine.lost_file());

        let voters = self.node.log().conf_state().voters.len();
        if self.node.lost_file.is_some() && self.node.is_leader() && voters > majority(voters) {
            self.node.forget_leader();
            self.update_leader();
        }
    }

    /// Filters an outgoing message of a member with lost files. Votes and requests for votes are dropped, and an acknowledgement is cut to
    /// the entries that are already committed.
    pub(super) fn without_false_promise(&self, mut message: Message) -> Option<Message> {
        if self.node.lost_file.is_none() {
            return Some(message);
        }

        match message.msg_type {
            MessageType::MsgRequestPreVote
            | MessageType::MsgRequestPreVoteResponse
            | MessageType::MsgRequestVote
            | MessageType::MsgRequestVoteResponse => return None,
            MessageType::MsgAppendResponse if !message.reject => {
                message.index = message.index.min(self.node.commit());
            }
            _ => {}
        }
        Some(message)
    }
}
