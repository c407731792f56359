//! The last step of the verbs that write one object. Writes of a `Trial` go to [`super::trials`], all others to the registry.

use appliance_cluster::records::record_store::Versioned;
use appliance_registry::error::ApiError;
use appliance_registry::options::{Freshness, WriteOptions};
use appliance_registry::registry::Current;
use appliance_registry::write::Written;
use appliance_resources::{AnyResource, Kind, ResourceKey};
use appliance_storage::Author;

use crate::api::Api;
use crate::call::Call;

impl Api {
    /// Stores a new object. If it is a Trial, this starts the trial.
    pub async fn create(
        &self,
        call: &Call<'_>,
        author: Author,
        resource: AnyResource,
        options: &WriteOptions,
    ) -> Result<Written, ApiError> {
        if let AnyResource::Trial(trial) = resource {
            // Trials are rare, and must not make the future of each write larger.
            return Box::pin(self.start_trial(call, author, trial, options)).await;
        }
        self.write(call, author).create(resource, options.dry_run).await
    }

    /// Changes an object. `plan` calculates the new object from the current one, as in [`appliance_registry::write::Write::update`]. An
    /// update that sets the decision of an undecided Trial ends that trial.
    pub async fn update(
        &self,
        call: &Call<'_>,
        author: Author,
        key: &ResourceKey,
        options: &WriteOptions,
        mut plan: impl FnMut(&Current) -> Result<AnyResource, ApiError>,
    ) -> Result<Written, ApiError> {
        if key.kind == Kind::Trial && !options.dry_run {
            self.registry.wait_until_fresh(Freshness::Latest).await?;
            let current = self.registry.current(key)?;
            if let (AnyResource::Trial(old), AnyResource::Trial(next)) = (&current.resource, plan(&current)?)
                && let (None, Some(decision)) = (old.spec.decision, next.spec.decision)
            {
                let next =
                    Versioned { value: next, key: current.record.key, revision: current.record.mod_revision };
                return Box::pin(self.decide_trial(call, author, next, decision, options)).await;
            }
        }
        self.write(call, author).update(key, options, plan).await
    }
}
