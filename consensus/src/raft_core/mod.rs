//! One member without its thread: raft, the state machine, and the callers that wait for answers.
//!
//! The driver passes inputs and ticks to it and then calls [`RaftCore::process_ready`]; tests do the same. It has no clock and starts no
//! thread.
//!
//! A *replica* is a node outside of the raft group. Its *source* is the member from which it gets the committed entries.
//!
//! - [`ready`] does the work that raft asks for, in the only safe order.
//! - [`proposals`] and [`reads`] store the waiting callers.
//! - [`checkpoints`] decides when the state is exported and the log is compacted.
//! - [`snapshots`] handles the snapshots that are sent and received.
//! - [`status_report`] reports this member's status to the other members, and [`divergence`] compares their data.
//! - [`leader_check`] notices a leader that has lost entries.
//! - [`replicas`] serves the nodes outside of the raft group, and [`relayed_contact`] tells such a node whether there is a quorum.
//! - [`lost_files`] limits a member whose data directory has disappeared, and [`idle_heartbeats`] saves traffic.

mod checkpoints;
mod divergence;
mod idle_heartbeats;
mod leader_check;
mod lost_files;
pub(crate) mod proposals;
pub(crate) mod reads;
mod ready;
mod relayed_contact;
pub(crate) mod replicas;
pub(crate) mod snapshots;
mod status_report;

use crate::config::Config;
use crate::error::{ChangeError, ProposeError, ReadError, StartError, WalError};
use crate::log::{Log, LogFiles};
use crate::membership::Membership;
use crate::membership::peer_tracker::PeerActivity;
use crate::membership::requests::{self, answer};
use crate::message::{
    GroupStatus, Incoming, IncomingPayload, LeaderRequest, Outgoing, Payload, ProposalId, Refusal, Sender,
};
use crate::raft_core::checkpoints::Checkpoints;
use crate::raft_core::divergence::Divergence;
use crate::raft_core::idle_heartbeats::IdleHeartbeats;
use crate::raft_core::leader_check::LeaderCheck;
use crate::raft_core::proposals::Proposals;
use crate::raft_core::reads::Reads;
use crate::raft_core::relayed_contact::RelayedContact;
use crate::raft_core::replicas::{ReplicaReads, UpdateWaiter};
use crate::raft_core::snapshots::Snapshots;
use crate::raft_node::RaftNode;
use crate::state_machine::{Export, StateMachine};
use crate::status::{PeerStatus, Status};

/// One member.
///
/// * The state has only entries that are durable in the log. On a replica, it can also have some that only the raft group has stored.
/// * A caller is answered after its command is durable and applied, never before.
pub(crate) struct RaftCore<M> {
    pub(crate) node: RaftNode,
    pub(crate) machine: M,
    pub(crate) membership: Membership,
    proposals: Proposals,
    reads: Reads,
    replica_reads: ReplicaReads,
    /// The requests of replicas for an update, each with the last entry that the replica has.
    update_requests: Vec<(u64, UpdateWaiter)>,
    snapshots: Snapshots,
    checkpoints: Checkpoints,
    divergence: Divergence,
    leader_check: LeaderCheck,
    idle_heartbeats: IdleHeartbeats,
    relayed_contact: Option<RelayedContact>,
    /// Why this member's data is not valid. The driver then stops the member.
    pub(crate) diverged: Option<String>,
    /// Messages to send at the end of [`RaftCore::process_ready`], besides raft's own.
    outbox: Vec<Outgoing>,
    send: Sender,
    /// Ticks since this member last reported its status.
    status_ticks: u32,
}

impl<M: StateMachine> RaftCore<M> {
    /// Opens the log in `config.data_dir` and starts raft.
    #[cfg(test)]
    pub(crate) fn start(
        config: &Config,
        machine: M,
        initial_voters: &[u64],
        incarnation: u64,
        send: Sender,
    ) -> Result<RaftCore<M>, StartError> {
        RaftCore::start_with_log(LogFiles::open(config)?, config, machine, initial_voters, incarnation, send)
    }

