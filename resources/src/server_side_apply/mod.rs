//! Server-side apply: which program has set which fields of an object.
//!
//! A client applies the fields that it wants to have, and owns them from then on. If it leaves out one of them later, the field is
//! removed. If it applies another value to a field of another program, that is a conflict. Lists are replaced as a whole, except for
//! sets of texts, to which each program contributes items.
//!
//! A *leaf* is a part of an object that one program can own: a scalar, an item of a set, or any other list as a whole.
//!
//! Fields are tracked only in objects to which a client has applied something. So other writes cost nothing.

use std::collections::BTreeSet;

use serde_json::Value;

use crate::kubectl;
use crate::managed_fields::ManagedFields;
use crate::meta::kind::Kind;
use crate::meta::resource::AnyResource;
use crate::schema::field_path::{FieldPath, FieldTree, Leaves, leaves, remove, set};

/// The owner of the fields that an object had before the first apply, as in Kubernetes.
const BEFORE_FIRST_APPLY: &str = "before-first-apply";

/// The manager name of `kubectl apply --server-side`.
const KUBECTL: &str = "kubectl";

/// A program that writes, and the time of the write.
#[derive(Clone, Copy, Debug)]
pub struct Writer<'a> {
    /// The name of the program.
    pub manager: &'a str,
    /// RFC 3339, UTC, whole seconds.
    pub time: &'a str,
}

/// A field that another program owns.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct Conflict {
    /// The other program.
    pub manager: String,
    /// The path of the field, for example `.spec.order`.
    pub field: String,
}

/// The new state of an object.
#[derive(Debug, PartialEq)]
pub struct Applied {
    /// The object, without its managed fields.
    pub object: Value,
    /// Its managed fields.
    pub managed: Vec<ManagedFields>,
}

/// Each entry of `managedFields`, with the paths that it owns.
type Owners = Vec<(ManagedFields, BTreeSet<FieldPath>)>;

/// Applies `wanted` to the current object. With `force`, the writer takes over fields of others.
pub fn apply(
    kind: Kind,
    current: Option<&AnyResource>,
    wanted: &Value,
    writer: Writer<'_>,
    force: bool,
) -> Result<Applied, Vec<Conflict>> {
    let fields = AnyResource::fields(kind);
    let wanted_leaves = leaves(fields, wanted);
    let mut object = current.map_or_else(|| wanted.clone(), AnyResource::to_value);
    if let Some(metadata) = object["metadata"].as_object_mut() {
        metadata.remove("managedFields");
    }
    let current_leaves = leaves(fields, &object);
    let mut owners = current.map_or_else(Owners::new, |current| owners_of(current, &current_leaves));
    let last_applied = match writer.manager {
        KUBECTL => last_applied(kind, &object),
        _ => Leaves::new(),
    };

    // A field is taken if the apply gives it another value. Taking the field of another owner is a conflict.
    let differs = |path: &FieldPath| current_leaves.get(path) != wanted_leaves.get(path);
    let taken: BTreeSet<FieldPath> = match current {
        Some(_) => wanted_leaves.keys().filter(|path| differs(path)).cloned().collect(),
        None => BTreeSet::new(),
    };
    let is_own = |entry: &ManagedFields| entry.manager == writer.manager && entry.operation == "Apply";
    // What kubectl has applied earlier without `--server-side` belongs to kubectl, and causes no conflict.
    let is_last_applied = |path: &FieldPath| {
        last_applied.get(path).is_some_and(|value| current_leaves.get(path) == Some(value))
    };
    let mut conflicts = BTreeSet::new();
    for (entry, owned) in owners.iter().filter(|(entry, _)| !is_own(entry)) {
        for path in owned.intersection(&taken).filter(|path| !is_last_applied(path)) {
            conflicts.insert(Conflict { manager: entry.manager.clone(), field: path.to_string() });
        }
    }
    if !conflicts.is_empty() && !force {
        return Err(conflicts.into_iter().collect());
    }

    // Note what the writer has owned so far, and take the changed fields away from the other owners.
    let mut owned_before: BTreeSet<FieldPath> = last_applied.keys().cloned().collect();
    for (entry, owned) in &mut owners {
        if is_own(entry) {
            owned_before.extend(owned.iter().cloned());
        } else {
            owned.retain(|path| !taken.contains(path) && !is_last_applied(path));
        }
    }

    // Write the wanted fields. Remove those that the writer has left out, unless another program owns them too.
    set(&mut object, &wanted_leaves);
    let others: BTreeSet<&FieldPath> =
        owners.iter().filter(|(entry, _)| !is_own(entry)).flat_map(|(_, owned)| owned).collect();
    let dropped =
        owned_before.iter().filter(|path| !wanted_leaves.contains_key(*path) && !others.contains(path));
    remove(&mut object, &dropped.collect::<Vec<_>>());

    let wanted_paths = wanted_leaves.into_keys().collect();
    assign(&mut owners, kind, writer, "Apply", wanted_paths);
    Ok(Applied { object, managed: managed(owners) })
}

