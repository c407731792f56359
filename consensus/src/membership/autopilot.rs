//! Decides which changes a leader makes without a request: it promotes learners, and it replaces lost voters.

use raft::majority;

use crate::{
    config::Config,
    membership::rules::{ClusterView, check_quorum},
    message::MemberChange,
};

/// With fewer voters than this, a lost one is not replaced.
const VOTERS_MIN: usize = 3;

/// Returns the next change, if any. No other change may be in progress.
pub(crate) fn next_change(view: &ClusterView, config: &Config) -> Option<MemberChange> {
    let ready = view.learners.iter().copied().find(|id| view.is_ready(*id) && !view.demoted.contains(id))?;

    if let Some(timeout) = config.replace_after_ticks {
        let is_silent = |id: &&u64| view.health.get(id).is_some_and(|member| !member.healthy);
        let mut silent = view.voters.iter().filter(is_silent).copied().peekable();
        if silent.peek().is_some() {
            // The learner is not promoted but kept as a replacement, because one more voter would raise the quorum.
            let lost = silent.find(|id| view.health[id].silent_ticks >= timeout)?;
            return can_replace(view, ready).then_some(MemberChange::Replace { lost, by: ready });
        }
    }

    let mut voters = view.voters.clone();
    voters.insert(ready);
    (view.voters.len() < config.voters_max && check_quorum(view, &voters).is_ok())
        .then_some(MemberChange::Promote(ready))
}

/// Whether a lost voter may be replaced by the learner `by`. Two conditions:
///
/// * The healthy voters are a quorum. Otherwise a leader that has lost its quorum, and does not know it yet, would
///   change the members.
/// * Together with the learner there is one healthy member more than a quorum. So after the change the cluster survives
///   another loss.
fn can_replace(view: &ClusterView, by: u64) -> bool {
    let (healthy_voters, quorum) = (view.healthy(&view.voters), majority(view.voters.len()));
    let healthy_members = healthy_voters + usize::from(view.is_ready(by));
    view.voters.len() >= VOTERS_MIN && healthy_voters >= quorum && healthy_members > quorum
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeSet;

    use super::*;
    use crate::membership::rules::tests::{BEHIND, silent, view};

    fn next(view: &ClusterView) -> Option<MemberChange> {
        next_with(view, 5, Some(100))
    }

    fn next_with(
        view: &ClusterView,
        voters_max: usize,
        replace_after_ticks: Option<u32>,
    ) -> Option<MemberChange> {
        next_change(view, &Config { voters_max, replace_after_ticks, ..Config::new(1, "") })
    }

    #[test]
    fn learners_that_caught_up_are_promoted_one_at_a_time_up_to_the_limit() {
        assert_eq!(next(&view(&[1], &[2, 3], &[(2, BEHIND)])), Some(MemberChange::Promote(3)));
        assert_eq!(next(&view(&[1], &[2], &[(2, silent(2))])), None);
        assert_eq!(next(&view(&[1, 2, 3, 4, 5], &[6], &[])), None, "there are enough voters");
        let demoted = ClusterView { demoted: BTreeSet::from([2]), ..view(&[1], &[2], &[]) };
        assert_eq!(next(&demoted), None, "an operator demoted it");
        assert_eq!(next_with(&view(&[1], &[2], &[]), 0, None), None);
    }

    #[test]
    fn lost_voter_is_replaced_after_the_timeout() {
        let lost = |ticks| view(&[1, 2, 3], &[4], &[(3, silent(ticks))]);
        assert_eq!(next(&lost(99)), None, "the learner is not promoted meanwhile");
        assert_eq!(next(&lost(100)), Some(MemberChange::Replace { lost: 3, by: 4 }));
        assert_eq!(
            next_with(&lost(100), 5, None),
            Some(MemberChange::Promote(4)),
            "without replacement the learner is promoted"
        );
    }

    #[test]
    fn lost_voter_is_not_replaced_without_a_healthy_quorum_or_below_three_voters() {
        let replaced = |voters: &[u64], learners: &[u64], lost: &[u64]| {
            let lost: Vec<_> = lost.iter().map(|id| (*id, silent(500))).collect();
            next(&view(voters, learners, &lost))
        };
        assert_eq!(replaced(&[1, 2], &[3], &[2]), None);
        // Three voters: two that answer are a quorum, and with the learner three members are healthy.
        let third = MemberChange::Replace { lost: 3, by: 4 };
        assert_eq!(replaced(&[1, 2, 3], &[4], &[3]), Some(third));
        assert_eq!(replaced(&[1, 2, 3], &[4], &[2, 3]), None, "one voter answers, and a quorum needs two");
        assert_eq!(replaced(&[1, 2, 3], &[4, 5, 6], &[2, 3]), None, "learners do not vote");
        // Five voters: a quorum needs three.
        let fourth = MemberChange::Replace { lost: 4, by: 6 };
        assert_eq!(replaced(&[1, 2, 3, 4, 5], &[6], &[4]), Some(fourth));
        assert_eq!(replaced(&[1, 2, 3, 4, 5], &[6], &[4, 5]), Some(fourth));
        assert_eq!(replaced(&[1, 2, 3, 4, 5], &[6], &[3, 4, 5]), None);
        assert_eq!(replaced(&[1, 2, 3, 4, 5], &[6, 7], &[3, 4, 5]), None);
        // Four voters: a quorum needs three as well.
        let third = MemberChange::Replace { lost: 3, by: 6 };
        assert_eq!(replaced(&[1, 2, 3, 4], &[6], &[3]), Some(third));
        assert_eq!(replaced(&[1, 2, 3, 4], &[6], &[3, 4]), None);
        // The learner must answer and have caught up.
        let behind = view(&[1, 2, 3], &[4], &[(3, silent(500)), (4, BEHIND)]);
        assert_eq!(next(&behind), None);
    }

    #[test]
    fn after_a_replacement_the_cluster_survives_another_loss() {
        for voters in 3..=5_u64 {
            for lost in 1..voters {
                let ids: Vec<u64> = (1..=voters).collect();
                let gone: Vec<_> = (voters - lost + 1..=voters).map(|id| (id, silent(500))).collect();
                let view = view(&ids, &[9], &gone);
                let replaced = next(&view).is_some();
                let after = voters - lost + 1;
                assert_eq!(replaced, after > voters / 2 + 1, "{lost} of {voters}");
            }
        }
    }
}
