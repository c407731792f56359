//! Reports this member's status to the other members about once a second, and compares their data with its own.

use crate::{
    log::has_member,
    membership::REACHABLE_TICKS,
    message::{DataVersion, Outgoing, Payload, StatusReport},
    raft_core::{RaftCore, divergence::Voter},
    state_machine::StateMachine,
};

impl<M: StateMachine> RaftCore<M> {
    /// Counts a tick. Once a second, reports the status, compares data, and runs the autopilot.
    pub(super) fn tick_status(&mut self) {
        self.status_ticks += 1;
        if self.status_ticks < self.membership.config.ticks_per_second() {
            return;
        }
        self.status_ticks = 0;

        self.check_divergence();
        self.check_leader();
        // A replica reports only the beginning of a connection and a restored snapshot.
        if self.node.is_in_group() {
            self.report_status();
        }
        self.membership.run_autopilot(&mut self.node, || self.proposals.new_id());
    }

    /// Reports the status to the other members. A replica reports it to its source.
    pub(super) fn report_status(&mut self) {
        let (revision, history_hash) = self.machine.history_hash();
        let log = self.node.log();
        let has_lost_log = self.node.lost_file.is_some() && self.node.is_in_group();
        let status = StatusReport {
            applied: self.machine.applied_index(),
            commit: self.node.commit(),
            // An empty log tells the leader that this member has lost its files.
            last: if has_lost_log { 0 } else { log.last() },
            last_term: log.last_term(),
            term: self.node.term(),
            revision,
            history_hash,
            diverged: self.diverged.is_some(),
        };

        let members = self.membership.peers.iter().map(|(id, _)| id);
        let source = self.node.source();
        self.outbox.extend(members.chain(source).map(|to| Outgoing { to, payload: Payload::Status(status) }));
    }

    /// Another member reported its status.
    pub(super) fn received_status(&mut self, from: u64, status: StatusReport) {
        self.membership.received_status(from, status);
        self.suspect_leader(from, status.commit);
        // The data of a member that has diverged proves nothing about others.
        if !status.diverged && has_member(self.node.log().conf_state(), from) {
            self.compare_data(from, status.data());
        }
    }

    pub(super) fn compare_data(&mut self, member: u64, data: DataVersion) {
        let (revision, _) = self.machine.history_hash();
        self.divergence.compare(member, data, revision, |at| self.machine.history_hash_at(at));
    }

    fn check_divergence(&mut self) {
        if self.diverged.is_some() {
            return;
        }
        let (revision, _) = self.machine.history_hash();
        self.divergence.compare_reached(revision, |at| self.machine.history_hash_at(at));

        let conf = self.node.log().conf_state();
        let own_id = self.membership.config.node_id;
        let is_reachable =
            |id| self.membership.peers.get(id).is_some_and(|peer| peer.last_contact_ticks <= REACHABLE_TICKS);
        let others = conf.voters.iter().copied().filter(|id| *id != own_id);
        let voters: Vec<Voter> = others.map(|id| Voter { id, reachable: is_reachable(id) }).collect();
        let votes = conf.voters.contains(&own_id);
        let leader = self.node.leader().map(|leader| leader.id);
        if let Some(detail) = self.divergence.check(votes, leader, &voters) {
            self.stop_diverged(detail);
        }
    }

    /// This member's data differs from what the cluster agreed on. Reports that to the other members. Then the driver stops
    /// this member.
    pub(super) fn stop_diverged(&mut self, detail: String) {
        self.diverged = Some(detail);
        self.report_status();
    }
}
