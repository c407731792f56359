//! `member`: lists, promotes, demotes, restricts and replaces members.

use appliance_protocol::admin_plan::AdminChange;
use appliance_protocol::members::{Demotion, MemberChange, Replacement, VoteChange};
use appliance_protocol::path;
use serde_json::json;

use super::args::{Member, MemberNamed};
use super::{administer, get, post, print_message, removal};
use crate::client::route::{DryRunOnly, Permit};
use crate::cluster_status::read;
use crate::console::printout::OutputFormat;
use crate::environment::Environment;
use crate::exit::{CommandError, ExitStatus};
use crate::output::cluster_status::{members, with_absent_hosts};
use crate::views;
use crate::views::page::Page;
use crate::write::gate::{Consent, Untried};

pub(crate) async fn run(verb: Member, env: &mut Environment) -> Result<ExitStatus, CommandError> {
    match verb {
        Member::List(format) => list(format.output, env).await,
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

async fn list(format: OutputFormat, env: &mut Environment) -> Result<ExitStatus, CommandError> {
    let client = env.client()?;
    let answer = get(&client, path::STATUS).await?;

    let status = read(&answer)?;

    // The JSON is passed on as it comes, with the fields of the node's version.
    let mut list = json!({"items": answer["members"]});
    if let Some(absent) = answer.get("notReturned") {
        list["notReturned"] = absent.clone();
    }

    let (now, clock) = (env.now, env.clock());
    env.console.print(
        format,
        || list,
        |screen| match format {
            OutputFormat::Wide => {
                let mut page = Page::new(screen);
                page.verbatim_lines(&with_absent_hosts(members(&status, now), &status).render());
                page
            }
            _ => views::cluster::members::render(screen, &status, clock),
        },
    );
    Ok(ExitStatus::Success)
}

/// Promotes or demotes a member. The node's message names the new Raft role, so the plainer text `result` is shown instead.
async fn change_vote(
    member: &str,
    request: VoteChange<'_>,
    result: &str,
    env: &mut Environment,
) -> Result<ExitStatus, CommandError> {
    administer(&env.client()?, &request).await?;

    env.console.show(views::cluster::members::changed(env.console.screen(), &format!("{member} {result}")));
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
