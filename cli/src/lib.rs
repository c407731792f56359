//! `appliance ctl`: the administrator's command line. It is a client of the Kubernetes API that every node serves.
//!
//! The everyday commands, such as `protect`, `allow`, `block` and `status`, need no manifest. The commands for manifests have the verbs,
//! tables, messages and exit codes of calicoctl, so that scripts written for calicoctl keep working.
//!
//! # What scripts can rely on
//!
//! * Exit code 0: everything was done. 1: anything failed, in part or as a whole, and every usage error. Four commands answer a
//!   question, and have the code 2 for errors: `diff` and `sync --check` (0 no difference, 1 a difference), `trace` (0 allowed, 1 denied) and `test`
//!   (0 passed, 1 failed). With `--confirm`, 3 means that the change was not confirmed, and 4 that no member answers.
//!   Only this file chooses exit codes.
//! * `--json` prints one object, whose fields `docs/reference/json.md` lists. A pipe gets the words of the terminal, which can change.
//! * Results go to standard output. The final error goes to standard error, without a prefix. The `endpoint` commands
//!   follow the old Python calicoctl and print everything to standard output.
//! * All manifests are read and parsed before the first request. One invalid document means that nothing is changed.
//! * A write whose outcome is unknown is reported as unknown. It is repeated only under the same request id, so it
//!   has one effect.
//! * A stale `resourceVersion` in a manifest is a conflict. Without `resourceVersion`, an update is a compare-and-swap
//!   against the object that was just read, with a few retries.
//!
//! # How a command runs
//!
//! ```text
//!  args ──► lib ──► environment ──► config (flags, variables, files → Connection)
//!            │
//!            ▼ dispatch
//!        commands::* ──► manifest (files) ──► write (the gate) ──► client (HTTP) ──► a node
//!            │
//!            ▼
//!         console ──► views::* in the style of a terminal or a pipe, or JSON
//! ```
//!
//! Objects travel as JSON, not as Rust types. A field that only a newer node knows is therefore shown and written back,
//! not dropped.
//!
//! # Differences to calicoctl
//!
//! In `get`, `delete`, `apply` and `diff`, `-l` selects labels unless its value is a log level. The versions of `ctl` and of the cluster are not
//! compared. An unchanged object is not written again. `replace` counts only the objects that it replaced. An error about
//! an object in a file does not end in `<nil>`, and a line with its position follows. Values with only one meaning are accepted in any spelling.

use std::ffi::OsString;
use std::io::IsTerminal;
use std::os::fd::AsFd;
use std::process::ExitCode;

mod args;
pub mod ban_queue;
mod change_number;
mod client;
mod cluster_status;
mod commands;
mod completion;
mod config;
mod console;
mod dashboard;
mod dispatch;
mod duration;
mod enforcement;
mod environment;
mod error;
mod exit;
mod facts;
mod field_names;
mod fleet;
#[cfg(feature = "testing")]
pub mod fuzz;
mod manifest;
mod object;
mod output;
mod response;
mod services;
#[cfg(feature = "testing")]
pub mod testing;
mod usage;
mod views;
mod write;

#[cfg(test)]
mod tests;

pub use args::Args;
pub use client::route::Permit;
pub use completion::{complete, script as completion_script};
pub use environment::offline::{Logins, Offline, RestoreArgs, StoppedChange, TriedModule};
pub use environment::session::ssh_connection;
pub use usage::help::{MAIN as MAIN_HELP, flag_name, full_flag_text};

use appliance_resources::Message;
use args::Command;
use args::rules_file::SyncFile;
use console::outcome::JsonResult;
use console::{Console, logging};
use environment::{Environment, terminal};
use exit::{CommandError, ExitStatus};
use services::Services;
use usage::blanks::Correction;
use usage::help::{self, Length};
use usage::spellings;

/// Runs one command and returns the exit code of the process.
///
/// `commit` is the commit that the binary was built from, for `version`. `offline` are the functions of the binary that
/// work on files of the store. Starts its own tokio runtime, so it must be called outside of one.
pub fn run(args: Args, commit: &'static str, offline: Offline) -> ExitCode {
    let mut env = Environment::of_process(&args, commit, offline);
    let code = execute(args, &mut env);
    env.console.progress().end();
    ExitCode::from(code)
}

