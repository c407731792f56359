//! `cluster ping`: asks every host to answer, and names those that do not.

use appliance_protocol::members::{Ping, PingResult};
use serde_json::json;

use super::{administer, args};
use crate::environment::Environment;
use crate::exit::{CommandError, ExitStatus};

pub(crate) async fn run(args: &args::Ping, env: &mut Environment) -> Result<ExitStatus, CommandError> {
    let request = Ping { timeout_ms: u64::try_from(args.timeout.as_millis()).unwrap_or(u64::MAX) };
    let PingResult { answered, missing, milliseconds } = administer(&env.client()?, &request).await?;
    env.console.note_json(|| json!({"answered": answered, "missing": missing, "milliseconds": milliseconds}));

    if missing.is_empty() {
        env.console.out(&format!("All {answered} hosts answered within {milliseconds} ms.\n"));
        return Ok(ExitStatus::Success);
    }
    let all = answered + missing.len();
    env.console.say(format!("{answered} of {all} hosts answered. No answer from {}.\n", missing.join(", ")));
    Ok(ExitStatus::Failure)
}
