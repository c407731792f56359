//! Writes and deletes many objects in one revision, or none of them.
//!
//! As for a single object, the changes are calculated from the state of this node, and the transaction fails if an object has
//! changed in the meantime. Conditions between objects hold for the state after the transaction: it may create a tier together
//! with its policies, and delete them together.

use appliance_resources::server_side_apply::{self, Writer};
use appliance_resources::{AnyResource, ResourceKey, Status};
use appliance_storage::{Key, Op, Reader, Record, Revision};

use super::admission::{self, Operation, creation_time, keep_unknown_fields, new_metadata};
use super::dependents::{After, Endpoints, remaining_dependents};
use super::finalizers::{DeletionStep, deletion_step};
use super::incoming::Incoming;
use super::plan::{Purpose, Refused, WritePlan, already_exists, unchanged};
use super::{Outcome, Write, deletion};
use crate::error::ApiError;
use crate::options::{DeleteOptions, WriteOptions};
use crate::registry::Current;

/// The change of one object.
#[derive(Clone)]
pub struct Change {
    pub key: ResourceKey,
    pub action: Action,
}

impl Change {
    /// Creates or replaces an object that this node has built.
    pub(super) fn apply(object: AnyResource) -> Change {
        Change {
            key: object.key(),
            action: Action::Write { object: Box::new(object.into()), mode: Mode::Apply },
        }
    }
}

/// What happens to an object.
#[derive(Clone)]
pub enum Action {
    /// Writes the object.
    Write { object: Box<Incoming>, mode: Mode },
    /// Deletes the object.
    Delete(DeleteOptions),
}

/// Which objects a write accepts.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Mode {
    /// The object must not exist.
    Create,
    /// The object must exist.
    Replace,
    /// The object is created or replaced.
    Apply,
}

/// What a transaction has done with an object.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Effect {
    Created,
    Configured,
    Unchanged,
    Deleted,
    /// The object has finalizers, and stays until they are removed.
    Deleting,
}

/// The result of a transaction.
pub struct Committed {
    /// The revision with all changes. With a dry run, the revision from which they were calculated.
    pub revision: Revision,
    /// The effect on each object, in the order of the request.
    pub effects: Vec<Effect>,
    /// The changes of a dry run, which are not in the store.
    pub unstored: Vec<Op>,
}

impl Write<'_> {
    /// Makes all changes in one revision. Each object may occur once.
    pub async fn transact(&self, changes: &[Change], options: &WriteOptions) -> Result<Committed, Refused> {
        Ok(match self.run(None, options.dry_run, || self.plan_changes(changes, options)).await? {
            Outcome::Unstored { planned, ops, revision } => {
                Committed { revision, effects: planned, unstored: ops }
            }
            Outcome::Committed { planned: Some(effects), revision, .. } => {
                Committed { revision, effects, unstored: Vec::new() }
            }
            Outcome::Committed { planned: None, revision, .. } => repeated(revision, changes),
        })
    }

    /// The plan for many changes, and the effect of each.
    pub(super) fn plan_changes(
        &self,
        changes: &[Change],
        options: &WriteOptions,
    ) -> Result<(WritePlan, Vec<Effect>), Refused> {
        let reader = self.registry.reader();
        let plan = self.new_plan(Purpose::Transaction);
        let mut builder =
            PlanBuilder { reader, time: self.author.time, manager: &options.manager, plan, endpoints: None };

        // First note which objects exist afterwards, so that the order of the changes does not matter.
        for change in changes {
            let key = Key::from(change.key.path());
            let after = match &change.action {
                Action::Write { .. } => After::Written,
                Action::Delete(_) => match reader.get(&key)?.map(|object| builder.deletion_step(&object)) {
                    Some(DeletionStep::Mark(_) | DeletionStep::Wait) => After::Deleting,
                    Some(DeletionStep::Delete) | None => After::Deleted,
                },
            };
            builder.plan.changed.insert(key, after);
        }

        // Then plan each change, and collect the errors of all of them.
        let (mut effects, mut errors) = (Vec::new(), Vec::new());
        for (index, Change { key, action }) in changes.iter().enumerate() {
            let effect = match action {
                Action::Write { object, mode } => builder.write(key, object, *mode),
                Action::Delete(options) => builder.delete(key, options),
            };
            match effect {
                Ok(effect) => effects.push(effect),
                Err(error) => errors.push((index, error)),
            }
        }
        if errors.is_empty() { Ok((builder.plan, effects)) } else { Err(Refused::Changes(errors)) }
    }
}

