//! Runs the commands behind the buttons of the web page.
//!
//! Each command is a `ctl` process of its own. So it has the checks of the terminal, and a confirmation has a new connection. The page
//! sends a rule as data, which [`rules`] checks. For any other command it sends words, and only those in [`COMMANDS`] and [`FLAGS`]
//! pass. Text that a user has typed follows the `=` of its flag or the word `--`, so `ctl` never reads it as a flag.

use std::ffi::OsString;
use std::io;
use std::process::{Output, Stdio};

use appliance_protocol::queries::login_check::Risk;
use appliance_resources::command::CommandWarning;
use appliance_resources::{AnyResource, Kind, ResourceKey, Unknown};
use serde::Serialize;
use serde_json::{Value, json};
use tokio::io::AsyncWriteExt;
use tokio::process::Command;

use super::changes::is_name;
use super::{hosts, limits, rules, tables};
use crate::client::Client;
use crate::client::api_path::object_path;
use crate::commands::cluster::token::join_command;
use crate::console::outcome::Record;
use crate::error::ClientError;
use crate::response::decode;
use crate::write::gate;

/// The flags that make a command a trial and return at once. Another button then keeps or reverts it.
const ON_TRIAL: [&str; 3] = ["--confirm", "10m", "--detach"];

/// The commands besides those for rules, each with the flags with which it makes its change at once and asks nothing.
const COMMANDS: [(&str, &[&str]); 7] = [
    ("block", &[]),
    ("unblock", &[]),
    ("label", &[]),
    ("unprotect", &[]),
    ("protect", &["--now"]),
    ("undo", &["--now"]),
    ("rollback", &["--now"]),
];

/// The flags that the page may send. None of them names a file, a URL or another cluster, and none skips a check.
const FLAGS: &str =
    "--for= --reason= --list= --label= --allow= --ssh-from= --ssh-port= --remove --observe --restricted";

/// Runs `ctl` with the connection of the page.
pub(super) struct Actions {
    /// The arguments with which `ctl` reaches the same node.
    pub(super) connection: Vec<OsString>,
}

/// What a command would do.
#[derive(Serialize)]
#[serde(rename_all = "camelCase")]
struct Preview {
    #[serde(flatten)]
    record: Record,
    /// The reasons for a trial.
    needs_trial: Vec<String>,
}

impl Preview {
    fn for_page(&self) -> Value {
        let mut value = json!(self);
        if let Some(impact) = value.get_mut("impact") {
            tables::add_plan(impact);
        }
        value
    }
}

impl Actions {
    /// The result of a button, in which `error` says why it has failed. `None` for another request.
    pub(super) async fn act(
        &self,
        client: &Client,
        action: &str,
        body: &Value,
    ) -> Option<Result<Value, ClientError>> {
        let name = || body["name"].as_str().filter(|name| is_name(name));
        let purges = body["purge"] == true;

        let result = match action {
            "words" | "preview" | "run" => {
                let words = match arguments(&body["command"]) {
                    Ok(words) => words,
                    Err(error) => return Some(Ok(json!({"error": error}))),
                };
                let words = Vec::from_iter(words.iter().map(String::as_str));
                match action {
                    "words" => Ok(json!({"words": words})),
                    "preview" => self.preview(&words).await.map(|preview| preview.for_page()),
                    _ => self.run(&words, body["trial"] == true).await,
                }
            }
            "token" => self.token(&words(body)?).await,
            "keep" => self.json(&["trial", "confirm", name()?], &[], "").await,
            "revert" => self.json(&["trial", "abort", name()?], &[], "").await,
            "removal" => return Some(hosts::removal(client, name()?, purges).await),
            "remove" => {
                let flags: &[&str] = if purges { &["--yes", "--purge"] } else { &["--yes"] };
                self.json(&["member", "remove", name()?], flags, "").await
            }
            "enforce" => return self.enforce(client, name()?, body["namespace"].as_str()).await,
            _ => return None,
        };
        Some(result.map_err(|error| limits::of_process(&error)))
    }