    /// Starts raft with an open log. A new log begins with the voters `initial_voters`. `incarnation` must be different
    /// at each start, because it distinguishes the proposals and reads of this run from earlier ones.
    pub(crate) fn start_with_log(
        files: LogFiles,
        config: &Config,
        mut machine: M,
        initial_voters: &[u64],
        incarnation: u64,
        send: Sender,
    ) -> Result<RaftCore<M>, StartError> {
        let log = Log::from_files(files, config, initial_voters, machine.applied_index())?;
        if log.has_lost_deferred(machine.applied_index())? {
            // The log is about to begin after the state, and then cannot repair it. So make the state durable and export it first.
            machine.checkpoint();
            let run_export = machine.export();
            if let Err(error) = run_export() {
                tracing::warn!(
                    error,
                    "cannot export the state; if it is damaged, this node needs a new copy"
                );
            }
        }

        let applied = log.raft_applied_index(machine.applied_index());
        let (entries, bytes) = log.size();
        let mut core = RaftCore {
            node: RaftNode::start(config, log, applied, incarnation)?,
            machine,
            membership: Membership::new(config),
            proposals: Proposals::new(config.node_id, incarnation),
            reads: Reads::new(config.node_id, incarnation),
            replica_reads: ReplicaReads::default(),
            update_requests: Vec::new(),
            snapshots: Snapshots::default(),
            checkpoints: Checkpoints::new(config, entries, bytes),
            divergence: Divergence::default(),
            leader_check: LeaderCheck::Due,
            idle_heartbeats: IdleHeartbeats::new(config.election_ticks),
            relayed_contact: None,
            diverged: None,
            outbox: Vec::new(),
            send,
            status_ticks: 0,
        };
        core.members_changed();
        Ok(core)
    }

    /// Applies the entries that are known to be committed, and then starts an election if this member is the only
    /// voter. Called once, before all other methods.
    ///
    /// The order matters: raft does not start an election while a committed conf change is not applied.
    pub(crate) fn recover(&mut self) -> Result<(), WalError> {
        self.process_ready()?;
        self.node.campaign_if_single_voter();
        self.process_ready()
    }

    /// Proposes a command, or forwards it to the leader. The caller is answered when this member applies the command.
    pub(crate) fn propose(&mut self, command: Vec<u8>, waiter: proposals::ProposalWaiter) {
        if self.membership.config.removed {
            return answer(waiter, Err(ProposeError::Removed));
        }
        if self.membership.stopping {
            return answer(waiter, Err(ProposeError::Stopped));
        }
        if self.node.is_leader() && self.node.lost_file.is_some() {
            return answer(waiter, Err(ProposeError::FilesLost));
        }

        let Some(leader) = self.membership.reachable_leader(&self.node) else {
            return answer(waiter, Err(ProposeError::NoLeader));
        };
        let Some(id) = self.proposals.add(waiter, leader) else { return };
        if !self.node.is_leader() {
            let to = self.node.next_hop(leader.id);
            self.outbox.push(Outgoing { to, payload: Payload::Propose { id, command } });
        } else if let Err(refusal) = self.node.propose(id, command) {
            self.refused(id, refusal);
        }
    }

    /// Tells another member that its request was refused.
    pub(crate) fn refuse(&mut self, to: u64, id: ProposalId, refusal: Refusal) {
        self.outbox.push(Outgoing { to, payload: Payload::Refused { id, refusal } });
    }

    /// The leader refused a request of this member.
    fn refused(&mut self, id: ProposalId, refusal: Refusal) {
        if self.membership.requests.refused(id, refusal.clone()) {
            return;
        }
        let error = match refusal {
            Refusal::NoLeader => ProposeError::NoLeader,
            // `AlreadyInForce` is no answer to a command. In both cases nothing was written.
            Refusal::Busy | Refusal::AlreadyInForce => ProposeError::Busy,
            Refusal::Invalid(reason) => ProposeError::Invalid { reason },
        };
        self.proposals.answer(id, Err(error));
    }

    /// Finds the index for a linearizable read.
    pub(crate) fn read(&mut self, waiter: reads::ReadWaiter) {
        if self.membership.config.removed {
            return answer(waiter, Err(ReadError::Removed));
        }
        self.reads.add(waiter);
    }

    /// Changes the members or the leader. The caller is answered when this member has applied the change, or knows the
    /// new leader.
    pub(crate) fn request(&mut self, request: LeaderRequest, waiter: requests::RequestWaiter) {
        if self.membership.config.removed {
            return answer(waiter, Err(ChangeError::Stopped));
        }
        self.membership.requests.add(self.proposals.new_id(), request, waiter);
    }

