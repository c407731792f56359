//! The status of this member, and what it knows about the cluster. Callers read it through the `Raft` handle.

use std::collections::{BTreeMap, BTreeSet};
use std::path::PathBuf;

use crate::message::{MemberChange, StatusReport};

/// The status of this member.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Status {
    /// The id of this member.
    pub node_id: u64,
    /// Its term.
    pub term: u64,
    /// The leader, if this member knows it.
    pub leader: Option<u64>,
    /// The last entry that is known to be committed.
    pub commit: u64,
    /// The last applied entry.
    pub applied: u64,
    /// The first entry in the log.
    pub first: u64,
    /// The last entry in the log.
    pub last: u64,
    /// The term of the last entry in the log. Of two logs, the one with the higher term is newer, even if it is
    /// shorter.
    pub last_term: u64,
    /// The voters in ascending order.
    pub voters: Vec<u64>,
    /// The voters before a change that is in progress, in ascending order. Otherwise empty.
    pub outgoing_voters: Vec<u64>,
    /// The learners in ascending order.
    pub learners: Vec<u64>,
    /// This node is not in the raft group: it is neither a voter nor a learner, and follows a member.
    pub is_replica: bool,
    /// The member that this replica follows now.
    pub source: Option<u64>,
    /// Whether this member leads and has applied all earlier changes of the members. Only then is it certain that a node outside of these
    /// lists is not in the group.
    pub knows_members: bool,
    /// This member was removed from the cluster.
    pub removed: bool,
    /// This member's data differs from the other members' data, so it stops.
    pub diverged: bool,
    /// A file of the log or of the state that was deleted, moved or replaced while this member runs.
    pub lost_file: Option<PathBuf>,
    /// The other members.
    pub peers: BTreeMap<u64, PeerStatus>,
    /// Ticks since this member last had contact with a majority of the voters, itself included; `u32::MAX` if it
    /// never had.
    pub quorum_contact: u32,
}

/// What this member knows about another one.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct PeerStatus {
    /// The last status that it reported.
    pub reported: Option<StatusReport>,
    /// Ticks since its last message; `u32::MAX` if there was none.
    pub last_contact_ticks: u32,
    /// On the leader: ticks without a message in its term.
    pub silent_ticks: u32,
    /// The last entry that it is known to have. Only a leader knows this.
    pub matched: Option<u64>,
    /// A snapshot is being sent to it.
    pub snapshotting: bool,
}

/// The part of the status that rarely changes, mainly the leader and the members. Background tasks wait for a change of this part, because
/// the whole status changes with every entry and every tick.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Roles {
    /// See [`Status::term`].
    pub term: u64,
    /// See [`Status::leader`].
    pub leader: Option<u64>,
    /// The voters and learners.
    pub group: BTreeSet<u64>,
    /// See [`Status::knows_members`].
    pub knows_members: bool,
    /// See [`Status::is_replica`].
    pub is_replica: bool,
    /// See [`Status::lost_file`].
    pub lost_file: Option<PathBuf>,
    /// See [`Status::source`].
    pub source: Option<u64>,
}

impl From<&Status> for Roles {
    fn from(status: &Status) -> Roles {
        Roles {
            term: status.term,
            leader: status.leader,
            group: status.group().collect(),
            knows_members: status.knows_members,
            is_replica: status.is_replica,
            lost_file: status.lost_file.clone(),
            source: status.source,
        }
    }
}

/// The quorum counts as lost after this time without contact: two missed status reports at the default tick.
pub(crate) const QUORUM_TIMEOUT_TICKS: u32 = 20;

impl Status {
    /// Whether this member is the leader.
    pub fn is_leader(&self) -> bool {
        self.leader == Some(self.node_id)
    }

    /// The ids of the voters and learners. During a change of the members, an id can appear twice.
    pub fn group(&self) -> impl Iterator<Item = u64> {
        self.voters.iter().chain(&self.outgoing_voters).chain(&self.learners).copied()
    }

    /// Whether a node is a voter or a learner.
    pub fn is_in_group(&self, id: u64) -> bool {
        self.group().any(|member| member == id)
    }

    /// Whether a change of the members is in force, and no other change is in progress.
    pub(crate) fn shows(&self, change: MemberChange) -> bool {
        let is_voter = |id: u64| self.voters.contains(&id);
        let is_learner = |id: u64| self.learners.contains(&id);
        self.outgoing_voters.is_empty()
            && match change {
                MemberChange::AddLearner(id) => is_voter(id) || is_learner(id),
                MemberChange::Promote(id) => is_voter(id),
                MemberChange::Demote(id) => is_learner(id),
                MemberChange::Remove(id) => !is_voter(id) && !is_learner(id),
                MemberChange::Replace { lost, by } => is_learner(lost) && is_voter(by),
                MemberChange::Reseed { old, new } => {
                    !is_voter(old) && !is_learner(old) && (is_voter(new) || is_learner(new))
                }
            }
    }

    /// Whether the cluster can write now, as far as this member knows.
    pub fn has_quorum(&self) -> bool {
        self.leader.is_some() && !self.removed && self.quorum_contact <= QUORUM_TIMEOUT_TICKS
    }
}
