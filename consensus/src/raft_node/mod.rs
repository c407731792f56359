//! raft-rs's `RawNode` with this crate's log.
//!
//! Raft 0.7 leaves some work to its caller, which is done here:
//!
//! * A single voter starts an election at once.
//! * A follower never proposes. Raft would forward the command silently, and could lose it silently.
//! * A leader that was removed from the cluster steps down.
//! * A new leader ends a joint configuration that its predecessor began.
//! * Raft refuses a snapshot whose configuration does not include this node. A replica is in no configuration, so it adds
//!   itself to the one that raft sees.
//!
//! [`message_filter`] rejects messages on which raft would panic, and [`append_merge`] merges appends before they are sent.
//!
//! A *replica* is a node outside of the raft group. Its *source* is the member that sends it the committed entries, in messages that name
//! no sender.

pub(crate) mod append_merge;
pub(crate) mod logger;
mod message_filter;

use std::path::PathBuf;

use protobuf::Message as _;
use raft::eraftpb::{ConfChangeType, ConfChangeV2, Entry, Message, MessageType};
use raft::{INVALID_ID, LightReady, Progress, ProgressState, RawNode, Ready, SnapshotStatus, StateRole};

use crate::config::Config;
use crate::error::{ProposeError, StartError, WalError};
use crate::log::{Log, has_member};
use crate::message::{LeaderTerm, ProposalId, Refusal};
use crate::raft_node::message_filter::FilterReason;
use crate::status::Status;

/// The effect of a committed change of the members.
pub(crate) struct AppliedChange {
    /// Learners that an operator demoted. Only an operator promotes them again.
    pub(crate) demoted: Vec<u64>,
    /// Why the change had no effect, if it had none.
    pub(crate) rejected: Option<String>,
}

impl AppliedChange {
    /// Marks a change as a demotion by an operator. Stored in the log.
    pub(crate) const DEMOTED: &[u8] = b"held";
}

/// The member that a replica follows, and the leader that this member reports.
struct Source {
    id: u64,
    leader: Option<LeaderTerm>,
}

/// The raft state machine of one member.
pub(crate) struct RaftNode {
    raw: RawNode<Log>,
    config: Config,
    /// Only a replica uses it.
    source: Option<Source>,
    /// The leader does not accept this node as a member of the raft group. The node has not applied the change yet that
    /// removed it, because raft sends nothing more to a removed member. So it continues as a replica.
    left_group: bool,
    /// Determines the election timeouts, so that a test can repeat a run.
    seed: u64,
    /// See [`Status::lost_file`].
    pub(crate) lost_file: Option<PathBuf>,
}

impl RaftNode {
    /// Starts raft with this log, for a state machine that has applied the entries up to `applied`.
    pub(crate) fn start(
        config: &Config,
        mut log: Log,
        applied: u64,
        seed: u64,
    ) -> Result<RaftNode, StartError> {
        log.check_against(applied)?;
        let raw = RawNode::new(&config.to_raft(applied), log, &logger::logger())
            .map_err(|error| StartError::Raft(error.to_string()))?;
        let mut node =
            RaftNode { raw, config: config.clone(), source: None, left_group: false, seed, lost_file: None };
        node.set_election_timeout();
        Ok(node)
    }

    /// Starts an election if this member is the only voter. Without this it would wait for 11 to 19 ticks.
    pub(crate) fn campaign_if_single_voter(&mut self) {
        let conf = self.raw.raft.prs().conf().to_conf_state();
        if conf.voters == [self.config.node_id] && conf.voters_outgoing.is_empty() {
            self.campaign();
        }
    }

    /// Starts an election.
    pub(crate) fn campaign(&mut self) {
        // An error means that this member cannot be elected.
        let _ = self.raw.campaign();
        self.set_election_timeout();
    }

    /// Counts one tick of raft's clock.
    pub(crate) fn tick(&mut self) {
        self.raw.tick();
        self.set_election_timeout();
        // Raft ends a joint configuration only on the leader that began it, so after a change of the leader it would last
        // for ever.
        if self.is_joint() && !self.raw.raft.has_pending_conf() {
            // This is refused on a follower, and during a transfer of the leadership. Then the next tick repeats it.
            let _ = self.propose_conf_change(Vec::new(), &ConfChangeV2::default());
        }
    }

