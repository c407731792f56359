//! The difference of a revision or a trial.

use appliance_planner::as_command::{self, Line};
use appliance_planner::facts::Facts;
use appliance_planner::plan::{Operation, Step};
use appliance_planner::rollback::Rollback;
use appliance_resources::packet::origin::Reference;
use appliance_resources::{AnyResource, Kind, ResourceKey, Unknown, yaml};
use serde_json::{Value, json};
use similar::{ChangeTag, TextDiff};

use crate::client::Client;
use crate::client::api_path::object_path;
use crate::commands::diff::DIFF_TIMEOUT;
use crate::commands::firewall::remote_source::{self, RemoteSource};
use crate::error::ClientError;
use crate::exit::CommandError;
use crate::object;

/// The objects and the lines of each that a difference shows.
const OBJECTS_MAX: usize = 50;
const LINES_MAX: usize = 200;

/// One object before and after a change.
struct Changed {
    key: ResourceKey,
    before: Option<Value>,
    after: Option<Value>,
}

/// Whether a text can be a part of a path, and an argument that is no flag.
pub(super) fn is_name(text: &str) -> bool {
    text.starts_with(|first: char| first.is_ascii_alphanumeric())
        && text.chars().all(|letter| letter.is_ascii_alphanumeric() || "-._".contains(letter))
}

/// The lines of the difference, and the `spec` of an Impact: for a trial what it does, and for a revision what undoes it.
pub(super) async fn describe(client: &Client, name: &str) -> Result<Value, ClientError> {
    let is_revision = name.parse::<u64>().is_ok();
    let changes = if is_revision { of_revision(client, name).await? } else { of_trial(client, name).await? };
    let difference = |Changed { key, before, after }: &Changed| {
        let [before, after] = [before, after].map(|object| {
            object
                .clone()
                .map(|object| yaml::write(&without_version(object::without_server_fields(object))))
                .unwrap_or_default()
        });
        let lines = changed_lines(&before, &after);
        json!({"object": key.to_string(), "lines": lines[..lines.len().min(LINES_MAX)], "moreLines": lines.len().saturating_sub(LINES_MAX)})
    };
    let impact = match name.parse() {
        // The difference is worth showing even if the revision cannot be undone any more.
        Ok(revision) => undoing(client, revision).await.unwrap_or_default(),
        Err(_) => changes.iter().map(|change| (change.key.clone(), change.after.clone())).collect(),
    };
    let (mut objects, mut delete) = (Vec::new(), Vec::new());
    for (key, object) in impact {
        match object {
            Some(object) => objects.push(without_version(object)),
            None => delete.push(Reference::from(&key)),
        }
    }
    let shown: Vec<Value> = changes.iter().take(OBJECTS_MAX).map(difference).collect();
    Ok(json!({
        "commands": as_command::commands(with_commands(&changes), time::OffsetDateTime::now_utc().into()),
        "needsManifest": as_command::needs_manifest(with_commands(&changes)),
        "differences": shown,
        "moreObjects": changes.len() - shown.len(),
        "impact": {"objects": objects, "delete": delete},
    }))
}

/// The lines that differ, with their neighbours.
fn changed_lines(before: &str, after: &str) -> Vec<Value> {
    let diff = TextDiff::configure().timeout(DIFF_TIMEOUT).diff_lines(before, after);

    let mut lines = Vec::new();
    for hunk in diff.unified_diff().iter_hunks() {
        if !lines.is_empty() {
            lines.push(json!({"kind": "Omitted", "text": "…"}));
        }
        for change in hunk.iter_changes() {
            let kind = match change.tag() {
                ChangeTag::Equal => "Equal",
                ChangeTag::Delete => "Removed",
                ChangeTag::Insert => "Added",
            };
            lines.push(json!({"kind": kind, "text": change.value().trim_end_matches('\n')}));
        }
    }
    lines
}

/// The object of a trial only carries other changes.
fn with_commands(changes: &[Changed]) -> Vec<as_command::Change> {
    let line =
        |object: &Option<Value>| Line::of(&AnyResource::from_value(object.clone()?, Unknown::Keep).ok()?);
    let changes = changes.iter().filter(|change| change.key.kind != Kind::Trial);
    let changes = changes.map(|Changed { key, before, after }| as_command::Change {
        key: key.clone(),
        existed: before.is_some(),
        exists: after.is_some(),
        before: line(before),
        after: line(after),
    });
    changes.collect()
}

/// What the undo of a revision would write, and with `None` delete. It is planned here, because a viewer can make no dry run.
async fn undoing(client: &Client, revision: u64) -> Result<Vec<(ResourceKey, Option<Value>)>, CommandError> {
    let rollback = Rollback::undo(revision);
    let facts = Facts { past: remote_source::read_past(client, &rollback).await?, ..Facts::default() };
    let plan = RemoteSource::calculate(client, |source| rollback.plan(source, &facts)).await?;
    let change = |step: &Step| match &step.operation {
        Operation::Put(object) => (step.key.clone(), Some(object.to_value())),
        _ => (step.key.clone(), None),
    };
    Ok(plan.changes().map(change).collect())
}

async fn of_revision(client: &Client, number: &str) -> Result<Vec<Changed>, ClientError> {
    let revision = client.get(&object_path(&ResourceKey::global(Kind::Revision, number))).await?;
    let changed = |change: &Value| {
        Some(Changed {
            key: key(change)?,
            before: change.get("before").cloned(),
            after: change.get("after").cloned(),
        })
    };
    Ok(revision["spec"]["changes"].as_array().into_iter().flatten().filter_map(changed).collect())
}

async fn of_trial(client: &Client, name: &str) -> Result<Vec<Changed>, ClientError> {
    let trial = client.get(&object_path(&ResourceKey::global(Kind::Trial, name))).await?;
    let list = |field: &str| trial["spec"][field].as_array().cloned().unwrap_or_default();
    let put = list("put").into_iter().filter_map(|object| {
        Some((object::key(Kind::from_alias(object["kind"].as_str()?)?, &object), Some(object)))
    });
    let mut changes = Vec::new();
    for (key, after) in put.chain(list("delete").iter().filter_map(key).map(|key| (key, None))) {
        let before = match client.get(&object_path(&key)).await {
            Err(error) if error.is_not_found(&key) => None,
            stored => Some(stored?),
        };
        changes.push(Changed { key, before, after });
    }
    Ok(changes)
}

/// Reads `kind`, `namespace` and `name`.
fn key(reference: &Value) -> Option<ResourceKey> {
    let text = |field: &str| reference[field].as_str().map(str::to_owned);
    Some(ResourceKey {
        kind: Kind::from_alias(&text("kind")?)?,
        namespace: text("namespace"),
        name: text("name")?,
    })
}

fn without_version(mut object: Value) -> Value {
    object::take_version(&mut object);
    object
}
