//! `member`: lists, promotes, demotes, restricts and replaces members.

use appliance_protocol::admin_plan::AdminChange;
use appliance_protocol::members::{Demotion, MemberChange, Replacement, VoteChange};
use appliance_protocol::path;
use serde_json::json;

use super::args::{Member, MemberNamed};
use super::{administer, get, post, print_message, removal, render, screen_for};
use crate::client::route::{DryRunOnly, Permit};
use crate::cluster_status::read;
use crate::enforcement::host_states;
use crate::environment::Environment;
use crate::exit::{CommandError, ExitStatus};
use crate::output::cluster_status::{members, with_absent_hosts};
use crate::views;
use crate::write::gate::{Consent, Untried};

pub(crate) async fn run(verb: Member, env: &mut Environment) -> Result<ExitStatus, CommandError> {
    match verb {
        Member::List(format) => {
            let client = env.client()?;
            let answer = get(&client, path::STATUS).await?;
            if let Some(screen) = screen_for(env, format.output) {
                let mut status = read(&answer)?;
                host_states::complete(&client, &mut status).await;
                env.console.show(views::cluster::members::render(screen, &status));
                return Ok(ExitStatus::Success);
            }

            // The JSON is passed on as it comes, with the fields of the node's version.
            let mut list = json!({"items": answer["members"]});
            if let Some(absent) = answer.get("notReturned") {
                list["notReturned"] = absent.clone();
            }
            let (status, now) = (read(&answer)?, env.now);
            let text = render(format.output, &list, |wide| {
                with_absent_hosts(members(&status, now, wide), &status).render()
            });
            env.console.out(&text);
            Ok(ExitStatus::Success)
        }
        Member::Promote(MemberNamed { member }) => {
            change_vote(&member, VoteChange::Promote(&member), "votes now", env).await
        }
        Member::Demote { member, replica } => {
            let result = "does not vote until you promote it";
            change_vote(&member, VoteChange::Demote(&member, Demotion { replica }), result, env).await
        }
        Member::Restrict { member, dry_run, yes } => restrict(&member, dry_run, yes, env).await,
        Member::Unrestrict { member, yes } => unrestrict(&member, yes, env).await,
        Member::Remove(args) => removal::run(&args, env).await,
        Member::Replace { name, fingerprint, yes } => replace(&name, fingerprint, yes, env).await,
    }
}

/// The message of the node names the new role in Raft, so a person gets `result` instead.
async fn change_vote(
    member: &str,
    request: VoteChange<'_>,
    result: &str,
    env: &mut Environment,
) -> Result<ExitStatus, CommandError> {
    let answer = administer(&env.client()?, &request).await?;

    match env.console.screen() {
        Some(screen) => {
            env.console.show(views::cluster::members::changed(screen, &format!("{member} {result}")))
        }
        None => print_message(env, &answer, format!("{member} {result}.")),
    }
    Ok(ExitStatus::Success)
}

async fn restrict(
    member: &str,
    is_dry_run: bool,
    yes: bool,
    env: &mut Environment,
) -> Result<ExitStatus, CommandError> {
    let client = env.client()?;
    let untried = Untried::of_cluster(env, &client, AdminChange::Restrict { host: member.to_owned() }).await;
    let permit: &dyn Permit =
        if is_dry_run { &DryRunOnly } else { &untried.pass(env, Consent::if_dangerous(yes))? };

    let answer = post(&client, permit, &MemberChange::Restrict(member)).await?;
    print_message(env, &answer, format!("{member} is restricted."));
    Ok(ExitStatus::Success)
}

async fn unrestrict(member: &str, yes: bool, env: &mut Environment) -> Result<ExitStatus, CommandError> {
    let client = env.client()?;
    let change = AdminChange::Unrestrict { host: member.to_owned() };
    let checked = Untried::of_cluster(env, &client, change).await.pass(env, Consent::if_dangerous(yes))?;

    let answer = post(&client, &checked, &MemberChange::Unrestrict(member)).await?;
    print_message(env, &answer, format!("{member} is not restricted."));
    Ok(ExitStatus::Success)
}

async fn replace(
    name: &str,
    fingerprint: String,
    yes: bool,
    env: &mut Environment,
) -> Result<ExitStatus, CommandError> {
    let client = env.client()?;
    let change = AdminChange::Replace { host: name.to_owned(), fingerprint: fingerprint.clone() };
    let checked = Untried::of_cluster(env, &client, change).await.pass(env, Consent::if_dangerous(yes))?;

    let answer = post(&client, &checked, &MemberChange::Replace(name, Replacement { fingerprint })).await?;
    print_message(env, &answer, format!("{name} is replaced."));
    Ok(ExitStatus::Success)
}
