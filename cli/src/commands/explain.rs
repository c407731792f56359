//! `explain`: describes a kind or one of its fields, as `kubectl explain` does. It reads the built-in OpenAPI schemas, and needs no node.

use appliance_resources::{Kind, Message};
use serde_json::{Value, json};

use crate::args::Explain;
use crate::commands::kind;
use crate::environment::Environment;
use crate::exit::{CommandError, ExitStatus};
use crate::facts::wrapping::wrap;
use crate::field_names;

/// The width to which a description is wrapped, including its indentation.
const COLUMNS: usize = 100;

pub(crate) fn run(args: &Explain, env: &mut Environment) -> Result<ExitStatus, CommandError> {
    let (word, path) = args.field.split_once('.').unwrap_or((&args.field, ""));
    let kind = kind(word)?;
    let definition = field_names::find(kind, path)?;
    env.console.note_json(|| json!({"kind": kind.name(), "apiVersion": kind.api_version(), "field": path, "schema": definition}));
    env.console.out(&describe(kind, path, &definition, args.recursive));

    let main = ["spec", "status"].into_iter().find(|field| definition["properties"][field].is_object());
    if let Some(main) = main
        && path.is_empty()
        && !args.recursive
    {
        let command = format!("explain {}.{main}", kind.singular());
        env.console.say(Message::from(format!("The fields of {main}: ")).ctl(command).then("\n"));
    }
    Ok(ExitStatus::Success)
}

fn describe(kind: Kind, path: &str, definition: &Value, recursive: bool) -> String {
    let mut text = format!("KIND:     {}\nVERSION:  {}\n", kind.name(), kind.api_version());
    if !path.is_empty() {
        text += &format!("FIELD:    {path} <{}>\n", type_name(definition));
    }
    text += &format!("\nDESCRIPTION:\n{}", indented(&description(definition), 4));
    if definition["properties"].is_object() || definition["items"].is_object() {
        text += &format!("\nFIELDS:\n{}", fields(field_names::object(definition), 2, recursive));
    }
    text
}

/// One entry for each field: with its description, or with the fields that it contains.
fn fields(object: &Value, indent: usize, recursive: bool) -> String {
    let required = object["required"].as_array().map(Vec::as_slice).unwrap_or_default();
    let entry = |name: &String| {
        let field = &object["properties"][name];
        let is_required = required.iter().any(|required| required == name);
        let mark = if is_required { " -required-" } else { "" };
        let line = format!("{}{name} <{}>{mark}\n", " ".repeat(indent), type_name(field));
        match recursive {
            true => line + &fields(field_names::object(field), indent + 2, true),
            false => line + &indented(&description(field), indent + 4) + "\n",
        }
    };
    field_names::names(object).iter().map(entry).collect()
}

/// The description of a field, and the values that it accepts.
fn description(field: &Value) -> String {
    let text = field["description"].as_str().unwrap_or_default().trim().to_string();
    let words = field["enum"].as_array().or(field["items"]["enum"].as_array());
    let words = words.map(|words| words.iter().map(Value::to_string).collect::<Vec<_>>().join(", "));
    let range = match (&field["minimum"], &field["maximum"]) {
        (Value::Null, Value::Null) => None,
        (minimum, Value::Null) => Some(format!("{minimum} or more")),
        (minimum, maximum) => Some(format!("{minimum} to {maximum}")),
    };
    match words.or(range) {
        Some(accepted) => format!("{text}\nAccepted: {accepted}"),
        None => text,
    }
}

/// The type in the notation of `kubectl explain`.
fn type_name(field: &Value) -> String {
    if field["items"].is_object() {
        return format!("[]{}", type_name(&field["items"]));
    }
    match (field["type"].as_str(), field["format"].as_str()) {
        (_, Some("int-or-string")) => "integer or string".to_string(),
        (Some("object"), _) if field["additionalProperties"].is_object() => "map[string]string".to_string(),
        (Some("object"), _) => "Object".to_string(),
        (name, _) => name.unwrap_or("any").to_string(),
    }
}

fn indented(text: &str, indent: usize) -> String {
    let lines = text.lines().flat_map(|line| wrap(line, COLUMNS - indent));
    lines.map(|line| format!("{}{line}\n", " ".repeat(indent))).collect()
}
