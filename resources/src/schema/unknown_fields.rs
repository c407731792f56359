//! Fields that a newer version wrote and this version does not know.
//!
//! They are kept with the object, so that they are not lost when this version writes the object back. This version does
//! not know their meaning, so it must not enforce a policy as if such a field were absent ([`UnknownFields::in_spec`]).

use serde_json::Value;

use crate::compact::CompactSort;

/// One field that this version does not know.
#[derive(Clone, Debug, PartialEq)]
pub(crate) struct UnknownField {
    /// The object that has the field, as errors name it: `spec.ingress[0]`; empty for the resource itself.
    parent: String,
    name: String,
    value: Value,
}

/// The unknown fields of one resource.
#[derive(Clone, Debug, Default, PartialEq)]
pub struct UnknownFields(Vec<UnknownField>);

impl UnknownField {
    pub(crate) fn new(parent: &str, name: String, value: Value) -> UnknownField {
        UnknownField { parent: parent.to_owned(), name, value }
    }

    /// The path of the field, as errors name it: `spec.ingress[0].newField`.
    pub(crate) fn path(&self) -> String {
        match self.parent.as_str() {
            "" => self.name.clone(),
            parent => format!("{parent}.{}", self.name),
        }
    }

    /// Whether `other` is the same field with the same value. Items of a list may have moved.
    fn is_same(&self, other: &UnknownField) -> bool {
        let without_indices =
            |parent: &str| -> String { parent.split(['[', ']']).step_by(2).collect::<Vec<_>>().join("[]") };
        self.name == other.name
            && self.value == other.value
            && without_indices(&self.parent) == without_indices(&other.parent)
    }
}

impl UnknownFields {
    pub(crate) fn new(mut fields: Vec<UnknownField>) -> UnknownFields {
        // Sorted, so that `==` does not depend on the order in which the fields were found.
        fields.compact_sort_by(|a, b| (&a.parent, &a.name).cmp(&(&b.parent, &b.name)));
        UnknownFields(fields)
    }

    /// Whether there are no unknown fields.
    pub fn is_empty(&self) -> bool {
        self.0.is_empty()
    }

    /// The paths of the fields in `spec`, which may change what the resource means.
    pub fn in_spec(&self) -> Vec<String> {
        self.0.iter().map(UnknownField::path).filter(|path| path.starts_with("spec.")).collect()
    }

    /// Finds an unknown field in a rule that was probably meant to hold DNS names, such as `destination.domain`, `toFQDNs` or
    /// `to: {domains: …}`, and returns its path. Fields that `stored` has already are ignored.
    pub fn misplaced_names(&self, stored: &UnknownFields) -> Option<String> {
        let is_misplaced = |field: &&UnknownField| {
            let members = field.value.as_object().into_iter().flat_map(|object| object.keys());
            let mut words = members.chain([&field.name]).map(|word| word.to_ascii_lowercase());
            (field.parent.starts_with("spec.egress[") || field.parent.starts_with("spec.ingress["))
                && words.any(|word| word.contains("domain") || word.contains("fqdn"))
                && !stored.0.iter().any(|stored| stored.is_same(field))
        };
        self.0.iter().find(is_misplaced).map(UnknownField::path)
    }

    /// Removes the fields that `stored` does not have with the same value, and returns their paths. The
    /// client has probably misspelled a known field.
    pub fn retain_stored(&mut self, stored: &UnknownFields) -> Vec<String> {
        let is_stored = |field: &UnknownField| stored.0.iter().any(|stored| stored.is_same(field));
        let (kept, removed) = std::mem::take(&mut self.0).into_iter().partition(is_stored);
        self.0 = kept;
        removed.iter().map(UnknownField::path).collect()
    }

    /// Adds the fields of `stored` that a client did not send back, because the client does not know them either.
    /// `old` and `new` are the resources without unknown fields.
    ///
    /// A field in an item of a list (a rule, a port) moves with the item. If the client removed the item, the field is
    /// removed too. Returns the paths of the fields that are lost because the client changed or replaced their item:
    /// this node cannot distinguish these two cases.
    pub(crate) fn restore(&mut self, stored: &UnknownFields, old: &Value, new: &Value) -> Vec<String> {
        let mut fields = std::mem::take(&mut self.0);
        let mut lost = Vec::new();
        for field in &stored.0 {
            if fields.iter().any(|sent| sent.is_same(field)) {
                continue;
            }
            match new_parent(&field.parent, old, new) {
                Ok(Some(parent)) => fields.push(UnknownField { parent, ..field.clone() }),
                Ok(None) => {}
                Err(Ambiguous) => lost.push(field.path()),
            }
        }
        *self = UnknownFields::new(fields);
        lost
    }

    /// Puts the fields back where they were in the JSON of the resource.
    pub(crate) fn add_to(&self, resource: &mut Value) {
        for UnknownField { parent, name, value } in &self.0 {
            if let Some(Value::Object(parent)) = resource.pointer_mut(&pointer(parent)) {
                parent.insert(name.clone(), value.clone());
            }
        }
    }
}

/// An item of a list was changed or replaced.
struct Ambiguous;

