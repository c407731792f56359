//! Detects that this member's data differs from the data of the other members.
//!
//! Members compare the hashes over their histories at a revision that both have. A difference means that memory, a
//! disk or this program has failed. A member stops if it differs from more voters than it agrees with. If both
//! numbers are equal, as between two members, the leader's data is taken as correct.

use std::collections::BTreeMap;

use crate::message::DataVersion;

/// After a difference was found, the member waits for this many status reports of voters that were not compared yet.
const WAIT_REPORTS: u32 = 3;

/// The results of the comparisons.
#[derive(Default)]
pub(crate) struct Divergence {
    comparisons: BTreeMap<u64, Comparison>,
    /// Revisions and hashes that others reported and that this member has not reached yet.
    ahead: BTreeMap<u64, DataVersion>,
    /// Number of checks since a difference was found.
    checks: u32,
}

#[derive(Clone, Copy)]
struct Comparison {
    equal: bool,
    revision: u64,
}

/// Another voter.
#[derive(Clone, Copy)]
pub(crate) struct Voter {
    pub(crate) id: u64,
    pub(crate) reachable: bool,
}

impl Divergence {
    /// Compares the reported data of another member. `own_revision` is the revision of this member, and
    /// `history_hash_at` returns the hash over its history up to a revision.
    pub(crate) fn compare(
        &mut self,
        from: u64,
        data: DataVersion,
        own_revision: u64,
        history_hash_at: impl Fn(u64) -> Option<[u8; 32]>,
    ) {
        let earlier = self.ahead.remove(&from);
        for data in earlier.into_iter().chain([data]) {
            let DataVersion { revision, history_hash } = data;
            if revision > own_revision {
                // The oldest report is kept. Otherwise a member that always lags a little would never compare anything.
                self.ahead.entry(from).or_insert(data);
            } else if let Some(own_hash) = history_hash_at(revision) {
                self.comparisons.insert(from, Comparison { equal: own_hash == history_hash, revision });
            }
        }
    }

    /// Compares the reports that were ahead of this member when they came, and that it has reached since. A replica needs this, because it
    /// gets no further report while nobody writes.
    pub(crate) fn compare_reached(
        &mut self,
        own_revision: u64,
        history_hash_at: impl Fn(u64) -> Option<[u8; 32]>,
    ) {
        for (from, data) in std::mem::take(&mut self.ahead) {
            self.compare(from, data, own_revision, &history_hash_at);
        }
    }

    /// The highest reported revision that this member has not reached.
    pub(crate) fn awaited_revision(&self) -> Option<u64> {
        self.ahead.values().map(|data| data.revision).max()
    }

    /// Notes that this member has applied all entries that have led other members to `revision`. If it has still not reached a reported
    /// revision up to that one, its data differs from that report.
    pub(crate) fn require_revision(&mut self, revision: u64, own_revision: u64) {
        self.ahead.retain(|from, data| {
            let is_missed = own_revision < data.revision && data.revision <= revision;
            if is_missed {
                self.comparisons.insert(*from, Comparison { equal: false, revision: data.revision });
            }
            !is_missed
        });
    }

    /// The state was replaced, so the earlier comparisons do not apply to it.
    pub(crate) fn reset(&mut self) {
        *self = Divergence::default();
    }

