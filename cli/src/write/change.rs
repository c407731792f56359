//! `Change`: the creation, update or deletion of one object. Transactions, trials and the queries about their impact take lists of changes.

use std::collections::BTreeSet;

use appliance_analysis::tracer::KINDS;
use appliance_planner::plan::{ObjectPlan, Operation};
use appliance_protocol::queries::impact::ImpactRequest;
use appliance_resources::command::{CommandStatus, ObjectName, RuleSpec};
use appliance_resources::{Kind, ResourceKey, TrialDeletion};
use serde_json::{Value, json};

use crate::error::origin::Origin;
use crate::manifest::Manifest;
use crate::object;

/// A list with more addresses counts as long, and is sent only once.
pub(crate) const SHORT_LIST_MAX: usize = 10_000;

/// The metadata that only a node writes, apart from the version.
const STORED_METADATA: [&str; 6] = [
    "uid",
    "generation",
    "creationTimestamp",
    "deletionTimestamp",
    "deletionGracePeriodSeconds",
    "managedFields",
];

/// The change of one object.
#[derive(Clone)]
pub(crate) struct Change {
    /// `create`, `replace`, `apply` or `delete`.
    pub(crate) operation: &'static str,
    pub(crate) target: ResourceKey,
    pub(crate) object: Value,
    /// The position of the object in its manifest file, if it comes from one.
    pub(crate) origin: Option<Origin>,
}

impl Change {
    /// A change that comes from no file.
    pub(crate) fn new(operation: &'static str, target: ResourceKey, object: Value) -> Change {
        Change { operation, target, object, origin: None }
    }

    /// The changes of a plan. Each requires the version that was read.
    pub(crate) fn of_plan(plan: &ObjectPlan) -> Vec<Change> {
        let mut changes = Vec::new();
        for step in plan.changes() {
            let (key, version) = (step.key.clone(), step.version.to_string());
            changes.push(match &step.operation {
                Operation::Put(object) if step.version == 0 => Change::new("create", key, object.to_value()),
                Operation::Put(object) => {
                    let mut object = object.to_value();
                    object::set_version(&mut object, &version);
                    Change::new("replace", key, object)
                }
                _ => Change::deletion(&key, Some(&version)),
            });
        }
        changes
    }

    /// The deletion of an object, if it has this version.
    pub(crate) fn deletion(target: &ResourceKey, version: Option<&str>) -> Change {
        let ResourceKey { kind, namespace, name } = target;
        let metadata = json!({"name": name, "namespace": namespace, "resourceVersion": version});
        let object = json!({"apiVersion": kind.api_version(), "kind": kind.name(), "metadata": metadata});
        Change::new("delete", target.clone(), object)
    }

    pub(crate) fn of_manifest(operation: &'static str, manifest: &Manifest) -> Change {
        let Manifest { target, object, origin, .. } = manifest;
        Change { operation, target: target.clone(), object: object.clone(), origin: Some(origin.clone()) }
    }

    /// Whether the change can replace a stored object.
    pub(crate) fn is_update(&self) -> bool {
        matches!(self.operation, "apply" | "replace")
    }

    /// Whether objects of this kind can change the verdict for a packet.
    pub(crate) fn is_about_packets(&self) -> bool {
        KINDS.contains(&self.target.kind)
    }

    /// Removes the fields that the update of a single object takes from the stored one. A transaction would compare or write them.
    pub(crate) fn without_stored_fields(mut self) -> Change {
        if self.is_update()
            && let Some(object) = self.object.as_object_mut()
        {
            object.shift_remove("status");
            if let Some(Value::Object(metadata)) = object.get_mut("metadata") {
                metadata.retain(|name, _| !STORED_METADATA.contains(&name.as_str()));
            }
        }
        self
    }
}

/// The changes of a command whose status has its objects.
pub(crate) fn of_status(status: &CommandStatus) -> Vec<Change> {
    let written: BTreeSet<_> = status.written.iter().filter_map(ObjectName::key).collect();
    let applied = status.objects.iter().filter_map(|object| {
        let kind = Kind::from_name(&object::text(object, "/kind"))?;
        Some(Change::new("apply", object::key(kind, object), object.clone()))
    });

    let mut changes = Vec::from_iter(applied.filter(|change| written.contains(&change.target)));
    changes.extend(status.deleted.iter().filter_map(ObjectName::key).map(|key| Change::deletion(&key, None)));
    changes
}

pub(crate) fn has_long_list(rule: &RuleSpec) -> bool {
    rule.addresses.as_ref().is_some_and(|list| list.len() > SHORT_LIST_MAX)
}

/// Builds the query that asks what these changes would do.
pub(crate) fn impact_request(changes: Vec<Change>) -> ImpactRequest {
    let mut request = ImpactRequest::default();
    for change in changes {
        match change.operation {
            "delete" => request.delete.push(deletion_of(&change.target)),
            _ => request.objects.push(change.object),
        }
    }
    request
}

/// The deletion of an object, as a trial and an Impact list it.
pub(crate) fn deletion_of(key: &ResourceKey) -> TrialDeletion {
    TrialDeletion {
        kind: key.kind.name().to_owned(),
        namespace: key.namespace.clone(),
        name: key.name.clone(),
    }
}
