//! Compacts the history of the store once a minute.
//!
//! The leader proposes the revision, so that all members compact to the same one. The history keeps a number of changes of policy,
//! however many other changes there are, for example of members and workloads.

use std::collections::VecDeque;
use std::time::Duration;

use appliance_consensus::Raft;
use appliance_resources::{Kind, ResourceKey};
use appliance_storage::{Command, Event, Fatal, HistoryBounds, Reader, Revision};

use crate::members::author;

/// The history can exceed its limits by the writes of one interval.
const INTERVAL: Duration = Duration::from_secs(60);

/// Changes of policy that the history keeps.
const POLICY_CHANGES: usize = 10_000;

/// Revisions that are read before other tasks can run.
const READ_AT_ONCE: u64 = 128;

/// Runs until it is aborted.
pub(crate) async fn run(raft: Raft, reader: Reader) {
    // Only a leader compacts, so the first round waits for the election.
    let _ = raft.wait_status(|status| status.leader.is_some()).await;
    let mut ticks = tokio::time::interval(INTERVAL);
    ticks.set_missed_tick_behavior(tokio::time::MissedTickBehavior::Delay);
    let mut policy = PolicyChanges::default();
    loop {
        ticks.tick().await;
        if raft.status().is_leader() {
            compact(&raft, &reader, &mut policy).await;
        }
    }
}

async fn compact(raft: &Raft, reader: &Reader, policy: &mut PolicyChanges) {
    let before = match compact_to(reader, policy).await {
        Ok(Some(before)) => before,
        Ok(None) => return,
        Err(error) => return tracing::warn!("cannot read the size of the history: {error}"),
    };
    match raft.propose(Command::Compact { before }.encode()).await {
        Ok(_) => tracing::debug!("compacted the history before revision {before}"),
        Err(error) => {
            tracing::debug!("cannot compact the history before revision {before}, will try again: {error}")
        }
    }
}

/// The revision to compact to, if there is enough to remove.
async fn compact_to(reader: &Reader, policy: &mut PolicyChanges) -> Result<Option<Revision>, Fatal> {
    let Some(due) = reader.compaction_due(author::now_ms())? else { return Ok(None) };
    let bounds = HistoryBounds::default();
    policy.read(reader, POLICY_CHANGES).await?;
    let oldest_possible = Revision((reader.revision().0 + 1).saturating_sub(bounds.revisions_max));
    let before = due.min(policy.oldest()).max(oldest_possible);
    // Each compaction costs every member some work.
    let removed = before.0.saturating_sub(reader.compacted().0);
    Ok((removed > bounds.revisions / 10).then_some(before))
}

/// The newest revisions that changed policy, in ascending order.
#[derive(Default)]
struct PolicyChanges {
    revisions: VecDeque<Revision>,
    /// The last revision that was read.
    read: Revision,
}

impl PolicyChanges {
    /// Reads the revisions since the last call, and keeps the newest ones.
    async fn read(&mut self, reader: &Reader, kept: usize) -> Result<(), Fatal> {
        let first = self.read.next().max(reader.compacted());
        for revision in first.0..=reader.revision().0 {
            let revision = Revision(revision);
            let change = reader.past_change(revision)?;
            if change.is_some_and(|change| change.events.iter().any(|event| is_policy(event))) {
                self.revisions.push_back(revision);
            }
            if self.revisions.len() > kept {
                self.revisions.pop_front();
            }
            self.read = revision;
            if revision.0.is_multiple_of(READ_AT_ONCE) {
                tokio::task::yield_now().await;
            }
        }
        Ok(())
    }

    /// The oldest change to keep. Without any, everything may be removed.
    fn oldest(&self) -> Revision {
        self.revisions.front().copied().unwrap_or(self.read)
    }
}

fn is_policy(event: &Event) -> bool {
    let key = event.key.as_str().and_then(ResourceKey::parse);
    key.is_some_and(|key| Kind::POLICY.contains(&key.kind))
}

#[cfg(test)]
mod tests {
    use appliance_storage::{Author, Op, Store, StoreOptions};

    use super::*;

    #[tokio::test]
    async fn changes_of_policy_outlast_others() {
        let folder = tempfile::tempdir().expect("a folder");
        let mut store = Store::open(folder.path(), StoreOptions::default()).expect("opened");
        let mut index = 0;
        let mut put = |kind: Kind, value: u8| {
            index += 1;
            let key = ResourceKey::global(kind, "a").path().into();
            let put = Op::Put { key, value: vec![value] };
            let author = Author::default();
            let txn = Command::Txn { author, compare: Vec::new(), then: vec![put], otherwise: Vec::new() };
            store.apply(&[(index, Some(txn))]).expect("applied");
        };
        (0..4).for_each(|value| put(Kind::Tier, value));
        (0..200).for_each(|value| put(Kind::Node, value));
        put(Kind::Tier, 9);
        let reader = store.reader();
        let mut policy = PolicyChanges::default();
        policy.read(&reader, 3).await.expect("read");
        let newest = reader.revision().0;
        let expected: Vec<Revision> = [newest - 202, newest - 201, newest].map(Revision).into();
        assert_eq!(policy.revisions, expected);
        assert_eq!((policy.oldest(), policy.read), (expected[0], reader.revision()));
    }
}
