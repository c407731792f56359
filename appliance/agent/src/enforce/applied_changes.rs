//! Remembers the last changes that this host has enforced, and finds out whether the history of the cluster still has them.
//!
//! A cluster loses changes if its voters return with older disks, or if it is recovered from a member that was behind. The node then
//! gets a new copy of the data, so the list of changes is kept outside of the store. A revision number alone proves nothing,
//! because the cluster uses it again. So each change is identified by its revision and its time.

use std::collections::VecDeque;

use appliance_cluster::records::MemberId;
use appliance_registry::history::Class;
use appliance_resources::KeptProtection;
use appliance_resources::expiry::Time;
use appliance_storage::{Fatal, Revision};
use serde::{Deserialize, Serialize};

/// Changes that are kept in each list. The last one alone is not enough: before a node notices a different history, it can apply
/// some entries of that history.
const CHANGES_MAX: usize = 32;

/// Changes within the same second share one entry, so that a script does not fill a list.
const MERGED_WITHIN_MS: u64 = 1_000;

/// What this host has enforced. It is the content of [`appliance_cluster::data_dir::layout::APPLIED`].
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
#[serde(default, rename_all = "camelCase")]
pub(super) struct AppliedChanges {
    /// The id of the cluster that has made the changes.
    pub(super) cluster: String,
    /// The member that has enforced them, and its name. A stored file can lack them.
    pub(super) member: Option<MemberId>,
    pub(super) node: String,
    /// Changes of policy, which the history keeps until it forgets all earlier ones too.
    edits: VecDeque<Change>,
    /// Changes of bans and of large lists, which the history can forget at any time.
    refreshes: VecDeque<Change>,
    /// How the host was protected, so that `cluster resume` can put that protection back.
    pub(super) protection: Option<KeptProtection>,
    /// Whether the guard has found that the store lacks these changes. This is remembered, because the history may later be too short to
    /// prove it.
    pub(super) is_lost: bool,
    /// The last revision before the newest changes, if those are only timed bans. The disk needs no record of such bans.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(super) deferred_after: Option<u64>,
    /// Counts the changes of this process that must survive a power cut. The recorder writes to the disk when the number changes.
    #[serde(skip)]
    pub(super) durable_changes: u64,
}

/// One revision of the store that this host has enforced.
#[derive(Clone, Copy, Debug, PartialEq, Serialize, Deserialize)]
pub(super) struct Change {
    pub(super) revision: u64,
    /// The time of its author, in milliseconds since 1970.
    pub(super) time: u64,
}

/// The history of the cluster, as this node has it.
pub(super) trait ClusterHistory {
    fn newest(&self) -> Revision;

    /// The oldest revision whose change of policy is known.
    fn oldest(&self) -> Result<Revision, Fatal>;

    /// The time of a revision, if the history has it.
    fn time_of(&self, revision: Revision) -> Result<Option<u64>, Fatal>;

    fn has_endpoint(&self, name: &str) -> bool;
}

impl AppliedChanges {
    pub(super) fn new(cluster: &str) -> AppliedChanges {
        AppliedChanges { cluster: cluster.to_owned(), ..AppliedChanges::default() }
    }

    /// The record for rules in the kernel whose origin is unknown. It has one change with the present time, by which `cluster resume`
    /// identifies the rules.
    pub(super) fn unknown(now: Time) -> AppliedChanges {
        let change = Change { revision: 0, time: now.0 * 1_000 };
        AppliedChanges { edits: [change].into(), ..AppliedChanges::default() }
    }

    /// Whether the other record has changes that this one does not have.
    pub(super) fn lacks(&self, other: &AppliedChanges) -> bool {
        self.cluster != other.cluster || self.last_revision() < other.last_revision()
    }

    /// Like `lacks`, but ignores the timed bans at the end of the other record.
    pub(super) fn lacks_durable(&self, other: &AppliedChanges) -> bool {
        self.cluster != other.cluster
            || self.last_revision() < other.deferred_after.unwrap_or(other.last_revision())
    }

    /// Adds a change, if it concerns the rules and is newer than the last one.
    pub(super) fn add(&mut self, class: Class, change: Change) {
        let list = match class {
            Class::Policy => &mut self.edits,
            Class::LargePolicy | Class::Ban => &mut self.refreshes,
            Class::Audit | Class::Object | Class::Internal => return,
        };

        let last = list.back().copied();
        if last.is_some_and(|last| last.revision >= change.revision) {
            return;
        }

        if last.is_some_and(|last| last.time / MERGED_WITHIN_MS == change.time / MERGED_WITHIN_MS) {
            list.pop_back();
        } else if list.len() >= CHANGES_MAX {
            list.pop_front();
        }
        list.push_back(change);
    }

    /// Whether the history lacks one of the changes. `is_current` says that a leader has confirmed the newest revision. Otherwise
    /// this node may only be behind.
    pub(super) fn are_missing(&self, history: &impl ClusterHistory, is_current: bool) -> Result<bool, Fatal> {
        if is_current && self.last_revision() > history.newest().0 {
            return Ok(true);
        }
        if self.contradict(history, CHANGES_MAX)? {
            return Ok(true);
        }

        // The history may have forgotten the last edit. If the endpoint of this host is gone too, nothing proves that somebody has
        // unprotected the host on purpose. The changes then count as missing, so the host stays closed.
        let is_forgotten = match self.edits.back() {
            Some(last) => last.revision < history.oldest()?.0,
            None => false,
        };
        Ok(is_forgotten && self.protection.as_ref().is_some_and(|kept| !history.has_endpoint(&kept.endpoint)))
    }

