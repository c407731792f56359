//! The trial that a change becomes by itself if it can cut off the operator.
//!
//! If such a trial cannot start, the command fails and changes nothing. So its announcement says how to do without it.

use std::time::Duration;

use appliance_protocol::queries::login_check::Risk;

use super::{danger, start};
use crate::args::DryRun;
use crate::args::trial::TrialFlags;
use crate::client::Client;
use crate::environment::Environment;
use crate::exit::{CommandError, ExitStatus};
use crate::write::gate::{Choice, Session, WriteKind, WriteMode, write_mode};
use crate::write::transaction::Change;

/// The time for a new login.
pub(crate) const DURATION: Duration = Duration::from_secs(120);

/// Whether the gate makes a trial of a write in YAML.
pub(crate) fn is_needed(env: &Environment, client: &Client, risk: &Risk, dry_run: Option<DryRun>) -> bool {
    let choice = Choice { is_dry_run: dry_run.is_some(), ..Choice::default() };
    write_mode(risk, WriteKind::Ordinary, Session::of(env, client), choice) == WriteMode::TrialForRisk
}

/// Says that the change is a trial, and returns its flags. `has_now` is whether the command has the flag `--now`.
pub(crate) fn announce(env: &mut Environment, risk: &Risk, has_now: bool) -> TrialFlags {
    let direct = if has_now { "add --now" } else { "run the command without a terminal, as with </dev/null" };
    env.console
        .err(format!("The change {}, so it is a trial. To make it at once, {direct}.\n", danger(risk)));

    TrialFlags { confirm: Some(DURATION), ..TrialFlags::default() }
}

/// Tries a write in YAML.
pub(crate) async fn run(
    env: &mut Environment,
    risk: &Risk,
    changes: &[Change],
) -> Result<ExitStatus, CommandError> {
    let flags = announce(env, risk, false);
    let client = start::checked_client(env, &flags)?;
    Box::pin(start::run_with(env, client, &flags, DURATION, risk, changes)).await
}
