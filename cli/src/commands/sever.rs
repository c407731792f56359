//! `sever` and `--sever`: make all nodes end the open connections that the stored policy denies. Without this, a new rule applies only to
//! new connections.

use appliance_protocol::queries::impact::{SeverRequest, SeverStatus};

use crate::args::Sever;
use crate::environment::Environment;
use crate::exit::{CommandError, ExitStatus};
use crate::{facts, output};

pub(crate) async fn run(args: &Sever, env: &mut Environment) -> Result<ExitStatus, CommandError> {
    let client = env.client()?;
    let SeverStatus { connections, .. } = client.query(&SeverRequest { dry_run: args.dry_run }).await?;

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
