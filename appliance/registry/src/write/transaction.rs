//! Writes and deletes many objects in one revision, or none of them.
//!
//! As for a single object, the changes are calculated from the state of this node, and the transaction fails if an object has
//! changed in the meantime. Conditions between objects hold for the state after the transaction: it may create a tier together
//! with its policies, and delete them together.

use std::collections::{BTreeMap, BTreeSet};

use appliance_cluster::records::feature_level::{self, BULK_WRITES};
use appliance_resources::server_side_apply::{self, Writer};
use appliance_resources::{AnyResource, Reason, ResourceKey, Status};
use appliance_storage::{Author, Compare, Key, Op, Record, Revision};

use super::dependents::{After, remaining_dependents};
use super::finalizers::{DeletionStep, deletion_step};
use crate::error::ApiError;
use crate::options::{DeleteOptions, Freshness, WriteOptions};
use crate::registry::{ATTEMPTS, Current, Registry, creation_time, encode_within_limit, new_metadata};
use crate::write::admission::{self, keep_unknown_fields};
use crate::write::incoming::Incoming;

/// The change of one object.
pub struct Change {
    pub key: ResourceKey,
    pub action: Action,
}

/// What happens to an object.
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

/// Why a transaction was refused.
pub enum Refused {
    /// The changes with these positions are invalid.
    Changes(Vec<(usize, ApiError)>),
    /// The transaction as a whole failed.
    Whole(ApiError),
}

impl From<ApiError> for Refused {
    fn from(error: ApiError) -> Refused {
        Refused::Whole(error)
    }
}

/// The commands for a transaction.
#[derive(Default)]
pub struct Plan {
    pub compare: Vec<Compare>,
    pub ops: Vec<Op>,
    pub effects: Vec<Effect>,
}

impl Registry {
    /// Makes all changes in one revision. Each object may occur once.
    pub async fn transact(
        &self,
        author: Author,
        changes: &[Change],
        options: &WriteOptions,
    ) -> Result<Committed, Refused> {
        if let Some(why) =
            feature_level::why_below(&self.reader, BULK_WRITES, "a transaction").map_err(ApiError::from)?
        {
            return Err(Refused::Whole(Status::forbidden_path(why).into()));
        }
        let mut write = self.write_request(author.clone(), &Key::from("transaction"));
        for state in ATTEMPTS {
            let state = if options.dry_run { Freshness::Latest } else { state };
            self.wait_until_fresh(state).await?;
            let revision = self.reader.revision();
            let plan = self.plan(changes, &author, &options.manager).and_then(|plan| {
                if !options.dry_run {
                    self.check_required_trial_of_ops(&author, &plan.ops)?;
                }
                Ok(plan)
            });
            let Plan { compare, ops, effects } = match plan {
                Ok(plan) => plan,
                Err(_) if state == Freshness::Any => continue,
                Err(refused) if options.dry_run => return Err(refused),
                // A repeated request can be refused because of its own first effect.
                Err(refused) => {
                    let earlier = write.earlier_result().await?;
                    return earlier.map(|(revision, _)| repeated(revision, changes)).ok_or(refused);
                }
            };
            if options.dry_run || (ops.is_empty() && state != Freshness::Any) {
                self.test_unstored(&ops).await?;
                return Ok(Committed { revision, effects, unstored: ops });
            }
            if ops.is_empty() {
                continue;
            }
            self.check_open_trial(&author, &ops).await?;
            if let Some(revision) = self.bulk(&mut write, compare, ops).await? {
                return Ok(Committed { revision, effects, unstored: Vec::new() });
            }
        }
        let message = "other clients change the same objects; nothing was written, so try again";
        Err(Refused::Whole(ApiError::new(409, Some(Reason::Conflict), message)))
    }

