//! `cluster resume`: the hosts that keep their last rules, because the cluster has lost changes, follow the cluster again.

use appliance_protocol::members::{Preview, ResumePreview};
use appliance_protocol::path;
use appliance_resources::Message;

use super::{confirm, post, print_message};
use crate::environment::Environment;
use crate::exit::{CommandError, ExitStatus};
use crate::response::decode;

const NOTHING_TO_DO: &str = "Nothing to do: no host reports that the cluster has lost changes.";

pub(crate) async fn run(yes: bool, env: &mut Environment) -> Result<ExitStatus, CommandError> {
    let client = env.client()?;
    let preview = post(&client, path::RESUME, &Preview { dry_run: true }).await?;
    let preview: ResumePreview = decode(&preview)?;
    let hosts = preview.hosts();
    if hosts.is_empty() {
        env.console.out(&format!("{NOTHING_TO_DO}\n"));
        return Ok(ExitStatus::Success);
    }

    for (host, opens) in &preview.opens {
        env.console.err(format!("On {host}, the present rules of the cluster would allow: {opens}\n"));
    }
    let question =
        Message::from("These hosts will replace their last rules by those that the cluster has now: ")
            .then(format!("{}. A protected host stays protected, ", hosts.join(", ")))
            .then("but each rule and block that the cluster has lost ends. ")
            .mention("export")
            .then(" shows the rules that the cluster has.");
    confirm(env, yes, &question)?;

    let response = post(&client, path::RESUME, &Preview { dry_run: false }).await?;
    print_message(env, &response, NOTHING_TO_DO);
    Ok(ExitStatus::Success)
}
