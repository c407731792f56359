//! `sever` and `--sever`: all nodes end the open connections that the stored policy denies.

use appliance_protocol::queries::impact::SeverStatus;
use serde_json::json;

use crate::args::Sever;
use crate::client::route::Query;
use crate::environment::Environment;
use crate::exit::{CommandError, ExitStatus};
use crate::response::decode;
use crate::{facts, output};

pub(crate) async fn run(args: &Sever, env: &mut Environment) -> Result<ExitStatus, CommandError> {
    let client = env.client()?;
    let parameters = if args.dry_run { "dryRun=All" } else { "" };
    let answer = client.query(Query::Severs, parameters, &json!({})).await?;
    let SeverStatus { connections, .. } = decode(&answer["status"])?;

    let title = match (args.dry_run, env.console.screen()) {
        (false, _) => "Ended connections",
        (true, None) => "Open connections that the policy denies",
        (true, Some(_)) => "Open connections that the rules deny",
    };
    env.console.say(output::impact::section(&facts::impact::connections(
        title,
        "YOU, not ended",
        &connections,
    )));

    if !connections.unknown.is_empty() {
        return Err("some nodes have no complete result".into());
    }
    Ok(ExitStatus::Success)
}
