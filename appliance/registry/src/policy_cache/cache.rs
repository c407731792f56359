//! Makes and caches the copies of the stored policy that the evaluator uses. Preparing a policy is expensive, so each new copy starts from
//! one that exists, and shares its unchanged objects.
//!
//! | copy | for | lifetime |
//! |---|---|---|
//! | complete | requests and writes | [`KEPT`] after the last request, or [`KEPT_ON_RESTRICTED_HOST`] |
//! | of this host | the recorder of traffic | while the recorder holds it |
//! | temporary | a search for denied connections | only that search, because it also runs on replicas, which have little memory |

use std::sync::{Arc, MutexGuard, PoisonError, Weak};
use std::time::Duration;

use appliance_analysis::policy_tests;
use appliance_consensus::Raft;
use appliance_resources::{Kind, ResourceKey, Status};
use appliance_storage::{Fatal, Key, Reader};
use tokio::sync::{Mutex, OwnedMutexGuard};
use tokio::time::Instant;

use super::host_policy::{HostPolicy, HostScope};
use super::prepared::{CachedPolicy, now};
use crate::bans::Bans;
use crate::error::ApiError;
use crate::history::History;

/// After this time without a request, the memory is released: about 10 MB for 1,000 policies. A policy with tests stays,
/// because each write needs it.
const KEPT: Duration = Duration::from_secs(600);

/// A restricted host has little memory, and writes no policy. It keeps the copy only for the further requests of the same command.
pub(super) const KEPT_ON_RESTRICTED_HOST: Duration = Duration::from_secs(3);

/// How often a member prepares the changes that other members have accepted.
const PREPARE_INTERVAL: Duration = Duration::from_secs(10);

/// Clones share the copies.
#[derive(Clone, Default)]
pub(crate) struct PolicyCache {
    /// The complete policy of the last request. It is locked during an update.
    kept: Arc<Mutex<Option<Kept>>>,
    /// Weak references to the copies that exist. They have their own lock, so that the recorder does not wait for the update of a client.
    copies: Arc<std::sync::Mutex<Copies>>,
    /// The index of the bans, which the copies leave out.
    pub(crate) bans: Bans,
    pub(crate) is_on_restricted_host: bool,
}

/// The copies from which a new one can start.
#[derive(Default)]
struct Copies {
    complete: Weak<CachedPolicy>,
    of_host: Weak<CachedPolicy>,
}

/// The complete policy, and the time at which it is released unless another request uses it.
struct Kept {
    cached: Arc<CachedPolicy>,
    until: Instant,
}

impl PolicyCache {
    /// The policy at the current revision of this member.
    pub(crate) async fn current(&self, reader: &Reader) -> Result<Arc<CachedPolicy>, ApiError> {
        let (kept, cache, reader) = (self.kept.clone().lock_owned().await, self.clone(), reader.clone());
        // All clients share this work. If it ended with one of them, the next one would begin it again beside the old thread.
        tokio::spawn(async move { cache.update(kept, &reader).await }).await.map_err(Status::internal)?
    }

    /// Brings the kept policy up to date, and keeps it for another [`KEPT`].
    async fn update(
        &self,
        mut kept: OwnedMutexGuard<Option<Kept>>,
        reader: &Reader,
    ) -> Result<Arc<CachedPolicy>, ApiError> {
        let is_current = |cached: &CachedPolicy| {
            cached.revision == reader.revision()
                && !cached.is_before_restore(reader)
                && cached.policy.is_at(now(reader))
        };
        let cached = match kept.as_ref().map(|kept| kept.cached.clone()) {
            Some(cached) if is_current(&cached) => cached,
            _ => {
                let (cache, reader) = (self.clone(), reader.clone());
                let read = tokio::task::spawn_blocking(move || cache.temporary(&reader));
                Arc::new(read.await.map_err(Status::internal)??)
            }
        };

        self.copies().complete = Arc::downgrade(&cached);
        // If no policy was kept, no task waits to release it, so start one.
        let until = Instant::now() + if self.is_on_restricted_host { KEPT_ON_RESTRICTED_HOST } else { KEPT };
        match kept.replace(Kept { cached: cached.clone(), until }) {
            None => {
                let serves_writes = !self.is_on_restricted_host;
                tokio::spawn(release_when_idle(Arc::downgrade(&self.kept), until, serves_writes));
            }
            Some(earlier) => release(earlier.cached),
        }
        Ok(cached)
    }

