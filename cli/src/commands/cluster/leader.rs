//! `leader transfer`: transfers leadership to another voter.

use appliance_protocol::members::{Transfer, Transferred};

use super::administer;
use super::args::Leader;
use crate::client::route::Admin;
use crate::environment::Environment;
use crate::exit::{CommandError, ExitStatus};
use crate::response::decode;

pub(crate) async fn run(verb: Leader, env: &mut Environment) -> Result<ExitStatus, CommandError> {
    let Leader::Transfer { member } = verb;
    let answer = administer(&env.client()?, Admin::TransferLeadership, &Transfer { to: member }).await?;
    let Transferred { leader } = decode(&answer)?;
    env.console.out(&format!("{} ({}) is the leader.\n", leader.name, leader.id));
    Ok(ExitStatus::Success)
}
