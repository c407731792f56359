//! Compacts the history of the store: within seconds if it exceeds its length, or its limit in bytes.
//!
//! The leader proposes the revision, so that all members compact to the same one. Before that, it copies the changes that must stay
//! to the archive.
//!
//! Once a minute, voters and learners update the index of the history. A replica waits for a request that needs the index:
//! most replicas never get one, and have little memory.
//!
//! The same task deletes abandoned uploads.

use std::time::{Duration, Instant};

use appliance_cluster::housekeeping_clock::HousekeepingClock;
use appliance_cluster::records::record_store::{RecordStore, RecordStoreError};
use appliance_cluster::records::{ARCHIVE, author};
use appliance_storage::{Command, Fatal, Key, Revision};
use time::OffsetDateTime;
use tokio::time::{MissedTickBehavior, interval};

use super::archive::{self, Part};
use super::limit::Limit;
use super::past::History;
use super::retention::{Class, Retained};
use crate::upload::Cleanup;

/// The history can exceed its limit in bytes by the writes of one interval.
const INTERVAL: Duration = Duration::from_secs(5);

/// The index of the history is updated in the last of this many intervals. In the first one, it would delay enforcement after a start.
const INTERVALS_FOR_INDEX: usize = 12;

/// How many changes of policy the history keeps. It keeps as many rewrites of large objects, and as many changes of bans.
const POLICY_CHANGES: usize = 10_000;

/// Runs until it is aborted.
pub async fn run(store: RecordStore, history: History, clock: HousekeepingClock, node_name: String) {
    // Only a leader compacts, so the first round waits for the election.
    let _ = store.raft().wait_status(|status| status.leader.is_some()).await;
    let mut ticks = interval(INTERVAL);
    ticks.set_missed_tick_behavior(MissedTickBehavior::Delay);
    let compactor = Compactor { store, history, node_name, kept: POLICY_CHANGES };
    let mut uploads = Cleanup::default();

    for round in (1..=INTERVALS_FOR_INDEX).cycle() {
        compactor.store.raft().until_in_group().await;
        ticks.tick().await;
        if let Err(error) =
            uploads.delete_abandoned(&compactor.store, &compactor.node_name, Instant::now()).await
        {
            tracing::debug!("cannot delete abandoned uploads now: {error}");
        }

        let updates_index = round == INTERVALS_FOR_INDEX;
        match compactor.compact_if_due(updates_index, clock.now()).await {
            Ok(()) => {}
            Err(error) if error.is_temporary() => tracing::debug!("cannot compact the history now: {error}"),
            Err(error) => tracing::warn!("cannot compact the history, will try again: {error}"),
        }
    }
}

pub(crate) struct Compactor {
    pub(crate) store: RecordStore,
    pub(crate) history: History,
    pub(crate) node_name: String,
    /// How many changes of each class are kept.
    pub(crate) kept: usize,
}

impl Compactor {
    /// Runs one round: updates the index if asked to, and on the leader compacts the history if that is due.
    pub(crate) async fn compact_if_due(
        &self,
        updates_index: bool,
        now: OffsetDateTime,
    ) -> Result<(), RecordStoreError> {
        if updates_index && !self.store.raft().status().is_replica {
            self.history.prepare().await?;
        }
        if !self.store.raft().status().is_leader() || self.due(now)?.is_none() {
            return Ok(());
        }

        // This member's state can be old, so decide again when it is up to date.
        self.store.catch_up().await?;
        match self.due(now)? {
            Some(before) => self.compact(before).await,
            None => Ok(()),
        }
    }

    /// The revision to compact to. `None` if no compaction is due.
    fn due(&self, now: OffsetDateTime) -> Result<Option<Revision>, Fatal> {
        let now_ms = u64::try_from(now.unix_timestamp_nanos() / 1_000_000).unwrap_or_default();
        Ok(self.store.reader().compaction_due(now_ms)?.max(self.due_by_size()?))
    }

    /// The revision to compact to, if the store or the archive exceeds its half of the limit.
    fn due_by_size(&self) -> Result<Option<Revision>, Fatal> {
        let reader = self.store.reader();
        let Limit { bytes, since } = Limit::read(reader)?;

        if reader.history_bytes(since) > bytes / 2 {
            return Ok(Some(reader.first_revision_within(bytes / 4)));
        }

        // The archive can be too large only if the limit was lowered. Its total size is quick to read, and nearly always decides.
        // Compacting one more revision is enough to make `compact` trim the archive.
        let counted = || archive::parts(reader).into_iter().filter(|part| part.revision >= since);
        let is_full = reader.bytes(&Key::from(ARCHIVE)) > bytes / 2
            && counted().map(|part| part.bytes as u64).sum::<u64>() > bytes / 2;
        Ok(is_full.then(|| reader.compacted().next().min(reader.revision())))
    }

    /// Removes the revisions before this one from the history of the store.
    pub(crate) async fn compact(&self, before: Revision) -> Result<(), RecordStoreError> {
        let (store, reader) = (&self.store, self.store.reader());
        let Limit { bytes, since } = Limit::read(reader)?;
        let mut writer = archive::Writer::new(store, author::node(&self.node_name, "compaction"))?;
        let archived = archive::range(reader)?;

        let classes = self.history.classes().await?;

        // Copy the changes that must stay to the archive.
        let mut retained = Retained::newest(&classes, self.kept);
        retained.policy = retained.policy.max(archived.start);
        retained.large = retained.large.max(archive::large_start(reader)?);
        for (revision, class) in classes.range(archived.end..before.max(archived.end)) {
            if retained.keeps(*revision, *class) {
                writer.add(*revision).await?;
            }
        }
        writer.flush().await?;
        if reader.compacted() != archived.end {
            // Another leader has compacted meanwhile, so some changes may not have been copied.
            return Ok(());
        }

        // Find the records of the archive that are too old, or that exceed its half of the limit.
        let class_of = |part: &Part| match part.is_value {
            true => Class::LargePolicy,
            false => classes.get(&part.revision).copied().unwrap_or(Class::Policy),
        };
        let mut parts = archive::parts(reader);
        let counted = parts.iter().filter(|part| part.revision >= since);
        let sizes: Vec<_> = counted.map(|part| (part.revision, class_of(part), part.bytes as u64)).collect();
        retained = retained.within(&sizes, bytes / 2);
        parts.retain(|part| !retained.keeps(part.revision, class_of(part)));

        writer.finish(retained, before, parts).await?;
        store.raft().propose(Command::Compact { before }.encode()).await?;
        tracing::debug!("compacted the history before revision {before}");
        Ok(())
    }
}
