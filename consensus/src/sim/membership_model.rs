//! A model of the cluster's configuration (its voters and learners) that shares no code with raft.
//!
//! The `checker` applies the changes in the committed log to this model. It compares the result with raft's configuration on each member,
//! and checks that no change allows two leaders at once.

use std::collections::BTreeSet;

use protobuf::Message as _;
use raft::eraftpb::{
    ConfChangeSingle, ConfChangeTransition, ConfChangeType, ConfChangeV2, ConfState, Entry, EntryType,
};

use crate::message::MemberChange;

/// The voters and learners of a cluster.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(crate) struct Members {
    pub(crate) voters: BTreeSet<u64>,
    /// In a joint configuration: the voters before the change.
    pub(crate) outgoing: BTreeSet<u64>,
    pub(crate) learners: BTreeSet<u64>,
    /// Voters in `outgoing` that become learners after the change.
    next: BTreeSet<u64>,
}

impl Members {
    pub(crate) fn with_voters(voters: &[u64]) -> Members {
        Members { voters: voters.iter().copied().collect(), ..Members::default() }
    }

    pub(crate) fn is_joint(&self) -> bool {
        !self.outgoing.is_empty()
    }

    /// All members.
    pub(crate) fn all(&self) -> BTreeSet<u64> {
        [&self.voters, &self.outgoing, &self.learners, &self.next].into_iter().flatten().copied().collect()
    }

    /// Whether `ids` are a quorum. A joint configuration needs a majority of both the old and the new voters.
    pub(crate) fn is_quorum(&self, ids: &BTreeSet<u64>) -> bool {
        let has_majority =
            |set: &BTreeSet<u64>| set.is_empty() || set.intersection(ids).count() > set.len() / 2;
        !self.voters.is_empty() && has_majority(&self.voters) && has_majority(&self.outgoing)
    }

    /// Whether the result that `change` requests is in force.
    pub(crate) fn fulfil(&self, change: MemberChange) -> bool {
        let learns = |id: &u64| self.learners.contains(id) || self.next.contains(id);
        match change {
            MemberChange::AddLearner(id) => self.all().contains(&id),
            MemberChange::Promote(id) => self.voters.contains(&id),
            MemberChange::Demote(id) => learns(&id),
            MemberChange::Remove(id) => !self.voters.contains(&id) && !learns(&id),
            MemberChange::Replace { lost, by } => self.voters.contains(&by) && learns(&lost),
            MemberChange::Reseed { old, new } => {
                self.all().contains(&new) && !self.voters.contains(&old) && !learns(&old)
            }
        }
    }

    /// The members after a committed entry. They stay the same if it is not a change, or one that raft refuses.
    pub(crate) fn after(&self, entry: &Entry) -> Members {
        if entry.get_entry_type() == EntryType::EntryNormal {
            return self.clone();
        }
        let change = ConfChangeV2::parse_from_bytes(&entry.data).expect("decode a change of the members");
        self.changed(&change).unwrap_or_else(|| self.clone())
    }

    /// The members after a change, or `None` if raft refuses it.
    fn changed(&self, change: &ConfChangeV2) -> Option<Members> {
        let mut members = self.clone();
        let explicit = change.get_transition() != ConfChangeTransition::Auto;
        // An empty change leaves the joint configuration.
        if change.get_changes().is_empty() && !explicit {
            members.outgoing.clear();
            members.learners.append(&mut members.next);
            return self.is_joint().then_some(members);
        }

        if self.is_joint() {
            return None;
        }

        let joint = explicit || change.get_changes().len() > 1;
        if joint {
            members.outgoing = members.voters.clone();
        }

        change.get_changes().iter().for_each(|single| members.change(single));
        let differing = members.voters.symmetric_difference(&self.voters).count();
        (!members.voters.is_empty() && (joint || differing <= 1)).then_some(members)
    }

    fn change(&mut self, single: &ConfChangeSingle) {
        let id = single.node_id;
        if id == 0 {
            return;
        }
        self.learners.remove(&id);
        self.next.remove(&id);
        self.voters.remove(&id);
        match single.get_change_type() {
            ConfChangeType::AddNode => drop(self.voters.insert(id)),
            ConfChangeType::AddLearnerNode if self.outgoing.contains(&id) => drop(self.next.insert(id)),
            ConfChangeType::AddLearnerNode => drop(self.learners.insert(id)),
            ConfChangeType::RemoveNode => {}
        }
    }

    /// Searches for a quorum before a change and a quorum `after` it that have no member in common. Such a pair could elect two leaders.
    pub(crate) fn disjoint_quorums(&self, after: &Members) -> Option<(BTreeSet<u64>, BTreeSet<u64>)> {
        let all: Vec<u64> = self.all().union(&after.all()).copied().collect();
        (0..1_u32 << all.len()).find_map(|mask| {
            let side = |inside: bool| {
                let members = all.iter().enumerate().filter(|(at, _)| (mask & (1 << at) != 0) == inside);
                members.map(|(_, id)| *id).collect::<BTreeSet<u64>>()
            };
            let (inside, outside) = (side(true), side(false));
            (self.is_quorum(&inside) && after.is_quorum(&outside)).then_some((inside, outside))
        })
    }

    /// Compares the members with raft's configuration.
    pub(crate) fn equals(&self, conf: &ConfState) -> bool {
        let set = |ids: &[u64]| ids.iter().copied().collect::<BTreeSet<u64>>();
        self.voters == set(&conf.voters)
            && self.outgoing == set(&conf.voters_outgoing)
            && self.learners == set(&conf.learners)
            && self.next == set(&conf.learners_next)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn adding_two_voters_at_once_allows_disjoint_quorums() {
        let three = Members::with_voters(&[1, 2, 3]);
        assert_eq!(three.disjoint_quorums(&Members::with_voters(&[1, 2, 3, 4])), None);
        assert!(three.disjoint_quorums(&Members::with_voters(&[1, 2, 3, 4, 5])).is_some());
        let joint = Members { outgoing: three.voters.clone(), ..Members::with_voters(&[1, 2, 3, 4, 5]) };
        assert_eq!(three.disjoint_quorums(&joint), None);
        assert_eq!(joint.disjoint_quorums(&Members::with_voters(&[1, 2, 3, 4, 5])), None);
    }
}