    /// Returns why this member must stop, if it must. Called about once a second. `voters` are all others, and
    /// `votes` is true if this member is a voter too.
    pub(crate) fn check(&mut self, votes: bool, leader: Option<u64>, voters: &[Voter]) -> Option<String> {
        let comparison = |id: &u64| self.comparisons.get(id);
        let is_equal = |id: &u64| comparison(id).map(|comparison| comparison.equal);
        let ids = || voters.iter().map(|voter| voter.id);
        let different: Vec<u64> = ids().filter(|id| is_equal(id) == Some(false)).collect();
        if different.is_empty() {
            self.checks = 0;
            return None;
        }
        self.checks += 1;

        let incomplete = voters.iter().any(|voter| voter.reachable && comparison(&voter.id).is_none());
        if incomplete && self.checks <= WAIT_REPORTS {
            return None;
        }

        // A member that votes counts itself among those that agree with it.
        let agreeing = ids().filter(|id| is_equal(id) == Some(true)).count() + usize::from(votes);
        let leader_differs = leader.is_some_and(|leader| different.contains(&leader));
        let is_outvoted = different.len() > agreeing || (different.len() == agreeing && leader_differs);
        if !is_outvoted {
            return None;
        }

        let names: Vec<String> = different.iter().map(|id| format!("{id:016x}")).collect();
        let revision = different.iter().filter_map(comparison).map(|found| found.revision).min().unwrap_or(0);
        Some(format!("at revision {revision} its history differs from the history of {}", names.join(", ")))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const LEADER: Option<u64> = Some(1);

    fn data(revision: u64, hash: u8) -> DataVersion {
        DataVersion { revision, history_hash: [hash; 32] }
    }

    fn voters(ids: &[u64]) -> Vec<Voter> {
        ids.iter().map(|id| Voter { id: *id, reachable: true }).collect()
    }

    /// A member at revision 10 that received these hashes of revision 5. Its own hash is 7.
    fn compared(reports: &[(u64, u8)]) -> Divergence {
        let mut divergence = Divergence::default();
        for (from, hash) in reports {
            divergence.compare(*from, data(5, *hash), 10, |_| Some([7; 32]));
        }
        divergence
    }

    #[test]
    fn member_that_differs_from_most_voters_stops() {
        let detail = compared(&[(1, 8), (2, 8)]).check(true, LEADER, &voters(&[1, 2])).unwrap();
        assert!(detail.starts_with("at revision 5 ") && detail.contains("0001, "), "{detail}");
        assert!(
            compared(&[(2, 8), (3, 8)]).check(true, Some(9), &voters(&[2, 3])).is_some(),
            "also if it is the leader"
        );
        assert!(
            compared(&[(1, 8), (3, 7)]).check(true, LEADER, &voters(&[1, 3])).is_none(),
            "the leader is the one that differs"
        );
        assert!(compared(&[(1, 7), (2, 7)]).check(true, LEADER, &voters(&[1, 2])).is_none());
    }

    #[test]
    fn leader_is_right_if_two_members_differ() {
        assert!(compared(&[(1, 8)]).check(true, LEADER, &voters(&[1])).is_some());
        assert!(compared(&[(2, 8)]).check(true, Some(9), &voters(&[2])).is_none());
        assert!(compared(&[(1, 8)]).check(true, None, &voters(&[1])).is_none(), "there is no leader yet");
    }

    #[test]
    fn learner_that_differs_from_half_of_the_voters_stops_if_the_leader_is_one_of_them() {
        assert!(compared(&[(1, 8), (2, 8)]).check(false, LEADER, &voters(&[1, 2])).is_some());
        assert!(compared(&[(1, 7), (2, 8)]).check(false, LEADER, &voters(&[1, 2])).is_none());
        assert!(compared(&[(1, 8), (2, 7)]).check(false, LEADER, &voters(&[1, 2])).is_some());
    }

    #[test]
    fn unreachable_voters_do_not_delay_the_decision() {
        let mut divergence = compared(&[(1, 8)]);
        for _ in 0..WAIT_REPORTS {
            assert!(
                divergence.check(true, LEADER, &voters(&[1, 2])).is_none(),
                "voter 2 was not compared yet"
            );
        }
        assert!(divergence.check(true, LEADER, &voters(&[1, 2])).is_some());

        let one_silent = [Voter { id: 1, reachable: true }, Voter { id: 2, reachable: false }];
        assert!(compared(&[(1, 8)]).check(true, LEADER, &one_silent).is_some());
    }

    #[test]
    fn revision_is_compared_as_soon_as_it_is_reached() {
        let mut divergence = Divergence::default();
        divergence.compare(1, data(20, 8), 10, |_| panic!("not reached"));
        divergence.compare(1, data(30, 8), 15, |_| panic!("not reached"));
        assert!(divergence.check(true, LEADER, &voters(&[1])).is_none());

        divergence.compare(1, data(40, 8), 25, |revision| (revision == 20).then_some([7; 32]));
        assert!(divergence.check(true, LEADER, &voters(&[1])).is_some());

        divergence.reset();
        assert!(divergence.check(true, LEADER, &voters(&[1])).is_none(), "the state was replaced");
    }

    #[test]
    fn reached_revision_is_compared_without_another_report() {
        let mut divergence = Divergence::default();
        divergence.compare(1, data(20, 8), 10, |_| panic!("not reached"));
        divergence.compare_reached(15, |_| panic!("not reached"));
        assert!(divergence.check(false, LEADER, &voters(&[1])).is_none());

        divergence.compare_reached(20, |_| Some([7; 32]));
        assert!(divergence.check(false, LEADER, &voters(&[1])).is_some());
    }

    #[test]
    fn revision_without_a_stored_hash_is_ignored() {
        let mut divergence = Divergence::default();
        divergence.compare(1, data(2, 8), 10, |_| None);
        assert!(divergence.check(true, LEADER, &voters(&[1])).is_none());
    }
}
