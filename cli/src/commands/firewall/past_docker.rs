//! Offers `--past-docker` to a person if Docker would drop the connections of a new rule for forwarded traffic or NAT. With that flag, the
//! node adds a rule to the FORWARD chain of iptables that lets these connections pass.
//!
//! A script can have a terminal too, and does not expect the question. So the question has a time limit, and takes no input that
//! was there before it.

use std::io::{self, IsTerminal};

use appliance_resources::command::CommandSpec;
use rustix::event::{PollFd, PollFlags, Timespec, poll};
use rustix::process::getpgrp;
use rustix::termios::tcgetpgrp;

use super::post::post;
use super::send::PendingCommand;
use crate::args::firewall::ChangeFlags;
use crate::client::route::DryRunOnly;
use crate::environment::Environment;
use crate::exit::{CommandError, ExitStatus};
use crate::write::change::has_long_list;

/// After this time without an answer, the command continues without the flag.
const ANSWER_SECONDS_MAX: i64 = 30;

const QUESTION: &str = "Docker would drop the connections of this rule. The node can let them pass,\n\
    with a rule that it keeps at the end of the FORWARD chain of iptables.\n\
    DOCKER-USER and the isolation of containers stay in force.\n\
    Let them pass Docker (--past-docker)? [y/N] ";

/// Runs a command, after asking for `--past-docker` if the rule needs it.
pub(super) async fn ask_and_run(
    env: &mut Environment,
    spec: CommandSpec,
    flags: &ChangeFlags,
) -> Result<ExitStatus, CommandError> {
    let mut command = PendingCommand::new(env, spec)?;

    if !flags.is_dry_run()
        && has_terminal(env)
        && let Some(agreed) = with_consent(&command.spec)
        && docker_would_drop(&command, flags).await
        && agrees(env)?
    {
        command.spec = agreed;
    }
    command.run(env, flags).await
}

/// Whether a person can answer. This includes being in the foreground, because a background process is stopped if it reads from its
/// terminal.
fn has_terminal(env: &Environment) -> bool {
    env.interactive
        && env.console.terminal
        && !env.console.screen().is_plain
        && io::stderr().is_terminal()
        && tcgetpgrp(io::stdin()) == Ok(getpgrp())
}

/// The same command with the flag. `None` if the user has decided already, or if the command gets no question.
fn with_consent(spec: &CommandSpec) -> Option<CommandSpec> {
    let mut agreed = spec.clone();
    let nat = agreed.port_forward.as_mut().or(agreed.masquerade.as_mut());

    let flag = match (&mut agreed.allow, nat) {
        // The dry run would transfer the list a second time.
        (Some(rule), _) if rule.download.is_some() || has_long_list(rule) => return None,
        (Some(rule), _) if rule.forward && !rule.remove => &mut rule.past_docker,
        (_, Some(nat)) if !nat.remove => &mut nat.past_docker,
        _ => return None,
    };
    if flag.is_some() {
        return None;
    }

    *flag = Some(true);
    Some(agreed)
}

/// Asks the node in a dry run. An error counts as no, because the write will report it.
async fn docker_would_drop(command: &PendingCommand, flags: &ChangeFlags) -> bool {
    let trial = flags.trial.confirm.map(|duration| format!("{}s", duration.as_secs()));
    let preview = post(&command.client, &CommandSpec { trial, ..command.spec.clone() }, &DryRunOnly).await;

    preview.is_ok_and(|status| status.warnings.iter().any(|warning| warning.needs_past_docker))
}

fn agrees(env: &mut Environment) -> Result<bool, CommandError> {
    // Input that is already waiting is no answer: it is the next line of a script, or the end of the input.
    if has_input_within(0) {
        return Ok(false);
    }

    env.console.err(QUESTION);
    if !has_input_within(ANSWER_SECONDS_MAX) {
        env.console.err("\n");
        return Ok(false);
    }
    env.read_yes()
}

fn has_input_within(seconds: i64) -> bool {
    let stdin = io::stdin();
    let timeout = Timespec { tv_sec: seconds, tv_nsec: 0 };

    poll(&mut [PollFd::new(&stdin, PollFlags::IN)], Some(&timeout)).is_ok_and(|ready| ready > 0)
}
