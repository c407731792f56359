//! The OpenAPI path and definition of `Command`. It is not a stored kind, so the code for the other kinds does not generate them.

use appliance_resources::command::{Command, KIND, PATH};
use serde_json::{Value, json};

use super::operations::{Version, WRITE, parameter};

pub(super) const GROUP: &str = "appliance";

const DEFINITION: &str = "appliance.v1.Command";

/// Adds the path and the definition to an OpenAPI document.
pub(super) fn add(version: Version, document: &mut Value) {
    let kind = json!({"group": GROUP, "version": "v1", "kind": KIND});
    let mut definition = Command::definition();
    definition["description"] =
        "A command that needs no manifest, such as protect or allow. It can only be created.".into();
    definition["x-kubernetes-group-version-kind"] = json!([kind]);

    let mut operation = json!({"operationId": "createCommand", "x-kubernetes-action": "post", "x-kubernetes-group-version-kind": kind});
    let mut parameters: Vec<Value> = WRITE.iter().map(|query| parameter(version, "query", *query)).collect();
    if version == Version::V2 {
        let schema = json!({"$ref": format!("#/definitions/{DEFINITION}")});
        parameters.push(json!({"in": "body", "name": "body", "required": true, "schema": schema}));
        operation["consumes"] = json!(["application/json"]);
        operation["responses"] = json!({"201": {"description": "Created", "schema": schema}});
        document["definitions"][DEFINITION] = definition;
    } else {
        let content =
            json!({"application/json": {"schema": {"$ref": format!("#/components/schemas/{DEFINITION}")}}});
        operation["requestBody"] = json!({"required": true, "content": content});
        operation["responses"] = json!({"201": {"description": "Created", "content": content}});
        document["components"]["schemas"][DEFINITION] = definition;
    }

    operation["parameters"] = parameters.into();
    document["paths"][PATH] = json!({"post": operation, "parameters": []});
}
