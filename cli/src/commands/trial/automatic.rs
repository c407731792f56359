//! The trial that a change becomes by itself if it cuts off the operator.
//!
//! If such a trial cannot start, the command fails and changes nothing. So its announcement says how to do without it.

use std::time::Duration;

use super::start;
use crate::args::trial::TrialFlags;
use crate::client::Client;
use crate::commands::transaction::Change;
use crate::environment::Environment;
use crate::exit::{CommandError, ExitStatus};

/// The time for a new login.
pub(crate) const DURATION: Duration = Duration::from_secs(120);

/// Whether a person in an SSH session reads the output and can decide. A script would not know that it must confirm its change,
/// and an operator at the console needs no SSH.
pub(crate) fn is_possible(env: &Environment, client: &Client) -> bool {
    env.interactive && env.console.terminal && client.has_session()
}

/// Says that the change is a trial, and returns its flags. `has_now` is whether the command has the flag `--now`.
pub(crate) fn announce(env: &mut Environment, has_now: bool) -> TrialFlags {
    let direct = if has_now { "add --now" } else { "run the command without a terminal, as with </dev/null" };
    env.console
        .err(format!("The change can lock you out, so it is a trial. To make it at once, {direct}.\n"));

    TrialFlags { confirm: Some(DURATION), ..TrialFlags::default() }
}

/// Tries a write in YAML.
pub(crate) async fn run(env: &mut Environment, changes: &[Change]) -> Result<ExitStatus, CommandError> {
    let flags = announce(env, false);
    start::run(env, &flags, DURATION, changes).await
}