    /// Counts one tick of raft's clock.
    pub(crate) fn tick(&mut self) -> Result<(), WalError> {
        self.node.tick();
        self.membership.tick();
        self.proposals.tick();
        self.checkpoints.tick();
        self.tick_status();
        if self.node.is_in_group() {
            self.relayed_contact = self.relayed_contact.and_then(RelayedContact::aged);
        }
        if let Some(context) = self.reads.tick() {
            self.node.read_index(context);
        }
        if self.snapshots.tick() {
            self.node.log_mut().withdraw_snapshot();
        }
        self.node.log_mut().tick()
    }

    /// Sets the member that this node follows while it is a replica, or `None` if the connection to it has ended.
    pub(crate) fn set_source(&mut self, source: Option<u64>) {
        self.node.set_source(source);
        self.update_leader();
        // The source sends the entries after those that this replica has.
        self.report_status();
    }

    /// The source of this replica reports the status of the raft group.
    fn received_group(&mut self, from: u64, group: GroupStatus) {
        if self.node.source() != Some(from) {
            return;
        }
        self.node.set_source_leader(from, group.leader);
        for (voter, data) in group.voters {
            self.compare_data(voter, data);
        }
        self.update_leader();
    }

    /// The leader rejected this node as a member of the raft group. It continues as a replica.
    pub(crate) fn left_group(&mut self) {
        self.node.set_left_group();
        self.update_leader();
    }

    /// Handles a message from another member. That member is notified only if its request is refused. It sees a
    /// committed command or change in its own log.
    pub(crate) fn step(&mut self, Incoming { from, payload }: Incoming) {
        // The driver stops only after the whole batch of inputs. Until then, this member must not vote or acknowledge entries.
        if self.diverged.is_some() {
            return;
        }

        self.membership.peers.received(from);
        match payload {
            IncomingPayload::Message(message) if self.is_read_of_replica(from, &message) => {
                self.read_for(from, message);
            }
            IncomingPayload::Message(message) => {
                self.membership.peers.received_response(from, message.get_msg_type());
                if let Some(loss) = self.node.step(message) {
                    self.stop_diverged(loss);
                }
            }
            IncomingPayload::Snapshot { message, state } => {
                self.snapshots.receive(message.get_snapshot().get_metadata().clone(), state);
                self.node.step(message);
            }
            IncomingPayload::Propose { id, .. } if self.membership.stopping => {
                self.refuse(from, id, Refusal::NoLeader);
            }
            IncomingPayload::Propose { id, command } => {
                if let Some(to) = self.forwards_to(from) {
                    self.outbox.push(Outgoing { to, payload: Payload::Propose { id, command } });
                } else if let Err(refusal) = self.node.propose(id, command) {
                    self.refuse(from, id, refusal);
                }
            }
            IncomingPayload::Request { id, request } => {
                if let Some(to) = self.forwards_to(from) {
                    self.outbox.push(Outgoing { to, payload: Payload::Request { id, request } });
                } else if let Err(refusal) = self.membership.execute(&mut self.node, id, request) {
                    self.refuse(from, id, refusal);
                }
            }
            // This member has forwarded the request for a replica.
            IncomingPayload::Refused { id, refusal } if id.node != self.membership.config.node_id => {
                self.refuse(id.node, id, refusal);
            }
            IncomingPayload::Refused { id, refusal } => self.refused(id, refusal),
            IncomingPayload::Status(status) => self.received_status(from, status),
            IncomingPayload::Group(group) => self.received_group(from, group),
            // The transport passes it on.
            IncomingPayload::Report(_)
            | IncomingPayload::ReportReceived { .. }
            | IncomingPayload::Question(_)
            | IncomingPayload::Answer(_) => {}
        }
    }

    /// The transfer of a snapshot to a member has ended.
    pub(crate) fn snapshot_sent(&mut self, member: u64, ok: bool) {
        if self.snapshots.sent(member) {
            self.node.snapshot_sent(member, ok);
        }
    }