    /// The complete policy of the last request, whatever its revision is.
    pub(crate) fn kept(&self) -> Option<Arc<CachedPolicy>> {
        self.copies().complete.upgrade()
    }

    /// The complete policy at the current revision, which the cache does not keep. The call blocks.
    pub(crate) fn temporary(&self, reader: &Reader) -> Result<CachedPolicy, Fatal> {
        let base = self.copies().largest();
        CachedPolicy::read(reader, &self.bans, &base)
    }

    /// The policy of this host. The call blocks.
    pub(crate) fn of_host(
        &self,
        reader: &Reader,
        history: &History,
        scope: HostScope,
    ) -> Result<HostPolicy, Fatal> {
        let base = self.copies().newest();
        let policy = HostPolicy::read(reader, history, scope, &base)?;
        self.copies().of_host = Arc::downgrade(&policy.prepared);
        Ok(policy)
    }

    fn copies(&self) -> MutexGuard<'_, Copies> {
        self.copies.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Keeps the policy prepared while there are tests, so that no write waits for that. Runs until it is aborted.
    ///
    /// A replica waits for its first write instead: most replicas never get one, and have little memory.
    pub(crate) async fn prepare_for_writes(self, raft: Raft, reader: Reader) {
        let tests = Key::from(ResourceKey::prefix(Kind::PolicyTest, None));
        loop {
            raft.until_in_group().await;
            if reader.has_any(&tests)
                && let Ok(cached) = self.current(&reader).await
            {
                // After an error, the next write does the same, and reports it.
                let _ = tokio::task::spawn_blocking(move || cached.policy.prepare_rules()).await;
            }
            tokio::time::sleep(PREPARE_INTERVAL).await;
        }
    }
}

impl Copies {
    /// The complete copy, or else that of this host, or else an empty one.
    fn largest(&self) -> Arc<CachedPolicy> {
        self.complete.upgrade().or_else(|| self.of_host.upgrade()).unwrap_or_default()
    }

    /// The copy with the highest revision. If both have the same one, this is the complete copy, so that an object which both have decoded
    /// is shared again.
    fn newest(&self) -> Arc<CachedPolicy> {
        let largest = self.largest();
        match self.of_host.upgrade() {
            Some(of_host) if of_host.revision > largest.revision => of_host,
            _ => largest,
        }
    }
}

/// Drops a policy. If this frees its memory, which takes some milliseconds, another thread does it, so that no client waits.
pub fn release(cached: Arc<CachedPolicy>) {
    if let Some(last) = Arc::into_inner(cached) {
        tokio::task::spawn_blocking(move || drop(last));
    }
}

/// Drops the kept policy once no request has used it for its time, unless writes need it for the PolicyTests.
async fn release_when_idle(cache: Weak<Mutex<Option<Kept>>>, first_check: Instant, serves_writes: bool) {
    let is_for_tests = |kept: &Kept| serves_writes && policy_tests::count(&kept.cached.policy) > 0;

    let mut next_check = Some(first_check);
    while let Some(checked_at) = next_check {
        tokio::time::sleep_until(checked_at).await;
        let Some(cache) = cache.upgrade() else { return };
        let mut kept = cache.lock().await;
        kept.take_if(|kept| kept.until <= checked_at && !is_for_tests(kept));

        // A policy that is still there was used in the meantime, or has tests.
        next_check =
            kept.as_ref().map(|kept| if kept.until > checked_at { kept.until } else { checked_at + KEPT });
    }
}
