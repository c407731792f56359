//! Deletes an object together with its dependents. Objects with finalizers are only marked ([`super::finalizers`]).
//!
//! If the dependents do not fit into the transaction that deletes the object, they are deleted before it, in batches.
//! After a failure in between, the same request finishes the deletion.
//!
//! A repeated request must not delete a newer object with the same name, or its dependents. So before the first
//! batch, a transaction with the request id reads the object. For a repeated request the store returns the same reply
//! again, which shows whether the object is still the same.

use appliance_resources::{ResourceKey, Status};
use appliance_storage::{Author, Compare, Key, Op, Reader, Record, Reply};

use super::finalizers::{DeletionStep, deletion_step};
use crate::error::ApiError;
use crate::options::{DeleteOptions, Freshness};
use crate::registry::{ATTEMPTS, Registry, Written, creation_time, deleted_object};
use crate::write::write_request::{Txn, WriteRequest};

/// Upper limit for the dependents in one transaction, well below [`appliance_storage::TXN_OPS_MAX`].
const BATCH_OBJECTS_MAX: usize = 500;

/// Upper limit for the size of the dependents in one transaction. Its reply contains them, and the store limits replies
/// to 3 MiB.
const BATCH_BYTES_MAX: usize = 1024 * 1024;

/// What is deleted together with an object.
#[derive(Clone, Debug, Default)]
pub struct Cascade {
    /// Deleted in the transaction of the object if they fit into it, otherwise in transactions before it.
    pub dependents: Vec<Record>,
    /// Always deleted in the transaction of the object.
    pub keys: Vec<Key>,
    /// Compares that fail if a dependent was written after the dependents were listed. Every transaction contains them.
    pub guard: Vec<Compare>,
}

/// The result of a deletion.
#[derive(Debug)]
pub enum Deleted {
    /// The object as it was.
    Removed(Record),
    /// The object has finalizers, and stays until they are removed.
    Waiting(Record),
}

pub struct Deletion<'a, 'r> {
    registry: &'a Registry,
    /// The transactions with the request id: the one that reads the object, and the last one.
    write: &'a mut WriteRequest<'r>,
    /// The author of the batches, without the request id.
    batch_author: Author,
    /// Whether the request id belongs to this object. A request without an id needs no such check.
    id_is_bound: bool,
    dependents_deleted: usize,
    /// The `deletionTimestamp` of objects with finalizers.
    time: String,
}

/// The result of a transaction with the request id.
enum Progress {
    /// The request id now belongs to the object.
    Bound,
    /// The object is deleted, by this request or by an earlier one with the same id.
    Deleted(Record),
    /// The object or its dependents have changed.
    Conflict,
}

impl Registry {
    /// Deletes an object and its dependents, which `cascade` lists.
    pub async fn delete(
        &self,
        author: Author,
        key: &ResourceKey,
        options: &DeleteOptions,
        cascade: impl Fn(&Reader) -> Result<Cascade, ApiError>,
    ) -> Result<Deleted, ApiError> {
        if options.dry_run {
            self.wait_until_fresh(Freshness::Latest).await?;
            let object = self.find_for_deletion(key, options)?;
            let dependents = cascade(&self.reader)?.dependents;
            let deleted =
                [&object].into_iter().chain(&dependents).map(|record| Op::Delete { key: record.key.clone() });
            let deleted: Vec<Op> = deleted.collect();
            self.test_unstored(&deleted).await?;
            return Ok(match deletion_step(&object, &creation_time(author.time)) {
                DeletionStep::Delete => Deleted::Removed(object),
                DeletionStep::Wait => Deleted::Waiting(object),
                DeletionStep::Mark(value) => Deleted::Waiting(Record { value: value.into(), ..object }),
            });
        }
        let mut write = self.write_request(author.clone(), &Key::from(key.path()));
        let mut deletion = Deletion::new(self, author, &mut write);
        let result = deletion.run(key, options, cascade).await;
        result.map_err(|error| after_deleting(deletion.dependents_deleted, error))
    }

    /// Deletes an object whose last finalizer an update has removed. Returns `None` if the object or its dependents have
    /// changed in the meantime.
    pub async fn delete_finished(
        &self,
        author: Author,
        write: &mut WriteRequest<'_>,
        object: Record,
        cascade: Cascade,
    ) -> Result<Option<Record>, ApiError> {
        let mut deletion = Deletion::new(self, author, write);
        let result = deletion.remove(object, cascade).await;
        result.map_err(|error| after_deleting(deletion.dependents_deleted, error))
    }

