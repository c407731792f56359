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

    let section =
        |title| output::impact::section(&facts::impact::connections(title, "YOU, not ended", &connections));
    if args.dry_run {
        let for_programs = section("Open connections that the policy denies").to_string();
        env.console.say_either(&for_programs, section("Open connections that the rules deny"));
    } else {
        env.console.say(section("Ended connections"));
    }

    if !connections.unknown.is_empty() {
        return Err("some nodes have no complete result".into());
    }
    Ok(ExitStatus::Success)
}
