//! `leader transfer`: transfers leadership to another voter.

use appliance_protocol::members::{Transfer, Transferred};
use serde_json::json;

use super::administer;
use super::args::Leader;
use crate::environment::Environment;
use crate::exit::{CommandError, ExitStatus};

pub(crate) async fn run(verb: Leader, env: &mut Environment) -> Result<ExitStatus, CommandError> {
    let Leader::Transfer { member } = verb;
    let Transferred { leader } = administer(&env.client()?, &Transfer { to: member }).await?;
    env.console.out(&format!("{} ({}) is the leader.\n", leader.name, leader.id));
    env.console.note_json(|| json!({"leader": leader}));
    Ok(ExitStatus::Success)
}