    /// Whether the history has something else in the place of one of the last `count` changes of each list.
    pub(super) fn contradict(&self, history: &impl ClusterHistory, count: usize) -> Result<bool, Fatal> {
        // The history keeps each edit from its oldest revision on, so a gap there is a contradiction. It may forget a refresh at any time.
        for (list, is_retained) in [(&self.edits, true), (&self.refreshes, false)] {
            let reached = list.iter().rev().filter(|change| change.revision <= history.newest().0);
            for change in reached.take(count) {
                let is_missing = match history.time_of(Revision(change.revision))? {
                    Some(time) => time != change.time,
                    None => is_retained && change.revision >= history.oldest()?.0,
                };
                if is_missing {
                    return Ok(true);
                }
            }
        }
        Ok(false)
    }

    pub(super) fn last_revision(&self) -> u64 {
        self.last().map_or(0, |change| change.revision)
    }

    pub(super) fn last_time(&self) -> u64 {
        self.last().map_or(0, |change| change.time)
    }

    /// Identifies the policy after the last change.
    pub(super) fn version(&self) -> String {
        format!("{} {} {}", self.cluster, self.last_revision(), self.last_time())
    }

    fn last(&self) -> Option<&Change> {
        self.edits.back().into_iter().chain(self.refreshes.back()).max_by_key(|change| change.revision)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::rng::Rng;

    /// The changes of a cluster from revision 1 on.
    #[derive(Clone, Default)]
    struct History {
        changes: Vec<(Class, u64)>,
        /// Before this revision, only changes of policy are kept.
        compacted: u64,
        oldest: u64,
        has_endpoint: bool,
    }

    impl ClusterHistory for History {
        fn newest(&self) -> Revision {
            Revision(self.changes.len() as u64)
        }

        fn oldest(&self) -> Result<Revision, Fatal> {
            Ok(Revision(self.oldest))
        }

        fn time_of(&self, Revision(revision): Revision) -> Result<Option<u64>, Fatal> {
            let (class, time) = self.changes[revision as usize - 1];
            let is_kept = revision >= self.compacted || (class == Class::Policy && revision >= self.oldest);
            Ok(is_kept.then_some(time))
        }

        fn has_endpoint(&self, _: &str) -> bool {
            self.has_endpoint
        }
    }

    impl History {
        fn write(&mut self, rng: &mut Rng, clock: &mut u64, count: u64) {
            for _ in 0..count {
                *clock += 1 + rng.below(1_500);
                let class = [Class::Policy, Class::Ban, Class::Internal][rng.below(3) as usize];
                self.changes.push((class, *clock));
            }
        }

        fn applied(&self) -> AppliedChanges {
            let mut applied = AppliedChanges::default();
            for (revision, (class, time)) in (1..).zip(&self.changes) {
                applied.add(*class, Change { revision, time: *time });
            }
            applied
        }
    }

    #[test]
    fn host_finds_each_lost_edit_and_never_suspects_a_complete_history() {
        let mut found = 0;
        for seed in 1..=2_000 {
            let rng = &mut Rng::new(seed);
            let mut clock = 0;
            let mut history = History::default();
            let before_image = rng.below(100);
            history.write(rng, &mut clock, before_image);
            let image = history.clone();
            let after_image = rng.below(6);
            history.write(rng, &mut clock, after_image);
            let applied = history.applied();

            let has = |class| history.changes[image.changes.len()..].iter().any(|change| change.0 == class);
            let has_edit = has(Class::Policy);
            let has_ban = has(Class::Ban);
            let is_reverted = rng.percent(50);
            let mut cluster = if is_reverted { image } else { history };
            let later = rng.below(12);
            cluster.write(rng, &mut clock, later);
            cluster.compacted = if rng.percent(50) { rng.below(cluster.newest().0 + 1) } else { 0 };

            let is_missing = applied.are_missing(&cluster, true).unwrap();
            if is_reverted && (has_edit || (has_ban && cluster.compacted == 0)) {
                assert!(is_missing, "seed {seed}: the loss is not found");
                found += 1;
            } else if !is_reverted || !has_ban {
                assert!(!is_missing, "seed {seed}: nothing is lost");
            }
        }
        assert!(found > 500, "{found}");
    }

    #[test]
    fn node_that_may_be_behind_does_not_suspect_its_cluster() {
        let history =
            History { changes: vec![(Class::Policy, 1_000), (Class::Policy, 2_000)], ..History::default() };
        let behind = History { changes: history.changes[..1].to_vec(), ..History::default() };

        assert!(!history.applied().are_missing(&behind, false).unwrap());
        assert!(history.applied().are_missing(&behind, true).unwrap());
    }

    #[test]
    fn host_stays_closed_if_its_protection_has_ended_before_the_history_begins() {
        let first = History { changes: vec![(Class::Policy, 1_000)], ..History::default() };
        let applied = AppliedChanges { protection: Some(KeptProtection::default()), ..first.applied() };
        let is_missing = |oldest, has_endpoint| {
            let changes = vec![(Class::Policy, 1_000), (Class::Policy, 2_000)];
            applied.are_missing(&History { changes, compacted: 2, oldest, has_endpoint }, true).unwrap()
        };

        assert_eq!([is_missing(2, false), is_missing(2, true), is_missing(1, false)], [true, false, false]);
    }
}
