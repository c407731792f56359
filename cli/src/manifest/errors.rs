//! The message about manifests that cannot be read. Each error appears once, with its file and line.

use appliance_resources::Kind;
use appliance_resources::manifest::{self, ManifestError, Problem};

use crate::error::invalid_field;
use crate::error::refusal::UNKNOWN_FIELD;
use crate::field_names;
use appliance_planner::suggestion::closest;

const FAILED: &str = "failed to execute command: ";

/// Lists all errors. The first line has calicoctl's wording, because scripts match it. If that wording has no position, the position
/// follows in the next line.
pub(super) fn describe(errors: &[ManifestError]) -> String {
    let Some((first, others)) = errors.split_first() else { return String::new() };
    let start = match &first.problem {
        Problem::UnknownField(path) => {
            let name = path.rsplit('.').next().unwrap_or(path);
            format!("{UNKNOWN_FIELD}{name}\n  {}{path}{}", place(first), similar_field(first, path))
        }
        Problem::UnknownKind { api_version, kind } if api_version != "v1" => {
            let field = if Kind::from_name(kind).is_some() { "apiVersion" } else { "kind" };
            format!(
                "{FAILED}{}\n  {}{field}; {}",
                unknown_kind(api_version, kind),
                place(first),
                kind_hint(api_version, kind)
            )
        }
        _ => format!("{FAILED}{}", line(first)),
    };
    std::iter::once(start).chain(others.iter().map(line)).collect::<Vec<_>>().join("\n  ")
}

fn line(error: &ManifestError) -> String {
    let cause = match &error.problem {
        Problem::Field(field) => invalid_field::describe(&[invalid_field::offline(field)]).to_string(),
        Problem::UnknownField(path) => format!("{}{}", error.problem, similar_field(error, path)),
        Problem::UnknownKind { api_version, kind } => {
            format!("{}; {}", unknown_kind(api_version, kind), kind_hint(api_version, kind))
        }
        other => other.to_string(),
    };
    format!("{}{cause}", place(error))
}

fn place(error: &ManifestError) -> String {
    let object = error.object.iter().map(|object| manifest::object_name(object) + ": ").collect::<String>();
    format!("{}: {object}", error.source)
}

fn unknown_kind(api_version: &str, kind: &str) -> String {
    format!("unknown resource type ({kind}) and/or version ({api_version})")
}

fn kind_hint(api_version: &str, kind: &str) -> String {
    match closest(kind, Kind::ALL.iter().map(|kind| kind.name())) {
        Some(similar) if Kind::from_alias(kind).is_none() => format!("did you mean {similar}?"),
        _ => manifest::hint(api_version, kind),
    }
}

fn similar_field(error: &ManifestError, path: &str) -> String {
    let similar = error.object.as_ref().and_then(|object| field_names::similar(object.kind, path));
    similar.map(|name| format!("; did you mean {name}?")).unwrap_or_default()
}
