//! The policy that a trace asks about: that of an earlier revision, or with the open trial.

use appliance_resources::evaluator::Changes;
use appliance_resources::{AnyResource, Kind, ResourceKey, Status};
use appliance_storage::{Key, Reader, Revision, WatchClosed};
use time::OffsetDateTime;

use crate::api::options::Freshness;
use crate::api::queries;
use crate::api::registry::Registry;
use crate::api::respond::ApiError;
use crate::preview::changes;
use crate::preview::prepared::Prepared;

/// The revision that a client asks for. `None` stands for the current one.
pub(super) fn revision(
    reader: &Reader,
    revision: Option<u64>,
    time: Option<OffsetDateTime>,
) -> Result<Option<Revision>, ApiError> {
    match (revision, time) {
        (None, None) => Ok(None),
        (Some(revision), None) => Ok(Some(Revision(revision))),
        (None, Some(time)) => Ok(Some(revision_at(reader, time)?)),
        (Some(_), Some(_)) => Err(Status::bad_request("spec: set revision or time, not both").into()),
    }
}

/// The last revision before a time. If clocks were set back, there can be several; the result is one of them.
fn revision_at(reader: &Reader, time: OffsetDateTime) -> Result<Revision, ApiError> {
    let wanted = u64::try_from(time.unix_timestamp_nanos() / 1_000_000).unwrap_or(0);
    let oldest = reader.compacted().0.max(Revision::FIRST.0 + 1);
    let (mut first, mut end) = (oldest, reader.revision().0 + 1);
    while first < end {
        let middle = first + (end - first) / 2;
        match reader.author(Revision(middle))? {
            Some(author) if author.time > wanted => end = middle,
            _ => first = middle + 1,
        }
    }
    if first == oldest {
        return Err(
            Status::expired(format!("the history begins after this time, at revision {oldest}")).into()
        );
    }
    Ok(Revision(first - 1))
}

/// The policy of an earlier revision. Most of its objects are those of the current one, and are prepared already.
pub(super) async fn at(registry: &Registry, revision: Revision) -> Result<Prepared, ApiError> {
    if registry.is_future(revision.0) {
        registry.wait_until_fresh(Freshness::Latest).await?;
    }
    let current = registry.policy().await?;
    if revision > current.revision {
        let message = format!("there is no revision {revision}; the newest one is {}", current.revision);
        return Err(Status::bad_request(message).into());
    }
    let records = registry.reader().list_at(&Key::all(), revision).await.map_err(|error| match error {
        WatchClosed::Compacted { compacted, .. } => {
            let oldest = compacted.previous();
            Status::expired(format!(
                "the history does not have revision {revision}; it begins at revision {oldest}"
            ))
        }
        error => Status::internal(error),
    })?;
    queries::calculate(move || Prepared::new(revision, records, &current)).await
}

/// What the open trial changes.
pub(super) fn trial_changes(registry: &Registry) -> Result<Changes, ApiError> {
    let none = || Status::bad_request("spec.trial: no trial is open");
    let key = ResourceKey::global(Kind::Trial, registry.trial_in_force()?.ok_or_else(none)?);
    let AnyResource::Trial(trial) = registry.current(&key)?.resource else { return Err(none().into()) };
    let objects: Vec<_> = trial.spec.put.into_iter().map(Into::into).collect();
    changes::of_request(&objects, &trial.spec.delete)
}
