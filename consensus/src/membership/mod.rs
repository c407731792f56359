//! The members of the cluster, and how they change.
//!
//! [`peer_tracker`] stores what the other members reported. Changes that a caller of this member requests wait in
//! [`requests`] until the leader has made them. A leader checks every change with [`rules`], and [`autopilot`] makes
//! some without a request.

pub(crate) mod autopilot;
pub(crate) mod peer_tracker;
pub(crate) mod requests;
pub(crate) mod rules;

use std::collections::BTreeSet;

use raft::eraftpb::ConfState;

use crate::{
    config::Config,
    log::{has_member, members},
    membership::{
        peer_tracker::{PeerActivity, PeerTracker},
        requests::Requests,
        rules::{CAUGHT_UP_ENTRIES, ClusterView, Decision, MemberHealth},
    },
    message::{
        LeaderRequest, LeaderTerm, MemberChange, Outgoing, Payload, ProposalId, Refusal, StatusReport,
    },
    raft_node::{AppliedChange, RaftNode},
};

/// A member counts as reachable for this time after its last message.
pub(crate) const REACHABLE_TICKS: u32 = 50;

/// What this member knows about the cluster's members and its leader, and the changes that its callers wait for.
pub(crate) struct Membership {
    pub(crate) config: Config,
    pub(crate) peers: PeerTracker,
    pub(crate) requests: Requests,
    leader: Option<LeaderTerm>,
    /// Ticks since the leader or its term changed.
    leader_ticks: u32,
    /// Learners that an operator demoted, according to the log. The autopilot does not promote them.
    demoted_in_log: BTreeSet<u64>,
    /// The demoted learners according to [`crate::Raft::set_demoted`], whose caller stores them for longer than the log does.
    pub(crate) demoted_in_records: BTreeSet<u64>,
    /// This member is about to stop. It makes no more changes as the leader.
    pub(crate) stopping: bool,
}

impl Membership {
    pub(crate) fn new(config: &Config) -> Membership {
        Membership {
            config: config.clone(),
            peers: PeerTracker::default(),
            requests: Requests::default(),
            leader: None,
            leader_ticks: 0,
            demoted_in_log: BTreeSet::new(),
            demoted_in_records: BTreeSet::new(),
            stopping: false,
        }
    }

    pub(crate) fn tick(&mut self) {
        self.leader_ticks = self.leader_ticks.saturating_add(1);
        self.peers.tick();
        self.requests.tick();
    }

    /// Another member reported its status.
    pub(crate) fn received_status(&mut self, from: u64, status: StatusReport) {
        let Some(peer) = self.peers.get_mut(from) else { return };
        if status.diverged && !peer.is_diverged() {
            tracing::error!("member {from:016x} has stopped: its data differs from the other members' data");
        }
        peer.reported = Some(status);
    }

    /// Stores the current leader. Returns true if the leader or its term has changed.
    pub(crate) fn set_leader(&mut self, leader: Option<LeaderTerm>) -> bool {
        let changed = self.leader != leader;
        if changed {
            (self.leader, self.leader_ticks) = (leader, 0);
        }
        changed
    }

    /// The leader, unless it has been silent for two election timeouts. A learner never starts an election, so it would
    /// otherwise forward commands to a lost leader for ever.
    pub(crate) fn reachable_leader(&self, node: &RaftNode) -> Option<LeaderTerm> {
        let is_reachable = |peer: &PeerActivity| peer.silent_ticks <= 2 * self.config.election_ticks;
        // This member itself is not among the peers.
        node.leader().filter(|leader| self.peers.get(leader.id).is_none_or(is_reachable))
    }

    /// Another configuration is in force. A replica has no peers, because it only follows one member.
    pub(crate) fn set_members(&mut self, conf: &ConfState) {
        let own_id = self.config.node_id;
        let is_in_group = has_member(conf, own_id);
        let peers = members(conf).filter(|id| is_in_group && *id != own_id);
        self.peers.set_members(&peers.collect());
        self.demoted_in_log.retain(|id| conf.learners.contains(id));
    }

    /// Answers the finished requests of this member's callers, and sends the others to the leader.
    pub(crate) fn process_requests(&mut self, node: &mut RaftNode, outbox: &mut Vec<Outgoing>) {
        if self.requests.is_empty() {
            return;
        }
        let leader = node.leader();
        self.requests.answer_finished(leader, node.is_joint());
        let Some(leader) = leader else { return };
        for (id, request) in self.requests.take_due(leader) {
            if !node.is_leader() {
                let to = node.next_hop(leader.id);
                outbox.push(Outgoing { to, payload: Payload::Request { id, request } });
            } else if let Err(refusal) = self.execute(node, id, request) {
                self.requests.refused(id, refusal);
            }
        }
        self.requests.answer_finished(Some(leader), node.is_joint());
    }

    /// Executes a request as the leader.
    pub(crate) fn execute(
        &mut self,
        node: &mut RaftNode,
        id: ProposalId,
        request: LeaderRequest,
    ) -> Result<(), Refusal> {
        if self.stopping {
            return Err(Refusal::NoLeader);
        }
        node.may_append()?;
        if node.is_transferring() {
            return Err(Refusal::Busy);
        }
        match request {
            LeaderRequest::Change(change) => self.propose_change(node, id, change),
            LeaderRequest::Transfer(to) => self.transfer(node, to),
        }
    }

