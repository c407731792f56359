//! Completion in the shell: of commands, of hosts, labels, services and lists, and of kinds and the names of their objects.
//!
//! `appliance ctl completion SHELL` prints a script. At each completion, the script runs this binary with the variable
//! `APPLIANCE_COMPLETE` and the words of the command line.

use std::collections::BTreeSet;
use std::ffi::{OsStr, OsString};
use std::path::Path;
use std::time::Duration;

use appliance_planner::text::quoted;
use appliance_protocol::queries::exposure::ExposureRequest;
use appliance_resources::Kind;
use clap::{ArgMatches, Command, CommandFactory, FromArgMatches};
use clap_complete::CompleteEnv;
use clap_complete::engine::{ArgValueCompleter, CompletionCandidate};
use clap_complete::env::Shells;

use crate::args::{Calicoctl, ConnectionFlags};
use crate::client::{Client, ClientOptions};
use crate::config;
use crate::console::Console;
use crate::environment::variables;
use crate::error::ClientError;
use crate::services::{self, Services};
use crate::{fleet, object};

/// The variable that a script sets for a completion.
const VARIABLE: &str = "APPLIANCE_COMPLETE";
/// The variable with the index of the completed word. Without it, the last word is completed.
const INDEX_VARIABLE: &str = "_CLAP_COMPLETE_INDEX";
/// Time limit for asking the node, so that the shell is not blocked for long.
const TIMEOUT: Duration = Duration::from_secs(2);
/// The commands whose first arguments are a kind and names.
const COMMANDS: [&str; 6] = ["get", "describe", "delete", "edit", "patch", "label"];

/// A kind of value that the everyday commands take.
#[derive(Clone, Copy)]
enum Topic {
    Hosts,
    Labels,
    Services,
    Lists,
}

/// Answers the completion script of a shell and ends the process. Returns if this is no completion.
///
/// `appliance` creates the command line of the binary, with the subcommand `ctl`.
pub fn complete(appliance: fn() -> Command) {
    let program = std::env::args_os().next().unwrap_or_default();
    let is_calicoctl = Path::new(&program).file_name() == Some(OsStr::new("calicoctl"));
    let command = || match is_calicoctl {
        true => with_completers(Calicoctl::command()),
        false => with_commands_of_ctl(appliance().mut_subcommand("ctl", with_completers)),
    };
    CompleteEnv::with_factory(command).var(VARIABLE).complete();
}

/// The script for these names of the binary. `None` if the shell is not supported.
pub fn script(shell: &str, names: &[&str]) -> Option<String> {
    let shells = Shells::builtins();
    let completer = shells.completer(shell)?;
    let mut script = Vec::new();
    for name in names {
        completer.write_registration(VARIABLE, name, name, name, &mut script).ok()?;
    }
    String::from_utf8(script).ok()
}

/// Adds the commands of `ctl` to the top level, because each also works without that word.
fn with_commands_of_ctl(appliance: Command) -> Command {
    let Some(ctl) = appliance.find_subcommand("ctl").cloned() else { return appliance };
    let commands: Vec<Command> = ctl
        .get_subcommands()
        .filter(|command| appliance.find_subcommand(command.get_name()).is_none())
        .cloned()
        .collect();

    // `run` has its own meaning for some of the other flags.
    let flags = ctl
        .get_arguments()
        .filter(|flag| ["socket", "kubeconfig", "server"].contains(&flag.get_id().as_str()));

    appliance.args(flags.cloned()).subcommands(commands)
}

/// Hides all options, so that the shell offers them only if nothing else fits, for example after `--`.
fn hide_options(command: Command) -> Command {
    command
        .disable_help_flag(true)
        .mut_args(|argument| if argument.is_positional() { argument } else { argument.hide(true) })
        .mut_subcommands(hide_options)
}

