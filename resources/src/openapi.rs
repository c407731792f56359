//! Generates the OpenAPI definition of each kind, which `kubectl explain` shows. It uses the same schema as the check of incoming objects.

use serde_json::{Map, Value, json};

use crate::{
    meta::{kind::Kind, resource::AnyResource},
    schema::{Field, Fields, Shape},
};

/// What `kubectl explain` prints for fields that are accepted with any value.
const OTHER: &str = "This field is accepted, but has no effect here.";

/// The definition of a kind. It has no references, and is valid in OpenAPI 2.0 and 3.0.
pub fn definition(kind: Kind) -> Value {
    let mut definition = object(&AnyResource::fields(kind));
    definition["description"] = text(AnyResource::description(kind)).into();
    definition["x-kubernetes-group-version-kind"] =
        json!([{"group": kind.group(), "version": kind.version(), "kind": kind.name()}]);
    definition
}

/// The definition of a field, such as `spec.order`. `None` if the kind has no such field.
pub fn field_definition(kind: Kind, path: &str) -> Option<Value> {
    let mut field = None;
    let mut fields = AnyResource::fields(kind);
    for name in path.split('.') {
        let known = fields.known().find(|known| known.name == name)?;
        field = Some(known);
        fields = match &known.shape {
            Shape::Object(inner) => *inner,
            Shape::List(Shape::Object(inner)) => *inner,
            _ => Fields { declared: &[], absent: &[], others: &[] },
        };
    }
    field.map(property)
}

fn object(fields: &Fields) -> Value {
    let known = fields.known().map(|field| (field.name.to_owned(), property(field)));
    let others = fields.others.iter().flat_map(|names| names.iter());
    let others = others.map(|name| {
        ((*name).to_owned(), json!({"description": OTHER, "x-kubernetes-preserve-unknown-fields": true}))
    });
    let properties: Map<String, Value> = known.chain(others).collect();
    let mut object = json!({"type": "object", "properties": properties});
    let required: Vec<&str> =
        fields.known().filter(|field| field.is_required).map(|field| field.name).collect();
    if !required.is_empty() {
        object["required"] = required.into();
    }
    object
}

fn property(field: &Field) -> Value {
    let mut property = value(&field.shape);
    property["description"] = text(field.description).into();
    property
}

pub(crate) fn value(shape: &Shape) -> Value {
    match shape {
        Shape::String => json!({"type": "string"}),
        Shape::Bool => json!({"type": "boolean"}),
        Shape::Integer(min, max) => {
            let mut integer = json!({"type": "integer", "format": "int64"});
            if *min != i64::MIN {
                integer["minimum"] = (*min).into();
            }
            if *max != i64::MAX {
                integer["maximum"] = (*max).into();
            }
            integer
        }
        Shape::Number => json!({"type": "number", "format": "double"}),
        Shape::Enum(words) => json!({"type": "string", "enum": words}),
        Shape::NumberOrString(..) => json!({"type": "string", "format": "int-or-string"}),
        Shape::StringMap => json!({"type": "object", "additionalProperties": {"type": "string"}}),
        Shape::List(item) => {
            json!({"type": "array", "items": value(item), "x-kubernetes-list-type": if item.is_set_item() { "set" } else { "atomic" }})
        }
        Shape::Object(fields) => object(fields),
        Shape::AnyObject => json!({"type": "object", "x-kubernetes-preserve-unknown-fields": true}),
        Shape::Any => json!({"x-kubernetes-preserve-unknown-fields": true}),
    }
}

/// The text of a doc comment.
fn text(comment: &str) -> &str {
    comment.trim_start()
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Calls `check` with each definition below this one.
    fn visit(path: &str, definition: &Value, check: &mut impl FnMut(&str, &Value)) {
        check(path, definition);
        for (name, property) in definition["properties"].as_object().into_iter().flatten() {
            visit(&format!("{path}.{name}"), property, check);
        }
        if let Some(properties) = definition["items"]["properties"].as_object() {
            for (name, property) in properties {
                visit(&format!("{path}[].{name}"), property, check);
            }
        }
    }

    #[test]
    fn each_field_has_a_description_of_whole_sentences() {
        for kind in Kind::ALL {
            visit(kind.name(), &definition(*kind), &mut |path, definition| {
                let description = definition["description"].as_str().unwrap_or_default();
                assert!(description.ends_with('.') && !description.contains("  "), "{path}: {description:?}");
                assert!(!description.contains(['`', '[']), "{path} has Markdown: {description:?}");
            });
        }
    }

    #[test]
    fn definition_has_the_types_and_limits_of_the_check() {
        let policy = definition(Kind::GlobalNetworkPolicy);
        let spec = &policy["properties"]["spec"]["properties"];
        let rule = &spec["ingress"]["items"];
        assert_eq!(rule["required"], json!(["action"]));
        assert_eq!(rule["properties"]["action"]["enum"], json!(["Allow", "Deny", "Log", "Pass"]));
        assert_eq!(rule["properties"]["protocol"]["format"], "int-or-string");
        assert_eq!(rule["properties"]["icmp"]["properties"]["type"]["maximum"], 254);
        assert_eq!(spec["ingress"]["x-kubernetes-list-type"], "atomic");
        assert_eq!(spec["types"]["x-kubernetes-list-type"], "set");
        assert_eq!(policy["x-kubernetes-group-version-kind"][0]["kind"], "GlobalNetworkPolicy");
    }
}
