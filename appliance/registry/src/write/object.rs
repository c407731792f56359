//! Creates or changes one object. A change that removes the last finalizer of a deleted object deletes it.

use appliance_resources::server_side_apply::{self, Writer};
use appliance_resources::{AnyResource, ResourceKey};
use appliance_storage::{Key, Revision};

use super::admission::{self, Operation, creation_time, new_metadata};
use super::dependents::dependents;
use super::plan::{Purpose, Refused, already_exists, encode};
use super::{Outcome, Write, Written, deletion, finalizers};
use crate::error::ApiError;
use crate::options::WriteOptions;
use crate::registry::Current;

impl Write<'_> {
    /// Stores a new object. Refuses it if the name exists.
    pub async fn create(&self, resource: AnyResource, dry_run: bool) -> Result<Written, ApiError> {
        let resource = admission::create(resource, &new_metadata(self.author.time))?;
        let (object, reader) = (resource.key(), self.registry.reader());
        let key = Key::from(object.path());
        let plan = || {
            let mut plan = self.new_plan(Purpose::Object);
            let value = plan.put(reader, &resource, None)?;
            match reader.get(&key)? {
                Some(record) => Err(already_exists(object.kind, &object.name, &record).into()),
                None => Ok((plan, value)),
            }
        };

        match self.run(Some(&object), dry_run, plan).await.map_err(Refused::into_first)? {
            Outcome::Unstored { planned, .. } => Ok(Written {
                key,
                value: planned.into(),
                revision: Revision::ZERO,
                dry_run,
                is_unchanged: false,
            }),
            Outcome::Committed { replies, .. } => Written::of(replies),
        }
    }

    /// Changes an object. `change` gets the current object and returns the new one. It is called again if another client
    /// has changed the object in the meantime.
    pub async fn update(
        &self,
        key: &ResourceKey,
        options: &WriteOptions,
        mut change: impl FnMut(&Current) -> Result<AnyResource, ApiError>,
    ) -> Result<Written, ApiError> {
        if self.client.is_some() {
            admission::protect(key.kind, &key.name, Operation::Update)?;
        }
        let (time, reader) = (creation_time(self.author.time), self.registry.reader());

        // Beside the plan, this returns the result for the client, and whether the update deletes the object.
        let plan = || {
            let current = self.registry.current(key)?;
            let mut next = change(&current)?;
            let Current { resource, record } = current;
            // A server-side apply has set the owners of the fields itself.
            if next.meta().managed_fields.is_empty() && !resource.meta().managed_fields.is_empty() {
                let writer = Writer { manager: &options.manager, time: &time };
                next.meta_mut().managed_fields = server_side_apply::update(&resource, &next, writer);
            }

            let is_finished = finalizers::is_finished(&next);
            let mut plan = self.new_plan(Purpose::Object);
            let value = if is_finished {
                plan = deletion::removal(&record, dependents(reader, key)?, &time);
                encode(&next)?
            } else if next == resource {
                return Ok((plan, (Written { is_unchanged: true, ..Written::stored(record) }, false)));
            } else {
                plan.put(reader, &next, Some(&record))?
            };
            let written =
                Written { value: value.into(), dry_run: options.dry_run, ..Written::stored(record) };
            Ok((plan, (written, is_finished)))
        };

        match self.run(Some(key), options.dry_run, plan).await.map_err(Refused::into_first)? {
            // After a deletion, the planned result counts, because the store replies with the object that still has the finalizer.
            Outcome::Unstored { planned: (written, _), .. }
            | Outcome::Committed { planned: Some((written, true)), .. } => Ok(written),
            Outcome::Committed { replies, .. } => Written::of(replies),
        }
    }

    /// Creates or updates an object of the node itself.
    pub async fn put(&self, resource: AnyResource) -> Result<Written, ApiError> {
        let change = |current: &Current| {
            let mut resource = resource.clone();
            // The result lists unknown fields that do not belong to any current item. They describe an old state of the
            // node, so they can be dropped.
            let _ = resource.restore_unknown_fields(&current.resource);
            admission::update(resource, &current.resource)
        };
        let options = WriteOptions { manager: "appliance".to_owned(), ..WriteOptions::default() };
        match self.update(&resource.key(), &options, change).await {
            Err(error) if error.is_not_found() => self.create(resource.clone(), false).await,
            written => written,
        }
    }
}
