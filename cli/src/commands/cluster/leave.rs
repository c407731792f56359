//! `leave`: removes this host from the cluster, and deletes its Node object with the endpoints.
//!
//! A removed node keeps enforcing the last policy that it has received, so the order of the steps matters. `--open` deletes the Node before
//! the removal, which opens the host. `--closed` deletes it afterwards. Blocks apply even without an endpoint, so `--open` finally tells
//! the removed node to ignore its copy of the policy.
//!
//! The removal revokes the credentials of this host. So the command creates a short-lived token, and continues at another member.

use std::time::{Duration, Instant};

use appliance_protocol::admin_plan::AdminChange;
use appliance_protocol::credentials::{CredentialKind, CredentialRequest, IssuedCredential, Revoke, Secret};
use appliance_protocol::members::{MemberChange, Open, Opening};
use appliance_protocol::status::{ClusterStatus, MemberRole, MemberStatus};
use appliance_resources::{FailureCause, Kind, Message, ResourceKey};

use super::args::Leave;
use super::{administer, cluster_status, local_client, post, wait_for_status};
use crate::client::Client;
use crate::client::route::{DryRunOnly, Permit};
use crate::commands::stored;
use crate::config::{self, Connection, Credentials, Remote};
use crate::environment::Environment;
use crate::exit::{CommandError, ExitStatus};
use crate::write::gate::{Checked, Consent, Untried};
use crate::write::writer::Writer;

/// The warning for a gateway that is opened.
const NAT_ENDS: &str = "the port forwards and the masquerading of this host have ended, so the machines behind it lose those connections";

/// The command that opens a host after its removal.
const OPEN_COMMAND: &str = "appliance reset --open";

/// The lifetime of the token, in case the command cannot revoke it.
const TOKEN_SECONDS: u64 = 10 * 60;

/// Time limit for the node to learn of its removal, and to open its host.
const WAIT_MAX: Duration = Duration::from_secs(60);

/// The pause between two requests while the node restarts.
const POLL_INTERVAL: Duration = Duration::from_millis(200);

pub(crate) async fn run(args: &Leave, env: &mut Environment) -> Result<ExitStatus, CommandError> {
    env.reason.get_or_insert("the host leaves the cluster".to_string());
    let local = local_client(env, "leave")?;
    let status = cluster_status(&local).await?;
    let own = check(&status)?;
    delete_node(&local, own, &DryRunOnly).await.map_err(|why| why.then("\nnothing was changed"))?;
    // Drop the dry run's warning that the host will accept all traffic. That is true only with `--open`, so this command says it itself.
    let warnings = env.console.warnings();
    warnings.withdraw();
    let has_nat = stored::has_nat(&local, &own.name).await?;
    let opens = args.open || (!args.closed && ask_whether_to_open(env, &own.name, has_nat)?);

    let untried = Untried::of_cluster(env, &local, AdminChange::Leave { open: opens }).await;
    let checked = untried.pass(env, Consent::if_dangerous(args.yes))?;

    let (other, token_id) = other_members(env, &local, own).await?;
    let left = leave(&local, &other, &checked, own, opens).await;
    // The token also expires by itself.
    let _ = other.administer(&Revoke::Credential(&token_id)).await;
    warnings.withdraw();
    left?;
    let state = match opens {
        true => open(&local, &checked, &own.name).await?,
        false => {
            Message::from("It keeps its last rules, also after a reboot. To open it: ").shell(OPEN_COMMAND)
        }
    };
    if opens && has_nat {
        env.console.warn(NAT_ENDS);
    }
    env.console.say(Message::from(format!("{} has left the cluster. ", own.name)).then(state).then("\n"));
    Ok(ExitStatus::Success)
}

/// Removes the member through `other`. Deletes its Node before that if `opens` is set, and afterwards otherwise.
async fn leave(
    local: &Client,
    other: &Client,
    checked: &Checked,
    own: &MemberStatus,
    opens: bool,
) -> Result<(), CommandError> {
    let name = &own.name;
    cluster_status(other)
        .await
        .map_err(|why| why.context("no other member responds: ").then("\nnothing was changed"))?;
    if opens {
        delete_node(local, own, checked).await.map_err(|why| {
            if why.cause != FailureCause::TrialRequired {
                return why;
            }
            let refusal = format!("nothing was changed, because the cluster requires a trial to open {name}");
            Message::from(refusal).then(". First run: ").ctl(format!("unprotect {name} --confirm 60s")).into()
        })?;
    }

    let removed = post(other, checked, &MemberChange::Remove(&own.id)).await;
    removed.map_err(|why| match opens {
        true => why
            .context(format!("{name} accepts all traffic that is not blocked, but may still be a member: ")),
        false => why,
    })?;

    let remedy = match opens {
        true => Message::from("\nBlocks may still apply. To open it: ").shell(OPEN_COMMAND),
        false => {
            Message::from("\nIts Node is still stored. On a member, run: ").ctl(format!("delete node {name}"))
        }
    };
    let unfinished = |why: CommandError| why.context(format!("{name} is removed, but ")).then(&remedy);
    let noticed = wait_for_status(local, WAIT_MAX, ClusterStatus::is_removed).await;
    noticed.map_err(|last| unfinished(format!("its node has not noticed that ({last})").into()))?;
    if !opens {
        delete_node(other, own, checked).await.map_err(unfinished)?;
    }
    Ok(())
}

