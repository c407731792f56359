//! The writes of background tasks, which take effect only if each object still exists as the task has read it.
//!
//! A task must not undo the change of a user. A `resourceVersion` alone does not ensure that: an apply ignores it for an object that
//! was deleted, and creates the object again.

use appliance_planner::plan::manifest;
use appliance_resources::{AnyResource, ResourceKey};
use appliance_storage::Revision;

use super::Write;
use super::plan::Refused;
use super::transaction::{Action, Change, Mode};
use crate::error::ApiError;
use crate::options::{DeleteOptions, WriteOptions};

/// Replaces the object that was last written at `revision`.
pub(super) fn replace(object: AnyResource, revision: Revision) -> Change {
    let mut object = manifest(object);
    object.meta_mut().resource_version = Some(revision.to_string());

    Change {
        key: object.key(),
        action: Action::Write { object: Box::new(object.into()), mode: Mode::Replace },
    }
}

/// Deletes the object that was last written at `revision`.
pub(super) fn delete(key: ResourceKey, revision: Revision) -> Change {
    let options = DeleteOptions { resource_version: Some(revision.0), ..DeleteOptions::default() };
    Change { key, action: Action::Delete(options) }
}

/// Commits the changes in one revision. If one of the objects has changed or is gone, nothing is written, and the error is a
/// conflict or "not found".
pub(super) async fn commit(write: &Write<'_>, changes: &[Change]) -> Result<(), ApiError> {
    write.transact(changes, &WriteOptions::default()).await.map_err(Refused::into_first)?;
    Ok(())
}