/// Attaches a completer to each argument that takes a kind, an object name or a `Topic`.
fn with_completers(ctl: Command) -> Command {
    let ctl = hide_options(ctl);
    let complete_words = |word: &OsStr| words(&previous_words(), &word.to_string_lossy());
    let ctl = COMMANDS.into_iter().fold(ctl, |ctl, name| {
        ctl.mut_subcommand(name, |command| {
            command.mut_arg("words", |argument| argument.add(ArgValueCompleter::new(complete_words)))
        })
    });
    let ctl = ctl.mut_subcommands(|command| {
        let name = command.get_name().to_owned();
        command.mut_args(|argument| match topics(&name, argument.get_id().as_str()) {
            [] => argument,
            topics => {
                argument.add(ArgValueCompleter::new(|word: &OsStr| values(topics, &word.to_string_lossy())))
            }
        })
    });
    let complete_kinds = |word: &OsStr| candidates(kinds(), &word.to_string_lossy());
    ctl.mut_subcommand("explain", |command| {
        command.mut_arg("field", |argument| argument.add(ArgValueCompleter::new(complete_kinds)))
    })
}

/// What an argument of a command takes.
fn topics(command: &str, argument: &str) -> &'static [Topic] {
    use Topic::{Hosts, Labels, Lists, Services};

    match (command, argument) {
        ("allow" | "deny", "from" | "to" | "except") => &[Hosts, Labels, Lists],
        ("allow" | "deny" | "port-forward" | "masquerade", "at")
        | ("suggest" | "import", "to")
        | ("trace", "from" | "to" | "ends") => &[Hosts, Labels],
        ("status" | "drops" | "flows" | "report", "hosts") => &[Hosts, Labels],
        ("protect" | "unprotect", "hosts") | ("trace", "via") => &[Hosts],
        ("protect", "labels") => &[Labels],
        ("allow" | "deny" | "port-forward", "ports") | ("protect", "allow") | ("drops" | "flows", "port") => {
            &[Services]
        }
        ("services", "names") => &[Services],
        (_, "list") => &[Lists],
        _ => &[],
    }
}

/// The values of some topics. In a list with commas, the last item is completed.
fn values(topics: &[Topic], word: &str) -> Vec<CompletionCandidate> {
    let matches = Calicoctl::command().ignore_errors(true).try_get_matches_from(previous_words()).ok();
    let earlier = &word[..word.rfind(',').map_or(0, |comma| comma + 1)];

    let mut values = BTreeSet::new();
    for topic in topics {
        let of_topic = match (topic, &matches) {
            (Topic::Services, _) => Some(service_names()),
            (_, Some(matches)) => ask(matches, async |client| topic.read(client).await),
            (_, None) => None,
        };
        values.extend(of_topic.into_iter().flatten().map(|value| format!("{earlier}{value}")));
    }
    candidates(values.into_iter().collect(), word)
}

/// The service names of this machine, each in a spelling that needs no quotes, because a shell inserts it without any.
pub(crate) fn service_names() -> Vec<String> {
    let names = Vec::from_iter(Services::of_this_machine().names().into_iter().map(services::key));
    names.into_iter().filter(|name| quoted(name) == *name).collect()
}

impl Topic {
    async fn read(self, client: &Client) -> Result<Vec<String>, ClientError> {
        Ok(match self {
            Topic::Hosts => fleet::hosts(client).await?.into_keys().collect(),
            Topic::Labels => {
                let labels = fleet::hosts(client).await?.into_values().flatten();
                labels
                    .filter(|(key, _)| !key.starts_with("appliance/"))
                    .map(|(key, value)| format!("{key}={value}"))
                    .collect()
            }
            Topic::Lists => {
                // This response names the lists without their addresses, which can be a million.
                let status = client.query(&ExposureRequest::default()).await?;
                status.lists.into_iter().map(|list| list.name).collect()
            }
            Topic::Services => Vec::new(),
        })
    }
}

