//! Keeps the prepared policy between requests, so that each of them decodes only the objects that have changed.

use std::sync::{Arc, Weak};
use std::time::Duration;

use appliance_resources::{Status, policy_tests};
use appliance_storage::Reader;
use tokio::sync::Mutex;
use tokio::time::Instant;

use super::prepared::Prepared;
use crate::api::respond::ApiError;

/// After this time without a request, the memory is released: about 10 MB for 1,000 policies. A policy with tests stays,
/// because each write needs it.
const KEPT: Duration = Duration::from_secs(600);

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
        let mut kept = self.0.lock().await;
        let prepared = match kept.as_ref().map(|kept| kept.prepared.clone()) {
            Some(prepared) if prepared.revision == reader.revision() => prepared,
            earlier => {
                let reader = reader.clone();
                let read = tokio::task::spawn_blocking(move || {
                    Prepared::read(&reader, &earlier.unwrap_or_default())
                });
                Arc::new(read.await.map_err(Status::internal)??)
            }
        };
        if kept.replace(Kept { prepared: prepared.clone(), until: Instant::now() + KEPT }).is_none() {
            tokio::spawn(release_when_idle(Arc::downgrade(&self.0)));
        }
        Ok(prepared)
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
