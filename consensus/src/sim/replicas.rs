//! Simulates the connections of replicas, the nodes outside of the raft group.
//!
//! Each replica gets the log from a random member of the group, its *source*. Their connection, a `Session`, delivers everything in order.
//! When the network loses a message, the session ends, and the replica chooses a source again.

use super::{
    block_cache::clear_block_cache,
    process::{Input, Process},
    simulation::{Session, Simulation, describe},
};
use crate::log::has_member;
use crate::message::{GroupStatus, Payload};

/// Percent of ticks at which a replica without a source connects to one.
const CONNECT_PERCENT: u8 = 30;

impl Simulation<'_> {
    /// Connects a replica that has no source. Ends the connection of a node that is in the raft group now.
    pub(super) fn follow_a_member(&mut self, id: u64) {
        let Some(process) = &self.members[&id].process else { return };
        let (is_in_group, commit) = (process.core.node.is_in_group(), process.core.node.commit());
        if is_in_group {
            self.sessions.remove(&id);
            self.reject_former_member(id);
        }

        if is_in_group || self.sessions.contains_key(&id) || !self.rng.percent(CONNECT_PERCENT) {
            return;
        }

        let is_source = |process: &Process| process.core.node.is_in_group();
        let sources =
            self.members.iter().filter(|(_, member)| member.process.as_ref().is_some_and(is_source));
        let sources: Vec<u64> = sources.map(|(source, _)| *source).collect();
        let Some(source) = self.rng.pick(&sources) else { return };
        let Some(delay) = self.network.arrivals(source, id).first().copied() else { return };

        self.sessions_started += 1;
        let number = self.sessions_started;
        let (group, arrives_at) = (GroupStatus::default(), self.now + delay);
        self.sessions.insert(id, Session { number, source, sent: commit, group, arrives_at });
        self.trace(|| format!("{id} follows {source} after entry {commit}"));
        self.arrive_later(id, delay, Input::Source { session: number, source: Some(source) });
    }

    /// If a node was removed from the group but has not applied its removal, lets the leader tell it, as the transport does.
    fn reject_former_member(&mut self, id: u64) {
        let Some(leader) = self.leader() else { return };
        let Some(process) = &self.members[&leader].process else { return };

        // The status comes second, because it reads the log.
        if !has_member(process.core.node.log().conf_state(), id)
            && process.status().knows_members
            && self.rng.percent(CONNECT_PERCENT)
            && let Some(delay) = self.network.arrivals(leader, id).first().copied()
        {
            self.arrive_later(id, delay, Input::LeftGroup);
        }
    }

    /// Sends the next entries to the replicas of a member.
    pub(super) fn update_replicas(&mut self, source: u64) -> Result<(), String> {
        let replicas = self.sessions.iter().filter(|(_, session)| session.source == source);
        for id in replicas.map(|(id, _)| *id).collect::<Vec<u64>>() {
            let (Some(session), Some(process)) = (
                self.sessions.get_mut(&id),
                self.members.get_mut(&source).and_then(|it| it.process.as_mut()),
            ) else {
                continue;
            };
            clear_block_cache();
            let update = process.core.update_after(session.sent).map_err(|error| error.to_string())?;
            session.sent = update.last;
            let group = (update.group != session.group).then(|| Payload::Group(update.group.clone()));
            session.group = update.group;
            for payload in group.into_iter().chain(update.log) {
                self.send_update(id, payload);
            }
        }
        Ok(())
    }

    fn send_update(&mut self, id: u64, payload: Payload) {
        let Some(session) = self.sessions.get_mut(&id) else { return };
        let (number, from) = (session.number, session.source);
        let Some(delay) = self.network.arrivals(from, id).first().copied() else {
            return self.end_session(id);
        };
        session.arrives_at = session.arrives_at.max(self.now + delay);
        let delay = session.arrives_at - self.now;
        self.trace(|| format!("{from}>{id} {} +{delay}", describe(&payload)));
        self.arrive_later(id, delay, Input::Update { session: number, from, payload });
    }

    /// Ends the connection of a replica, and tells the replica.
    fn end_session(&mut self, id: u64) {
        if let Some(session) = self.sessions.remove(&id) {
            self.arrive_later(id, 1, Input::Source { session: session.number, source: None });
        }
    }

    /// Ends all connections of a node whose process has ended.
    pub(super) fn end_sessions_of(&mut self, id: u64) {
        self.sessions.remove(&id);
        let replicas = self.sessions.iter().filter(|(_, session)| session.source == id);
        for replica in replicas.map(|(replica, _)| *replica).collect::<Vec<u64>>() {
            self.end_session(replica);
        }
    }
}
