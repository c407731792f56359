//! Decides whether a leader makes a requested change of the members.
//!
//! The main rule: directly after the change, the cluster must still have a quorum of healthy voters.

use std::collections::{BTreeMap, BTreeSet};

use raft::{
    eraftpb::{ConfChangeSingle, ConfChangeType, ConfChangeV2},
    majority,
};

use crate::message::{MemberChange, Refusal};

/// A learner that lags by at most this many entries counts as caught up. It will not delay the next commit.
pub(crate) const CAUGHT_UP_ENTRIES: u64 = 1_000;

/// The cluster as its leader sees it.
#[derive(Debug, Default)]
pub(crate) struct ClusterView {
    pub(crate) leader: u64,
    pub(crate) voters: BTreeSet<u64>,
    pub(crate) learners: BTreeSet<u64>,
    /// Learners that an operator has demoted. The `autopilot`, which promotes learners automatically, skips them.
    pub(crate) demoted: BTreeSet<u64>,
    /// The health of all other members.
    pub(crate) health: BTreeMap<u64, MemberHealth>,
}

/// The health of a member.
#[derive(Clone, Copy, Debug, Default)]
pub(crate) struct MemberHealth {
    /// The member has answered the leader within an election timeout, and its data does not differ from the other members' data.
    pub(crate) healthy: bool,
    /// The member lags by at most `CAUGHT_UP_ENTRIES`.
    pub(crate) caught_up: bool,
    /// Ticks for which it has been silent during this leader's term.
    pub(crate) silent_ticks: u32,
}

/// How the leader handles a valid request.
#[derive(Debug, PartialEq)]
pub(crate) enum Decision {
    /// Propose this change.
    Propose(ConfChangeV2),
    /// Transfer the leadership to this voter first. The request is then repeated there.
    TransferFirst(u64),
}

impl ClusterView {
    fn is_member(&self, id: u64) -> bool {
        self.voters.contains(&id) || self.learners.contains(&id)
    }

    fn is_healthy(&self, id: u64) -> bool {
        id == self.leader || self.health.get(&id).is_some_and(|member| member.healthy)
    }

    /// Whether another member answers and has caught up.
    pub(crate) fn is_ready(&self, id: u64) -> bool {
        self.health.get(&id).is_some_and(|member| member.healthy && member.caught_up)
    }

    /// The number of healthy members among `voters`.
    pub(crate) fn healthy(&self, voters: &BTreeSet<u64>) -> usize {
        voters.iter().filter(|id| self.is_healthy(**id)).count()
    }

    /// A voter in `among` that can lead instead of this leader.
    pub(crate) fn successor(&self, among: &BTreeSet<u64>) -> Option<u64> {
        let mut others = among.iter().filter(|id| **id != self.leader && self.voters.contains(id));
        others.find(|id| self.is_ready(**id)).copied()
    }

    /// Checks whether a member can lead now.
    pub(crate) fn can_lead(&self, id: u64) -> Result<(), Refusal> {
        let reason = if !self.is_member(id) {
            "is neither a voter nor a learner"
        } else if !self.voters.contains(&id) {
            "is a learner, and only voters lead: promote it first"
        } else if !self.is_healthy(id) {
            "does not answer"
        } else if id != self.leader && !self.is_ready(id) {
            "has not caught up with the log yet"
        } else {
            return Ok(());
        };
        invalid(format!("{id:016x} {reason}"))
    }
}

/// Decides about a requested change. No other change may be in progress.
pub(crate) fn decide(view: &ClusterView, change: MemberChange) -> Result<Decision, Refusal> {
    let steps = steps(view, change)?;

    // The voters after the change. In raft's terms, `AddNode` makes a voter, and `AddLearnerNode` also demotes one.
    let mut voters = view.voters.clone();
    for (kind, id) in &steps {
        match kind {
            ConfChangeType::AddNode => voters.insert(*id),
            _ => voters.remove(id),
        };
    }

    if voters != view.voters {
        check_quorum(view, &voters)?;
        if !voters.contains(&view.leader) {
            let Some(successor) = view.successor(&voters) else {
                return invalid(
                    "no other voter could lead instead: none answers and has caught up".to_owned(),
                );
            };
            return Ok(Decision::TransferFirst(successor));
        }
    }
    Ok(Decision::Propose(to_raft(&steps)))
}

/// One of raft's single changes, with the id of the member that it concerns.
type Step = (ConfChangeType, u64);

