//! Compacts the history of the store once a minute.
//!
//! The leader proposes the revision, so that all members compact to the same one. Before that, it copies the changes of policy that
//! must stay to the archive.

use std::collections::BTreeSet;
use std::time::Duration;

use appliance_resources::{Kind, ResourceKey};
use appliance_storage::{Command, Event, Fatal, Revision};
use tokio::task::coop::consume_budget;

use super::archive;
use crate::members::author;
use crate::members::record_store::{RecordStore, RecordStoreError};

/// The history can exceed its limits by the writes of one interval.
const INTERVAL: Duration = Duration::from_secs(60);

/// Changes of policy that are kept.
const POLICY_CHANGES: usize = 10_000;

/// Runs until it is aborted.
pub(crate) async fn run(store: RecordStore, node_name: String) {
    // Only a leader compacts, so the first round waits for the election.
    let _ = store.raft().wait_status(|status| status.leader.is_some()).await;
    let mut ticks = tokio::time::interval(INTERVAL);
    ticks.set_missed_tick_behavior(tokio::time::MissedTickBehavior::Delay);
    let mut compactor = Compactor::new(store, node_name, POLICY_CHANGES);
    loop {
        ticks.tick().await;
        match compactor.compact_if_due().await {
            Ok(()) => {}
            Err(error) if error.is_temporary() => tracing::debug!("cannot compact the history now: {error}"),
            Err(error) => tracing::warn!("cannot compact the history, will try again: {error}"),
        }
    }
}

pub(super) struct Compactor {
    store: RecordStore,
    node_name: String,
    /// How many changes of policy are kept.
    kept: usize,
    /// The newest revisions that changed policy.
    policy: BTreeSet<Revision>,
    /// The last revision that was read for them.
    read: Revision,
}

impl Compactor {
    pub(super) fn new(store: RecordStore, node_name: String, kept: usize) -> Compactor {
        Compactor { store, node_name, kept, policy: BTreeSet::new(), read: Revision::ZERO }
    }

    async fn compact_if_due(&mut self) -> Result<(), RecordStoreError> {
        if !self.store.raft().status().is_leader() {
            return Ok(());
        }
        self.store.catch_up().await?;
        match self.store.reader().compaction_due(author::now_ms())? {
            Some(before) => self.compact(before).await,
            None => Ok(()),
        }
    }

    /// Removes the revisions before this one from the history of the store.
    pub(super) async fn compact(&mut self, before: Revision) -> Result<(), RecordStoreError> {
        let store = self.store.clone();
        let reader = store.reader();
        let mut writer = archive::Writer::new(&store, author::node(&self.node_name, "compaction"))?;
        let archived = archive::range(reader)?;
        self.policy.extend(archive::revisions(reader, &archived));
        self.find_new_changes().await?;
        for revision in self.policy.range(archived.end.min(before)..before) {
            let Some(change) = reader.past_change(*revision)? else { break };
            writer.add(change).await?;
        }
        if reader.compacted() != archived.end {
            // Another leader has compacted meanwhile, so some changes may not have been copied.
            return Ok(());
        }
        let oldest_kept = self.policy.first().copied().filter(|_| self.policy.len() == self.kept);
        writer.finish(archived.start.max(oldest_kept.unwrap_or_default())..before).await?;
        store.raft().propose(Command::Compact { before }.encode()).await?;
        tracing::debug!("compacted the history before revision {before}");
        Ok(())
    }

    /// Reads the revisions since the last call, and keeps the newest changes of policy.
    async fn find_new_changes(&mut self) -> Result<(), Fatal> {
        let reader = self.store.reader();
        for revision in (self.read.next().max(reader.compacted()).0..=reader.revision().0).map(Revision) {
            if reader
                .past_change(revision)?
                .is_some_and(|change| change.events.iter().any(|event| is_policy(event)))
            {
                self.policy.insert(revision);
            }
            self.read = revision;
            consume_budget().await;
        }
        while self.policy.len() > self.kept {
            self.policy.pop_first();
        }
        Ok(())
    }
}

fn is_policy(event: &Event) -> bool {
    let key = event.key.as_str().and_then(ResourceKey::parse);
    key.is_some_and(|key| Kind::POLICY.contains(&key.kind))
}
