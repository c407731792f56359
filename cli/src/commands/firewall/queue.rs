//! The flag `--queue` of `block` and `unblock`.

use appliance_planner::request::{Defaults, Request};

use super::send::Command;
use crate::args::firewall::ChangeFlags;
use crate::ban_queue::file::{Entry, Queue};
use crate::environment::Environment;
use crate::exit::{CommandError, ExitStatus};

/// Leaves a command to the local node. With a remote node, there is no queue, and the command runs as usual.
pub(super) async fn add(
    command: Command,
    env: &mut Environment,
    flags: &ChangeFlags,
) -> Result<ExitStatus, CommandError> {
    let Some(path) = command.client.socket().map(Queue::path) else {
        return command.run(env, flags).await;
    };
    // The node could report a mistake only in its log.
    Request::parse(&command.spec, Defaults { host: None, now: env.now.into() })?;
    let session = command.client.session().map(str::to_owned);
    let entry = Entry { spec: command.spec, reason: env.reason.clone(), session };
    Queue::open(&path)
        .and_then(|queue| queue.push(&entry))
        .map_err(|error| format!("cannot queue the command in {}: {error}", path.display()))?;
    env.console.out("Queued\n");
    Ok(ExitStatus::Success)
}
