//! Builds the policy that a trace evaluates: the current one, that of an earlier revision, or one with the open trial. It includes only the
//! bans of the traced clients.

use std::net::IpAddr;
use std::sync::Arc;

use appliance_analysis::evaluator::Changes;
use appliance_cluster::records::{self, OPEN_TRIAL};
use appliance_registry::bans::records::net_in_key;
use appliance_registry::error::ApiError;
use appliance_registry::history::{History, ListError};
use appliance_registry::open_trial::OpenTrial;
use appliance_registry::options::Freshness;
use appliance_registry::policy_cache::prepared::{CachedPolicy, prefixes};
use appliance_registry::registry::Registry;
use appliance_resources::Status;
use appliance_resources::expiry::{EARLIEST, Time};
use appliance_storage::{Key, Revision};
use time::OffsetDateTime;

use crate::queries;
use crate::verbs::revisions::revision_at;

/// The revision that a client asks for. `None` stands for the current one.
pub(crate) fn revision(
    history: &History,
    revision: Option<u64>,
    time: Option<OffsetDateTime>,
) -> Result<Option<Revision>, ApiError> {
    match (revision, time) {
        (None, None) => Ok(None),
        (Some(revision), None) => Ok(Some(Revision(revision))),
        (None, Some(time)) => Ok(Some(revision_at(history, time)?)),
        (Some(_), Some(_)) => Err(Status::bad_request("spec: set revision or time, not both").into()),
    }
}

/// The current policy with the bans of these addresses.
pub(crate) async fn with_bans(
    registry: &Registry,
    addresses: Vec<IpAddr>,
) -> Result<Arc<CachedPolicy>, ApiError> {
    let (policy, reader) = (registry.policy().await?, registry.reader().clone());
    Ok(queries::calculate(move |_| policy.with_bans(&reader, addresses)).await??)
}

/// The policy of an earlier revision, with the bans of one client.
/// Most of its objects are those of the current one, and are prepared already.
pub(crate) async fn at(
    registry: &Registry,
    revision: Revision,
    client: Option<IpAddr>,
) -> Result<CachedPolicy, ApiError> {
    if registry.is_future(revision.0) {
        registry.wait_until_fresh(Freshness::Latest).await?;
    }
    let current = with_bans(registry, Vec::from_iter(client)).await?;
    if revision > current.revision {
        let message = format!("there is no revision {revision}; the newest one is {}", current.revision);
        return Err(Status::bad_request(message).into());
    }

    let is_wanted = move |key: &Key| match net_in_key(key) {
        Some(banned) => client.is_some_and(|client| banned.contains(&client)),
        None => true,
    };
    let records = registry.history().rewind(current.list(), prefixes(), is_wanted, revision).await.map_err(
        |error| match error {
            ListError::TooOld { .. } | ListError::Removed { .. } => Status::expired(error.to_string()),
            ListError::Fatal(error) => Status::internal(error),
        },
    )?;

    // Without the time of the revision, the rules that were stored then count as not expired.
    let time = registry
        .reader()
        .author(revision)
        .ok()
        .flatten()
        .map_or(EARLIEST.into(), |author| Time(author.time / 1_000));
    queries::calculate(move |_| CachedPolicy::new(revision, records, &current, time)).await
}

/// The name of the trial that was open at an earlier revision. It is unknown for a compacted revision, of which only the policy is kept.
pub(crate) async fn trial_at(history: &History, revision: Revision) -> Option<String> {
    if history.is_compacted(revision) {
        return None;
    }
    let found = history.list_at(OPEN_TRIAL.into(), |_| true, revision).await.ok()?;
    records::decode::<OpenTrial>(&found.first()?.value).ok().map(|trial| trial.name)
}

/// What the open trial changes.
pub(crate) fn trial_changes(registry: &Registry) -> Result<Changes, ApiError> {
    let none = || Status::bad_field("spec.trial", "no trial is open");
    registry.trial_changes(&registry.open_trial_name()?.ok_or_else(none)?)
}
