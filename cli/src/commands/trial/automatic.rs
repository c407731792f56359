//! Turns a change into a trial, even without `--confirm`, if it can lock the operator out.
//!
//! If that trial cannot start, the command fails and changes nothing. So the announcement also says how to make the change directly.

use std::time::Duration;

use appliance_protocol::queries::login_check::Risk;

use super::start;
use crate::args::trial::TrialFlags;
use crate::environment::Environment;
use crate::exit::{CommandError, ExitStatus};
use crate::write::change::Change;
use crate::write::gate::{Examined, danger};

/// The duration of such a trial, which is enough for a new login.
pub(crate) const DURATION: Duration = Duration::from_secs(120);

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
    examined: &Examined,
    changes: &[Change],
) -> Result<ExitStatus, CommandError> {
    let flags = announce(env, examined.risk(), false);
    let client = start::checked_client(env, &flags)?;
    Box::pin(start::run_with(env, client, &flags, DURATION, examined, changes)).await
}