/// The result for a repeated request. It is not known any more which objects were new.
fn repeated(revision: Revision, changes: &[Change]) -> Committed {
    let effect = |change: &Change| match change.action {
        Action::Write { .. } => Effect::Configured,
        Action::Delete(_) => Effect::Deleted,
    };
    Committed { revision, effects: changes.iter().map(effect).collect(), unstored: Vec::new() }
}

/// Adds the changes of a transaction to its plan, one object at a time.
struct PlanBuilder<'a> {
    reader: &'a Reader,
    /// The time of the write, in milliseconds since 1970.
    time: u64,
    /// The name of the program that writes, for `managedFields`.
    manager: &'a str,
    plan: WritePlan,
    /// The stored endpoints, once the deletion of a Node has needed them.
    endpoints: Option<Endpoints>,
}

impl PlanBuilder<'_> {
    fn deletion_step(&self, object: &Record) -> DeletionStep {
        deletion_step(object, &creation_time(self.time))
    }

    fn delete(&mut self, key: &ResourceKey, options: &DeleteOptions) -> Result<Effect, ApiError> {
        let object = deletion::find(self.reader, key, options)?;
        let dependents = remaining_dependents(self.reader, key, &self.plan.changed, &mut self.endpoints)?;
        self.plan.compare.push(unchanged(&object));
        for condition in dependents.guard {
            self.plan.add_condition(condition);
        }

        match self.deletion_step(&object) {
            DeletionStep::Delete => {
                self.plan
                    .ops
                    .extend(dependents.keys.into_iter().chain([object.key]).map(|key| Op::Delete { key }));
                return Ok(Effect::Deleted);
            }
            DeletionStep::Mark(value) => self.plan.ops.push(Op::Put { key: object.key, value }),
            DeletionStep::Wait => {}
        }
        Ok(Effect::Deleting)
    }

    fn write(&mut self, key: &ResourceKey, object: &Incoming, mode: Mode) -> Result<Effect, ApiError> {
        let record = match self.reader.get(&Key::from(key.path()))? {
            Some(record) if mode == Mode::Create => {
                return Err(already_exists(key.kind, &key.name, &record).into());
            }
            Some(record) => record,
            None if mode == Mode::Replace => return Err(Status::not_found(key.kind, &key.name).into()),
            None => {
                let (mut resource, _) = object.clone().accept(None)?;
                if mode == Mode::Apply {
                    resource.meta_mut().resource_version = None;
                }
                let next = admission::create(resource, &new_metadata(self.time))?;
                return self.plan.put(self.reader, &next, None).map(|_| Effect::Created);
            }
        };

        admission::protect(key.kind, &key.name, Operation::Update)?;
        let current = Current::of(key.kind, record)?;
        let next = self.next(object, &current)?;
        if next == current.resource {
            // The object needs no write, but its conditions still apply: the transaction must not delete its tier.
            return self.plan.keep(self.reader, &next, Some(&current.record)).map(|()| Effect::Unchanged);
        }
        self.plan.put(self.reader, &next, Some(&current.record)).map(|_| Effect::Configured)
    }

    /// The next state of an existing object. A `resourceVersion` in the request is a precondition. Finalizers and owners stay,
    /// unless the request has others, because they belong to other programs.
    fn next(&self, object: &Incoming, current: &Current) -> Result<AnyResource, ApiError> {
        let version = object.resource.meta().resource_version.as_deref().unwrap_or_default();
        if !version.is_empty() && version != current.record.mod_revision.to_string() {
            return Err(Status::conflict(current.resource.kind(), &current.resource.meta().name).into());
        }

        let (mut resource, _) = object.clone().accept(Some(&current.resource))?;
        keep_unknown_fields(&mut resource, &current.resource)?;

        let (metadata, stored) = (resource.meta_mut(), current.resource.meta());
        if metadata.finalizers.is_empty() {
            metadata.finalizers.clone_from(&stored.finalizers);
        }
        if metadata.owner_references.is_empty() {
            metadata.owner_references.clone_from(&stored.owner_references);
        }

        // The nodes and other programs write the status.
        let resource = admission::keep_omitted_status(resource, &current.resource)?;
        let mut next = admission::update(resource, &current.resource)?;
        if !current.resource.meta().managed_fields.is_empty() {
            let time = creation_time(self.time);
            let writer = Writer { manager: self.manager, time: &time };
            next.meta_mut().managed_fields = server_side_apply::update(&current.resource, &next, writer);
        }
        Ok(next)
    }
}