    /// Does all the work that raft has, and sends the messages. An error is fatal.
    pub(crate) fn process_ready(&mut self) -> Result<(), WalError> {
        // A leader relies on each entry that this node acknowledges, including the earlier ones.
        if !self.node.follows_only_source() {
            self.node.log_mut().write_deferred()?;
        }

        loop {
            // Before every Ready, because the last one may have answered a request for which other reads waited.
            if let Some(context) = self.reads.next_request(self.node.commit()) {
                self.node.read_index(context);
            }
            self.membership.process_requests(&mut self.node, &mut self.outbox);
            if !self.node.has_ready() {
                break;
            }
            self.handle_ready()?;
            self.reads.applied(self.machine.applied_index());
        }

        self.snapshots.discard_received();
        self.answer_replica_reads();
        self.answer_update_requests()?;
        if !self.outbox.is_empty() {
            (self.send)(std::mem::take(&mut self.outbox));
        }
        match self.node.log().take_snapshot_request() {
            Some(wanted) => self.offer_snapshot(wanted),
            None => Ok(()),
        }
    }

    /// Offers a snapshot of the state, if it has the entry `wanted`.
    fn offer_snapshot(&mut self, wanted: u64) -> Result<(), WalError> {
        let applied = self.machine.applied_index();
        // The state of a new cluster can be older than the log's beginning. Then it matches no index of the log.
        if wanted > applied || applied + 1 < self.node.log().first() {
            return Ok(());
        }
        self.snapshots.offer(applied, self.machine.snapshot());
        self.node.log_mut().offer_snapshot(applied)
    }

    /// Returns the job that makes the state durable and exports it, if a checkpoint is due. The job belongs on another
    /// thread, because the disk can be slow.
    pub(crate) fn begin_checkpoint(&mut self) -> Option<Export> {
        self.checkpoints.begin_if_due().then(|| self.machine.export())
    }

    /// The job has ended. Removes the entries from the log that are now durable in the state and in exported snapshots.
    pub(crate) fn finish_checkpoint(&mut self, result: Result<u64, String>) -> Result<(), WalError> {
        if let Err(error) = &result {
            tracing::warn!(error, "cannot export the state; the log grows until the next attempt succeeds");
        }
        self.checkpoints.finish(result.ok());

        let durable = self.machine.log_may_be_compacted_to().min(self.machine.applied_index());
        let slowest = self.membership.slowest_reachable(&self.node, |id| self.snapshots.is_sending(id));
        let (_, log_bytes) = self.node.log().size();
        let index = self.checkpoints.compact_index(durable, slowest, log_bytes);
        self.node.log_mut().compact_to(index)
    }

    /// Called repeatedly before this member stops. Returns true while another leader may still take over.
    pub(crate) fn transfer_before_stop(&mut self) -> bool {
        let has_callers = !self.proposals.is_empty();
        self.membership.transfer_before_stop(&mut self.node, has_callers)
    }

    /// Answers all callers, because this member stops.
    pub(crate) fn stop(&mut self) {
        self.proposals.leader_changed(None);
        self.membership.requests.stop();
        self.reads.stop();
    }

    pub(crate) fn status(&self) -> Status {
        let mut status = self.node.status(self.machine.applied_index());
        let peers = &self.membership.peers;

        status.quorum_contact = peers.quorum_contact(status.node_id, &status.voters);
        // A joint configuration needs a majority of the old voters too, so the older of both contacts counts.
        if !status.outgoing_voters.is_empty() && !status.is_replica {
            let outgoing = peers.quorum_contact(status.node_id, &status.outgoing_voters);
            status.quorum_contact = status.quorum_contact.max(outgoing);
        }
        if let Some(contact) = self.relayed_contact {
            contact.add_to(&mut status);
        }

        status.diverged = self.diverged.is_some();
        let peer_status = |(id, peer): (u64, &PeerActivity)| {
            let (matched, snapshotting) = (self.node.matched(id), self.snapshots.is_sending(id));
            let PeerActivity { reported, last_contact_ticks, .. } = *peer;
            let silent_ticks = self.membership.silent_ticks(peer);
            (id, PeerStatus { reported, last_contact_ticks, silent_ticks, matched, snapshotting })
        };
        status.peers = peers.iter().map(peer_status).collect();
        status
    }

    /// Another configuration is in force.
    fn members_changed(&mut self) {
        self.membership.set_members(self.node.log().conf_state());
        self.idle_heartbeats.clear();
    }
}
