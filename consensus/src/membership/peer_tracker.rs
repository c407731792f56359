//! The other members: what they last reported, and when their last message arrived. Time is counted in ticks.
//!
//! Only members of the current configuration are stored, so the size is limited.

use std::collections::{BTreeMap, BTreeSet};

use raft::eraftpb::MessageType;

use crate::message::StatusReport;

/// A learner must answer this many heartbeats before it can become a voter.
const LEARNER_HEARTBEATS: u32 = 3;

/// The other members by id.
#[derive(Default)]
pub(crate) struct PeerTracker(BTreeMap<u64, PeerActivity>);

/// What is known of another member.
#[derive(Clone, Copy)]
pub(crate) struct PeerActivity {
    /// The last status that it reported.
    pub(crate) reported: Option<StatusReport>,
    /// Ticks since the last message; `u32::MAX` if there was none.
    pub(crate) last_contact_ticks: u32,
    /// Ticks since the last message, or since the member was added to the tracker if there was none.
    pub(crate) silent_ticks: u32,
    /// Ticks since its last response to this member as the leader. Its other messages do not prove that it receives anything.
    pub(crate) unanswered_ticks: u32,
    /// The heartbeats that it has answered since its first status.
    answered_heartbeats: u32,
}

impl PeerActivity {
    const NEW: PeerActivity = PeerActivity {
        reported: None,
        last_contact_ticks: u32::MAX,
        silent_ticks: 0,
        unanswered_ticks: u32::MAX,
        answered_heartbeats: 0,
    };

    /// Whether this learner has answered enough heartbeats over the leader's own connection to become a voter.
    ///
    /// A replica that becomes a learner first answers over the connection that it has opened itself. It closes that one when it begins to
    /// report its status, so only the heartbeats after its first status count.
    pub(crate) fn answers_as_learner(&self) -> bool {
        self.answered_heartbeats >= LEARNER_HEARTBEATS
    }

    /// Whether it reported a state without a log. Such a member has lost its files, and counts for no quorum.
    pub(crate) fn has_lost_files(&self) -> bool {
        self.reported.is_some_and(|status| status.applied > 0 && status.last == 0)
    }

    /// Whether it reported that its data differs from the other members' data.
    pub(crate) fn is_diverged(&self) -> bool {
        self.reported.is_some_and(|status| status.diverged)
    }
}

impl PeerTracker {
    /// Replaces the set of other members, and keeps what is known of those that stay.
    pub(crate) fn set_members(&mut self, members: &BTreeSet<u64>) {
        self.0.retain(|id, _| members.contains(id));
        for id in members {
            self.0.entry(*id).or_insert(PeerActivity::NEW);
        }
    }

    /// A message arrived from a member.
    pub(crate) fn received(&mut self, from: u64) {
        if let Some(peer) = self.0.get_mut(&from) {
            (peer.last_contact_ticks, peer.silent_ticks) = (0, 0);
        }
    }

    /// A message of raft arrived from a member. Only responses to a leader count.
    pub(crate) fn received_response(&mut self, from: u64, kind: MessageType) {
        let Some(peer) = self.0.get_mut(&from) else { return };
        if matches!(kind, MessageType::MsgHeartbeatResponse | MessageType::MsgAppendResponse) {
            peer.unanswered_ticks = 0;
        }
        if kind == MessageType::MsgHeartbeatResponse && peer.reported.is_some() {
            peer.answered_heartbeats = peer.answered_heartbeats.saturating_add(1);
        }
    }

    pub(crate) fn tick(&mut self) {
        for peer in self.0.values_mut() {
            peer.unanswered_ticks = peer.unanswered_ticks.saturating_add(1);
            peer.last_contact_ticks = peer.last_contact_ticks.saturating_add(1);
            peer.silent_ticks = peer.silent_ticks.saturating_add(1);
        }
    }

    pub(crate) fn get(&self, id: u64) -> Option<&PeerActivity> {
        self.0.get(&id)
    }

    pub(crate) fn get_mut(&mut self, id: u64) -> Option<&mut PeerActivity> {
        self.0.get_mut(&id)
    }

    pub(crate) fn iter(&self) -> impl Iterator<Item = (u64, &PeerActivity)> {
        self.0.iter().map(|(id, peer)| (*id, peer))
    }

    /// Ticks since this member last had contact with a majority of `voters`. Its own vote counts.
    pub(crate) fn quorum_contact(&self, own_id: u64, voters: &[u64]) -> u32 {
        let last_contact = |id: &u64| match self.0.get(id) {
            _ if *id == own_id => 0,
            Some(peer) => peer.last_contact_ticks,
            None => u32::MAX,
        };
        let mut ticks: Vec<u32> = voters.iter().map(last_contact).collect();
        ticks.sort_unstable();
        ticks.get(voters.len() / 2).copied().unwrap_or(u32::MAX)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn peers(ids: &[u64]) -> PeerTracker {
        let mut peers = PeerTracker::default();
        peers.set_members(&ids.iter().copied().collect());
        peers
    }

    #[test]
    fn silence_is_counted_from_the_start_but_is_not_a_contact() {
        let mut peers = peers(&[2, 3]);
        (0..7).for_each(|_| peers.tick());
        peers.received(2);
        peers.tick();

        let ticks = |id| peers.get(id).map(|peer| (peer.last_contact_ticks, peer.silent_ticks));
        assert_eq!((ticks(2), ticks(3)), (Some((1, 1)), Some((u32::MAX, 8))));
    }

    #[test]
    fn only_members_are_stored() {
        let mut peers = peers(&[2, 3]);
        peers.received(9);
        assert_eq!(peers.iter().count(), 2);

        peers.set_members(&BTreeSet::from([3]));
        assert!(peers.get(2).is_none());
    }

    #[test]
    fn quorum_contact_is_the_contact_of_its_most_silent_member() {
        let mut peers = peers(&[2, 3, 4, 5]);
        assert_eq!(peers.quorum_contact(1, &[1]), 0, "alone");
        assert_eq!(peers.quorum_contact(1, &[1, 2, 3]), u32::MAX);
        peers.received(2);
        (0..4).for_each(|_| peers.tick());
        assert_eq!(peers.quorum_contact(1, &[1, 2, 3]), 4);
        assert_eq!(peers.quorum_contact(1, &[1, 2, 3, 4, 5]), u32::MAX);
        peers.received(5);
        assert_eq!(peers.quorum_contact(1, &[1, 2, 3, 4, 5]), 4);
        assert_eq!(peers.quorum_contact(1, &[2, 5]), 4, "a learner does not count");
        assert_eq!(peers.quorum_contact(1, &[]), u32::MAX);
    }
}
