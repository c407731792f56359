//! Generates the `paths` of an OpenAPI document: the URLs of each kind, with their methods and query parameters.

use appliance_resources::Kind;
use serde_json::{Map, Value, json};

use super::definition_name;
use crate::request::{STATUS_VERBS, Verb};
use crate::verbs::patch;

/// The version of OpenAPI. The two versions write parameters, bodies and references differently.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(crate) enum Version {
    V2,
    V3,
}

/// A query parameter: its name, type and description.
type Parameter = (&'static str, &'static str, &'static str);

const LIST: &[Parameter] = &[
    ("labelSelector", "string", "Returns only objects with these labels."),
    ("fieldSelector", "string", "Returns only objects with these values, for example metadata.name=NAME."),
    ("limit", "integer", "The maximum number of objects in the response."),
    ("continue", "string", "Returns the objects after those of an earlier response."),
    ("resourceVersion", "string", "The revision to read. 0 reads the copy of this host, which can be old."),
    ("resourceVersionMatch", "string", "Exact, or NotOlderThan."),
    ("watch", "boolean", "Returns the changes as they happen."),
    ("allowWatchBookmarks", "boolean", "The response may contain revisions without a change."),
    ("sendInitialEvents", "boolean", "A watch begins with all objects."),
    ("timeoutSeconds", "integer", "A watch ends after this time."),
];

const GET: &[Parameter] = &[(
    "resourceVersion",
    "string",
    "The revision to read. 0 reads the copy of this host, which can be old.",
)];

const DRY_RUN: Parameter = ("dryRun", "string", "All: checks the request, but changes nothing.");

pub(super) const WRITE: &[Parameter] = &[
    DRY_RUN,
    ("fieldManager", "string", "The name of the program that makes the change."),
    ("fieldValidation", "string", "What happens to unknown fields: Ignore, Warn or Strict."),
];

const FORCE: Parameter = ("force", "boolean", "Server-side apply takes over fields of other programs.");

const DELETE: &[Parameter] = &[
    DRY_RUN,
    ("gracePeriodSeconds", "integer", "Accepted, but has no effect."),
    ("propagationPolicy", "string", "Accepted, but has no effect."),
];

/// The paths of these kinds.
pub(crate) fn paths(version: Version, kinds: impl Iterator<Item = Kind>) -> Map<String, Value> {
    kinds.flat_map(|kind| paths_of(version, kind)).collect()
}

fn paths_of(version: Version, kind: Kind) -> Vec<(String, Value)> {
    let root = format!("/apis/{}", kind.api_version());
    let collection = match kind.namespaced() {
        true => format!("{root}/namespaces/{{namespace}}/{}", kind.plural()),
        false => format!("{root}/{}", kind.plural()),
    };
    let object = format!("{collection}/{{name}}");
    let status = format!("{object}/status");
    let mut paths = vec![
        path(version, kind, collection, &[Verb::List, Verb::Create, Verb::DeleteCollection]),
        path(version, kind, object, &[Verb::Get, Verb::Update, Verb::Patch, Verb::Delete]),
    ];
    if kind.info().has_status_path {
        paths.push(path(version, kind, status, &STATUS_VERBS));
    }
    if kind.namespaced() {
        paths.push(path(version, kind, format!("{root}/{}", kind.plural()), &[Verb::List]));
    }
    paths
}

fn path(version: Version, kind: Kind, path: String, verbs: &[Verb]) -> (String, Value) {
    let mut item = json!({});
    for verb in verbs {
        item[method(*verb)] = operation(version, kind, *verb, &path);
    }
    let names = ["namespace", "name"].into_iter().filter(|name| path.contains(&format!("{{{name}}}")));
    let in_path = names.map(|name| {
        let description = format!("The {name} of the object.");
        parameter(version, "path", (name, "string", &description))
    });
    item["parameters"] = in_path.collect();
    (path, item)
}

fn method(verb: Verb) -> &'static str {
    match verb {
        Verb::Get | Verb::List | Verb::Watch => "get",
        Verb::Create => "post",
        Verb::Update => "put",
        Verb::Patch => "patch",
        Verb::Delete | Verb::DeleteCollection => "delete",
    }
}

fn operation(version: Version, kind: Kind, verb: Verb, path: &str) -> Value {
    let action = if matches!(verb, Verb::Create | Verb::Update) { method(verb) } else { verb.name() };
    let is_status = path.ends_with("/status");
    let suffix = if is_status {
        "Status"
    } else if kind.namespaced() && !path.contains("{namespace}") {
        "ForAllNamespaces"
    } else {
        ""
    };
    let mut operation = json!({
        "operationId": format!("{}{kind}{suffix}", verb.name()),
        "x-kubernetes-action": action,
        "x-kubernetes-group-version-kind":
            {"group": kind.group(), "version": kind.version(), "kind": kind.name()},
        "responses": {"200": response(version, kind, verb)},
    });

    let mut parameters: Vec<Value> =
        query(verb).map(|parameter| self::parameter(version, "query", parameter)).collect();
    let media_types = match verb {
        Verb::Create | Verb::Update => vec!["application/json", "application/yaml"],
        Verb::Patch if is_status => patch::ACCEPTED_FOR_STATUS.to_vec(),
        Verb::Patch => patch::ACCEPTED.to_vec(),
        _ => Vec::new(),
    };
    if !media_types.is_empty() {
        let schema = if verb == Verb::Patch { json!({"type": "object"}) } else { reference(version, kind) };
        if version == Version::V2 {
            operation["consumes"] = media_types.into();
            parameters.push(json!({"in": "body", "name": "body", "required": true, "schema": schema}));
        } else {
            let body =
                media_types.into_iter().map(|media_type| (media_type.to_owned(), json!({"schema": schema})));
            operation["requestBody"] =
                json!({"required": true, "content": body.collect::<Map<String, Value>>()});
        }
    }
    operation["parameters"] = parameters.into();
    operation
}

fn query(verb: Verb) -> impl Iterator<Item = Parameter> {
    let (parameters, force) = match verb {
        Verb::Get => (GET, None),
        Verb::List | Verb::Watch => (LIST, None),
        Verb::Create | Verb::Update => (WRITE, None),
        Verb::Patch => (WRITE, Some(FORCE)),
        Verb::Delete | Verb::DeleteCollection => (DELETE, None),
    };
    parameters.iter().copied().chain(force)
}

pub(super) fn parameter(
    version: Version,
    place: &str,
    (name, data_type, description): (&str, &str, &str),
) -> Value {
    let mut parameter = json!({"in": place, "name": name, "description": description});
    if place == "path" {
        parameter["required"] = true.into();
    }
    match version {
        Version::V2 => parameter["type"] = data_type.into(),
        Version::V3 => parameter["schema"] = json!({"type": data_type}),
    }
    parameter
}

fn response(version: Version, kind: Kind, verb: Verb) -> Value {
    // Lists and deletions have other forms, which no client reads from here.
    if !matches!(verb, Verb::Get | Verb::Create | Verb::Update | Verb::Patch) {
        return json!({"description": "OK"});
    }
    let schema = reference(version, kind);
    match version {
        Version::V2 => json!({"description": "OK", "schema": schema}),
        Version::V3 => json!({"description": "OK", "content": {"application/json": {"schema": schema}}}),
    }
}

fn reference(version: Version, kind: Kind) -> Value {
    let root = if version == Version::V2 { "#/definitions" } else { "#/components/schemas" };
    json!({"$ref": format!("{root}/{}", definition_name(kind))})
}