/// Splits a change into raft's steps, and refuses an impossible one.
fn steps(view: &ClusterView, change: MemberChange) -> Result<Vec<Step>, Refusal> {
    use ConfChangeType::{AddLearnerNode, AddNode, RemoveNode};
    let not_a_member = |id: u64| invalid(format!("{id:016x} is neither a voter nor a learner"));
    match change {
        MemberChange::AddLearner(0) | MemberChange::Reseed { new: 0, .. } => {
            invalid("0 is not a valid member id".to_owned())
        }
        MemberChange::AddLearner(id) if view.is_member(id) => Err(Refusal::AlreadyInForce),
        MemberChange::AddLearner(id) => Ok(vec![(AddLearnerNode, id)]),
        MemberChange::Promote(id) if view.voters.contains(&id) => Err(Refusal::AlreadyInForce),
        MemberChange::Promote(id) if !view.is_member(id) => not_a_member(id),
        MemberChange::Promote(id) => check_ready(view, id).map(|()| vec![(AddNode, id)]),
        MemberChange::Demote(id) if view.learners.contains(&id) => Err(Refusal::AlreadyInForce),
        MemberChange::Demote(id) if !view.is_member(id) => not_a_member(id),
        MemberChange::Demote(id) => Ok(vec![(AddLearnerNode, id)]),
        MemberChange::Remove(id) if !view.is_member(id) => Err(Refusal::AlreadyInForce),
        MemberChange::Remove(id) => Ok(vec![(RemoveNode, id)]),
        MemberChange::Replace { lost, by } if view.learners.contains(&lost) && view.voters.contains(&by) => {
            Err(Refusal::AlreadyInForce)
        }
        MemberChange::Replace { lost, .. } if !view.voters.contains(&lost) => {
            invalid(format!("{lost:016x} is not a voter, so it cannot be replaced"))
        }
        MemberChange::Replace { by, .. } if !view.learners.contains(&by) => {
            invalid(format!("{by:016x} is not a learner, so it cannot replace a voter"))
        }
        MemberChange::Replace { lost, by } => {
            check_ready(view, by).map(|()| vec![(AddNode, by), (AddLearnerNode, lost)])
        }
        MemberChange::Reseed { old, new } if old == new => {
            invalid("a member that lost its data needs a new id".to_owned())
        }
        MemberChange::Reseed { old, new } => match (view.is_member(old), view.is_member(new)) {
            (false, true) => Err(Refusal::AlreadyInForce),
            (false, false) => Ok(vec![(AddLearnerNode, new)]),
            (true, false) => Ok(vec![(RemoveNode, old), (AddLearnerNode, new)]),
            (true, true) => Ok(vec![(RemoveNode, old)]),
        },
    }
}

/// Checks that a learner can become a voter.
fn check_ready(view: &ClusterView, learner: u64) -> Result<(), Refusal> {
    if !view.is_healthy(learner) {
        return invalid(format!(
            "{learner:016x} does not answer the leader, so it cannot become a voter. Check that its node runs, and that the \
             leader can connect to its peer port"
        ));
    }
    if !view.is_ready(learner) {
        return invalid(format!("{learner:016x} has not caught up with the log yet; try again in a moment"));
    }
    Ok(())
}

/// Checks that the healthy members among the new `voters` are a quorum.
pub(crate) fn check_quorum(view: &ClusterView, voters: &BTreeSet<u64>) -> Result<(), Refusal> {
    if voters.is_empty() {
        return invalid("the member is the last voter: first add or promote another one".to_owned());
    }
    let (healthy, quorum) = (view.healthy(voters), majority(voters.len()));
    if healthy < quorum {
        return invalid(format!(
            "only {healthy} of the remaining {} voters would answer, and a quorum needs {quorum}: first bring members \
             back or add new ones",
            voters.len()
        ));
    }
    Ok(())
}

/// Converts the steps for raft. For more than one step raft uses a joint configuration.
fn to_raft(steps: &[Step]) -> ConfChangeV2 {
    let change = |&(change_type, node_id)| ConfChangeSingle { change_type, node_id, ..Default::default() };
    ConfChangeV2 { changes: steps.iter().map(change).collect(), ..ConfChangeV2::default() }
}

fn invalid<T>(reason: String) -> Result<T, Refusal> {
    Err(Refusal::Invalid(reason))
}

#[cfg(test)]
pub(crate) mod tests {
    use super::*;

    const HEALTHY: MemberHealth = MemberHealth { healthy: true, caught_up: true, silent_ticks: 0 };
    pub(crate) const BEHIND: MemberHealth = MemberHealth { healthy: true, caught_up: false, silent_ticks: 0 };

    pub(crate) fn silent(ticks: u32) -> MemberHealth {
        MemberHealth { healthy: false, caught_up: false, silent_ticks: ticks }
    }

    /// The view of leader 1. All members are healthy, except as `health` says.
    pub(crate) fn view(voters: &[u64], learners: &[u64], health: &[(u64, MemberHealth)]) -> ClusterView {
        let [voters, learners] = [voters, learners].map(|ids| ids.iter().copied().collect());
        let mut view = ClusterView { leader: 1, voters, learners, ..ClusterView::default() };
        let others = view.voters.union(&view.learners).filter(|id| **id != 1);
        view.health = others.map(|id| (*id, HEALTHY)).collect();
        view.health.extend(health.iter().copied());
        view
    }