    /// Handles a message from another member. The file of a snapshot must have been received. If the message proves that
    /// this member or its leader has lost entries, returns a description of the loss.
    pub(crate) fn step(&mut self, mut message: Message) -> Option<String> {
        let is_from_source = message.from == INVALID_ID;
        if is_from_source && self.is_in_group() {
            // This node has left the role of a replica, so the leader itself sends the entries.
            return None;
        }
        if is_from_source {
            // The message contains only committed entries, which are valid in every later term.
            message.term = message.term.max(self.term());
        }

        if let Some(conflict) = message_filter::conflict_with_committed(&self.raw.raft, &message) {
            return Some(conflict);
        }
        if is_from_source {
            self.remove_committed(&mut message);
        }
        match message_filter::reject(&self.raw.raft, &message) {
            Some(FilterReason::ProvesLoss(loss)) => return Some(loss),
            Some(FilterReason::Ignored(reason)) => {
                tracing::debug!(from = message.from, kind = ?message.get_msg_type(), reason, "ignored a message");
                return None;
            }
            None => {}
        }

        // Raft refuses a snapshot whose configuration lacks this node, so a replica adds itself.
        if message.get_msg_type() == MessageType::MsgSnapshot && !self.is_in_group() {
            let conf = message.mut_snapshot().mut_metadata().mut_conf_state();
            if !has_member(conf, self.config.node_id) {
                conf.mut_learners().push(self.config.node_id);
            }
        }

        if let Err(error) = self.raw.step(message) {
            tracing::debug!(%error, "raft refused a message");
        }
        if self.raw.raft.leader_id != INVALID_ID {
            self.left_group = false;
        }
        self.set_election_timeout();
        None
    }

    /// Removes the entries that are already committed here from an append of the source. Raft would ignore such a message as a whole, and
    /// expects the sender to learn the commit index from the response. But the source reads no responses.
    fn remove_committed(&self, message: &mut Message) {
        let log = &self.raw.raft.raft_log;
        if message.get_msg_type() == MessageType::MsgAppend && message.index < log.committed {
            let entries = message.take_entries().into_iter();
            message.entries = entries.filter(|entry| entry.index > log.committed).collect();
            message.index = log.committed;
            message.log_term = log.term(log.committed).unwrap_or_default();
        }
    }

    /// Proposes a command. Only a leader can do this.
    pub(crate) fn propose(&mut self, id: ProposalId, command: Vec<u8>) -> Result<(), Refusal> {
        self.may_append()?;
        // Raft refuses a proposal during a transfer of the leadership, or if too many bytes are uncommitted.
        self.raw.propose(id.to_bytes().to_vec(), command).map_err(|_| Refusal::Busy)
    }

    /// Proposes a change of the members. Only a leader can do this.
    pub(crate) fn propose_conf_change(
        &mut self,
        context: Vec<u8>,
        change: &ConfChangeV2,
    ) -> Result<(), Refusal> {
        self.may_append()?;
        self.raw.propose_conf_change(context, change.clone()).map_err(|_| Refusal::Busy)
    }

    /// Only a leader that has all of its files adds entries to the log.
    pub(crate) fn may_append(&self) -> Result<(), Refusal> {
        if !self.is_leader() {
            return Err(Refusal::NoLeader);
        }
        if self.lost_file.is_some() {
            return Err(Refusal::Invalid(ProposeError::FilesLost.to_string()));
        }
        Ok(())
    }

    /// Requests the index of a linearizable read. Raft may drop the request silently, so the caller must repeat it.
    pub(crate) fn read_index(&mut self, context: ProposalId) {
        let context = context.to_bytes().to_vec();
        if self.is_in_group() {
            self.raw.read_index(context);
        } else if let Some(source) = self.source() {
            let read = Entry { data: context.into(), ..Entry::default() };
            self.raw.raft.msgs.push(Message {
                msg_type: MessageType::MsgReadIndex,
                from: self.config.node_id,
                to: source,
                entries: vec![read].into(),
                ..Message::default()
            });
        }
    }

    /// Whether raft has work: entries to write or apply, or messages to send.
    pub(crate) fn has_ready(&self) -> bool {
        self.raw.has_ready()
    }

    /// Returns raft's work. It must be done in the order of `raft_core/ready.rs`.
    pub(crate) fn ready(&mut self) -> Ready {
        self.raw.ready()
    }

    /// Tells raft that the entries and the hard state of a Ready are durable. Returns what is committed by that.
    pub(crate) fn advance_append(&mut self, ready: Ready) -> LightReady {
        self.raw.advance_append(ready)
    }

    /// Tells raft which entries are applied. Conf changes among them must be in force already, because raft ends a
    /// joint configuration only in this call.
    pub(crate) fn advance_apply(&mut self, applied: u64) {
        self.raw.advance_apply_to(applied);
        if self.is_leader() && self.is_joint() {
            // Raft has appended the entry that ends it, but would send it only with the next heartbeat.
            self.raw.raft.bcast_append();
        }
    }

