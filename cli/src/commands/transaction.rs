//! Sends many changes in one request. The node makes all of them in one revision, or none.

use appliance_protocol::OpenEnum::Known;
use appliance_protocol::queries::{OperationResult, Outcome};
use appliance_resources::ResourceKey;
use serde_json::{Value, json};

use crate::client::Client;
use crate::client::api_path::with_query;
use crate::commands::writer::Written;
use crate::error::invalid_field::InvalidField;
use crate::error::origin::Origin;
use crate::error::refusal::Refusal;
use crate::error::{ApiError, ClientError};
use crate::exit::CommandError;
use crate::manifest::Manifest;
use crate::object;
use crate::output::summary::Effect;
use crate::response::decode;

const PATH: &str = "/apis/appliance/v1/transactions";

/// A node lists at most this many refused changes.
const LISTED_MAX: usize = 100;

/// The change of one object.
#[derive(Clone)]
pub(crate) struct Change {
    /// `create`, `replace`, `apply` or `delete`.
    pub(crate) operation: &'static str,
    pub(crate) target: ResourceKey,
    pub(crate) object: Value,
    /// Where the object is written, if it comes from a file.
    pub(crate) origin: Option<Origin>,
}

impl Change {
    /// A change that comes from no file.
    pub(crate) fn new(operation: &'static str, target: ResourceKey, object: Value) -> Change {
        Change { operation, target, object, origin: None }
    }

    /// The deletion of an object, if it has this version.
    pub(crate) fn deletion(target: &ResourceKey, version: Option<&str>) -> Change {
        let ResourceKey { kind, namespace, name } = target;
        let metadata = json!({"name": name, "namespace": namespace, "resourceVersion": version});
        let object = json!({"apiVersion": kind.api_version(), "kind": kind.name(), "metadata": metadata});
        Change::new("delete", target.clone(), object)
    }

    pub(crate) fn of_manifest(operation: &'static str, manifest: &Manifest) -> Change {
        let Manifest { target, object, origin, .. } = manifest;
        Change { operation, target: target.clone(), object: object.clone(), origin: Some(origin.clone()) }
    }
}

/// Makes all changes. Returns the effect on each object.
pub(crate) async fn commit(
    client: &Client,
    changes: &[Change],
    dry_run: bool,
) -> Result<Vec<Written>, CommandError> {
    commit_or(client, changes, dry_run, |why| format!("nothing was changed, because {why}")).await
}

/// The same with another message about refused changes. `describe` gets the reason: `2 of 5 resources were refused: …`.
pub(crate) async fn commit_or(
    client: &Client,
    changes: &[Change],
    dry_run: bool,
    describe: impl FnOnce(String) -> String,
) -> Result<Vec<Written>, CommandError> {
    let operations: Vec<Value> = changes
        .iter()
        .map(|change| json!({"operation": change.operation, "object": change.object}))
        .collect();
    let path = with_query(PATH, &[("fieldValidation", Some("Strict")), ("dryRun", dry_run.then_some("All"))]);
    match client.create(&path, &json!({ "operations": operations })).await {
        Ok(answer) => {
            let revision = if dry_run { 0 } else { object::version(&answer).parse().unwrap_or(0) };
            let results: Option<Vec<OperationResult>> = decode(&answer["results"])?;
            let results = results.iter().flatten().zip(changes);
            Ok(results
                .map(|(result, change)| written(result, revision).noted(client, &change.target))
                .collect())
        }
        Err(ClientError::Api(error)) => match refused(changes, &error) {
            refused if refused.is_empty() => Err(ClientError::Api(error).into()),
            refused => Err(describe(refusal(&refused, changes)).into()),
        },
        Err(error) => Err(error.into()),
    }
}

/// Lists the changes with these positions, each with its reason.
fn refusal(refused: &[(usize, Refusal)], changes: &[Change]) -> String {
    let line = |(index, refusal): &(usize, Refusal)| match &changes[*index] {
        Change { origin: Some(origin), .. } => format!("\n  {}", origin.lines(refusal)),
        Change { target, .. } => format!("\n  {target}: {}", refusal.own_wording()),
    };
    let lines: String = refused.iter().map(line).collect();
    let more = if refused.len() >= LISTED_MAX { " or more" } else { "" };
    let (count, total) = (refused.len(), changes.len());
    format!("{count}{more} of {total} resources were refused:{lines}")
}

fn written(result: &OperationResult, revision: u64) -> Written {
    let effect = match result.result {
        Known(Outcome::Created) => Effect::Created,
        Known(Outcome::Unchanged) => Effect::Unchanged,
        Known(Outcome::Deleted | Outcome::Deleting) => Effect::Deleted,
        _ => Effect::Configured,
    };
    Written { effect, revision }
}

/// The refused changes, from causes with fields such as `operations[3].object.spec.order`.
fn refused(changes: &[Change], error: &ApiError) -> Vec<(usize, Refusal)> {
    let mut faults: Vec<(usize, Vec<InvalidField>)> = Vec::new();
    for fault in &error.invalid_fields {
        let Some((index, path)) = split_path(&fault.path) else { continue };
        let fault = InvalidField { path: path.to_owned(), ..fault.clone() };
        match faults.last_mut().filter(|(last, _)| *last == index) {
            Some((_, faults)) => faults.push(fault),
            None => faults.push((index, vec![fault])),
        }
    }
    let known = faults.into_iter().filter(|(index, _)| *index < changes.len());
    known.map(|(index, faults)| (index, cause(faults))).collect()
}

/// Splits `operations[3].object.spec.order` into 3 and `spec.order`.
fn split_path(path: &str) -> Option<(usize, &str)> {
    let (index, rest) = path.strip_prefix("operations[")?.split_once("].object")?;
    Some((index.parse().ok()?, rest.strip_prefix('.').unwrap_or(rest)))
}

/// A fault without a path concerns the whole object.
fn cause(faults: Vec<InvalidField>) -> Refusal {
    match faults.as_slice() {
        [fault] if fault.path.is_empty() => Refusal::Object(fault.reason.clone()),
        _ => Refusal::Fields(faults),
    }
}

#[cfg(test)]
mod tests {
    use appliance_resources::Kind;

    use super::*;

    #[test]
    fn causes_are_grouped_by_object() {
        let change = |name: &str| Change::new("apply", ResourceKey::global(Kind::Tier, name), Value::Null);
        let cause = InvalidField::from_cause;
        let error = ApiError {
            invalid_fields: vec![
                cause("operations[0].object.spec.a", "Invalid value: 1: too small"),
                cause("operations[0].object.spec.b", "Required value: needed"),
                cause("operations[2].object", "tiers.projectcalico.org \"c\" not found"),
                cause("operations[9].object", "no such change"),
            ],
            ..ApiError::default()
        };
        let refused = refused(&[change("a"), change("b"), change("c")], &error);
        let both = "error with the following fields:\n-  spec.a = '1' (too small)\n-  spec.b (needed)\n";
        let expected = [(0, both.to_owned()), (2, "tiers.projectcalico.org \"c\" not found".to_owned())];
        assert_eq!(
            refused.iter().map(|(index, why)| (*index, why.to_string())).collect::<Vec<_>>(),
            expected
        );
    }
}
