//! The [`WritePlan`], which each verb of the write pipeline produces: the operations on the store, and the conditions that must still hold
//! when they are applied. The guards inspect it, and the commit turns it into commands for Raft.
//!
//! Nearly every plan is one command. Only the deletion of an object with many dependents needs further commands, its *steps*.

use std::collections::{BTreeMap, BTreeSet};

use appliance_cluster::records::{MemberRecord, feature_level};
use appliance_resources::{AnyResource, Kind, Status};
use appliance_storage::{Compare, Key, Op, Reader, Record, Revision};

use super::dependents::After;
use super::proposal::check_object_size;
use super::{admission, finalizers};
use crate::error::ApiError;

/// The commands of a write.
#[derive(Default)]
pub(super) struct WritePlan {
    /// The conditions of the last command.
    pub(super) compare: Vec<Compare>,
    /// The operations of the last command. The reply to the first one is the result.
    pub(super) ops: Vec<Op>,
    /// The commands before the last one, for a deletion that does not fit into one command.
    pub(super) steps: Vec<Step>,
    /// The dependents of an object that is only marked as deleted, because it has finalizers. They are deleted with its last finalizer.
    pub(super) deleted_later: Vec<Key>,
    pub(super) purpose: Purpose,
    /// The objects of a transaction, and their state after it.
    pub(super) changed: BTreeMap<Key, After>,
    /// Objects that the write does not change, but without which it does not have its effect. The open trial must not change them.
    pub(super) relies_on: Vec<Key>,
    /// Whether the planner has chosen the objects, and not the client.
    pub(super) is_planned: bool,
    /// Whether the labels of a protected host are copied to its Node.
    pub(super) labels_nodes: bool,
    /// The objects, such as tiers, whose existence is a condition of this plan already.
    required: BTreeSet<Key>,
}

/// A command that changes dependents of a deleted object.
pub(super) struct Step {
    pub(super) compare: Vec<Compare>,
    pub(super) ops: Vec<Op>,
}

/// The kind of a write, as far as guards and commands differ.
#[derive(Default)]
pub(super) enum Purpose {
    /// One object, with its dependents.
    #[default]
    Object,
    Transaction,
    /// Begins a trial of these operations.
    StartTrial(Vec<Op>),
    EndTrial,
    /// Stores a download that has passed its checks. It needs no trial.
    Refresh,
    /// Protects a host that joins. Nobody could confirm a trial of that.
    Join(Box<MemberRecord>),
    /// Deletes the objects of a host together with its member.
    Purge,
}

/// Why a write was refused.
#[derive(Debug)]
pub enum Refused {
    /// The changes with these positions are invalid.
    Changes(Vec<(usize, ApiError)>),
    /// The write as a whole failed.
    Whole(ApiError),
}

impl<E: Into<ApiError>> From<E> for Refused {
    fn from(error: E) -> Refused {
        Refused::Whole(error.into())
    }
}

impl Refused {
    /// The error, for a write of one object.
    pub(super) fn into_first(self) -> ApiError {
        match self {
            Refused::Whole(error) => error,
            Refused::Changes(errors) => errors
                .into_iter()
                .next()
                .map_or_else(|| Status::internal("no reason").into(), |(_, error)| error),
        }
    }
}

impl WritePlan {
    pub(super) fn new(purpose: Purpose) -> WritePlan {
        WritePlan { purpose, ..WritePlan::default() }
    }

    /// Writes an object that has passed [`admission`] in place of `stored`. Returns its stored form.
    pub(super) fn put(
        &mut self,
        reader: &Reader,
        next: &AnyResource,
        stored: Option<&Record>,
    ) -> Result<Vec<u8>, ApiError> {
        self.keep(reader, next, stored)?;
        let value = encode(next)?;
        check_object_size(next, value.len())?;
        self.ops.push(Op::Put { key: Key::from(next.key().path()), value: value.clone() });
        self.follow_labels(reader, next, stored)?;
        Ok(value)
    }

    /// Adds the conditions for an object without writing it: the objects that it needs must exist, and `stored` must still be current.
    /// Refuses an object that some member cannot enforce.
    pub(super) fn keep(
        &mut self,
        reader: &Reader,
        next: &AnyResource,
        stored: Option<&Record>,
    ) -> Result<(), ApiError> {
        if let Some(why) = feature_level::missing_level(reader, next)? {
            return Err(Status::forbidden(next.kind(), &next.meta().name, &why).into());
        }

        // A required object that this transaction changes must exist after it. Any other one must exist in the store, which becomes a
        // condition of the plan, once for each object.
        for needed in admission::required_objects(next) {
            let key = Key::from(needed.path());
            let after = self.changed.get(&key);
            let exists = match after {
                Some(after) => *after != After::Deleted,
                None => self.required.contains(&key) || reader.contains(&key),
            };
            if !exists {
                return Err(admission::missing_object(next, &needed));
            }
            if after.is_none() && self.required.insert(key.clone()) {
                self.compare.push(Compare::Exists { key });
            }
        }

        let equals = stored.map_or(Revision::ZERO, |record| record.mod_revision);
        self.compare.push(Compare::ModRevision { key: Key::from(next.key().path()), equals });
        Ok(())
    }

    /// Adds a condition. Of two conditions for the same prefix, the stricter one stays.
    pub(super) fn add_condition(&mut self, condition: Compare) {
        if let Compare::NoneNewer { prefix, than } = &condition {
            for existing in &mut self.compare {
                if let Compare::NoneNewer { prefix: existing_prefix, than: existing_than } = existing
                    && existing_prefix == prefix
                {
                    *existing_than = (*existing_than).min(*than);
                    return;
                }
            }
        }
        self.compare.push(condition);
    }

    /// All operations, in the order of their commands.
    pub(super) fn all_ops(&self) -> impl Iterator<Item = &Op> {
        self.steps.iter().flat_map(|step| &step.ops).chain(&self.ops)
    }

    pub(super) fn into_ops(self) -> Vec<Op> {
        self.steps.into_iter().flat_map(|step| step.ops).chain(self.ops).collect()
    }
}

/// A condition that fails if the object has changed since it was read.
pub(super) fn unchanged(record: &Record) -> Compare {
    Compare::ModRevision { key: record.key.clone(), equals: record.mod_revision }
}

/// The error for a name that another object has. Its deletion may have begun.
pub(super) fn already_exists(kind: Kind, name: &str, record: &Record) -> Status {
    let status = Status::already_exists(kind, name);
    if finalizers::is_being_deleted(record) { status.context("object is being deleted: ") } else { status }
}

/// The stored form: JSON without `resourceVersion`.
pub(super) fn encode(resource: &AnyResource) -> Result<Vec<u8>, ApiError> {
    serde_json::to_vec(resource).map_err(|error| Status::internal(error).into())
}
