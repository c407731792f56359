//! Keeps the prepared policy between requests, so that each of them decodes only the objects that have changed.

use std::sync::{Arc, Weak};
use std::time::Duration;

use appliance_analysis::policy_tests;
use appliance_consensus::Raft;
use appliance_resources::{Kind, ResourceKey, Status};
use appliance_storage::{Key, Reader};
use tokio::sync::{Mutex, OwnedMutexGuard};
use tokio::time::Instant;

use super::prepared::{Prepared, now};
use crate::error::ApiError;

/// After this time without a request, the memory is released: about 10 MB for 1,000 policies. A policy with tests stays,
/// because each write needs it.
const KEPT: Duration = Duration::from_secs(600);

/// How often a member prepares the changes that other members have accepted.
const PREPARE_INTERVAL: Duration = Duration::from_secs(10);

/// The prepared policy of the last request. Clones share it.
#[derive(Clone, Default)]
pub(crate) struct PolicyCache(Arc<Mutex<Option<Kept>>>);

struct Kept {
    prepared: Arc<Prepared>,
    until: Instant,
}

impl PolicyCache {
    /// The policy at the current revision of this member.
    pub(crate) async fn current(&self, reader: &Reader) -> Result<Arc<Prepared>, ApiError> {
        let (kept, cache, reader) = (self.0.clone().lock_owned().await, self.clone(), reader.clone());
        // All clients share this work. If it ended with one of them, the next one would begin it again beside the old thread.
        tokio::spawn(async move { cache.update(kept, &reader).await }).await.map_err(Status::internal)?
    }

    async fn update(
        &self,
        mut kept: OwnedMutexGuard<Option<Kept>>,
        reader: &Reader,
    ) -> Result<Arc<Prepared>, ApiError> {
        let prepared = match kept.as_ref().map(|kept| kept.prepared.clone()) {
            Some(prepared)
                if prepared.revision == reader.revision() && prepared.tracer.is_at(now(reader)) =>
            {
                prepared
            }
            earlier => {
                let reader = reader.clone();
                let read = tokio::task::spawn_blocking(move || {
                    Prepared::read(&reader, &earlier.unwrap_or_default())
                });
                Arc::new(read.await.map_err(Status::internal)??)
            }
        };
        match kept.replace(Kept { prepared: prepared.clone(), until: Instant::now() + KEPT }) {
            None => drop(tokio::spawn(release_when_idle(Arc::downgrade(&self.0)))),
            Some(earlier) => release(earlier.prepared),
        }
        Ok(prepared)
    }

    /// Keeps the policy prepared while there are tests, so that no write waits for that. Runs until it is aborted.
    ///
    /// A replica waits for its first write instead: most replicas never get one, and have little memory.
    pub(crate) async fn prepare_for_writes(self, raft: Raft, reader: Reader) {
        let tests = Key::from(ResourceKey::prefix(Kind::PolicyTest, None));
        loop {
            raft.until_in_group().await;
            if reader.has_any(&tests)
                && let Ok(prepared) = self.current(&reader).await
            {
                // After an error, the next write does the same, and reports it.
                let _ = tokio::task::spawn_blocking(move || prepared.tracer.prepare_rules()).await;
            }
            tokio::time::sleep(PREPARE_INTERVAL).await;
        }
    }
}

/// Drops a policy. If this frees its memory, which takes some milliseconds, another thread does it, so that no client waits.
pub fn release(prepared: Arc<Prepared>) {
    if let Some(last) = Arc::into_inner(prepared) {
        tokio::task::spawn_blocking(move || drop(last));
    }
}

async fn release_when_idle(cache: Weak<Mutex<Option<Kept>>>) {
    let mut end = Some(Instant::now() + KEPT);
    while let Some(until) = end {
        tokio::time::sleep_until(until).await;
        let Some(cache) = cache.upgrade() else { return };
        let mut kept = cache.lock().await;
        kept.take_if(|kept| kept.until <= until && policy_tests::count(&kept.prepared.tracer) == 0);
        end = kept.as_ref().map(|kept| if kept.until > until { kept.until } else { until + KEPT });
    }
}
