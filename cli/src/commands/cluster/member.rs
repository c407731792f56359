//! `member`: lists, promotes, demotes, restricts and replaces members.

use appliance_protocol::members::{Demotion, Preview, Replacement};
use appliance_protocol::path;
use serde_json::{Value, json};

use super::args::Member;
use super::{cluster_path, get, post, print_message, removal, render, screen_for};
use crate::cluster_status::read;
use crate::enforcement::host_states;
use crate::environment::Environment;
use crate::exit::{CommandError, ExitStatus};
use crate::output::cluster_status::{members, with_absent_hosts};
use crate::views;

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
        Member::Promote(args) => change_vote(&args.member, "promote", json!({}), "votes now", env).await,
        Member::Demote { member, replica } => {
            let result = "does not vote until you promote it";
            change_vote(&member, "demote", json!(Demotion { replica }), result, env).await
        }
        Member::Restrict { member, dry_run } => {
            change(&member, "restrict", json!(Preview { dry_run }), "is restricted", env).await
        }
        Member::Unrestrict(args) => {
            change(&args.member, "unrestrict", json!({}), "is not restricted", env).await
        }
        Member::Remove(args) => removal::run(&args, env).await,
        Member::Replace { name, fingerprint } => {
            change(&name, "replace", json!(Replacement { fingerprint }), "is replaced", env).await
        }
    }
}

/// The message of the node names the new role in Raft, so a person gets `result` instead.
async fn change_vote(
    member: &str,
    verb: &str,
    request: Value,
    result: &str,
    env: &mut Environment,
) -> Result<ExitStatus, CommandError> {
    let Some(screen) = env.console.screen() else { return change(member, verb, request, result, env).await };

    let client = env.client()?;
    post(&client, &cluster_path(path::MEMBERS, member, verb), &request).await?;
    env.console.show(views::cluster::members::changed(screen, &format!("{member} {result}")));
    Ok(ExitStatus::Success)
}

async fn change(
    member: &str,
    verb: &str,
    request: Value,
    becomes: &str,
    env: &mut Environment,
) -> Result<ExitStatus, CommandError> {
    let path = cluster_path(path::MEMBERS, member, verb);
    let answer = post(&env.client()?, &path, &request).await?;
    print_message(env, &answer, format!("{member} {becomes}."));
    Ok(ExitStatus::Success)
}
