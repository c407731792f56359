//! Sends many changes in one request. The node makes all of them in one revision, or none.

use appliance_protocol::OpenEnum::Known;
use appliance_protocol::transaction::{Operation, OperationResult, Outcome, Transaction, TransactionRequest};
use appliance_resources::{InvalidField, Message};

use super::change::Change;
use crate::client::Client;
use crate::client::route::{DryRunOnly, Permit};
use crate::error::refusal::Refusal;
use crate::error::{ApiError, ClientError};
use crate::exit::CommandError;
use crate::output::summary::Effect;
use crate::write::writer::Written;

/// A node lists at most this many refused changes.
pub(crate) const LISTED_MAX: usize = 100;

/// Makes all changes. Returns the effect on each object.
pub(crate) async fn commit(
    client: &Client,
    changes: &[Change],
    permit: &dyn Permit,
) -> Result<Vec<Written>, CommandError> {
    commit_or(client, changes, permit, |why| Message::from("nothing was changed, because ").then(why)).await
}

/// Like `commit`, with another message about refused changes. `describe` gets the reason: `2 of 5 resources were refused: …`.
pub(crate) async fn commit_or(
    client: &Client,
    changes: &[Change],
    permit: &dyn Permit,
    describe: impl FnOnce(Message) -> Message,
) -> Result<Vec<Written>, CommandError> {
    match send(client, changes, permit).await {
        Ok(Transaction { metadata, results, .. }) => {
            let version = metadata.resource_version.unwrap_or_default();
            let revision = if permit.is_dry_run() { 0 } else { version.parse().unwrap_or(0) };

            let results = results.iter().zip(changes);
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

/// The changes that a dry run refuses, with their positions. Fails if the node refuses the transaction as a whole.
pub(crate) async fn refusals(
    client: &Client,
    changes: &[Change],
) -> Result<Vec<(usize, Refusal)>, ClientError> {
    match send(client, changes, &DryRunOnly).await {
        Ok(_) => Ok(Vec::new()),
        Err(ClientError::Api(error)) => match refused(changes, &error) {
            refused if refused.is_empty() => Err(ClientError::Api(error)),
            refused => Ok(refused),
        },
        Err(error) => Err(error),
    }
}

async fn send(client: &Client, changes: &[Change], permit: &dyn Permit) -> Result<Transaction, ClientError> {
    let operations =
        changes.iter().map(|change| Operation { operation: change.operation, object: &change.object });

    client.write(permit, &TransactionRequest { operations: operations.collect() }).await
}

/// Lists the changes with these positions, each with its reason.
pub(crate) fn refusal(refused: &[(usize, Refusal)], changes: &[Change]) -> Message {
    let line = |(index, refusal): &(usize, Refusal)| match &changes[*index] {
        Change { origin: Some(origin), .. } => origin.lines(refusal),
        Change { target, .. } => Message::from(format!("{target}: ")).then(&refusal.text),
    };
    let lines = Message::join(refused.iter().map(line), "\n  ");
    let more = if refused.len() >= LISTED_MAX { " or more" } else { "" };
    let (count, total) = (refused.len(), changes.len());
    Message::from(format!("{count}{more} of {total} resources were refused:\n  ")).then(lines)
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

/// Combines the faults of one object into its refusal. A fault without a path concerns the whole object.
fn cause(faults: Vec<InvalidField>) -> Refusal {
    let cause = faults.first().map(|fault| fault.cause).unwrap_or_default();
    match faults.as_slice() {
        [fault] if fault.path.is_empty() => Refusal { cause, ..fault.reason.clone().into() },
        _ => Refusal::of_fields(cause, faults),
    }
}

#[cfg(test)]
mod tests {
    use appliance_resources::Kind;
    use appliance_resources::ResourceKey;

    use super::*;

    #[test]
    fn causes_are_grouped_by_object() {
        let change =
            |name: &str| Change::new("apply", ResourceKey::global(Kind::Tier, name), serde_json::Value::Null);
        let cause = |path: &str, reason: &str| InvalidField {
            path: path.to_owned(),
            reason: reason.into(),
            ..InvalidField::default()
        };
        let error = ApiError {
            invalid_fields: vec![
                InvalidField {
                    value: Some("1".to_owned()),
                    ..cause("operations[0].object.spec.a", "too small")
                },
                cause("operations[0].object.spec.b", "needed"),
                cause("operations[2].object", "tiers.projectcalico.org \"c\" not found"),
                cause("operations[9].object", "no such change"),
            ],
            ..ApiError::default()
        };
        let refused = refused(&[change("a"), change("b"), change("c")], &error);
        let both = "error with the following fields:\n-  spec.a = '1' (too small)\n-  spec.b (needed)\n";
        let expected = [(0, both.to_owned()), (2, "tiers.projectcalico.org \"c\" not found".to_owned())];
        assert_eq!(
            refused.iter().map(|(index, why)| (*index, why.text.to_string())).collect::<Vec<_>>(),
            expected
        );
    }
}