/// The path in `new` of the object that has the path `parent` in `old`; `None` if `new` does not contain the object.
fn new_parent(parent: &str, old: &Value, new: &Value) -> Result<Option<String>, Ambiguous> {
    // `spec.ingress[2].source` is split into the list `spec.ingress`, the index `2` and the rest `.source`.
    let parent = match parent.split_once('[').and_then(|(list, rest)| Some((list, rest.split_once(']')?))) {
        None => Some(parent.to_owned()),
        Some((list, (index, rest))) => {
            new_index(list, index, old, new)?.map(|index| format!("{list}[{index}]{rest}"))
        }
    };
    Ok(parent.filter(|parent| new.pointer(&pointer(parent)).is_some_and(Value::is_object)))
}

/// The index in `new` of the item that has this index in `old`. Items are compared by their known fields. If several
/// items are equal, they keep their order.
fn new_index(list: &str, index: &str, old: &Value, new: &Value) -> Result<Option<usize>, Ambiguous> {
    let items = |resource: &Value| -> Vec<Value> {
        resource.pointer(&pointer(list)).and_then(Value::as_array).cloned().unwrap_or_default()
    };
    let (old, new) = (items(old), items(new));
    let index: usize = index.parse().map_err(|_| Ambiguous)?;
    let item = old.get(index).ok_or(Ambiguous)?;
    let positions = |items: &[Value]| -> Vec<usize> {
        (0..items.len()).filter(|position| items[*position] == *item).collect()
    };
    let (before, after) = (positions(&old), positions(&new));
    if before.len() == after.len() {
        return Ok(before.iter().position(|position| *position == index).map(|nth| after[nth]));
    }

    // The item counts as removed only if the client has added nothing that could be its changed form.
    let only_removed = after.is_empty() && new.iter().all(|item| old.contains(item));
    if only_removed { Ok(None) } else { Err(Ambiguous) }
}

/// The JSON pointer of a path to a known field. Names of known fields have no characters that need an escape.
fn pointer(path: &str) -> String {
    if path.is_empty() {
        String::new()
    } else {
        format!("/{}", path.replace(['.', '['], "/").replace(']', ""))
    }
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use crate::{AnyResource, Unknown};

    fn policy(ingress: serde_json::Value) -> AnyResource {
        let policy = json!({"kind": "GlobalNetworkPolicy", "apiVersion": "projectcalico.org/v3",
            "metadata": {"name": "p"}, "spec": {"selector": "all()", "ingress": ingress}});
        AnyResource::from_value(policy, Unknown::Keep).unwrap()
    }

    /// Writes `sent` over `stored` and returns the rules, or the fields that are lost.
    fn write(stored: &serde_json::Value, sent: serde_json::Value) -> Result<serde_json::Value, Vec<String>> {
        let (stored, mut sent) = (policy(stored.clone()), policy(sent));
        let lost = sent.restore_unknown_fields(&stored);
        if lost.is_empty() { Ok(sent.to_value()["spec"]["ingress"].clone()) } else { Err(lost) }
    }

    #[test]
    fn unknown_fields_are_written_back() {
        let value = json!({"kind": "Tier", "apiVersion": "projectcalico.org/v3", "metadata": {"name": "t", "new": [1]},
            "spec": {"order": 1, "new": {"a": null}}, "new": true});
        let tier = AnyResource::from_value(value.clone(), Unknown::Keep).unwrap();
        assert_eq!(tier.to_value(), value);
        assert_eq!(serde_json::to_value(&tier).unwrap(), value);
        assert_eq!(tier.meta().unknown_fields.in_spec(), ["spec.new"]);
    }

    #[test]
    fn unknown_fields_follow_their_rule() {
        let (deny, allow) = (json!({"action": "Deny"}), json!({"action": "Allow"}));
        let narrow = json!({"action": "Deny", "newMatch": 1});
        let stored = json!([narrow, allow]);
        let lost = Err(vec!["spec.ingress[0].newMatch".to_owned()]);
        assert_eq!(write(&stored, json!([deny, allow])), Ok(stored.clone()));
        assert_eq!(write(&stored, json!([allow, deny])), Ok(json!([allow, narrow])));
        assert_eq!(write(&stored, json!([allow])), Ok(json!([allow])), "the client removed the rule");
        assert_eq!(write(&stored, json!([allow, narrow])), Ok(json!([allow, narrow])));
        let changed = json!([{"action": "Deny", "protocol": "TCP"}, allow]);
        assert_eq!(write(&stored, changed), lost);
        assert_eq!(write(&stored, json!([deny, deny])), lost);
    }

    #[test]
    fn field_that_only_the_client_has_is_removed() {
        let stored = policy(json!([{"action": "Deny", "newMatch": 1}]));
        let mut sent = policy(json!([{"action": "Allow", "bogus": 1}, {"action": "Deny", "newMatch": 1}]));
        let removed = sent.meta_mut().unknown_fields.retain_stored(&stored.meta().unknown_fields);
        assert_eq!(removed, ["spec.ingress[0].bogus"]);
        assert_eq!(sent.meta().unknown_fields.in_spec(), ["spec.ingress[1].newMatch"]);
    }
}
