//! Handles one `Ready`: the batch of messages, new entries and committed entries that raft-rs hands to its caller. Only this order is safe:
//!
//! ```text
//!  1 send             messages that need no entry on this member's disk, such as a leader's appends
//!  2 apply durable    commands that are on disk already, so that their callers do not wait for step 4
//!  3 restore          a snapshot replaces the state, and then the log begins after it
//!  4 append, fsync    entries and hard state, with one fdatasync
//!  5 send persisted   votes and acknowledgements, which promise that step 4 is durable
//!  6 advance append   tells raft what is durable, and returns what is committed by that
//!  7 apply the rest   in order; the caller of each command is answered after it
//!  8 advance apply    tells raft which entries are applied
//! ```
//!
//! * Swap 4 and 5 and a member that lost its vote in a power cut votes twice.
//! * Swap 4 and 7 and a client gets an answer that is on no disk.
//! * Swap 7 and 8 and a joint configuration never ends.

use raft::eraftpb::{Entry, EntryType, Message, MessageType};
use raft::{INVALID_ID, Ready};

use crate::error::WalError;
use crate::message::{Outgoing, Payload, ProposalId};
use crate::panics::stop_member;
use crate::raft_core::leader_check::LeaderCheck;
use crate::raft_core::{RaftCore, relayed_contact::RelayedContact, snapshots};
use crate::raft_node::append_merge;
use crate::state_machine::StateMachine;

impl<M: StateMachine> RaftCore<M> {
    /// Runs the eight steps of the file's header.
    pub(super) fn handle_ready(&mut self) -> Result<(), WalError> {
        let mut ready = self.node.ready();
        self.send_messages(ready.take_messages());

        let mut committed = ready.take_committed_entries();
        let mut applied = self.apply_durable(&ready, &mut committed)?;

        let restored = self.restore(&ready)?;
        self.append(&ready)?;
        self.send_messages(ready.take_persisted_messages());
        for read in ready.take_read_states() {
            if let Some(loss) = self.reads.confirmed(&read.request_ctx, read.index) {
                self.stop_diverged(loss);
            }
        }

        let mut light = self.node.advance_append(ready);
        if let Some(commit) = light.commit_index() {
            self.node.log_mut().set_commit(commit);
        }
        self.send_messages(light.take_messages());

        committed.append(&mut light.take_committed_entries());
        self.apply(&committed)?;
        applied |= !committed.is_empty();

        // Also after a restore without new entries. Otherwise raft looks for entries that the snapshot replaced.
        if restored || applied {
            self.node.advance_apply(self.machine.applied_index());
        }
        self.update_leader();
        Ok(())
    }

    /// Applies the commands at the front of the committed entries, and removes them from the list. Returns whether
    /// there were any. They are durable, because raft returns no committed entry before that.
    ///
    /// A restore must come first, because it replaces the state. A conf change must wait, because raft accepts it
    /// only at the end of a Ready.
    fn apply_durable(&mut self, ready: &Ready, committed: &mut Vec<Entry>) -> Result<bool, WalError> {
        let has_snapshot = ready.snapshot().get_metadata().index != 0;
        if has_snapshot {
            return Ok(false);
        }
        let commands = committed.iter().take_while(|entry| is_command(entry)).count();
        let rest = committed.split_off(commands);
        let durable = std::mem::replace(committed, rest);
        self.apply(&durable)?;
        self.reads.applied(self.machine.applied_index());
        Ok(!durable.is_empty())
    }

    fn send_messages(&mut self, messages: Vec<Message>) {
        if messages.is_empty() {
            return;
        }
        let merged = append_merge::merge(messages);
        let outgoing = merged.into_iter().filter_map(|message| self.outgoing(message)).collect();
        (self.send)(outgoing);
    }

    /// Prepares a message of raft for the transport, and attaches the state to a snapshot message. `None` if the message is not sent.
    fn outgoing(&mut self, message: Message) -> Option<Outgoing> {
        let message = self.without_false_promise(message)?;
        if self.idle_heartbeats.skips(&message, self.node.log().last()) {
            return None;
        }

        let to = message.to;
        if to == INVALID_ID {
            // A response to the source of this replica, which needs none.
            return None;
        }
        if message.get_msg_type() != MessageType::MsgSnapshot {
            return Some(Outgoing { to, payload: Payload::Message(message) });
        }
        let Some(state) = self.snapshots.send(to, message.get_snapshot().get_metadata().index) else {
            // The offer has ended in the meantime. Raft then requests a new snapshot.
            self.node.snapshot_sent(to, false);
            return None;
        };
        Some(Outgoing { to, payload: Payload::Snapshot { message, state } })
    }

