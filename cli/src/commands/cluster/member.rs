//! `member`: lists, promotes, demotes and removes members.

use appliance_protocol::members::Demotion;
use appliance_protocol::path;
use serde_json::{Value, json};

use super::args::Member;
use super::{cluster_error, cluster_path, cluster_status, confirm, get, post, print_message, render};
use crate::cluster_status::read;
use crate::environment::Environment;
use crate::exit::{CommandError, ExitStatus};
use crate::output::cluster_status::members;

pub(crate) async fn run(verb: Member, env: &mut Environment) -> Result<ExitStatus, CommandError> {
    match verb {
        Member::List(format) => {
            let answer = get(&env.client()?, path::STATUS).await?;
            let list = json!({"items": answer["members"]});
            let (status, now) = (read(&answer)?, env.now);
            let text = render(format.output, &list, |wide| members(&status, now, wide).render());
            env.console.out(&text);
            Ok(ExitStatus::Success)
        }
        Member::Promote(args) => change(&args.member, "promote", json!({}), "is a voter", env).await,
        Member::Demote { member, replica } => {
            let becomes = if replica { "is a replica" } else { "is a learner" };
            change(&member, "demote", json!(Demotion { replica }), becomes, env).await
        }
        Member::Remove { member, yes } => remove(&member, yes, env).await,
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
    print_message(env, &answer, &format!("{member} {becomes}."));
    Ok(ExitStatus::Success)
}

async fn remove(name: &str, yes: bool, env: &mut Environment) -> Result<ExitStatus, CommandError> {
    let client = env.client()?;
    let status = cluster_status(&client).await?;
    let Some(member) = status.member(name) else {
        let names: Vec<&str> = status.members.iter().map(|member| member.name.as_str()).collect();
        return Err(format!("there is no member '{name}'; the members are {}", names.join(", ")).into());
    };
    let question = format!(
        "{} ({}) will be removed from the cluster permanently. Its host keeps enforcing its last policy.",
        member.name, member.id
    );
    confirm(env, yes, &question)?;
    let path = cluster_path(path::MEMBERS, &member.id, "");
    let answer = client.delete(&path, &json!({})).await.map_err(cluster_error)?;
    print_message(env, &answer, &format!("{} ({}) is removed.", member.name, member.id));
    env.console.out(&format!(
        "Its Node and its host endpoints are still stored. To delete them: appliance ctl delete node {}\n",
        member.name
    ));
    Ok(ExitStatus::Success)
}
