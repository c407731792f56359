//! Looks up the fields of a kind in its OpenAPI definition, the same one that the API serves. `explain` describes them, and errors about an
//! unknown field suggest a similar name.

use appliance_resources::{Kind, definition};
use serde_json::Value;

use appliance_planner::suggestion::closest;

/// The part of a definition that a path such as `spec.ingress[0].action` leads to. The error names the first part that does not
/// exist, and a similar field or all fields.
pub(crate) fn find(kind: Kind, path: &str) -> Result<Value, String> {
    let mut found = definition(kind);
    let mut place = kind.name().to_string();
    for part in path.split('.').filter(|part| !part.is_empty()) {
        let name = part.split('[').next().unwrap_or_default();
        let inner = object(&found);
        let fields = names(inner);
        let Some(field) = fields.iter().find(|field| field.eq_ignore_ascii_case(name)) else {
            let known = match (closest(name, fields.iter().map(String::as_str)), fields.is_empty()) {
                (Some(similar), _) => format!("did you mean {similar}?"),
                (None, true) => "it has no fields".to_string(),
                (None, false) => format!("its fields are {}", fields.join(", ")),
            };
            return Err(format!("{place} has no field {name}; {known}"));
        };
        place = format!("{place}.{field}");
        found = inner["properties"][field].clone();
    }
    Ok(found)
}

/// The field that the last part of `path` is a misspelling of.
pub(crate) fn similar(kind: Kind, path: &str) -> Option<String> {
    let (parent, name) = path.rsplit_once('.').unwrap_or(("", path));
    let fields = names(object(&find(kind, parent).ok()?));
    closest(name, fields.iter().map(String::as_str)).map(str::to_string)
}

/// The definition of the object that a field contains. For a list, this is the definition of its items.
pub(crate) fn object(definition: &Value) -> &Value {
    match definition.get("items") {
        Some(items) => object(items),
        None => definition,
    }
}

/// The names of the fields of an object.
pub(crate) fn names(object: &Value) -> Vec<String> {
    object["properties"].as_object().into_iter().flatten().map(|(name, _)| name.clone()).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn wrong_part_of_a_path_is_named() {
        let failed = |path| find(Kind::GlobalNetworkPolicy, path).unwrap_err();
        assert_eq!(failed("spec.ordr"), "GlobalNetworkPolicy.spec has no field ordr; did you mean order?");
        assert_eq!(failed("spec.order.x"), "GlobalNetworkPolicy.spec.order has no field x; it has no fields");
        let all = failed("wrong");
        assert_eq!(
            all,
            "GlobalNetworkPolicy has no field wrong; its fields are apiVersion, kind, metadata, spec"
        );
    }

    #[test]
    fn paths_lead_through_lists() {
        let action = find(Kind::GlobalNetworkPolicy, "spec.ingress[0].Action").unwrap();
        assert!(action["enum"].is_array(), "{action}");
        assert_eq!(similar(Kind::HostEndpoint, "spec.interfaceNam").as_deref(), Some("interfaceName"));
        assert_eq!(similar(Kind::HostEndpoint, "spec.unknown"), None);
        assert_eq!(similar(Kind::HostEndpoint, "spc").as_deref(), None);
        assert_eq!(similar(Kind::HostEndpoint, "spce").as_deref(), Some("spec"));
    }
}
