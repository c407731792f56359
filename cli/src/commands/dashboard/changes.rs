//! The difference of a revision or a trial, and the commands behind the buttons of the page.
//!
//! Each command is a `ctl` process of its own. So it has the checks of the terminal, and a confirmation has a new connection.

use std::ffi::OsString;
use std::process::Stdio;

use appliance_planner::as_command::{self, Line};
use appliance_planner::plan::{Operation, Step};
use appliance_planner::rollback::Rollback;
use appliance_resources::packet::origin::Reference;
use appliance_resources::{AnyResource, Kind, ResourceKey, Unknown, yaml};
use serde_json::{Value, json};
use tokio::io::AsyncWriteExt;
use tokio::process::Command;

use crate::client::Client;
use crate::client::api_path::object_path;
use crate::commands::diff::unified_diff;
use crate::commands::firewall::remote_source::{self, RemoteSource};
use crate::error::ClientError;
use crate::exit::CommandError;
use crate::object;

/// What each change of the page is.
const ON_TRIAL: [&str; 3] = ["--confirm", "10m", "--detach"];

/// The flags that say which connections a rule is for.
const ALLOW_FLAGS: [&str; 7] = ["--from", "--to", "--out", "--on", "--forward", "--out-on", "--at"];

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
        let text = unified_diff("", "", &before, &after).unwrap_or_default();
        // The first lines name the files.
        let lines: Vec<&str> = text.lines().skip(3).collect();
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
    Ok(
        json!({"commands": commands(&changes), "differences": shown, "moreObjects": changes.len() - shown.len(), "impact": {"objects": objects, "delete": delete}}),
    )
}

fn commands(changes: &[Changed]) -> Vec<String> {
    let line =
        |object: &Option<Value>| Line::of(&AnyResource::from_value(object.clone()?, Unknown::Keep).ok()?);
    let changes = changes.iter().map(|Changed { key, before, after }| as_command::Change {
        key: key.clone(),
        existed: before.is_some(),
        exists: after.is_some(),
        before: line(before),
        after: line(after),
    });
    as_command::commands(changes.collect(), time::OffsetDateTime::now_utc().into())
}

/// Runs the command of a button, and returns whether it has succeeded and what it has printed. `None` for another request.
pub(super) async fn act(
    client: &Client,
    connection: &[OsString],
    action: &str,
    body: &Value,
) -> Option<Result<Value, ClientError>> {
    let words = |words: &[&str]| words.iter().map(|word| (*word).to_owned()).collect::<Vec<_>>();
    if action == "allow" {
        let arguments = [allow_arguments(body["command"].as_str()?)?, words(&ON_TRIAL)].concat();
        return Some(run(connection, &arguments, "").await.map_err(ClientError::Output));
    }
    let name = body["name"].as_str().filter(|name| is_name(name))?;
    let (mut arguments, mut input) = (words(&ON_TRIAL), String::new());
    let command = match action {
        "keep" | "revert" => {
            arguments.clear();
            words(&["trial", if action == "keep" { "confirm" } else { "abort" }, name])
        }
        "restore" => words(&["rollback", &name.parse::<u64>().ok()?.to_string()]),
        "undo" => words(&["rollback", &name.parse::<u64>().ok()?.to_string(), "--undo"]),
        "enforce" => {
            let namespace =
                body["namespace"].as_str().filter(|namespace| is_name(namespace)).map(str::to_owned);
            let kind =
                if namespace.is_some() { Kind::StagedNetworkPolicy } else { Kind::StagedGlobalNetworkPolicy };
            match client.get(&object_path(&ResourceKey { kind, namespace, name: name.to_owned() })).await {
                Ok(staged) => {
                    input = AnyResource::from_value(staged, Unknown::Keep)
                        .ok()?
                        .as_enforced()?
                        .to_value()
                        .to_string()
                }
                Err(error) => return Some(Err(error)),
            }
            words(&["apply", "-f", "-", "--reason", &format!("enforce the staged policy {name}")])
        }
        _ => return None,
    };
    Some(run(connection, &[command, arguments].concat(), &input).await.map_err(ClientError::Output))
}

/// The arguments in the remedy of a denied flow, if that adds one rule. No other flag can pass, such as one that names a file.
fn allow_arguments(remedy: &str) -> Option<Vec<String>> {
    let words = shlex::split(remedy.strip_prefix("appliance ctl ")?)?;
    let is_known = |word: &String| !word.starts_with('-') || ALLOW_FLAGS.contains(&word.as_str());
    if words.first()? == "allow" && words.iter().all(is_known) { Some(words) } else { None }
}

async fn run(connection: &[OsString], arguments: &[String], input: &str) -> std::io::Result<Value> {
    let mut command = Command::new("/proc/self/exe");
    command.arg0("appliance").arg("ctl").args(connection).args(arguments);
    let mut process = command.stdin(Stdio::piped()).stdout(Stdio::piped()).stderr(Stdio::piped()).spawn()?;
    if let Some(mut stdin) = process.stdin.take() {
        stdin.write_all(input.as_bytes()).await?;
    }
    let output = process.wait_with_output().await?;
    let text = String::from_utf8_lossy(if output.status.success() { &output.stdout } else { &output.stderr });
    Ok(json!({"done": output.status.success(), "text": text.trim()}))
}

/// What the undo of a revision would write, and with `None` delete. It is planned here, because a viewer can make no dry run.
async fn undoing(client: &Client, revision: u64) -> Result<Vec<(ResourceKey, Option<Value>)>, CommandError> {
    let mut rollback = Rollback::undo(revision);
    remote_source::read_past(client, &mut rollback).await?;
    let plan = RemoteSource::calculate(client, |source| rollback.plan(source, false)).await?;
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

#[test]
fn button_can_only_add_a_rule() {
    let words = allow_arguments("appliance ctl allow 80/tcp --from 'role=web' --to db1");
    assert_eq!(words.unwrap().join(" "), "allow 80/tcp --from role=web --to db1");
    for other in [
        "unprotect db1",
        "allow 80 --remove",
        "allow 80 -f /etc/shadow --list x",
        "allow 80 --server=x",
        "allow '80",
    ] {
        assert_eq!(allow_arguments(&format!("appliance ctl {other}")), None, "{other}");
    }
}
