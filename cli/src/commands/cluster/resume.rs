//! `cluster resume`: tells the hosts that keep their last rules to enforce those of the cluster again.
//!
//! After a restore or a recovery, the cluster may have lost changes. A host whose last rules close more then keeps them and reports the
//! difference, until the cluster closes as much or an operator runs this command.

use appliance_protocol::admin_plan::AdminChange;
use appliance_protocol::members::Resume;
use appliance_resources::Message;
use appliance_resources::name_list::{NAMED_MAX, first_names};

use super::{post, print_message};
use crate::client::route::DryRunOnly;
use crate::environment::Environment;
use crate::exit::{CommandError, ExitStatus};
use crate::write::gate::{Consent, Untried};

const NOTHING_TO_DO: &str = "Nothing to do: no host reports that the cluster has lost changes.";

/// The question if no host keeps its last rules, so that the command only clears the reports about lost allow rules.
const LOSSES_END: &str = "These connections stay closed, and the cluster forgets that they were allowed.";

pub(crate) async fn run(yes: bool, env: &mut Environment) -> Result<ExitStatus, CommandError> {
    let client = env.client()?;
    let preview = post(&client, &DryRunOnly, &Resume::preview()).await?;
    let hosts = preview.hosts();
    if !preview.awaited.is_empty() {
        let names = first_names(&preview.awaited, NAMED_MAX);
        env.console.warn(format!(
            "this command does not cover the hosts that have not returned since the restore: {names}"
        ));
    }
    if hosts.is_empty() && preview.lost.is_empty() {
        env.console.out(&format!("{NOTHING_TO_DO}\n"));
        return Ok(ExitStatus::Success);
    }

    let untried = Untried::of_cluster(env, &client, AdminChange::Resume).await;

    // Prefer the plan to the reports of the hosts, because the reports ignore the protection that this command puts back.
    if !untried.is_complete {
        for (host, opens) in &preview.opens {
            env.console.err(format!("On {host}, the present rules of the cluster would allow: {opens}\n"));
        }
    }

    for (host, allowed) in &preview.lost {
        env.console.err(format!("{host} will no longer report its lost rules, which allowed: {allowed}\n"));
    }

    let question =
        Message::from("These hosts will replace their last rules by those that the cluster has now: ")
            .then(format!("{}. A protected host stays protected, ", hosts.join(", ")))
            .then("but each rule and block that the cluster has lost ends. ")
            .mention("export")
            .then(" shows the rules that the cluster has.");
    let consent = match hosts.is_empty() {
        // Clearing a report changes no rule, so a script needs no `--yes`.
        true => Consent::always(yes || env.console.screen().is_plain, LOSSES_END),
        false => Consent::always(yes, question),
    };
    let checked = untried.pass(env, consent)?;

    // Resume only the hosts that were shown, because another host can report while a person reads the plan.
    let shown = hosts.into_iter().map(str::to_owned).chain(preview.lost.keys().cloned());
    let only = (!yes).then(|| shown.collect());
    let response = post(&client, &checked, &Resume { dry_run: false, only }).await?;
    print_message(env, &response, NOTHING_TO_DO);
    Ok(ExitStatus::Success)
}
