//! Changes objects: a write in the revision that the change was calculated for, or the end of a deletion if it removes the
//! last finalizer.

use appliance_resources::server_side_apply::{self, Writer};
use appliance_resources::{AnyResource, ResourceKey, Status};
use appliance_storage::{Author, Compare, Key, Op, Record};

use super::deletion::Cascade;
use super::dependents::dependents;
use super::finalizers;
use crate::error::ApiError;
use crate::options::{Freshness, WriteOptions};
use crate::registry::{
    ATTEMPTS, Current, Registry, Written, all_exist, creation_time, encode, encode_within_limit,
};
use crate::write::admission;
use crate::write::write_request::Txn;

/// The write that an update needs.
enum UpdatePlan {
    Unchanged(Record),
    Write {
        value: Vec<u8>,
        record: Record,
        required: Vec<ResourceKey>,
    },
    /// The last finalizer was removed. `value` is the object without it, for the response.
    Delete {
        value: Vec<u8>,
        record: Record,
        cascade: Cascade,
    },
}

impl Registry {
    /// Changes an object. `plan` gets the current object and returns the new one. It is called again if another client
    /// has changed the object in the meantime.
    pub async fn update(
        &self,
        author: Author,
        key: &ResourceKey,
        options: &WriteOptions,
        mut plan: impl FnMut(&Current) -> Result<AnyResource, ApiError>,
    ) -> Result<Written, ApiError> {
        let time = creation_time(author.time);
        let writer = Writer { manager: &options.manager, time: &time };
        if options.dry_run {
            self.wait_until_fresh(Freshness::Latest).await?;
            return Ok(match self.plan_update(key, writer, &mut plan)? {
                UpdatePlan::Unchanged(record) => Written::stored(record),
                UpdatePlan::Write { value, record, .. } | UpdatePlan::Delete { value, record, .. } => {
                    self.test_unstored(&[Op::Put { key: record.key.clone(), value: value.clone() }]).await?;
                    let revision = record.mod_revision;
                    Written { key: record.key, value: value.into(), revision, dry_run: true }
                }
            });
        }
        let mut write = self.write_request(author.clone(), &Key::from(key.path()));
        for state in ATTEMPTS {
            self.wait_until_fresh(state).await?;
            let planned = self.plan_update(key, writer, &mut plan).and_then(|planned| match planned {
                UpdatePlan::Unchanged(_) => Ok(planned),
                UpdatePlan::Write { .. } => self.check_required_trial(&author, key).map(|()| planned),
                UpdatePlan::Delete { .. } => {
                    self.check_required_trial_of_deletion(&author, key).map(|()| planned)
                }
            });
            match planned {
                Ok(UpdatePlan::Write { value, record, required }) => {
                    let (key, equals) = (record.key, record.mod_revision);
                    let mut compare = vec![Compare::ModRevision { key: key.clone(), equals }];
                    compare.extend(all_exist(&required));
                    let put = vec![Op::Put { key, value }];
                    if let Txn::Done(replies) = self.txn(&mut write, compare, put, Vec::new()).await? {
                        return Written::of(replies);
                    }
                }
                Ok(UpdatePlan::Delete { value, record, cascade }) => {
                    let (key, revision) = (record.key.clone(), record.mod_revision);
                    let deleted = self.delete_finished(author.clone(), &mut write, record, cascade).await?;
                    if deleted.is_some() {
                        return Ok(Written { key, value: value.into(), revision, dry_run: false });
                    }
                }
                _ if state == Freshness::Any => {}
                Ok(UpdatePlan::Unchanged(record)) => return Ok(Written::stored(record)),
                Err(error) => return self.earlier_result_or(&mut write, error).await,
            }
        }
        Err(Status::conflict(key.kind, &key.name).into())
    }

    /// Calculates the change from the state of this node, and checks its conditions.
    fn plan_update(
        &self,
        key: &ResourceKey,
        writer: Writer<'_>,
        plan: &mut impl FnMut(&Current) -> Result<AnyResource, ApiError>,
    ) -> Result<UpdatePlan, ApiError> {
        let record = self.reader.get(&Key::from(key.path()))?;
        let record = record.ok_or_else(|| Status::not_found(key.kind, &key.name))?;
        let current = Current::of(key.kind, record)?;
        let mut next = plan(&current)?;
        // A server-side apply has set the owners of the fields itself.
        if next.meta().managed_fields.is_empty() && !current.resource.meta().managed_fields.is_empty() {
            next.meta_mut().managed_fields = server_side_apply::update(&current.resource, &next, writer);
        }
        let Current { resource, record } = current;
        if finalizers::is_finished(&next) {
            let cascade = dependents(&self.reader, key)?;
            return Ok(UpdatePlan::Delete { value: encode(&next)?, record, cascade });
        }
        if next == resource {
            return Ok(UpdatePlan::Unchanged(record));
        }
        let required = admission::required_objects(&next);
        self.check_requirements(&next, &required)?;
        Ok(UpdatePlan::Write { value: encode_within_limit(&next)?, record, required })
    }

    /// Creates or updates an object, for the node itself.
    pub async fn put(&self, author: Author, resource: AnyResource) -> Result<Written, ApiError> {
        let key = resource.key();
        let plan = |current: &Current| {
            let mut resource = resource.clone();
            // The result lists unknown fields that do not belong to any current item. They describe an old state of the
            // node, so they can be dropped.
            let _ = resource.restore_unknown_fields(&current.resource);
            admission::update(resource, &current.resource)
        };
        let options = WriteOptions { manager: "appliance".to_owned(), ..WriteOptions::default() };
        match self.update(author.clone(), &key, &options, plan).await {
            Err(error) if error.is_not_found() => self.create(author, resource.clone(), false).await,
            written => written,
        }
    }
}