    fn propose_change(
        &self,
        node: &mut RaftNode,
        id: ProposalId,
        change: MemberChange,
    ) -> Result<(), Refusal> {
        if node.is_changing() {
            return Err(Refusal::Busy);
        }
        let mut proposal = match rules::decide(&self.view(node), change)? {
            Decision::Propose(proposal) => proposal,
            Decision::TransferFirst(successor) => {
                tracing::info!(%change, successor, "this leader transfers its leadership before it leaves");
                node.transfer(successor);
                return Err(Refusal::Busy);
            }
        };
        if let MemberChange::Demote(_) = change {
            proposal.context = AppliedChange::DEMOTED.to_vec().into();
        }
        tracing::info!(%change, "changing the members");
        node.propose_conf_change(id.to_bytes().to_vec(), &proposal)
    }

    fn transfer(&self, node: &mut RaftNode, to: Option<u64>) -> Result<(), Refusal> {
        let view = self.view(node);
        let no_successor = || Refusal::Invalid("no other voter answers and has caught up".to_owned());
        let to = to.or_else(|| view.successor(&view.voters)).ok_or_else(no_successor)?;
        view.can_lead(to)?;
        if to == self.config.node_id {
            return Err(Refusal::AlreadyInForce);
        }
        node.transfer(to);
        Ok(())
    }

    /// This member applied a committed change.
    pub(crate) fn change_applied(&mut self, context: &[u8], applied: AppliedChange) {
        self.demoted_in_log.extend(applied.demoted);
        if let Some(id) = ProposalId::from_bytes(context) {
            self.requests.applied(id, applied.rejected);
        }
    }

    /// Makes the change that a leader makes without a request, if there is one. Called about once a second.
    pub(crate) fn run_autopilot(&self, node: &mut RaftNode, new_id: impl FnOnce() -> ProposalId) {
        if node.may_append().is_err() || self.stopping || node.is_changing() || node.is_transferring() {
            return;
        }
        if let Some(change) = autopilot::next_change(&self.view(node), &self.config)
            && let Err(refusal) = self.propose_change(node, new_id(), change)
        {
            tracing::debug!(%change, ?refusal, "the autopilot's change was refused");
        }
    }

    /// Called repeatedly before this member stops. A leader transfers its leadership when its callers have their
    /// answers. Returns true while another leader may still take over.
    pub(crate) fn transfer_before_stop(&mut self, node: &mut RaftNode, has_callers: bool) -> bool {
        self.stopping = true;
        if !node.is_leader() {
            return false;
        }
        if has_callers || node.is_transferring() {
            return true;
        }
        let view = self.view(node);
        let Some(successor) = view.successor(&view.voters) else { return false };
        node.transfer(successor);
        true
    }

    /// The last entry that the slowest reachable member has. The log keeps all later ones. `is_sending` tells whether a
    /// snapshot is being sent to a member. Members that need a snapshot anyway do not count.
    pub(crate) fn slowest_reachable(&self, node: &RaftNode, is_sending: impl Fn(u64) -> bool) -> Option<u64> {
        let last_entry = |(id, peer): (u64, &PeerActivity)| {
            // Only a leader knows the logs of others, and a new leader not at once. The reported commit index is safe.
            let reported = || peer.reported.map_or(0, |status| status.commit.min(status.last));
            let matched = node.snapshot_to(id).or_else(|| node.matched(id));
            matched.filter(|matched| *matched > 0).unwrap_or_else(reported)
        };
        let is_reachable =
            |(id, peer): &(u64, &PeerActivity)| peer.last_contact_ticks <= REACHABLE_TICKS || is_sending(*id);
        let last_entries = self.peers.iter().filter(is_reachable).map(last_entry);
        let needs_no_snapshot = |last: &u64| last + 1 >= node.log().first();
        last_entries.filter(needs_no_snapshot).min()
    }

    /// The cluster as this leader sees it.
    fn view(&self, node: &RaftNode) -> ClusterView {
        let conf = node.log().conf_state();
        ClusterView {
            leader: self.config.node_id,
            voters: conf.voters.iter().copied().collect(),
            learners: conf.learners.iter().copied().collect(),
            demoted: self.demoted_in_log.union(&self.demoted_in_records).copied().collect(),
            health: self.peers.iter().map(|(id, peer)| (id, self.health(node, id, peer))).collect(),
        }
    }

    fn health(&self, node: &RaftNode, id: u64, peer: &PeerActivity) -> MemberHealth {
        let replicated = node.replicated_to(id);
        let is_recent = |ticks: u32| ticks <= self.config.election_ticks;
        let answers = if node.log().conf_state().learners.contains(&id) {
            is_recent(peer.unanswered_ticks) && peer.answers_as_learner()
        } else {
            // A voter has had no reason to answer before this member became the leader.
            is_recent(peer.last_contact_ticks) && is_recent(peer.unanswered_ticks.min(self.leader_ticks))
        };

        MemberHealth {
            healthy: answers && !peer.is_diverged() && !peer.has_lost_files(),
            caught_up: replicated.is_some_and(|matched| matched + CAUGHT_UP_ENTRIES >= node.commit()),
            silent_ticks: self.silent_ticks(peer),
        }
    }

    /// Ticks without a message in the term of this leader. Followers do not always exchange messages, so earlier silence does not
    /// count.
    pub(crate) fn silent_ticks(&self, peer: &PeerActivity) -> u32 {
        peer.silent_ticks.min(self.leader_ticks)
    }
}