    /// Applies a committed change of the members, and makes it durable before the state machine passes its entry.
    pub(crate) fn apply_conf_change(&mut self, entry: &Entry) -> Result<AppliedChange, WalError> {
        let change = ConfChangeV2::parse_from_bytes(&entry.data).map_err(raft::Error::from);
        let demoted = change.as_ref().map(demoted).unwrap_or_default();
        let mut applied = AppliedChange { demoted, rejected: None };
        if entry.index <= self.log().conf_index() {
            // It is in force already and is replayed after a restart. Raft would refuse to begin a joint
            // configuration twice.
            return Ok(applied);
        }
        if self.is_leader() {
            // A removed member must receive the information that this entry is committed. After the change raft sends it
            // nothing.
            self.raw.raft.bcast_append();
        }

        let own_id = self.config.node_id;
        let is_added = change.as_ref().is_ok_and(|change| adds(change, own_id));
        let stays_replica = !has_member(self.log().conf_state(), own_id) && !is_added;
        match change.and_then(|change| self.raw.apply_conf_change(&change)) {
            Ok(mut conf_state) => {
                if stays_replica {
                    // `step` has added this replica to raft's configuration with the last snapshot. It must not be stored as a learner.
                    conf_state.mut_learners().retain(|id| *id != own_id);
                }
                self.log_mut().set_conf_state(entry.index, conf_state)?;
            }
            // All members refuse it for the same reason, so they still agree.
            Err(error) => {
                tracing::warn!(index = entry.index, %error, "a committed change of the members has no effect");
                applied.rejected = Some(error.to_string());
            }
        }
        if self.is_leader() && !self.raw.raft.promotable() {
            // Raft 0.7 would continue as the leader, and its heartbeats would prevent every election.
            self.forget_leader();
        }
        Ok(applied)
    }

    /// Transfers the leadership. Raft aborts the transfer if the new leader does not catch up within an election timeout.
    pub(crate) fn transfer(&mut self, to: u64) {
        self.raw.transfer_leader(to);
    }

    /// Whether a transfer of the leadership is in progress. The leader accepts no commands then.
    pub(crate) fn is_transferring(&self) -> bool {
        self.raw.raft.lead_transferee.is_some()
    }

    /// Whether a change of the members is in progress: not applied yet, or in a joint configuration.
    pub(crate) fn is_changing(&self) -> bool {
        self.raw.raft.has_pending_conf() || self.is_joint()
    }

    /// Tells raft how the transfer of a snapshot ended. Until then the leader sends nothing else to that member.
    pub(crate) fn snapshot_sent(&mut self, member: u64, ok: bool) {
        let status = if ok { SnapshotStatus::Finish } else { SnapshotStatus::Failure };
        self.raw.report_snapshot(member, status);
    }

    /// Tells raft that messages to a member were lost.
    pub(crate) fn unreachable(&mut self, member: u64) {
        self.raw.report_unreachable(member);
    }

    /// Sets the member that this replica follows, or `None` if the connection to it has ended.
    pub(crate) fn set_source(&mut self, id: Option<u64>) {
        self.source = id.map(|id| Source { id, leader: None });
        if !self.is_in_group() {
            self.forget_leader();
        }
    }

    /// The member that this replica follows.
    pub(crate) fn source(&self) -> Option<u64> {
        let source = self.source.as_ref()?;
        if self.is_in_group() { None } else { Some(source.id) }
    }

    /// The source reports the leader that it knows. If that is this node, which has left the group since, the source does not
    /// know the current one.
    pub(crate) fn set_source_leader(&mut self, from: u64, leader: Option<LeaderTerm>) {
        let own_id = self.config.node_id;
        if let Some(source) = self.source.as_mut().filter(|source| source.id == from) {
            source.leader = leader.filter(|leader| leader.id != own_id);
        }
    }

    /// The member that receives what this one sends to the leader: on a replica its source, otherwise the leader.
    pub(crate) fn next_hop(&self, leader: u64) -> u64 {
        self.source().unwrap_or(leader)
    }

    /// The current leader, if this member knows it. A replica reaches it only through its source.
    pub(crate) fn leader(&self) -> Option<LeaderTerm> {
        if !self.is_in_group() {
            return self.source.as_ref().and_then(|source| source.leader);
        }
        let raft = &self.raw.raft;
        (raft.leader_id != INVALID_ID).then_some(LeaderTerm { id: raft.leader_id, term: raft.term })
    }

    pub(crate) fn is_leader(&self) -> bool {
        self.role() == StateRole::Leader
    }

    pub(crate) fn role(&self) -> StateRole {
        self.raw.raft.state
    }

    pub(crate) fn log(&self) -> &Log {
        self.raw.store()
    }

    pub(crate) fn log_mut(&mut self) -> &mut Log {
        self.raw.mut_store()
    }

