//! Paths to the fields of an object, for server-side apply, which records the program that owns each field.
//!
//! A [`FieldPath`] names one field, such as `.spec.order`, or one item of a set, such as `.spec.nets[="10.0.0.0/8"]`. A [`FieldTree`]
//! stores many paths in Kubernetes' format `FieldsV1`: `{"f:spec": {"f:order": {}}}`. The functions list, set and remove the values at such
//! paths.

use std::{
    collections::{BTreeMap, BTreeSet},
    fmt,
};

use serde::{Deserialize, Serialize};
use serde_json::{Map, Value};

use crate::schema::{FieldType, Fields, Shape};

/// Fields that identify the object, or that only the server sets. They have no manager.
const NOT_OWNED: [&str; 13] = [
    "apiVersion",
    "kind",
    "metadata.name",
    "metadata.namespace",
    "metadata.generateName",
    "metadata.uid",
    "metadata.resourceVersion",
    "metadata.generation",
    "metadata.creationTimestamp",
    "metadata.deletionTimestamp",
    "metadata.deletionGracePeriodSeconds",
    "metadata.managedFields",
    "metadata.selfLink",
];

/// One step of a path.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
enum Step {
    /// A field of an object.
    Field(String),
    /// An item of a set, as JSON.
    Item(String),
}

/// The path of a field.
#[derive(Clone, Debug, Default, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) struct FieldPath(Vec<Step>);

/// The *leaves* of an object, with their values. A leaf is what one program can own: a scalar, an item of a set, or any other list as a
/// whole.
pub(crate) type Leaves = BTreeMap<FieldPath, Value>;

/// Fields as a tree of names in JSON. A field without members is itself in the set.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
#[serde(transparent)]
pub struct FieldTree(Map<String, Value>);

impl FieldType for FieldTree {
    const SHAPE: Shape = Shape::AnyObject;
}

impl Step {
    fn to_name(&self) -> String {
        match self {
            Step::Field(name) => format!("f:{name}"),
            Step::Item(value) => format!("v:{value}"),
        }
    }

    /// The step with this name in a [`FieldTree`]. `None` for names that this server does not write.
    fn from_name(name: &str) -> Option<Step> {
        let field = name.strip_prefix("f:").map(|name| Step::Field(name.to_owned()));
        field.or_else(|| name.strip_prefix("v:").map(|value| Step::Item(value.to_owned())))
    }
}

impl FieldPath {
    /// For an item of a set: the path of the set, and the item as JSON.
    fn item(&self) -> Option<(&[Step], &str)> {
        let (Step::Item(text), set) = self.0.split_last()? else { return None };
        Some((set, text))
    }
}

impl fmt::Display for FieldPath {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        for step in &self.0 {
            match step {
                Step::Field(name) => write!(formatter, ".{name}")?,
                Step::Item(value) => write!(formatter, "[={value}]")?,
            }
        }
        Ok(())
    }
}

impl FieldTree {
    pub(crate) fn new(paths: &BTreeSet<FieldPath>) -> FieldTree {
        let mut tree = Value::Object(Map::new());
        for path in paths {
            let mut at = &mut tree;
            for step in &path.0 {
                at = &mut at[step.to_name()];
                if at.is_null() {
                    *at = Value::Object(Map::new());
                }
            }
        }
        match tree {
            Value::Object(tree) => FieldTree(tree),
            _ => FieldTree::default(),
        }
    }

    pub(crate) fn paths(&self) -> BTreeSet<FieldPath> {
        let mut paths = BTreeSet::new();
        collect_paths(&self.0, &mut FieldPath::default(), &mut paths);
        paths
    }
}

fn collect_paths(tree: &Map<String, Value>, path: &mut FieldPath, paths: &mut BTreeSet<FieldPath>) {
    for (name, members) in tree {
        let Some(step) = Step::from_name(name) else { continue };
        path.0.push(step);
        match members.as_object().filter(|members| !members.is_empty()) {
            Some(members) => collect_paths(members, path, paths),
            None => {
                paths.insert(path.clone());
            }
        }
        path.0.pop();
    }
}