    /// Finds the object and checks the preconditions. An object that cannot be decoded can be deleted, too.
    pub fn find_for_deletion(&self, key: &ResourceKey, options: &DeleteOptions) -> Result<Record, ApiError> {
        let record = self.reader.get(&Key::from(key.path()))?;
        let record = record.ok_or_else(|| Status::not_found(key.kind, &key.name))?;
        let check = |field: &str, wanted: Option<&str>, stored: &str| match wanted {
            Some(wanted) if wanted != stored => {
                let why = format!(
                    "Precondition failed: {field} in precondition: {wanted}, {field} in object meta: {stored}"
                );
                Err(ApiError::from(Status::conflict_because(key.kind, &key.name, &why)))
            }
            _ => Ok(()),
        };
        let version = options.resource_version.map(|version| version.to_string());
        check("UID", options.uid.as_deref(), &uid_of(&record.value).unwrap_or_default())?;
        check("ResourceVersion", version.as_deref(), &record.mod_revision.to_string())?;
        Ok(record)
    }
}

impl<'a, 'r> Deletion<'a, 'r> {
    fn new(registry: &'a Registry, author: Author, write: &'a mut WriteRequest<'r>) -> Deletion<'a, 'r> {
        Deletion {
            registry,
            write,
            id_is_bound: author.request.is_none(),
            time: creation_time(author.time),
            batch_author: Author { request: None, ..author },
            dependents_deleted: 0,
        }
    }

    async fn run(
        &mut self,
        key: &ResourceKey,
        options: &DeleteOptions,
        cascade: impl Fn(&Reader) -> Result<Cascade, ApiError>,
    ) -> Result<Deleted, ApiError> {
        let registry = self.registry;
        for state in ATTEMPTS {
            registry.wait_until_fresh(state).await?;
            let found = registry.find_for_deletion(key, options);
            match found.and_then(|object| Ok((object, cascade(&registry.reader)?))) {
                Ok((object, cascade)) => {
                    let deleted = match deletion_step(&object, &self.time) {
                        DeletionStep::Delete => self.remove(object, cascade).await?.map(Deleted::Removed),
                        DeletionStep::Mark(value) => self.mark(object, value, cascade.guard).await?,
                        DeletionStep::Wait if state == Freshness::Any => None,
                        DeletionStep::Wait => Some(Deleted::Waiting(object)),
                    };
                    if let Some(deleted) = deleted {
                        return Ok(deleted);
                    }
                }
                Err(_) if state == Freshness::Any => {}
                Err(error) => {
                    let earlier = self.write.earlier().await?.and_then(deleted_object);
                    return earlier.map(Deleted::Removed).ok_or(error);
                }
            }
        }
        Err(Status::conflict(key.kind, &key.name).into())
    }

    /// Sets the `deletionTimestamp` of an object. Returns `None` if it has changed in the meantime.
    async fn mark(
        &mut self,
        object: Record,
        value: Vec<u8>,
        guard: Vec<Compare>,
    ) -> Result<Option<Deleted>, ApiError> {
        let mut compare = vec![unchanged(&object)];
        compare.extend(guard);
        let put = vec![Op::Put { key: object.key.clone(), value }];
        match self.registry.txn(self.write, compare, put, Vec::new()).await? {
            Txn::Failed(_) => Ok(None),
            // An earlier request with this id has deleted an older object with this name.
            Txn::Done(replies) if !matches!(replies.first(), Some(Reply::Put { .. })) => {
                Ok(Some(Deleted::Removed(deleted_object(replies).unwrap_or(object))))
            }
            Txn::Done(replies) => {
                let Written { value, revision, .. } = Written::of(replies)?;
                Ok(Some(Deleted::Waiting(Record { value, mod_revision: revision, ..object })))
            }
        }
    }

