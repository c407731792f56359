//! `member`: lists, promotes, demotes, restricts and removes members.

use appliance_protocol::members::{Demotion, MemberChanged, MemberName, Preview};
use appliance_protocol::path;
use appliance_resources::Message;
use serde_json::{Value, json};

use super::args::Member;
use super::{cluster_error, cluster_path, cluster_status, confirm, get, post, print_message, render};
use crate::cluster_status::read;
use crate::environment::Environment;
use crate::exit::{CommandError, ExitStatus};
use crate::output::cluster_status::{members, with_absent_hosts};
use crate::response::decode;

pub(crate) async fn run(verb: Member, env: &mut Environment) -> Result<ExitStatus, CommandError> {
    match verb {
        Member::List(format) => {
            let answer = get(&env.client()?, path::STATUS).await?;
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
        Member::Promote(args) => change(&args.member, "promote", json!({}), "is a voter", env).await,
        Member::Demote { member, replica } => {
            let becomes = if replica { "is a replica" } else { "is a learner" };
            change(&member, "demote", json!(Demotion { replica }), becomes, env).await
        }
        Member::Restrict { member, dry_run } => {
            change(&member, "restrict", json!(Preview { dry_run }), "is restricted", env).await
        }
        Member::Unrestrict(args) => {
            change(&args.member, "unrestrict", json!({}), "is not restricted", env).await
        }
        Member::Remove { member, stolen: true, yes } => remove_stolen(&member, yes, env).await,
        Member::Remove { member, stolen: false, yes } => remove(&member, yes, env).await,
    }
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

async fn remove(name: &str, yes: bool, env: &mut Environment) -> Result<ExitStatus, CommandError> {
    let client = env.client()?;
    let status = cluster_status(&client).await?;
    let members = status.members.iter().map(|member| (&member.id, &member.name));
    let hosts = members.chain(status.not_returned.iter().map(|host| (&host.id, &host.name)));
    let hosts: Vec<_> = hosts.map(|(id, name)| MemberName { id: id.clone(), name: name.clone() }).collect();
    let Some(member) = hosts.iter().find(|host| host.id == name || host.name == name) else {
        let names: Vec<&str> = hosts.iter().map(|host| host.name.as_str()).collect();
        return Err(format!("there is no member '{name}'; the members are {}", names.join(", ")).into());
    };
    let question = Message::from(format!(
        "{} ({}) will be removed from the cluster permanently. ",
        member.name, member.id
    ))
    .then("Its host keeps enforcing its ")
    .either("last policy", "last rules")
    .then(".");
    confirm(env, yes, &question)?;
    let path = cluster_path(path::MEMBERS, &member.id, "");
    let answer = client.delete(&path, &json!({})).await.map_err(cluster_error)?;
    print_message(env, &answer, format!("{} ({}) is removed.", member.name, member.id));
    env.console.say(
        Message::default()
            .either("Its Node and its host endpoints", "Its labels and its protection")
            .then(" are still stored. To delete them: ")
            .ctl(format!("delete node {}", member.name))
            .then("\n"),
    );
    Ok(ExitStatus::Success)
}

async fn remove_stolen(name: &str, yes: bool, env: &mut Environment) -> Result<ExitStatus, CommandError> {
    let (client, path) = (env.client()?, cluster_path(path::MEMBERS, name, "stolen"));
    if !yes {
        let preview: MemberChanged = decode(&post(&client, &path, &Preview { dry_run: true }).await?)?;
        confirm(env, false, preview.done.text())?;
    }
    print_message(env, &post(&client, &path, &Preview::default()).await?, format!("{name} is removed."));
    Ok(ExitStatus::Success)
}