    /// Calculates the changes from the state of this node.
    pub fn plan(&self, changes: &[Change], author: &Author, manager: &str) -> Result<Plan, Refused> {
        let mut planner = Planner { registry: self, author, manager, changed: BTreeMap::new() };
        for change in changes {
            let key = Key::from(change.key.path());
            let after = match &change.action {
                Action::Write { .. } => After::Written,
                Action::Delete(_) => match self.reader.get(&key).map_err(ApiError::from)? {
                    Some(object) if !planner.is_deleted(&object) => After::Deleting,
                    _ => After::Deleted,
                },
            };
            planner.changed.insert(key, after);
        }
        let (mut plan, mut errors) = (Plan::default(), Vec::new());
        let mut required = BTreeSet::new();
        for (index, change) in changes.iter().enumerate() {
            if let Err(error) = planner.add(change, &mut plan, &mut required) {
                errors.push((index, error));
            }
        }
        plan.compare.extend(required.into_iter().map(|key| Compare::Exists { key }));
        if errors.is_empty() { Ok(plan) } else { Err(Refused::Changes(errors)) }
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

impl Plan {
    /// Adds a condition. Of two conditions for the same prefix, the stricter one stays.
    fn add_guard(&mut self, guard: Compare) {
        if let Compare::NoneNewer { prefix, than } = &guard {
            for known in &mut self.compare {
                if let Compare::NoneNewer { prefix: other, than: known } = known
                    && other == prefix
                {
                    *known = (*known).min(*than);
                    return;
                }
            }
        }
        self.compare.push(guard);
    }
}

struct Planner<'a> {
    registry: &'a Registry,
    author: &'a Author,
    manager: &'a str,
    /// The objects of the transaction, and their state after it.
    changed: BTreeMap<Key, After>,
}

impl Planner<'_> {
    /// Whether the deletion of an object removes it at once.
    fn is_deleted(&self, object: &Record) -> bool {
        matches!(deletion_step(object, &creation_time(self.author.time)), DeletionStep::Delete)
    }

    /// Adds one change. `required` gets the unchanged objects that must exist.
    fn add(&self, change: &Change, plan: &mut Plan, required: &mut BTreeSet<Key>) -> Result<(), ApiError> {
        let key = Key::from(change.key.path());
        match &change.action {
            Action::Write { object, mode } => {
                let (op, effect) = self.write(change, object, *mode, plan, required)?;
                plan.ops.extend(op);
                plan.effects.push(effect);
            }
            Action::Delete(options) => {
                let object = self.registry.find_for_deletion(&change.key, options)?;
                let left = remaining_dependents(&self.registry.reader, &change.key, &self.changed)?;
                plan.compare.push(Compare::ModRevision { key: key.clone(), equals: object.mod_revision });
                left.guard.into_iter().for_each(|guard| plan.add_guard(guard));
                let (op, effect) = match deletion_step(&object, &creation_time(self.author.time)) {
                    DeletionStep::Delete => (Some(Op::Delete { key }), Effect::Deleted),
                    DeletionStep::Mark(value) => (Some(Op::Put { key, value }), Effect::Deleting),
                    DeletionStep::Wait => (None, Effect::Deleting),
                };
                if effect == Effect::Deleted {
                    plan.ops.extend(left.keys.into_iter().map(|key| Op::Delete { key }));
                }
                plan.ops.extend(op);
                plan.effects.push(effect);
            }
        }
        Ok(())
    }

    fn write(
        &self,
        change: &Change,
        object: &Incoming,
        mode: Mode,
        plan: &mut Plan,
        required: &mut BTreeSet<Key>,
    ) -> Result<(Option<Op>, Effect), ApiError> {
        let (kind, name) = (change.key.kind, &change.key.name);
        let key = Key::from(change.key.path());
        let stored = self.registry.reader.get(&key)?;
        let equals = stored.as_ref().map_or(Revision::ZERO, |record| record.mod_revision);
        plan.compare.push(Compare::ModRevision { key: key.clone(), equals });
        let (next, effect) = match stored {
            Some(_) if mode == Mode::Create => return Err(Status::already_exists(kind, name).into()),
            None if mode == Mode::Replace => return Err(Status::not_found(kind, name).into()),
            None => {
                let (mut resource, _) = object.clone().accept(None)?;
                if mode == Mode::Apply {
                    resource.meta_mut().resource_version = None;
                }
                (admission::create(resource, &new_metadata(self.author.time))?, Effect::Created)
            }
            Some(record) => {
                let current = Current::of(kind, record)?;
                let next = self.next(object, &current)?;
                let effect = if next == current.resource { Effect::Unchanged } else { Effect::Configured };
                (next, effect)
            }
        };
        for needed in admission::required_objects(&next) {
            let path = Key::from(needed.path());
            let exists = match self.changed.get(&path) {
                Some(after) => *after != After::Deleted,
                None => self.registry.reader.get(&path)?.is_some(),
            };
            if !exists {
                return Err(admission::missing_object(&next, &needed));
            }
            if !self.changed.contains_key(&path) {
                required.insert(path);
            }
        }
        self.registry.check_requirements(&next, &[])?;
        if effect == Effect::Unchanged {
            return Ok((None, effect));
        }
        Ok((Some(Op::Put { key, value: encode_within_limit(&next)? }), effect))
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
            let time = creation_time(self.author.time);
            let writer = Writer { manager: self.manager, time: &time };
            next.meta_mut().managed_fields = server_side_apply::update(&current.resource, &next, writer);
        }
        Ok(next)
    }
}