    /// Deletes an object without finalizers. Returns `None` if the object or its dependents have changed in the meantime.
    async fn remove(&mut self, object: Record, cascade: Cascade) -> Result<Option<Record>, ApiError> {
        let mut compare = vec![unchanged(&object)];
        compare.extend(cascade.guard);
        let (dependents, marks) = self.split_by_finalizers(cascade.dependents);
        let mut batches = batches(dependents);
        let mut last_batch = vec![Op::Delete { key: object.key.clone() }];
        last_batch.extend(cascade.keys.into_iter().map(|key| Op::Delete { key }));
        if batches.len() == 1 && marks.is_empty() {
            last_batch.append(&mut batches.remove(0));
        }
        let needs_more_transactions = !(batches.is_empty() && marks.is_empty());
        if needs_more_transactions && !self.id_is_bound {
            let read = vec![Op::Get { key: object.key.clone() }];
            match self.txn_with_request_id(&object, compare.clone(), read).await? {
                Progress::Bound => {}
                Progress::Deleted(deleted) => return Ok(Some(deleted)),
                Progress::Conflict => return Ok(None),
            }
        }
        // A mark changes a dependent, so the caller has to list them again.
        let is_complete =
            self.mark_dependents(marks).await? && self.delete_batches(&compare, batches).await?;
        if !is_complete {
            return Ok(None);
        }
        match self.txn_with_request_id(&object, compare, last_batch).await? {
            Progress::Deleted(deleted) => Ok(Some(deleted)),
            // `Bound`: an earlier request with this id was interrupted after it had read the object.
            Progress::Bound | Progress::Conflict => Ok(None),
        }
    }

    /// Deletes dependents. Returns false if the object or a dependent has changed in the meantime.
    async fn delete_batches(&mut self, compare: &[Compare], batches: Vec<Vec<Op>>) -> Result<bool, ApiError> {
        for batch in batches {
            let count = batch.len();
            match self.write_without_request_id(compare.to_vec(), batch).await? {
                Txn::Done(_) => self.dependents_deleted += count,
                Txn::Failed(_) => return Ok(false),
            }
        }
        Ok(true)
    }

    async fn write_without_request_id(&self, compare: Vec<Compare>, then: Vec<Op>) -> Result<Txn, ApiError> {
        let mut write = self.registry.write_request(self.batch_author.clone(), &Key::all());
        self.registry.txn(&mut write, compare, then, Vec::new()).await
    }

    /// The dependents without finalizers, and the marks of those that have finalizers. Those that are marked already stay.
    fn split_by_finalizers(&self, dependents: Vec<Record>) -> (Vec<Record>, Vec<(Record, Vec<u8>)>) {
        let (mut without, mut marks) = (Vec::new(), Vec::new());
        for record in dependents {
            match deletion_step(&record, &self.time) {
                DeletionStep::Delete => without.push(record),
                DeletionStep::Mark(value) => marks.push((record, value)),
                DeletionStep::Wait => {}
            }
        }
        (without, marks)
    }

    /// Sets the `deletionTimestamp` of dependents. Returns false if there were any.
    async fn mark_dependents(&mut self, marks: Vec<(Record, Vec<u8>)>) -> Result<bool, ApiError> {
        let none = marks.is_empty();
        for (record, value) in marks {
            let put = vec![Op::Put { key: record.key.clone(), value }];
            self.write_without_request_id(vec![unchanged(&record)], put).await?;
            self.dependents_deleted += 1;
        }
        Ok(none)
    }

    /// If the request is repeated, the result can be that of the earlier request.
    async fn txn_with_request_id(
        &mut self,
        object: &Record,
        compare: Vec<Compare>,
        then: Vec<Op>,
    ) -> Result<Progress, ApiError> {
        Ok(match self.registry.txn(self.write, compare, then, Vec::new()).await? {
            Txn::Failed(_) => Progress::Conflict,
            Txn::Done(replies) if is_read_of(&replies, object) => {
                self.id_is_bound = true;
                Progress::Bound
            }
            Txn::Done(replies) => {
                Progress::Deleted(deleted_object(replies).unwrap_or_else(|| object.clone()))
            }
        })
    }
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

/// The error of a request that has already deleted `count` objects. If it was 503, it becomes a timeout, because 503
/// means that nothing was done.
pub fn after_deleting(count: usize, error: ApiError) -> ApiError {
    if count > 0 && error.is_temporary() {
        return Status::timeout(format!("{count} objects were deleted, then: {error}")).into();
    }
    error
}

/// Whether the replies come from the read that binds the request id to this object, and not to an older one.
fn is_read_of(replies: &[Reply], object: &Record) -> bool {
    matches!(replies.first(), Some(Reply::Get { record: Some(record) })
        if record.create_revision == object.create_revision)
}

/// A compare that fails if the object was changed since it was checked: it may have a finalizer now.
fn unchanged(record: &Record) -> Compare {
    Compare::ModRevision { key: record.key.clone(), equals: record.mod_revision }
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

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn uid_is_read_from_the_stored_object() {
        assert_eq!(uid_of(br#"{"metadata":{"uid":"u","x":1},"spec":[]}"#), Some("u".to_owned()));
        assert_eq!(uid_of(b"rot"), None);
    }
}
