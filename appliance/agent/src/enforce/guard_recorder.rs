//! Writes the [`GuardFiles`] in the background, so that enforcement never waits for the disk. These files have the last changes that this
//! host has enforced, and a copy of its policy. The history guard compares them with the next store.
//!
//! A copy of the policy for each change would wear out an SD card. So the disk gets a copy only when the node stops, which it does
//! before each join, restore and reset. For a crash, the run directory has a copy of a small policy.

use std::error::Error;
use std::sync::Arc;
use std::time::Duration;

use appliance_registry::bans::Bans;
use appliance_registry::stored;
use tokio::sync::watch;
use tokio_util::sync::CancellationToken;

use super::applied_changes::AppliedChanges;
use super::guard_files::{Folder, GuardFiles};
use super::policy_copy::PolicyCopy;
use super::stored_history::StoredHistory;

/// The shortest time between two writes of the files.
const WRITE_INTERVAL: Duration = Duration::from_secs(1);

/// A policy up to this size is copied to the run directory after each change.
const SMALL_POLICY_BYTES: u64 = 512 * 1024;
const SMALL_POLICY_RECORDS: usize = 1_000;

type WriteError = Box<dyn Error + Send + Sync>;

pub(super) struct GuardRecorder {
    pub(super) files: GuardFiles,
    pub(super) store: StoredHistory,
    pub(super) bans: Bans,
    pub(super) node_name: String,
}

impl GuardRecorder {
    /// Runs until the sender is dropped. The guard sends a value only after it has checked the store.
    pub(super) async fn run(self, mut changes: watch::Receiver<AppliedChanges>, shutdown: CancellationToken) {
        let recorder = Arc::new(self);
        let mut last = None;
        // The value of `durable_changes` at the last successful write. While it stays the same, the disk needs no write.
        let mut on_disk = None;
        let mut was_failing = false;

        while changes.changed().await.is_ok() {
            let applied = last.insert(changes.borrow_and_update().clone());
            let needs_disk = on_disk != Some(applied.durable_changes);
            let write = if needs_disk { GuardRecorder::after_change } else { GuardRecorder::write_to_memory };
            let written = recorder.off_runtime(applied.clone(), write).await;
            on_disk = written.is_ok().then_some(applied.durable_changes);

            if !was_failing && let Err(error) = &written {
                tracing::warn!(
                    "cannot record the changes that this host has enforced, will try again: {error}"
                );
            }
            was_failing = written.is_err();
            if was_failing && !shutdown.is_cancelled() {
                // Repeat the write after the pause, even if no further change arrives.
                changes.mark_changed();
            }

            shutdown.run_until_cancelled(tokio::time::sleep(WRITE_INTERVAL)).await;
        }

        if let Some(applied) = last
            && let Err(error) = recorder.off_runtime(applied, GuardRecorder::at_stop).await
        {
            tracing::warn!("cannot record the policy that this host has enforced: {error}");
        }
    }

    /// Runs one of the writes below on a thread that may block.
    async fn off_runtime(
        self: &Arc<Self>,
        applied: AppliedChanges,
        write: fn(&GuardRecorder, &AppliedChanges) -> Result<(), WriteError>,
    ) -> Result<(), WriteError> {
        let recorder = Arc::clone(self);
        tokio::task::spawn_blocking(move || write(&recorder, &applied)).await?
    }

    /// Records the changes on the disk and in the run directory.
    fn after_change(&self, applied: &AppliedChanges) -> Result<(), WriteError> {
        // The disk comes first, so that a crash does not make it look like an older copy. If it fails, the rest is still written.
        let saved = self.files.on_disk.write_changes(applied);
        self.write_to_memory(applied)?;
        Ok(saved?)
    }

    /// Records the changes, and a small policy, in the run directory. A host that the guard holds saves its policy to the disk instead.
    fn write_to_memory(&self, applied: &AppliedChanges) -> Result<(), WriteError> {
        let in_memory = &self.files.in_memory;
        in_memory.write_changes(applied)?;

        if applied.is_lost {
            self.files.save_policy(applied)?;
        } else if self.is_policy_small() {
            self.copy_policy(applied, in_memory)?;
        }
        Ok(())
    }

    /// Records the changes and the policy on the disk when the node stops.
    fn at_stop(&self, applied: &AppliedChanges) -> Result<(), WriteError> {
        if applied.is_lost {
            return Ok(());
        }

        // The disk may lack the last timed bans.
        self.files.on_disk.write_changes(applied)?;

        // A small policy is always copied again, because the addresses of other hosts can have changed since the last copy. For a large
        // policy, that is not worth another write.
        if self.is_policy_small() {
            self.copy_policy(applied, &self.files.in_memory)?;
        } else if self.files.on_disk.has_policy(applied) {
            return Ok(());
        }
        self.copy_policy(applied, &self.files.on_disk)
    }

    fn is_policy_small(&self) -> bool {
        let reader = &self.store.reader;
        let prefixes = stored::enforced_prefixes();

        // Count first: the count stops at its limit, whereas the sum of the sizes would visit each of many bans.
        prefixes.iter().all(|prefix| reader.count(prefix, SMALL_POLICY_RECORDS) < SMALL_POLICY_RECORDS)
            && prefixes.iter().map(|prefix| reader.bytes(prefix)).sum::<u64>() <= SMALL_POLICY_BYTES
    }

    fn copy_policy(&self, applied: &AppliedChanges, folder: &Folder) -> Result<(), WriteError> {
        let policy = PolicyCopy::of_store(&self.node_name, &self.store.reader, &self.bans)?;

        // A snapshot from the leader can have replaced the store since the guard has checked it.
        let is_current = true;
        if !applied.are_missing(&self.store, is_current)? {
            folder.write_policy(applied, policy)?;
        }
        Ok(())
    }
}
