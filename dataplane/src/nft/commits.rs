//! Tells the nftables commits of this process from those of other processes, so that the reconciler notices when another program changes
//! our table.
//!
//! The kernel counts all commits in the *generation* of the ruleset, and sends an event with the new generation for each. This process
//! reads the generation before and after each of its transactions. If it went from 7 to 8, commit 8 is its own. If other processes
//! committed at the same time, the first commit in between that changed our table counts as its own. In the worst case, the report names
//! the wrong process; an audit finds the difference in any case.

use std::collections::VecDeque;

use crate::nft::Generations;
use crate::nft::netlink::events::Commit;

/// How many own transactions are remembered. The kernel sends an event within a millisecond, so older ones are not needed.
const TRANSACTIONS_MAX: usize = 256;

/// Which process made a commit, and whether it changed our table.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum CommitKind {
    /// This process changed our table.
    Own,
    /// Probably this process changed our table, but other processes committed at the same time.
    ProbablyOwn,
    /// Another process changed our table.
    Foreign,
    /// Only other tables were changed.
    OtherTable,
}

/// The latest transactions of this process, and the newest generation whose commit is known.
#[derive(Debug, Default)]
pub struct Commits {
    recent: VecDeque<OwnTransaction>,
    known: Option<u32>,
}

/// A transaction of this process. It created one of the generations after `before`, up to `after`.
#[derive(Debug)]
struct OwnTransaction {
    before: u32,
    after: u32,
    /// Whether its event has arrived.
    has_event: bool,
}

impl Commits {
    /// Records a transaction of this process.
    pub fn record(&mut self, generations: Generations) {
        let (Some(before), Some(after)) = (generations.before, generations.after) else { return };
        if self.recent.len() == TRANSACTIONS_MAX {
            self.recent.pop_front();
        }
        self.recent.push_back(OwnTransaction { before, after, has_event: false });
        // If other processes committed in between, their events must arrive first.
        if self.known == Some(before) && after == before.wrapping_add(1) {
            self.known = Some(after);
        }
    }

    /// Finds out which process made the commit of an event.
    pub fn classify(&mut self, commit: &Commit) -> CommitKind {
        if !self.is_known(commit.generation) {
            self.known = Some(commit.generation);
        }
        let own = self.recent.iter_mut().find(|own| own.may_have_created(commit.generation));
        match own {
            _ if commit.changes.is_empty() => CommitKind::OtherTable,
            Some(own) if !own.has_event => {
                own.has_event = true;
                let was_alone = own.after == own.before.wrapping_add(1);
                if was_alone { CommitKind::Own } else { CommitKind::ProbablyOwn }
            }
            _ => CommitKind::Foreign,
        }
    }

    /// Whether all commits up to `generation` had an event or were made by this process. If not, an event was lost.
    pub fn is_known(&self, generation: u32) -> bool {
        self.known.is_some_and(|known| known.wrapping_sub(generation) <= u32::MAX / 2)
    }

    /// Marks everything up to `generation` as known, because the table was listed.
    pub fn set_known(&mut self, generation: u32) {
        self.known = Some(generation);
    }
}

impl OwnTransaction {
    /// Whether `generation` is after `before` and at most `after`. Generations wrap around at `u32::MAX`.
    fn may_have_created(&self, generation: u32) -> bool {
        let distance = generation.wrapping_sub(self.before);
        distance >= 1 && distance <= self.after.wrapping_sub(self.before)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn commit(generation: u32, changes: &str) -> Commit {
        Commit { generation, changes: changes.to_owned(), sets: [].into(), process: "nft (pid 1)".to_owned() }
    }

    fn committed(before: u32, after: u32) -> Generations {
        Generations { before: Some(before), after: Some(after) }
    }

    #[test]
    fn commit_between_two_known_generations_is_own() {
        let mut commits = Commits::default();
        commits.set_known(u32::MAX);
        commits.record(committed(u32::MAX, 0));
        assert!(commits.is_known(0));
        assert_eq!(commits.classify(&commit(0, "added set s")), CommitKind::Own);
        assert_eq!(commits.classify(&commit(1, "deleted the table")), CommitKind::Foreign);
        assert_eq!(commits.classify(&commit(2, "")), CommitKind::OtherTable);
        assert!(commits.is_known(2) && !commits.is_known(3));
    }

    #[test]
    fn one_of_several_simultaneous_commits_is_own() {
        let mut commits = Commits::default();
        commits.set_known(7);
        commits.record(committed(7, 10));
        assert!(!commits.is_known(10), "the events of the other commits have not arrived");
        assert_eq!(commits.classify(&commit(8, "")), CommitKind::OtherTable);
        assert_eq!(commits.classify(&commit(9, "added set s")), CommitKind::ProbablyOwn);
        assert_eq!(commits.classify(&commit(10, "deleted the table")), CommitKind::Foreign);
        assert!(commits.is_known(10));
    }

    #[test]
    fn generation_without_an_event_is_not_known() {
        let mut commits = Commits::default();
        assert!(!commits.is_known(5));
        commits.set_known(5);
        assert!(commits.is_known(5));
        assert_eq!(commits.classify(&commit(6, "")), CommitKind::OtherTable);
        assert!(commits.is_known(6));
    }
}