/// The managed fields after another write than an apply. `old` has managed fields.
pub fn update(old: &AnyResource, new: &AnyResource, writer: Writer<'_>) -> Vec<ManagedFields> {
    let (kind, fields) = (old.kind(), AnyResource::fields(old.kind()));
    let (old_leaves, new_leaves) = (leaves(fields, &old.to_value()), leaves(fields, &new.to_value()));
    let mut changed: BTreeSet<FieldPath> = new_leaves
        .iter()
        .filter(|(path, value)| old_leaves.get(path) != Some(value))
        .map(|(path, _)| path.clone())
        .collect();

    // The writer takes the changed fields from their owners, and keeps those of its own earlier updates.
    let mut owners = owners_of(old, &old_leaves);
    for (entry, owned) in &mut owners {
        owned.retain(|path| new_leaves.contains_key(path) && !changed.contains(path));
        if entry.manager == writer.manager && entry.operation == "Update" {
            changed.extend(owned.iter().cloned());
        }
    }

    if !changed.is_empty() {
        assign(&mut owners, kind, writer, "Update", changed);
    }
    managed(owners)
}

/// The owners of the fields of an object. Before the first apply, one owner has all of them.
fn owners_of(object: &AnyResource, leaves: &Leaves) -> Owners {
    let managed = &object.meta().managed_fields;
    if managed.is_empty() {
        let time = object.meta().creation_timestamp.as_deref().unwrap_or_default();
        let entry = new_entry(object.kind(), Writer { manager: BEFORE_FIRST_APPLY, time }, "Update");
        return vec![(entry, leaves.keys().cloned().collect())];
    }
    managed.iter().map(|entry| (entry.clone(), entry.fields.paths())).collect()
}

/// Sets the fields of a writer.
fn assign(owners: &mut Owners, kind: Kind, writer: Writer<'_>, operation: &str, paths: BTreeSet<FieldPath>) {
    let is_own = |(entry, _): &&mut (ManagedFields, _)| {
        entry.manager == writer.manager && entry.operation == operation
    };
    match owners.iter_mut().find(is_own) {
        // The time changes only with the fields, so that an apply without a change writes nothing.
        Some((entry, _)) if entry.fields == FieldTree::new(&paths) => {}
        Some((entry, owned)) => {
            entry.time = writer.time.to_owned();
            *owned = paths;
        }
        None => owners.push((new_entry(kind, writer, operation), paths)),
    }
}

/// The entry of a writer, without its fields.
fn new_entry(kind: Kind, writer: Writer<'_>, operation: &str) -> ManagedFields {
    ManagedFields {
        manager: writer.manager.to_owned(),
        operation: operation.to_owned(),
        api_version: kind.api_version().to_owned(),
        time: writer.time.to_owned(),
        fields_type: "FieldsV1".to_owned(),
        fields: FieldTree::default(),
    }
}

/// The entries that still own fields.
fn managed(owners: Owners) -> Vec<ManagedFields> {
    let entries = owners.into_iter().filter(|(_, owned)| !owned.is_empty());
    entries.map(|(entry, owned)| ManagedFields { fields: FieldTree::new(&owned), ..entry }).collect()
}

/// What kubectl has applied last without `--server-side`.
fn last_applied(kind: Kind, object: &Value) -> Leaves {
    let manifest = kubectl::last_applied(kind, object);
    manifest.map(|manifest| leaves(AnyResource::fields(kind), &manifest)).unwrap_or_default()
}

#[cfg(test)]
mod tests;
