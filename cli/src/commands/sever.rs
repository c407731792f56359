//! `sever` and `--sever`: all nodes end the open connections that the stored policy denies.

use appliance_protocol::queries::impact::{SeverRequest, SeverStatus};

use crate::args::Sever;
use crate::environment::Environment;
use crate::exit::{CommandError, ExitStatus};
use crate::{facts, output};

pub(crate) async fn run(args: &Sever, env: &mut Environment) -> Result<ExitStatus, CommandError> {
    let client = env.client()?;
    let SeverStatus { connections, .. } = client.query(&SeverRequest { dry_run: args.dry_run }).await?;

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
