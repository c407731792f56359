//! Builds [`Changes`], the form in which the evaluator takes a change: each key with its new object, or with `None` for a deletion. The
//! input is a request, a past revision, a result of the planner, or the operations of a write. Kinds that the evaluator does not read are
//! left out.

use appliance_analysis::evaluator::Changes;
use appliance_planner::plan::{ObjectPlan, Operation, Step};
use appliance_resources::compact::CollectMap;
use appliance_resources::{AnyResource, ResourceKey, Status, TrialDeletion, Unknown};
use appliance_storage::{Op, PastChange, Record};
use serde_json::Value;

use super::prepared::{kinds, object_key};
use crate::error::ApiError;
use crate::stored;

/// Reads the objects of a request, with the checks of a write that need no other object.
pub fn of_request(objects: &[Value], deletions: &[TrialDeletion]) -> Result<Changes, ApiError> {
    let mut changes = Changes::new();
    for object in objects {
        let mut object = AnyResource::from_value(object.clone(), Unknown::Refuse)
            .map_err(|error| Status::bad_request(format!("spec.objects: {error}")))?;
        object.set_defaults();
        let key = object.key();
        object.validate().map_err(|errors| Status::invalid(key.kind, &key.name, &errors))?;
        changes.insert(key, Some(object));
    }

    for deletion in deletions {
        let unknown = || Status::bad_request(format!("spec.delete: there is no kind {:?}", deletion.kind));
        changes.insert(ResourceKey::of_deletion(deletion).ok_or_else(unknown)?, None);
    }

    changes.retain(|key, _| kinds().any(|kind| kind == key.kind));
    Ok(changes)
}

/// The objects that a revision has changed, before and after it.
pub fn of_past(change: &PastChange) -> (Changes, Changes) {
    let mut before = Changes::new();
    let mut after = Changes::new();
    for event in &change.events {
        let Some(key) = object_key(&event.key) else { continue };
        let decode = |record: &Record| stored::decode(&key, &record.value).ok();

        before.insert(key.clone(), event.before.as_ref().and_then(decode));
        after.insert(key.clone(), event.after.as_ref().and_then(decode));
    }
    (before, after)
}

/// The objects that a plan of the planner changes.
pub fn of_plan(plan: &ObjectPlan) -> Changes {
    let change = |step: &Step| match &step.operation {
        Operation::Put(object) => (step.key.clone(), Some(object.clone())),
        _ => (step.key.clone(), None),
    };
    plan.changes().filter(|step| kinds().any(|kind| kind == step.key.kind)).map(change).collect_map()
}

/// The objects that a write changes.
pub fn of_write(ops: &[Op]) -> Changes {
    let change = |op: &Op| {
        let key = object_key(op.key())?;
        match op {
            Op::Put { value, .. } => Some((key.clone(), stored::decode(&key, value).ok())),
            Op::Delete { .. } => Some((key, None)),
            Op::Get { .. } => None,
        }
    };
    ops.iter().filter_map(change).collect_map()
}
