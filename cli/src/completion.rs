//! Completion of commands, kinds and names in the shell.
//!
//! `appliance ctl completion SHELL` prints a script. At each completion, the script runs this binary with the variable
//! `APPLIANCE_COMPLETE` and the words of the command line.

use std::ffi::{OsStr, OsString};
use std::path::Path;
use std::time::Duration;

use appliance_resources::Kind;
use clap::{ArgMatches, Command, CommandFactory, FromArgMatches};
use clap_complete::CompleteEnv;
use clap_complete::engine::{ArgValueCompleter, CompletionCandidate};
use clap_complete::env::Shells;

use crate::args::{Calicoctl, ConnectionFlags};
use crate::client::api_path::{collection_path, with_query};
use crate::client::{Client, ClientOptions};
use crate::config;
use crate::console::Console;
use crate::environment::variables;
use crate::object;

/// The variable that a script sets for a completion.
const VARIABLE: &str = "APPLIANCE_COMPLETE";
/// The variable with the index of the completed word. Without it, the last word is completed.
const INDEX_VARIABLE: &str = "_CLAP_COMPLETE_INDEX";
/// A node that answers later would block the shell for too long.
const TIMEOUT: Duration = Duration::from_secs(2);
/// The commands whose first arguments are a kind and names.
const COMMANDS: [&str; 6] = ["get", "describe", "delete", "edit", "patch", "label"];

/// Answers the completion script of a shell and ends the process. Returns if this is no completion.
///
/// `appliance` creates the command line of the binary, with the subcommand `ctl`.
pub fn complete(appliance: fn() -> Command) {
    let program = std::env::args_os().next().unwrap_or_default();
    let is_calicoctl = Path::new(&program).file_name() == Some(OsStr::new("calicoctl"));
    let command = || match is_calicoctl {
        true => with_completers(Calicoctl::command()),
        false => appliance().mut_subcommand("ctl", with_completers),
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

/// Hidden options are offered only if nothing else fits, for example after `--`.
fn hide_options(command: Command) -> Command {
    command
        .disable_help_flag(true)
        .mut_args(|argument| if argument.is_positional() { argument } else { argument.hide(true) })
        .mut_subcommands(hide_options)
}

fn with_completers(ctl: Command) -> Command {
    let ctl = hide_options(ctl);
    let words = |word: &OsStr| words(&previous_words(), &word.to_string_lossy());
    let ctl = COMMANDS.into_iter().fold(ctl, |ctl, name| {
        ctl.mut_subcommand(name, |command| {
            command.mut_arg("words", |argument| argument.add(ArgValueCompleter::new(words)))
        })
    });
    let kinds = |word: &OsStr| candidates(kinds(), &word.to_string_lossy());
    ctl.mut_subcommand("explain", |command| {
        command.mut_arg("field", |argument| argument.add(ArgValueCompleter::new(kinds)))
    })
}

/// The words of `ctl` before the completed one. The shell passes the whole line after `--`.
fn previous_words() -> Vec<OsString> {
    let line: Vec<OsString> = std::env::args_os().skip_while(|word| word != "--").skip(1).collect();
    let index = std::env::var(INDEX_VARIABLE).ok().and_then(|index| index.parse().ok());
    let index = index.unwrap_or(line.len().saturating_sub(1)).min(line.len());
    let is_appliance = line.get(1).is_some_and(|word| word == "ctl");
    line[..index].iter().skip(usize::from(is_appliance)).cloned().collect()
}

/// Kinds, or the names of the objects if `line` has a kind.
fn words(line: &[OsString], word: &str) -> Vec<CompletionCandidate> {
    let Ok(matches) = Calicoctl::command().ignore_errors(true).try_get_matches_from(line) else {
        return Vec::new();
    };
    let given = matches.subcommand().and_then(|(_, command)| command.get_many::<String>("words"));
    match given.and_then(|mut words| words.next()) {
        None => candidates(kinds(), word),
        Some(kind) => candidates(names(&matches, kind).unwrap_or_default(), word),
    }
}

fn kinds() -> Vec<String> {
    Kind::ALL.iter().map(|kind| kind.singular()).collect()
}

/// Reads the names from the copy of the node, which needs no quorum. `None` after any error.
fn names(matches: &ArgMatches, kind: &str) -> Option<Vec<String>> {
    let flags = ConnectionFlags::from_arg_matches(matches).ok()?;
    let resolved = config::resolve(&flags, &variables(), &|path: &Path| std::fs::read(path)).ok()?;
    let client = Client::new(&resolved.connection, ClientOptions::default(), &Console::silent()).ok()?;
    let path = with_query(&collection_path(Kind::from_alias(kind)?, None), &[("resourceVersion", Some("0"))]);
    let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build().ok()?;
    let list = runtime.block_on(async { tokio::time::timeout(TIMEOUT, client.get(&path)).await });
    let list = list.ok()?.ok()?;
    Some(object::items(&list).iter().map(|item| object::name(item).to_string()).collect())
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
