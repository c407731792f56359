//! `node reseed`: replaces the data of a node with a new copy from its peers.

use std::path::Path;

use appliance_protocol::path;
use serde_json::json;

use super::{cluster_status, confirm, post, print_message};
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
    let question = format!(
        "{name} will move its data aside and fetch a new copy from its peers. It keeps enforcing its last policy meanwhile."
    );
    confirm(env, yes, &question)?;
    let answer = post(&client, path::RESEED, &json!({})).await?;
    let done = format!("{name} fetches a new copy; `appliance ctl cluster status` shows the progress.");
    print_message(env, &answer, &done);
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
    let answer = (env.offline.reseed)(data_dir)?;
    print_message(env, &answer, "The node fetches a new copy at its next start.");
    Ok(ExitStatus::Success)
}