    fn reason(view: &ClusterView, change: MemberChange) -> String {
        match decide(view, change) {
            Err(Refusal::Invalid(reason)) => reason,
            other => panic!("{change:?}: {other:?}"),
        }
    }

    fn steps_of(decision: Result<Decision, Refusal>) -> Vec<(ConfChangeType, u64)> {
        let Ok(Decision::Propose(change)) = decision else { panic!("{decision:?}") };
        change.changes.iter().map(|change| (change.get_change_type(), change.node_id)).collect()
    }

    #[test]
    fn change_already_in_force_is_not_repeated() {
        let view = view(&[1, 2, 3], &[4], &[]);
        for change in [
            MemberChange::AddLearner(4),
            MemberChange::AddLearner(2),
            MemberChange::Promote(3),
            MemberChange::Demote(4),
            MemberChange::Remove(9),
            MemberChange::Replace { lost: 4, by: 2 },
            MemberChange::Reseed { old: 9, new: 4 },
        ] {
            assert_eq!(decide(&view, change), Err(Refusal::AlreadyInForce), "{change:?}");
        }
    }

    #[test]
    fn change_is_split_into_steps() {
        use ConfChangeType::{AddLearnerNode, AddNode, RemoveNode};
        let view = view(&[1, 2, 3], &[4], &[(3, silent(9))]);
        for (change, steps) in [
            (MemberChange::AddLearner(5), vec![(AddLearnerNode, 5)]),
            (MemberChange::Promote(4), vec![(AddNode, 4)]),
            (MemberChange::Demote(3), vec![(AddLearnerNode, 3)]),
            (MemberChange::Remove(3), vec![(RemoveNode, 3)]),
            (MemberChange::Remove(4), vec![(RemoveNode, 4)]),
            (MemberChange::Replace { lost: 3, by: 4 }, vec![(AddNode, 4), (AddLearnerNode, 3)]),
            (MemberChange::Reseed { old: 3, new: 6 }, vec![(RemoveNode, 3), (AddLearnerNode, 6)]),
            (MemberChange::Reseed { old: 9, new: 6 }, vec![(AddLearnerNode, 6)]),
        ] {
            assert_eq!(steps_of(decide(&view, change)), steps, "{change:?}");
        }
    }

    #[test]
    fn change_that_would_lose_the_quorum_is_refused() {
        let one_lost = view(&[1, 2, 3], &[], &[(3, silent(9))]);
        assert!(
            reason(&one_lost, MemberChange::Remove(2)).starts_with("only 1 of the remaining 2 voters would")
        );
        assert!(
            reason(&one_lost, MemberChange::Demote(2)).starts_with("only 1 of the remaining 2 voters would")
        );
        assert_eq!(
            steps_of(decide(&one_lost, MemberChange::Remove(3))).len(),
            1,
            "the lost voter can be removed"
        );

        let alone = view(&[1], &[2], &[]);
        assert!(reason(&alone, MemberChange::Remove(1)).contains("the last voter"));
    }

    #[test]
    fn only_a_healthy_learner_that_caught_up_becomes_a_voter() {
        let view = view(&[1, 2, 3], &[4, 5, 6], &[(4, BEHIND), (5, silent(3))]);
        assert!(reason(&view, MemberChange::Promote(4)).contains("has not caught up"));
        assert!(reason(&view, MemberChange::Promote(5)).contains("does not answer"));
        assert!(reason(&view, MemberChange::Promote(9)).contains("is neither a voter nor a learner"));
        assert!(reason(&view, MemberChange::Replace { lost: 3, by: 4 }).contains("has not caught up"));
        assert!(reason(&view, MemberChange::Replace { lost: 3, by: 2 }).contains("is not a learner"));
        assert_eq!(steps_of(decide(&view, MemberChange::Promote(6))).len(), 1);
    }

    #[test]
    fn leader_transfers_its_leadership_before_it_leaves() {
        let healthy = view(&[1, 2, 3], &[], &[(2, BEHIND)]);
        assert_eq!(decide(&healthy, MemberChange::Remove(1)), Ok(Decision::TransferFirst(3)));
        assert_eq!(decide(&healthy, MemberChange::Demote(1)), Ok(Decision::TransferFirst(3)));
        let behind = view(&[1, 2, 3], &[], &[(2, BEHIND), (3, BEHIND)]);
        assert!(reason(&behind, MemberChange::Remove(1)).contains("no other voter could lead"));
    }

    #[test]
    fn only_a_healthy_voter_that_caught_up_can_lead() {
        let view = view(&[1, 2, 3], &[4], &[(2, BEHIND)]);
        assert_eq!(view.successor(&view.voters), Some(3));
        assert_eq!((view.can_lead(1), view.can_lead(3)), (Ok(()), Ok(())));
        for id in [2, 4, 9] {
            assert!(view.can_lead(id).is_err(), "{id}");
        }
    }
}