/// Prints the help or the usage error that clap returned for the command line of `program`, and returns the exit code.
/// As in calicoctl, a usage error is like any other one; clap itself would always choose 2.
///
/// `line` is the whole command line, because clap does not say to which command the error belongs.
pub fn usage_error(program: &str, line: &[OsString], error: &clap::Error) -> ExitCode {
    let mut console = Console::of_process(terminal::screens(None));
    match usage::describe(program, error) {
        usage::Usage::Help => {
            console.show(usage::help_for(terminal::screen(std::io::stdout()), line));
            ExitCode::from(0)
        }
        usage::Usage::Error(text) => {
            let words = usage::words_after_ctl(line);
            let correction = Correction::of(&words, &Services::of_this_machine());
            let reply = correction.map(|correction| correction.explain(text.trim_end().into(), "appliance "));
            match reply.or_else(|| usage::reply_to_guess(&words, error)) {
                Some(reply) => console.err(reply.then("\n")),
                None => {
                    console.err(text);

                    let hint = usage::hint_after_error(&words)
                        .or_else(|| usage::examples_after_error(&words, error));
                    if let Some(hint) = hint {
                        console.err(hint.then("\n"));
                    }
                }
            }

            let command = usage::command(line);
            // `sync --check` has the exit codes of `diff`.
            let is_sync_check =
                command.as_deref() == Some("sync") && line.iter().any(|word| word == "--check");
            ExitCode::from(failure_code(if is_sync_check { Some("diff") } else { command.as_deref() }))
        }
    }
}

/// Prints the error for a word that is no command at all. `own` are the commands that the program has besides those of `ctl`.
pub fn unknown_command<'a>(word: &str, own: impl IntoIterator<Item = &'a str>) {
    Console::of_process(terminal::screens(None)).err(usage::unknown_command(word, own));
}

/// The text of a message for a terminal, wrapped between words at the width of `stream`.
pub fn wrap(message: Message, stream: impl AsFd + IsTerminal) -> String {
    views::page::Page::of_prose(terminal::screen(stream), message).finish()
}

/// Whether `appliance WORD …` stands for `appliance ctl WORD …`. The word can be a flag or a command of `ctl` or of ufw, or a typing error
/// in a command.
pub fn is_command(word: &str) -> bool {
    usage::is_command(word)
}

/// Brings the arguments after `ctl` into the form that the parser knows. For a command in the form of ufw or firewalld, it prints our
/// command instead, and returns the exit code.
pub fn understand(arguments: Vec<OsString>) -> Result<Vec<OsString>, ExitCode> {
    let Some(words) =
        arguments.iter().map(|word| word.to_str().map(str::to_owned)).collect::<Option<Vec<_>>>()
    else {
        return Ok(arguments);
    };

    if let Some(reply) =
        usage::of_other_firewall(&words).map(Message::from).or_else(|| usage::reply_to_verb(&words))
    {
        Console::of_process(terminal::screens(None)).err(reply.then("\n"));
        return Err(ExitCode::from(failure_code(None)));
    }
    Ok(spellings::rewrite(words).into_iter().map(OsString::from).collect())
}

/// Runs one command, prints its error and returns its exit code.
fn execute(args: Args, env: &mut Environment) -> u8 {
    let code_on_failure = failure_code(match args.command {
        Some(Command::Diff(_) | Command::Sync(SyncFile { check: true, .. })) => Some("diff"),
        Some(Command::Trace(_)) => Some("trace"),
        Some(Command::Test(_)) => Some("test"),
        _ => None,
    });
    let status = start(args, env);
    env.console.print_warnings();
    env.console.print_missing();
    env.console.print_way_back();
    env.console.print_outcome(&status);
    match status {
        Ok(ExitStatus::Success) => 0,
        Ok(ExitStatus::Differs | ExitStatus::Denied | ExitStatus::TestFailed) => 1,
        Ok(ExitStatus::Failure) => code_on_failure,
        Ok(ExitStatus::NotConfirmed) => 3,
        Ok(ExitStatus::NoAnswer) => 4,
        Err(mut error) => {
            let words = usage::words_after_ctl(&env.words);
            if let Some(correction) = Correction::of(&words, &Services::of_this_machine()) {
                error.message = correction.explain(error.message, "appliance ");
            }

            env.console.report(&error);
            if env.interactive
                && let Some(hint) = usage::hint_after_error(&words)
            {
                env.console.err(hint.then("\n"));
            }
            code_on_failure
        }
    }
}

/// The exit code of an error. It is 2 for the commands in which 1 is a regular answer, such as "denied".
fn failure_code(command: Option<&str>) -> u8 {
    if matches!(command, Some("diff" | "trace" | "test")) { 2 } else { 1 }
}

fn start(args: Args, env: &mut Environment) -> Result<ExitStatus, CommandError> {
    logging::start(args.log_level())?;
    let Some(command) = args.command else {
        env.console.show(help::render(env.console.screen(), &[], Length::Full));
        return Ok(ExitStatus::Success);
    };
    if args.general.json {
        env.console.begin_json(if command.writes() { JsonResult::Change } else { JsonResult::Query });
        // A question would not be visible.
        env.interactive = false;
    }
    env.console.outcome().record().waits_for_hosts = !command.copies_calicoctl();

    let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build();
    let runtime =
        runtime.map_err(|error| CommandError::from(format!("cannot start the async runtime: {error}")))?;
    runtime.block_on(dispatch::run(command, env))
}
