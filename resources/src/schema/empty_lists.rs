//! Finds the empty and null lists in a request that would count as omitted, and so could mean "all". For example, `from: []` in an `allow`
//! must not open the port for everybody.
//!
//! Go sends an empty list as null. [`super::check`] removes nulls, so this search must run before it.

use serde_json::Value;

use super::{IfEmpty, Shape, join};

/// The paths of such lists. The [`IfEmpty`] of each field says whether the request is refused, or only gets a warning.
#[derive(Default)]
pub(crate) struct EmptyLists {
    pub(crate) refused: Vec<String>,
    pub(crate) warned: Vec<String>,
}

impl EmptyLists {
    /// Searches a value and all objects in it. It skips unknown fields and wrong types, which the check reports.
    pub(crate) fn find(value: &Value, shape: &Shape) -> EmptyLists {
        let mut found = EmptyLists::default();
        found.search(value, shape, "");
        found
    }

    fn search(&mut self, value: &Value, shape: &Shape, path: &str) {
        match (shape, value) {
            (Shape::Object(fields), Value::Object(object)) => {
                for field in fields.known() {
                    let Some(inner) = object.get(field.name) else { continue };
                    let at = join(path, field.name);
                    self.note(inner, field.if_empty, &at);
                    self.search(inner, &field.shape, &at);
                }
            }
            // A list can have a million addresses, which need no visit.
            (Shape::List(item), Value::Array(items)) if item.is_nested() => {
                for (index, inner) in items.iter().enumerate() {
                    self.search(inner, item, &format!("{path}[{index}]"));
                }
            }
            _ => {}
        }
    }

    fn note(&mut self, value: &Value, if_empty: IfEmpty, path: &str) {
        let is_empty = value.is_null() || value.as_array().is_some_and(Vec::is_empty);
        match if_empty {
            IfEmpty::Refuse if is_empty => self.refused.push(path.to_owned()),
            IfEmpty::Warn if is_empty => self.warned.push(path.to_owned()),
            IfEmpty::WarnOfNull if value.is_null() => self.warned.push(path.to_owned()),
            _ => {}
        }
    }
}