/// Waits until the removed node enforces no policy. Returns the sentence about the state of its host.
async fn open(local: &Client, checked: &Checked, name: &str) -> Result<Message, CommandError> {
    let deadline = Instant::now() + WAIT_MAX;
    loop {
        let why = match local.write(checked, &Open {}).await {
            Ok(Opening { open: true }) => return Ok("It accepts all traffic.".into()),
            Ok(_) => "its kernel still has the old rules".into(),
            Err(error) => CommandError::from(error),
        };
        if Instant::now() >= deadline {
            return Err(why
                .context(format!("{name} has left the cluster, but may not be open: "))
                .then(Message::from("\nTo open it: ").shell(OPEN_COMMAND)));
        }
        tokio::time::sleep(POLL_INTERVAL).await;
    }
}

/// Returns this member, unless the cluster cannot go on without it.
fn check(status: &ClusterStatus) -> Result<&MemberStatus, Message> {
    let own = status.answering_member().ok_or("the node does not know its own member yet; try again")?;
    let name = &own.name;
    let other_voters = status.voters().count() - usize::from(own.role == MemberRole::Voter);
    let reachable = status.voters().filter(|voter| voter.reachable && voter.id != own.id).count();
    let why = if status.is_removed() {
        Message::from(format!("{name} has left its cluster already. To open it: ")).shell(OPEN_COMMAND)
    } else if own.restricted {
        Message::from(format!("{name} is restricted. Run "))
            .mention(format!("member remove {name}"))
            .then(" on an unrestricted host, then \"appliance reset\" here")
    } else if status.members.len() == 1 {
        Message::from(format!("{name} is the only member of its cluster. To delete the cluster: "))
            .shell("appliance reset")
    } else if !status.quorum {
        Message::from("the cluster has no quorum; ")
            .mention("cluster status")
            .then(" says what to do. ")
            .then("If it is lost for good: ")
            .shell("appliance reset")
    } else if other_voters == 0 {
        Message::from(format!("{name} is the only voter. First promote another member: "))
            .ctl("member promote NAME")
    } else if reachable <= other_voters / 2 {
        Message::from(format!(
            "without {name}, the cluster would have no quorum. First start or remove the voters that are not reachable"
        ))
    } else {
        return Ok(own);
    };
    Err(Message::from("nothing was changed: ").then(why))
}

fn ask_whether_to_open(env: &mut Environment, name: &str, has_nat: bool) -> Result<bool, CommandError> {
    let choice = Message::from(format!("{name} will leave the cluster, which deletes "))
        .then("its labels and its protection. Afterwards the host is\n  closed  it keeps its ")
        .then("last rules, which nobody can change until it joins a cluster\n")
        .then("  open    it accepts all traffic")
        .then(if has_nat { ", and its port forwards and masquerading end\n" } else { "\n" });
    if !env.interactive {
        return Err(choice.then("nothing was changed: choose with --closed or --open").into());
    }
    env.console.err(choice.then("Type closed or open: "));
    match env.read_line()?.to_lowercase().as_str() {
        "closed" => Ok(false),
        "open" => Ok(true),
        _ => Err("nothing was changed".into()),
    }
}

async fn delete_node(client: &Client, own: &MemberStatus, permit: &dyn Permit) -> Result<(), CommandError> {
    let (any_version, skip_not_exists) = (None, true);
    let deleted = Writer::new(client, permit)
        .delete(&ResourceKey::global(Kind::Node, &own.name), any_version, skip_not_exists)
        .await;
    deleted.map(drop).map_err(|error| error.into_command_error("the Node cannot be deleted: "))
}

/// A client for the other voters and learners, and the id of its token.
async fn other_members(
    env: &mut Environment,
    local: &Client,
    own: &MemberStatus,
) -> Result<(Client, String), CommandError> {
    let wanted = CredentialRequest {
        user: Some("leave".to_string()),
        role: "admin".to_string(),
        ttl_seconds: Some(TOKEN_SECONDS),
        kind: CredentialKind::Token,
        csr: None,
    };
    let IssuedCredential { secret, ca, mut servers, .. } = administer(local, &wanted).await?;
    let Some(Secret::Token { id, token }) = secret else { return Err("the node returned no token".into()) };
    servers.retain(|server| !own.api.iter().any(|address| *server == format!("https://{address}")));
    let endpoints = config::endpoints(&servers.join(","))?;
    let remote =
        Remote { endpoints, ca: ca.into_bytes(), server_name: None, credentials: Credentials::Token(token) };
    Ok((env.client_of(&Connection::Tls(remote))?, id))
}