    /// Replaces the state by a received snapshot, and returns whether `ready` had one. This takes three durable steps. A crash between two
    /// of them leaves the old state and log, or the new ones.
    fn restore(&mut self, ready: &Ready) -> Result<bool, WalError> {
        let metadata = ready.snapshot().get_metadata();
        if metadata.index == 0 {
            return Ok(false);
        }

        // Raft receives a snapshot message only together with its file.
        let Some((metadata, file)) = self.snapshots.take_received(metadata.index, metadata.term) else {
            stop_member(format!("the snapshot of entry {} has no file", metadata.index))
        };

        self.node.log_mut().record_restore(&metadata)?;
        self.machine.restore(&file);
        snapshots::remove(&file);
        let applied = self.machine.applied_index();
        if applied != metadata.index {
            stop_member(format!("the snapshot of entry {} has the state of entry {applied}", metadata.index));
        }

        self.node.log_mut().begin_after(&metadata)?;
        self.divergence.reset();
        self.members_changed();
        if !self.node.is_in_group() {
            // The source waits for this before it sends the entries after the snapshot.
            self.report_status();
        }
        Ok(true)
    }

    /// Writes the new entries and the hard state to the log.
    fn append(&mut self, ready: &Ready) -> Result<(), WalError> {
        match ready.hs() {
            Some(hard_state) if self.can_defer(ready.entries()) => {
                self.node.log_mut().append_deferred(ready.entries(), hard_state)
            }
            hard_state if ready.must_sync() => self.node.log_mut().append(ready.entries(), hard_state),
            // Only the commit index has changed. It is written with the next entries.
            Some(hard_state) => {
                self.node.log_mut().set_commit(hard_state.commit);
                Ok(())
            }
            None => Ok(()),
        }
    }

    /// Whether the write of these entries may be delayed (see `log::deferred`). Only a replica does this, and only for short-lived
    /// commands: after a power cut, it fetches them again.
    fn can_defer(&self, entries: &[Entry]) -> bool {
        let is_short_lived = |entry: &Entry| is_command(entry) && self.machine.is_short_lived(&entry.data);

        self.node.follows_only_source() && !entries.is_empty() && entries.iter().all(is_short_lived)
    }

    /// Applies committed entries: successive commands in one transaction, and each conf change alone.
    fn apply(&mut self, committed: &[Entry]) -> Result<(), WalError> {
        let bytes = committed.iter().map(|entry| entry.data.len() as u64).sum();
        self.checkpoints.applied(committed.len() as u64, bytes);
        for run in committed.chunk_by(|one, next| is_command(one) && is_command(next)) {
            match run {
                [change] if !is_command(change) => {
                    let applied = self.node.apply_conf_change(change)?;
                    self.membership.change_applied(&change.context, applied);
                    self.members_changed();
                    // An empty command advances the applied index of the state past this entry.
                    self.machine.apply(&[(change.index, b"")]);
                }
                commands => self.apply_commands(commands),
            }
        }
        Ok(())
    }

    fn apply_commands(&mut self, commands: &[Entry]) {
        let batch: Vec<(u64, &[u8])> = commands.iter().map(|entry| (entry.index, &entry.data[..])).collect();
        let outcomes = self.machine.apply(&batch);
        // Otherwise callers would get the outcomes of other commands.
        assert_eq!(outcomes.len(), commands.len(), "one outcome for each entry");
        for (entry, outcome) in commands.iter().zip(outcomes) {
            if let Some(id) = ProposalId::from_bytes(&entry.context) {
                self.proposals.answer(id, Ok(outcome));
            }
        }
    }

    /// Reacts to a change of the leader: commands that went to the old leader may be lost, and open reads are sent to the new one.
    pub(super) fn update_leader(&mut self) {
        let leader = self.node.leader();
        if !self.node.is_in_group() {
            self.relayed_contact = leader.map(RelayedContact::new);
        }

        if self.membership.set_leader(leader) {
            self.proposals.leader_changed(leader);
            self.leader_check = LeaderCheck::Due;
            if leader.is_some()
                && let Some(context) = self.reads.leader_changed()
            {
                self.node.read_index(context);
            }
        }
    }
}

fn is_command(entry: &Entry) -> bool {
    entry.get_entry_type() == EntryType::EntryNormal
}
