//! Deletes an object together with its dependents. Objects with finalizers are only marked ([`super::finalizers`]).
//!
//! Dependents that do not fit into the command that deletes the object are deleted in steps before it.

use appliance_resources::{FailureCause, ResourceKey, Status};
use appliance_storage::{Key, Op, Reader, Record, Reply};

use super::admission::{self, Operation, creation_time};
use super::dependents::{Cascade, dependents};
use super::finalizers::{DeletionStep, deletion_step};
use super::plan::{Refused, Step, WritePlan, unchanged};
use super::{Outcome, Write};
use crate::error::ApiError;
use crate::options::DeleteOptions;

/// Upper limit for the dependents in one transaction, well below [`appliance_storage::TXN_OPS_MAX`].
const BATCH_OBJECTS_MAX: usize = 500;

/// Upper limit for the size of the dependents in one transaction. Its reply contains them, and the store limits replies
/// to 3 MiB.
const BATCH_BYTES_MAX: usize = 1024 * 1024;

/// The result of a deletion.
#[derive(Debug)]
pub enum Deleted {
    /// The object as it was.
    Removed(Record),
    /// The object has finalizers, and stays until they are removed.
    Waiting(Record),
}

impl Write<'_> {
    pub async fn delete(&self, key: &ResourceKey, options: &DeleteOptions) -> Result<Deleted, ApiError> {
        self.delete_with(key, options, |reader| dependents(reader, key)).await
    }

    /// Like [`Write::delete`], but with the dependents that `cascade` lists.
    pub async fn delete_with(
        &self,
        key: &ResourceKey,
        options: &DeleteOptions,
        cascade: impl Fn(&Reader) -> Result<Cascade, ApiError>,
    ) -> Result<Deleted, ApiError> {
        let (time, reader) = (creation_time(self.author.time), self.registry.reader());
        let plan = || {
            let (object, cascade) = (find(reader, key, options)?, cascade(reader)?);
            let mut plan = WritePlan::default();
            Ok(match deletion_step(&object, &time) {
                DeletionStep::Delete => (removal(&object, cascade, &time), Deleted::Removed(object)),
                DeletionStep::Wait => (plan, Deleted::Waiting(object)),
                DeletionStep::Mark(value) => {
                    plan.compare = [vec![unchanged(&object)], cascade.guard].concat();
                    plan.deleted_later = cascade.dependents.into_iter().map(|record| record.key).collect();
                    plan.ops.push(Op::Put { key: object.key.clone(), value: value.clone() });
                    (plan, Deleted::Waiting(Record { value: value.into(), ..object }))
                }
            })
        };

        match self.run(Some(key), options.dry_run, plan).await.map_err(Refused::into_first)? {
            Outcome::Unstored { planned, .. } => Ok(planned),
            // For a repeated request, the reply can be about an older object with this name.
            Outcome::Committed { planned, replies, .. } => match replies.into_iter().next() {
                Some(Reply::Put { record, .. }) => Ok(Deleted::Waiting(record)),
                Some(Reply::Delete { before: Some(record) } | Reply::Get { record: Some(record) }) => {
                    Ok(Deleted::Removed(record))
                }
                _ => planned.ok_or_else(|| Status::not_found(key.kind, &key.name).into()),
            },
        }
    }
}

/// Finds the object and checks the preconditions. An object that cannot be decoded can be deleted, too.
pub(super) fn find(reader: &Reader, key: &ResourceKey, options: &DeleteOptions) -> Result<Record, ApiError> {
    admission::protect(key.kind, &key.name, Operation::Delete)?;
    let record = reader.get(&Key::from(key.path()))?;
    let record = record.ok_or_else(|| Status::not_found(key.kind, &key.name))?;

    let check = |field: &str, wanted: Option<&str>, stored: &str, cause| match wanted {
        Some(wanted) if wanted != stored => {
            let why = format!(
                "Precondition failed: {field} in precondition: {wanted}, {field} in object meta: {stored}"
            );
            Err(ApiError::from(Status::conflict_because(key.kind, &key.name, why).with_cause(cause)))
        }
        _ => Ok(()),
    };
    let version = options.resource_version.map(|version| version.to_string());
    check("UID", options.uid.as_deref(), &uid_of(&record.value).unwrap_or_default(), FailureCause::Other)?;
    check(
        "ResourceVersion",
        version.as_deref(),
        &record.mod_revision.to_string(),
        FailureCause::StaleVersion,
    )?;
    Ok(record)
}

/// The plan that deletes an object without finalizers, and its dependents.
///
/// A dependent with finalizers is only marked, in a step of its own. That mark changes the dependent, so the conditions of the last command
/// fail, and the pipeline plans again. The second plan has only the last command.
pub(super) fn removal(object: &Record, cascade: Cascade, time: &str) -> WritePlan {
    let mut plan = WritePlan::default();
    plan.compare = [vec![unchanged(object)], cascade.guard].concat();
    plan.ops = [object.key.clone()].into_iter().chain(cascade.keys).map(|key| Op::Delete { key }).collect();

    // Separate the dependents that can be deleted from those that can only be marked.
    let (mut deleted, mut marks) = (Vec::new(), Vec::new());
    for record in cascade.dependents {
        match deletion_step(&record, time) {
            DeletionStep::Delete => deleted.push(record),
            DeletionStep::Mark(value) => {
                let compare = vec![unchanged(object), unchanged(&record)];
                marks.push(Step { compare, ops: vec![Op::Put { key: record.key, value }] });
            }
            DeletionStep::Wait => {}
        }
    }

    // A single batch fits into the command that deletes the object. Anything more needs steps.
    let batches = batches(deleted);
    if batches.len() == 1 && marks.is_empty() {
        plan.ops.extend(batches.concat());
    } else {
        let steps = batches.into_iter().map(|ops| Step { compare: plan.compare.clone(), ops });
        plan.steps = steps.chain(marks).collect();
    }
    plan
}

/// Groups deletions so that each group fits into one transaction.
fn batches(records: Vec<Record>) -> Vec<Vec<Op>> {
    let mut batches: Vec<Vec<Op>> = Vec::new();
    let mut bytes = 0;
    for Record { key, value, .. } in records {
        bytes += value.len();
        match batches.last_mut() {
            Some(batch) if batch.len() < BATCH_OBJECTS_MAX && bytes <= BATCH_BYTES_MAX => {
                batch.push(Op::Delete { key });
            }
            _ => {
                bytes = value.len();
                batches.push(vec![Op::Delete { key }]);
            }
        }
    }
    batches
}

/// The uid in a stored object.
pub fn uid_of(value: &[u8]) -> Option<String> {
    #[derive(serde::Deserialize)]
    struct Object {
        metadata: Metadata,
    }
    #[derive(serde::Deserialize)]
    struct Metadata {
        uid: Option<String>,
    }
    serde_json::from_slice::<Object>(value).ok()?.metadata.uid
}