/// The fields of an object that a program can own.
pub(crate) fn leaves(fields: Fields, object: &Value) -> Leaves {
    let mut leaves = Leaves::new();
    collect(&Shape::Object(fields), object, &mut FieldPath::default(), &mut leaves);
    leaves.retain(|path, _| {
        let path = path.to_string();
        !NOT_OWNED.iter().any(|name| path[1..] == **name)
    });
    leaves
}

fn collect(shape: &Shape, value: &Value, path: &mut FieldPath, leaves: &mut Leaves) {
    match (shape, value) {
        (Shape::Object(fields), Value::Object(object)) => {
            for (name, value) in object {
                path.0.push(Step::Field(name.clone()));
                collect(fields.shape(name).unwrap_or(&Shape::Any), value, path, leaves);
                path.0.pop();
            }
        }
        (Shape::StringMap, Value::Object(object)) => {
            for (name, value) in object {
                path.0.push(Step::Field(name.clone()));
                leaves.insert(path.clone(), value.clone());
                path.0.pop();
            }
        }
        (Shape::List(item), Value::Array(items)) if item.is_set_item() => {
            for value in items {
                path.0.push(Step::Item(value.to_string()));
                leaves.insert(path.clone(), value.clone());
                path.0.pop();
            }
        }
        (_, Value::Null) => {}
        _ => {
            leaves.insert(path.clone(), value.clone());
        }
    }
}

/// Sets fields, and adds items to sets.
pub(crate) fn set(object: &mut Value, leaves: &Leaves) {
    let mut known = KnownItems::new();
    for (path, value) in leaves {
        set_one(object, path, value, &mut known);
    }
}

/// The items that each set has already, as JSON. It avoids a linear search, which would be too slow for a large network set.
type KnownItems<'a> = BTreeMap<&'a [Step], BTreeSet<String>>;

fn set_one<'a>(object: &mut Value, path: &'a FieldPath, value: &Value, known: &mut KnownItems<'a>) {
    let mut at = object;
    for (index, step) in path.0.iter().enumerate() {
        match step {
            Step::Field(name) => {
                if !at.is_object() {
                    *at = Value::Object(Map::new());
                }
                at = &mut at[name.as_str()];
                if index + 1 == path.0.len() {
                    *at = value.clone();
                }
            }
            Step::Item(text) => {
                if !at.is_array() {
                    *at = Value::Array(Vec::new());
                }
                let Some(items) = at.as_array_mut() else { return };
                let present = known
                    .entry(&path.0[..index])
                    .or_insert_with(|| items.iter().map(Value::to_string).collect());
                if present.insert(text.clone()) {
                    items.push(value.clone());
                }
                return;
            }
        }
    }
}

/// Removes fields and items, and the objects and lists that are empty then. Each set is read once, if the paths are sorted.
pub(crate) fn remove(object: &mut Value, paths: &[&FieldPath]) {
    let is_same_set = |a: &&FieldPath, b: &&FieldPath| match (a.item(), b.item()) {
        (Some((set_of_a, _)), Some((set_of_b, _))) => set_of_a == set_of_b,
        _ => false,
    };
    for group in paths.chunk_by(is_same_set) {
        let items = group.iter().filter_map(|path| Some(path.item()?.1)).collect();
        remove_steps(object, &group[0].0, &items);
    }
}

/// Removes the field at the end of `steps`. If they end in an item of a set, it removes all items in `removed` from that set.
fn remove_steps(at: &mut Value, steps: &[Step], removed: &BTreeSet<&str>) {
    match (steps, at) {
        ([Step::Field(name)], Value::Object(object)) => {
            object.remove(name);
        }
        ([Step::Field(name), rest @ ..], Value::Object(object)) => {
            let Some(member) = object.get_mut(name) else { return };
            remove_steps(member, rest, removed);
            let is_empty =
                member.as_object().is_some_and(Map::is_empty) || member.as_array().is_some_and(Vec::is_empty);
            // An object always has its metadata and its spec.
            if is_empty && name != "spec" && name != "metadata" {
                object.remove(name);
            }
        }
        ([Step::Item(_)], Value::Array(items)) => {
            items.retain(|item| !removed.contains(item.to_string().as_str()))
        }
        _ => {}
    }
}
