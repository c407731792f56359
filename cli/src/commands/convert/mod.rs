//! `convert`: prints manifests of calicoctl's old format `v1` in the current one. It needs no node.
//!
//! `objects` moves the fields of each kind, `rules` those of the rules, and `names` makes the names valid. The result has the
//! names that calicoctl gave to converted objects, so references between separately converted files stay correct.

mod names;
mod objects;
mod rules;

use appliance_resources::manifest::normalize;
use appliance_resources::yaml::{self, Node, Tree, YamlError};
use appliance_resources::{AnyResource, DecodeError, FieldErrors, FieldWarning, Unknown};
use serde_json::{Value, json};

use crate::args::{Convert, Input};
use crate::environment::Environment;
use crate::error::refusal::UNKNOWN_FIELD;
use crate::exit::{CommandError, ExitStatus};
use crate::manifest;
use crate::output::{Format, json};

const VERSION: &str = "v1";
/// The top-level fields of an object in the old format.
const FIELDS: [&str; 4] = ["apiVersion", "kind", "metadata", "spec"];

pub(crate) fn run(args: &Convert, env: &mut Environment) -> Result<ExitStatus, CommandError> {
    let render = match Format::parse(&args.output)? {
        Format::Yaml => yaml::write,
        Format::Json => json::render,
        _ => return Err(format!("unrecognized output format '{}'", args.output).into()),
    };
    let input =
        Input { filename: Some(args.filename.clone()), recursive: args.recursive, ..Input::default() };

    let mut converted = Vec::new();
    for (file, text) in manifest::read_files(&input, env)? {
        let failed =
            |YamlError { line, message, .. }| format!("failed to execute command: {file}:{line}: {message}");
        for document in yaml::documents(&text) {
            for old in members(&document.map_err(failed)?) {
                let (resource, warnings) = convert(old, !args.ignore_validation).map_err(failed)?;
                for warning in warnings {
                    env.console.warn(format!(
                        "{}: {warning} ({file}:{})",
                        resource.key(),
                        old.line_of(&warning.path)
                    ));
                }
                converted.push(resource.to_value());
            }
        }
    }

    env.console.note_json(|| json!({"items": converted}));
    match converted.as_slice() {
        [] => return Err("the files have no resources to convert".into()),
        [only] => env.console.out(&render(only)),
        _ => env.console.out(&render(&Value::Array(converted))),
    }
    Ok(ExitStatus::Success)
}

/// The objects of a document: itself, or the members of a list or of a list object.
fn members(node: &Node) -> Vec<&Node> {
    match (&node.tree, node.member("items").map(|items| &items.tree)) {
        _ if node.is_null() => Vec::new(),
        (Tree::List(items), _) | (_, Some(Tree::List(items))) => items.iter().flat_map(members).collect(),
        _ => vec![node],
    }
}

/// Converts one object. Also returns warnings about the fields without a value.
fn convert(old: &Node, validate: bool) -> Result<(AnyResource, Vec<FieldWarning>), YamlError> {
    let error_at = |path: &str, message: String| YamlError::new(old.line_of(path), message);
    let invalid =
        |errors: &FieldErrors, message| error_at(errors.0.first().map_or("", |error| &error.path), message);
    // Read all scalars as text. `normalize` then gives them the types of the new format.
    let value = old.to_text_value();
    let kind = check_frame(&value).map_err(|(path, why)| error_at(path, why))?;
    let (kind, new) =
        objects::convert(kind, &value["metadata"], &value["spec"]).map_err(|why| error_at("", why))?;
    let mut new = Node::from_value(new, old.line);
    normalize(kind, &mut new);
    let mut resource =
        AnyResource::from_value(new.to_value(), Unknown::Refuse).map_err(|error| match &error {
            DecodeError::Invalid { errors, .. } => invalid(errors, error.to_string()),
            DecodeError::UnknownFields { fields, .. } => {
                error_at(fields.first().map_or("", String::as_str), error.to_string())
            }
            _ => error_at("", error.to_string()),
        })?;
    resource.set_defaults();
    if validate {
        resource
            .validate_write(None)
            .map_err(|errors| invalid(&errors, format!("{}: {errors}", resource.key())))?;
    }
    // The warnings come from a copy of the old object, so that their paths lead to the lines of the input.
    let warnings = normalize(kind, &mut old.clone());
    Ok((resource, warnings))
}

/// Checks the outermost fields, and returns the kind. The error has the field and the cause.
fn check_frame(old: &Value) -> Result<&str, (&str, String)> {
    let text = |field| old[field].as_str().ok_or_else(|| (field, format!("{field} is missing")));
    let (version, kind) = (text("apiVersion")?, text("kind")?);
    if version != VERSION {
        let why =
            format!("unknown resource type ({kind}) and/or version ({version}); convert reads {VERSION}");
        return Err(("apiVersion", why));
    }
    for (field, value) in old.as_object().into_iter().flatten() {
        if !FIELDS.contains(&field.as_str()) {
            return Err((field, format!("{UNKNOWN_FIELD}{field}")));
        }
        if ["metadata", "spec"].contains(&field.as_str()) && !(value.is_object() || value.is_null()) {
            return Err((field, format!("{field} must be an object")));
        }
    }
    Ok(kind)
}

/// Converts a text without files, for the fuzz target. Returns the number of valid objects.
#[cfg(feature = "testing")]
pub fn convert_text(text: &str) -> usize {
    let documents: Vec<Node> = yaml::documents(text).into_iter().flatten().collect();
    documents.iter().flat_map(members).filter(|old| convert(old, true).is_ok()).count()
}

#[cfg(test)]
mod tests;