    async fn preview(&self, command: &[&str]) -> io::Result<Preview> {
        let record = self.record(command, &["--impact"], "").await?;
        let of_node = record.fields.get("impact").and_then(|impact| decode(&impact["needsTrial"]).ok());

        let needs_trial =
            if record.changed { reasons_for_trial(of_node, &record.warnings) } else { Vec::new() };
        Ok(Preview { record, needs_trial })
    }

    /// Makes a change, or starts its trial. The rules can have changed since the preview, so a direct change is checked again. If it fails
    /// that check or needs a trial, the result is the new preview.
    async fn run(&self, command: &[&str], on_trial: bool) -> io::Result<Value> {
        // The flags of a command that is not in the list, such as `allow`, are empty.
        let (_, direct_flags) =
            COMMANDS.into_iter().find(|(name, _)| *name == command[0]).unwrap_or_default();
        let yes: &[&str] = if command[0] == "protect" { &["--yes"] } else { &[] };
        if on_trial {
            return self.json(command, &[yes, &ON_TRIAL].concat(), "").await;
        }

        let preview = self.preview(command).await?;
        if preview.record.error.is_some() || !preview.needs_trial.is_empty() {
            return Ok(preview.for_page());
        }
        self.json(command, &[yes, direct_flags].concat(), "").await
    }

    /// Starts a trial that enforces a staged policy.
    async fn enforce(
        &self,
        client: &Client,
        name: &str,
        namespace: Option<&str>,
    ) -> Option<Result<Value, ClientError>> {
        let namespace = namespace.filter(|namespace| is_name(namespace)).map(str::to_owned);
        let kind =
            if namespace.is_some() { Kind::StagedNetworkPolicy } else { Kind::StagedGlobalNetworkPolicy };
        let staged =
            match client.get(&object_path(&ResourceKey { kind, namespace, name: name.to_owned() })).await {
                Ok(staged) => AnyResource::from_value(staged, Unknown::Keep).ok()?,
                Err(error) => return Some(Err(error)),
            };

        let reason = format!("enforce the staged policy {name}");
        let arguments = ["apply", "-f", "-", "--reason", &reason];
        Some(
            self.json(&arguments, &ON_TRIAL, &staged.as_enforced()?.to_value().to_string())
                .await
                .map_err(|error| limits::of_process(&error)),
        )
    }

    /// Like `record`, with the result as JSON. `input` is the standard input of the command.
    async fn json(&self, command: &[&str], flags: &[&str], input: &str) -> io::Result<Value> {
        Ok(json!(self.record(command, flags, input).await?))
    }

    /// Runs `ctl` with `--json` and reads its result. The error is taken from standard error, which also has the cause of a failure in part. Output that
    /// cannot be parsed is an error too.
    async fn record(&self, command: &[&str], flags: &[&str], input: &str) -> io::Result<Record> {
        let (start, operands) = split_operands(command);
        let output = self.ctl(&[start, flags, &["--json"], operands].concat(), input).await?;

        let mut record = serde_json::from_slice(&output.stdout).unwrap_or_else(|error| Record {
            error: Some(format!("cannot read the result: {error}")),
            ..Record::default()
        });
        if !output.status.success() && !output.stderr.is_empty() {
            record.error = Some(text(&output.stderr));
        }
        Ok(record)
    }

    async fn token(&self, flags: &[&str]) -> io::Result<Value> {
        let output = self.ctl(&[&["token", "create", "--uses=1", "-o", "json"], flags].concat(), "").await?;

        Ok(match serde_json::from_slice(&output.stdout) {
            Ok(token) => json!({"joinCommand": join_command(&token)}),
            Err(_) => json!({"error": text(&output.stderr)}),
        })
    }

    async fn ctl(&self, arguments: &[&str], input: &str) -> io::Result<Output> {
        let mut command = Command::new("/proc/self/exe");
        command.arg0("appliance").arg("ctl").args(&self.connection).args(arguments);

        let mut process =
            command.stdin(Stdio::piped()).stdout(Stdio::piped()).stderr(Stdio::piped()).spawn()?;
        if let Some(mut stdin) = process.stdin.take() {
            stdin.write_all(input.as_bytes()).await?;
        }
        process.wait_with_output().await
    }
}