/// The words of `ctl` before the completed one. The shell passes the whole line after `--`.
fn previous_words() -> Vec<OsString> {
    let line: Vec<OsString> = std::env::args_os().skip_while(|word| word != "--").skip(1).collect();
    let index = std::env::var(INDEX_VARIABLE).ok().and_then(|index| index.parse().ok());
    let index = index.unwrap_or(line.len().saturating_sub(1)).min(line.len());
    // In `appliance ctl get`, drop the first word, so that `ctl` takes the place of the program's name.
    let has_ctl_word = line.get(1).is_some_and(|word| word == "ctl");
    line[..index].iter().skip(usize::from(has_ctl_word)).cloned().collect()
}

/// Kinds, or the names of the objects if `line` has a kind.
fn words(line: &[OsString], word: &str) -> Vec<CompletionCandidate> {
    let Ok(matches) = Calicoctl::command().ignore_errors(true).try_get_matches_from(line) else {
        return Vec::new();
    };
    let given = matches.subcommand().and_then(|(_, command)| command.get_many::<String>("words"));
    let is_label = matches.subcommand_name() == Some("label");

    match given.and_then(|mut words| words.next()) {
        None if is_label => {
            values(&[Topic::Hosts], word).into_iter().chain(candidates(kinds(), word)).collect()
        }
        None => candidates(kinds(), word),
        Some(first) if is_label && Kind::from_alias(first).is_none() => {
            values(&[Topic::Hosts, Topic::Labels], word)
        }
        Some(kind) => candidates(names(&matches, kind).unwrap_or_default(), word),
    }
}

fn kinds() -> Vec<String> {
    Kind::ALL.iter().map(|kind| kind.singular()).collect()
}

fn names(matches: &ArgMatches, kind: &str) -> Option<Vec<String>> {
    let kind = Kind::from_alias(kind)?;
    let objects = ask(matches, async |client| fleet::list(client, kind).await)?;
    Some(objects.iter().map(|item| object::name(item).to_string()).collect())
}

/// Sends requests to the node that the command line names. `None` after any error.
fn ask<T>(matches: &ArgMatches, requests: impl AsyncFnOnce(&Client) -> Result<T, ClientError>) -> Option<T> {
    let flags = ConnectionFlags::from_arg_matches(matches).ok()?;
    let resolved = config::resolve(&flags, &variables(), &|path: &Path| std::fs::read(path)).ok()?;
    let client = Client::new(&resolved.connection, ClientOptions::default(), &Console::silent()).ok()?;

    let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build().ok()?;
    runtime.block_on(async { tokio::time::timeout(TIMEOUT, requests(&client)).await }).ok()?.ok()
}

fn candidates(words: Vec<String>, start: &str) -> Vec<CompletionCandidate> {
    let matching = words.into_iter().filter(|word| word.starts_with(start));
    // A shell would evaluate control characters of a name.
    matching.filter(|word| !word.contains(char::is_control)).map(CompletionCandidate::new).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn kinds_are_completed_without_a_node() {
        let complete = |line: &str, word: &str| {
            let line: Vec<OsString> = line.split(' ').map(OsString::from).collect();
            let found = words(&line, word);
            found.iter().map(|found| found.get_value().to_string_lossy().into_owned()).collect::<Vec<_>>()
        };
        assert_eq!(complete("calicoctl get", "host"), ["hostendpoint"]);
        assert_eq!(complete("calicoctl patch -p {}", "global"), ["globalnetworkpolicy", "globalnetworkset"]);
        assert!(complete("calicoctl get hep --socket /nonexistent", "").is_empty());
    }

    #[test]
    fn scripts_complete_both_names() {
        for shell in ["bash", "zsh", "fish"] {
            let script = script(shell, &["appliance", "calicoctl"]).unwrap();
            assert!(script.contains(VARIABLE) && script.contains("calicoctl"), "{script}");
        }
        assert_eq!(script("tcsh", &["appliance", "calicoctl"]), None);
    }
}