    /// The status of this member, without its peers. `applied` is the last entry in the state machine.
    pub(crate) fn status(&self, applied: u64) -> Status {
        let conf = self.log().conf_state().clone();
        let sorted = |mut ids: Vec<u64>| {
            ids.sort_unstable();
            ids
        };
        Status {
            node_id: self.config.node_id,
            term: self.term(),
            leader: self.leader().map(|leader| leader.id),
            commit: self.commit(),
            applied,
            first: self.log().first(),
            last: self.log().last(),
            last_term: self.log().last_term(),
            removed: self.config.removed,
            lost_file: self.lost_file.clone(),
            is_replica: !self.is_in_group(),
            source: self.source(),
            knows_members: self.knows_members(),
            voters: sorted(conf.voters),
            outgoing_voters: sorted(conf.voters_outgoing),
            learners: sorted(conf.learners),
            ..Status::default()
        }
    }

    /// Whether this node is a voter or a learner. All other nodes are replicas.
    pub(crate) fn is_in_group(&self) -> bool {
        !self.left_group && has_member(self.log().conf_state(), self.config.node_id)
    }

    /// Whether this is a replica to which no leader sends entries. A leader does so before the node learns that it has entered the group.
    pub(crate) fn follows_only_source(&self) -> bool {
        !self.is_in_group() && self.raw.raft.leader_id == INVALID_ID
    }

    /// Whether this is a leader that has applied all earlier changes of the members. That is certain when it has applied an
    /// entry of its own term.
    fn knows_members(&self) -> bool {
        let log = &self.raw.raft.raft_log;
        self.is_leader() && log.term(log.applied) == Ok(self.term())
    }

    /// The leader does not accept this node as a member of the raft group.
    pub(crate) fn set_left_group(&mut self) {
        self.left_group = true;
        self.forget_leader();
    }

    /// The leader is not reachable any more.
    pub(crate) fn forget_leader(&mut self) {
        let term = self.term();
        self.raw.raft.become_follower(term, INVALID_ID);
    }

    pub(crate) fn term(&self) -> u64 {
        self.raw.raft.term
    }

    pub(crate) fn commit(&self) -> u64 {
        self.raw.raft.raft_log.committed
    }

    /// The last entry of a member to which this leader replicates normally. `None` while the leader still probes the
    /// member's log or sends a snapshot. A probed member that has all entries counts as well, because the probe ends
    /// only with the next entry, and an idle cluster has none.
    pub(crate) fn replicated_to(&self, member: u64) -> Option<u64> {
        let progress = self.progress(member)?;
        let is_replicating = match progress.state {
            ProgressState::Replicate => true,
            ProgressState::Probe => progress.matched >= self.log().last(),
            ProgressState::Snapshot => false,
        };
        is_replicating.then_some(progress.matched)
    }

    /// The index of the snapshot that this leader is sending to a member.
    pub(crate) fn snapshot_to(&self, member: u64) -> Option<u64> {
        let progress = self.progress(member)?;
        (progress.state == ProgressState::Snapshot).then_some(progress.pending_snapshot)
    }

    /// The last entry that a member is known to have. Only a leader knows this.
    pub(crate) fn matched(&self, member: u64) -> Option<u64> {
        self.progress(member).map(|progress| progress.matched)
    }

    fn progress(&self, member: u64) -> Option<&Progress> {
        if self.is_leader() { self.raw.raft.prs().get(member) } else { None }
    }

    /// Whether a joint configuration is in force, in which two sets of voters must agree.
    pub(crate) fn is_joint(&self) -> bool {
        !self.raw.raft.prs().conf().to_conf_state().voters_outgoing.is_empty()
    }

    /// Sets the election timeout to a value between one and two times the configured one, as raft does. Raft takes it
    /// from the thread's random numbers whenever its role or term changes. Here it depends only on the seed, the
    /// member and the term.
    fn set_election_timeout(&mut self) {
        let random = mix(self.seed ^ mix(self.config.node_id) ^ mix(self.term()).rotate_left(32));
        let ticks = u64::from(self.config.election_ticks);
        self.raw.raft.set_randomized_election_timeout((ticks + random % ticks) as usize);
    }
}

/// The members that an operator demoted with this change.
fn demoted(change: &ConfChangeV2) -> Vec<u64> {
    if change.context[..] != *AppliedChange::DEMOTED {
        return Vec::new();
    }
    change.changes.iter().map(|change| change.node_id).collect()
}

/// Whether a change makes this node a voter or a learner.
fn adds(change: &ConfChangeV2, id: u64) -> bool {
    change
        .changes
        .iter()
        .any(|single| single.node_id == id && single.get_change_type() != ConfChangeType::RemoveNode)
}

/// The hash function of SplitMix64. A small difference of the input changes about half of all bits.
fn mix(value: u64) -> u64 {
    let value = value.wrapping_add(0x9e37_79b9_7f4a_7c15);
    let value = (value ^ (value >> 30)).wrapping_mul(0xbf58_476d_1ce4_e5b9);
    let value = (value ^ (value >> 27)).wrapping_mul(0x94d0_49bb_1331_11eb);
    value ^ (value >> 31)
}