/// The arguments of `ctl` for a rule, or for the words of another command.
fn arguments(request: &Value) -> Result<Vec<String>, String> {
    if request.get("rule").is_some() {
        return rules::arguments(request);
    }

    let words = command(request).ok_or("the page has no such command")?;
    Ok(words.into_iter().map(str::to_owned).collect())
}

/// The words of a request, if they begin with one of the [`COMMANDS`].
fn command(body: &Value) -> Option<Vec<&str>> {
    let words = words(body)?;
    let is_known = COMMANDS.iter().any(|(name, _)| words.first() == Some(name));

    // With a kind as its first word, `label` would change any object. That form has at least four words that are no flags, as in
    // `label node web1 role=web`, and the form for a host has three.
    let (start, operands) = split_operands(&words);
    let plain_words = start.iter().filter(|word| !word.starts_with('-')).chain(operands.iter().skip(1));
    let names_kind = words.first() == Some(&"label") && plain_words.count() > 3;
    (is_known && !names_kind).then_some(words)
}

/// The words of a request, if it has only known flags. A value follows its flag after `=`, so it cannot be taken for another one.
fn words(body: &Value) -> Option<Vec<&str>> {
    let words: Vec<&str> = body["words"].as_array()?.iter().map(Value::as_str).collect::<Option<_>>()?;
    let is_known = |word: &&str| {
        !word.starts_with('-') || FLAGS.split(' ').any(|flag| word.split_inclusive('=').next() == Some(flag))
    };

    let (start, _) = split_operands(&words);
    start.iter().all(is_known).then_some(words)
}

/// Splits the words at `--`, which stays at the start of the second part. Only the first part can have flags.
fn split_operands<'a>(words: &'a [&'a str]) -> (&'a [&'a str], &'a [&'a str]) {
    words.split_at(words.iter().position(|word| *word == "--").unwrap_or(words.len()))
}

/// Why a change must be a trial. `of_node` has the reasons that apply to everybody, and `warnings` those for the user of the page.
fn reasons_for_trial(of_node: Option<Vec<String>>, warnings: &[CommandWarning]) -> Vec<String> {
    let mut found = match of_node {
        Some(reasons) => Vec::from_iter(reasons.into_iter().map(|reason| (Risk::NarrowsSsh, reason))),
        None => {
            vec![(Risk::Unknown, "the node has not said whether it can lock anybody out".to_owned())]
        }
    };
    found.push((gate::risk_in(warnings), "it may lock you out, as the warning says".to_owned()));

    found.retain(|(risk, _)| gate::page_needs_trial(risk));
    found.into_iter().map(|(_, reason)| reason).collect()
}

fn text(bytes: &[u8]) -> String {
    String::from_utf8_lossy(bytes).trim().to_owned()
}

#[cfg(test)]
mod tests {
    use appliance_resources::command::WarningReason;

    use super::*;

    fn passes(line: &str) -> bool {
        command(&json!({"words": Vec::from_iter(line.split(' '))})).is_some()
    }

    #[test]
    fn page_can_run_only_its_own_commands() {
        for line in
            ["protect db1 --label=role=web --reason=-f", "label db1 role --remove", "undo 7", "block -- -f"]
        {
            assert!(passes(line), "{line}");
        }
        for line in [
            "",
            "delete node db1",
            "label gnp mine role=db",
            "allow 80",
            "block -f /etc/shadow --list=x",
            "block --list=x --url=https://example.org",
            "undo 7 --server=x",
            "undo 7 --skip-tests=x",
            "undo 7 --reason",
            "label gnp mine --remove role",
            "protect --now",
            "block -f x -- 192.0.2.1",
            "label -- gnp mine role=db",
        ] {
            assert!(!passes(line), "{line}");
        }
    }

    #[test]
    fn change_is_tried_unless_the_node_has_found_no_risk() {
        let reasons =
            |of_node, warning| reasons_for_trial(of_node, &[CommandWarning::new(warning, "x")]).len();

        assert_eq!(reasons(Some(Vec::new()), WarningReason::OpensMore), 0);
        assert_eq!(reasons(Some(Vec::new()), WarningReason::CutsOffOperator), 1);
        assert_eq!(reasons(Some(vec!["x".to_owned()]), WarningReason::OpensMore), 1);
        assert_eq!(reasons(None, WarningReason::OpensMore), 1);
    }
}
