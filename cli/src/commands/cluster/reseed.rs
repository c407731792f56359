//! `node reseed`: replaces the data of a node with a new copy from its peers.

use std::path::Path;

use appliance_protocol::members::Reseed;
use appliance_resources::Message;

use super::{administer, cluster_status, confirm, print_message};
use crate::environment::Environment;
use crate::exit::{CommandError, ExitStatus};

pub(crate) async fn run(
    data_dir: Option<&Path>,
    yes: bool,
    env: &mut Environment,
) -> Result<ExitStatus, CommandError> {
    if let Some(data_dir) = data_dir {
        return reseed_stopped_node(data_dir, yes, env);
    }
    let client = env.client()?;
    let name = cluster_status(&client).await?.answering_name();
    let question =
        Message::from(format!("{name} will move its data aside and fetch a new copy from its peers. "))
            .then("It keeps enforcing its last rules meanwhile.");
    confirm(env, yes, &question)?;
    let answer = administer(&client, &Reseed {}).await?;
    let done = Message::from(format!("{name} fetches a new copy; "))
        .mention("cluster status")
        .then(" shows the progress.");
    print_message(env, &answer, done);
    Ok(ExitStatus::Success)
}

/// Writes the request into the data directory, for a node that does not start.
fn reseed_stopped_node(
    data_dir: &Path,
    yes: bool,
    env: &mut Environment,
) -> Result<ExitStatus, CommandError> {
    let question = format!(
        "At its next start, the node in {} will move its data aside and fetch a new copy from its peers.",
        data_dir.display()
    );
    confirm(env, yes, &question)?;
    let message = (env.offline.reseed)(data_dir)?;
    env.console.outcome().record().changed = true;
    env.console.say(message + "\n");
    Ok(ExitStatus::Success)
}
