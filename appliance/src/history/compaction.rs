//! Compacts the history of the store once a minute.
//!
//! The leader proposes the revision, so that all members compact to the same one. Before that, it copies the changes of policy that
//! must stay to the archive.
//!
//! Once a minute, voters and learners update the index of the history. A replica waits for a request that needs the index:
//! most replicas never get one, and have little memory.

use std::time::Duration;

use appliance_resources::{Kind, ResourceKey};
use appliance_storage::{Command, Key, Revision};

use super::archive;
use super::past::History;
use crate::members::author;
use crate::members::record_store::{RecordStore, RecordStoreError};

/// The history can exceed its limits by the writes of one interval.
const INTERVAL: Duration = Duration::from_secs(60);

/// Changes of policy that are kept.
const POLICY_CHANGES: usize = 10_000;

/// Runs until it is aborted.
pub(crate) async fn run(store: RecordStore, history: History, node_name: String) {
    // Only a leader compacts, so the first round waits for the election.
    let _ = store.raft().wait_status(|status| status.leader.is_some()).await;
    let mut ticks = tokio::time::interval(INTERVAL);
    ticks.set_missed_tick_behavior(tokio::time::MissedTickBehavior::Delay);
    let compactor = Compactor { store, history, node_name, kept: POLICY_CHANGES };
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
    pub(super) store: RecordStore,
    pub(super) history: History,
    pub(super) node_name: String,
    /// How many changes of policy are kept.
    pub(super) kept: usize,
}

impl Compactor {
    async fn compact_if_due(&self) -> Result<(), RecordStoreError> {
        if !self.store.raft().status().is_replica {
            self.history.prepare().await?;
        }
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
    pub(super) async fn compact(&self, before: Revision) -> Result<(), RecordStoreError> {
        let (store, reader) = (&self.store, self.store.reader());
        let mut writer = archive::Writer::new(store, author::node(&self.node_name, "compaction"))?;
        let archived = archive::range(reader)?;
        let prefixes = Kind::POLICY.map(|kind| Key::from(ResourceKey::prefix(kind, None)));
        let policy = self.history.revisions_of(prefixes.into(), |_| true).await?;
        let kept = &policy[policy.len().saturating_sub(self.kept)..];
        for revision in kept.iter().filter(|revision| (archived.end..before).contains(revision)) {
            let Some(change) = reader.past_change(*revision)? else { break };
            writer.add(change).await?;
        }
        if reader.compacted() != archived.end {
            // Another leader has compacted meanwhile, so some changes may not have been copied.
            return Ok(());
        }
        let oldest_kept = kept.first().copied().filter(|_| kept.len() == self.kept);
        writer.finish(archived.start.max(oldest_kept.unwrap_or_default())..before).await?;
        store.raft().propose(Command::Compact { before }.encode()).await?;
        tracing::debug!("compacted the history before revision {before}");
        Ok(())
    }
}
