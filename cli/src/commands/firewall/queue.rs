//! `block --queue` and `unblock --queue`: append the command to a file, from which the local node runs it later. This is for programs that
//! can neither wait nor retry, such as fail2ban. `crate::ban_queue` has the file and its reader.

use appliance_planner::request::{Defaults, Request};
use appliance_planner::source::PlanError;
use appliance_resources::command::{BlockSpec, CommandSpec};
use serde_json::json;

use super::send::PendingCommand;
use crate::args::firewall::ChangeFlags;
use crate::ban_queue::{Entry, Queue};
use crate::environment::Environment;
use crate::exit::{CommandError, ExitStatus};

/// Queues a command for the local node. With a remote node, there is no queue, and the command runs as usual.
pub(super) async fn add(
    command: PendingCommand,
    env: &mut Environment,
    flags: &ChangeFlags,
) -> Result<ExitStatus, CommandError> {
    let Some(path) = command.client.socket().map(Queue::path) else {
        return command.run(env, flags).await;
    };
    // Validate the command here, because the node could report a mistake only in its log.
    Request::parse(&command.spec, Defaults { host: None, now: env.now.into() })
        .map_err(PlanError::into_message)?;
    let session = command.client.session().map(str::to_owned);
    let tun_ports = command.client.tun_ports().map(str::to_owned);
    for spec in one_for_each_address(command.spec) {
        let entry = Entry {
            spec,
            reason: env.reason.clone(),
            session: session.clone(),
            tun_ports: tun_ports.clone(),
        };
        Queue::open(&path)
            .and_then(|queue| queue.push(&entry))
            .map_err(|error| format!("cannot queue the command in {}: {error}", path.display()))?;
    }
    env.console.out("Queued\n");
    env.console.note_json(|| json!({"queued": true}));
    Ok(ExitStatus::Success)
}

/// Splits a block into one command for each address. The author never sees the refusal of a queued block, so one refused address must not
/// prevent the others.
fn one_for_each_address(mut spec: CommandSpec) -> Vec<CommandSpec> {
    let Some(mut block) = spec.block.take() else { return vec![spec] };
    let mut commands = Vec::new();
    for address in std::mem::take(&mut block.addresses) {
        let block = BlockSpec { addresses: vec![address], ..block.clone() };
        commands.push(CommandSpec { block: Some(block), ..spec.clone() });
    }
    commands
}
