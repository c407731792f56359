//! `recover`: continues with one member as a new cluster, after the quorum is lost permanently.
//!
//! Writes that only the lost members had are lost. So the command shows the data of each member, and asks for the cluster id as a
//! confirmation. It refuses if another member has newer data, or if the missing quorum may be just an election in progress.

use std::time::Duration;

use appliance_protocol::admin_plan::AdminChange;
use appliance_protocol::credentials::TokenRequest;
use appliance_protocol::members::Recovery;
use appliance_protocol::status::{ClusterStatus, MemberRole, MemberStatus};
use appliance_resources::Message;
use serde_json::json;

use super::args::Recover;
use super::token::join_command;
use super::{administer, cluster_status, post, wait_for_status};
use crate::client::Client;
use crate::cluster_status::{RecoveryCandidate, recovery_candidate};
use crate::environment::Environment;
use crate::exit::{CommandError, ExitStatus};
use crate::output::table::Table;
use crate::write::gate::{Consent, Untried};

/// Time limit for the restart of the node. A large store takes longer.
const WAIT_MAX: Duration = Duration::from_secs(120);
/// Lifetime of the join token for the other hosts: one day, because an operator may have to travel to them.
const TOKEN_SECONDS: u64 = 24 * 60 * 60;

pub(crate) async fn run(args: &Recover, env: &mut Environment) -> Result<ExitStatus, CommandError> {
    let client = env.client()?;
    let status = cluster_status(&client).await?;
    if status.quorum {
        let message =
            Message::from("this cluster has a quorum, so it needs no recovery. To remove lost members, use ")
                .mention("member remove");
        return Err(message.into());
    }
    let name = status.answering_name();
    if status.is_removed() {
        return Err(format!("{name} was removed from the cluster: recover on another member").into());
    }
    if status.members.iter().any(|member| status.is_answering(member) && member.restricted) {
        return Err(format!(
            "{name} is restricted: recover on an unrestricted member, or restore a snapshot"
        )
        .into());
    }

    env.console.err(describe_losses(&status, &name));
    check_for_election(args, &status)?;
    check_for_newer_data(args, &status, &name)?;

    let untried = Untried::of_cluster(env, &client, AdminChange::Recover).await;
    let consent = confirm(args, &status, env)?;
    let checked = untried.pass(env, consent)?;

    let wanted = Recovery { cluster: status.cluster.clone(), force: args.force };
    post(&client, &checked, &wanted).await?;
    env.console.err(format!("{name} restarts as the only member …\n"));
    let revision = wait_until_recovered(&client).await?;
    env.console
        .say(format!("Recovered: you can change the rules again, and {name} is the only host that votes.\n"));
    env.console.outcome().record().note_revision(revision);
    advise_joins(env, &client, &status).await?;
    Ok(ExitStatus::Success)
}

/// Describes the state of each member, and what a recovery loses. `here` is the name of the answering member.
fn describe_losses(status: &ClusterStatus, here: &str) -> String {
    let row = |member: &MemberStatus| {
        let state = match (status.is_reachable(member), member.diverged) {
            (_, true) => "DIVERGED",
            (true, _) if status.is_answering(member) => "here",
            (true, _) => "reachable",
            (false, _) if status.is_uninformed() => "unknown",
            (false, _) => "lost",
        };
        vec![member.name.clone(), state.to_string()]
    };

    let has_row = |member: &&MemberStatus| member.is_in_group() || status.is_answering(member);
    let rows = status.members.iter().filter(has_row).map(row).collect();
    let lost: Vec<&str> =
        status.missing().filter(|member| member.is_in_group()).map(|member| member.name.as_str()).collect();
    let lost = if lost.is_empty() { "the unreachable members".to_string() } else { lost.join(", ") };
    // One member of two has no quorum, so it cannot give the other a new copy of the data.
    let exception = match status.voters().count() {
        2 => format!("This does not help if the log of {lost} says that its data is unusable.\n"),
        _ => String::new(),
    };
    let on_replica = match status.answering_member() {
        Some(member) if !member.is_in_group() => format!(
            "{here} only follows the cluster, and has no key of the certificate authority. If one of the members above still runs, recover there. \
             A recovery here creates a new authority: all kubeconfigs become invalid, and each host must join again with a token.\n"
        ),
        _ => String::new(),
    };
    format!(
        "Cluster {}: {} of {} hosts that vote are reachable, {} are needed.\n\n{}\
         Try first to start {lost}. If enough of them return, nothing is lost.\n{exception}\
         A recovery loses every write that only {lost} had. {here} continues alone with its own data, and the other \
         hosts join it.\n\
         The history of changes ends with a recovery. To keep a copy, first save the output of \
         `appliance history --stale --commands --since 0`.\n{on_replica}",
        status.cluster,
        status.reachable_voters(),
        status.voters().count(),
        status.quorum_size(),
        Table::new(&["HOST", "STATE"], rows).render(),
    )
}

/// Refuses if enough voters for a quorum are reachable, because there may only be an election.
fn check_for_election(args: &Recover, status: &ClusterStatus) -> Result<(), CommandError> {
    let (reachable, needed) = (status.reachable_voters(), status.quorum_size());
    if args.force || reachable < needed {
        return Ok(());
    }
    let message = Message::from("nothing was changed: ")
        .then(format!("{reachable} voters are reachable and {needed} are needed, "))
        .then("so there may be an election. Check again in a few seconds with ")
        .mention("cluster status")
        .then(". If the quorum does not return, the members cannot connect to each other: ")
        .then("check port 2380 between the hosts, in both directions. ")
        .then("Only if this cannot be repaired, use --force");
    Err(message.into())
}

/// Refuses if another reachable member has newer data.
fn check_for_newer_data(args: &Recover, status: &ClusterStatus, here: &str) -> Result<(), CommandError> {
    if args.force {
        return Ok(());
    }
    let command =
        Message::from("run ").mention("recover").then(" there, or use --force here and lose the newer data");
    match recovery_candidate(status) {
        Some(RecoveryCandidate::One(name)) if name != here => {
            Err(Message::from(format!("{name} has newer data than {here}: ")).then(command).into())
        }
        Some(RecoveryCandidate::Unclear { best_log, most_applied }) => {
            Err(Message::from("no member has all data: ")
                .then(format!("{most_applied} has applied the most entries, "))
                .then(format!("{best_log} has the best log. "))
                .then("Applied entries were acknowledged to clients, ")
                .then(format!("so {most_applied} is the safer choice: run "))
                .mention("recover --force")
                .then(" there")
                .into())
        }
        _ => Ok(()),
    }
}

/// Asks for the cluster id, because "yes" is typed too easily. Returns the consent that the gate must still obtain.
fn confirm(args: &Recover, status: &ClusterStatus, env: &mut Environment) -> Result<Consent, CommandError> {
    let typed = match &args.cluster {
        Some(cluster) => cluster.clone(),
        None if args.yes || !env.interactive => {
            let reason = if args.yes {
                "--yes alone is not enough"
            } else {
                "there is no terminal for the confirmation"
            };
            return Err(format!(
                "nothing was changed: {reason}; confirm with --yes --cluster {}",
                status.cluster
            )
            .into());
        }
        None => {
            env.console.err("To continue, type the cluster id: ");
            env.read_line()?
        }
    };
    if typed != status.cluster {
        return Err(format!("nothing was changed: '{typed}' is not the id of this cluster").into());
    }
    if args.cluster.is_some() && !args.yes {
        return Ok(Consent::Always("The lost members will be removed permanently.".into()));
    }
    Ok(Consent::if_dangerous(args.yes))
}

/// Waits until the node has a quorum. Returns its revision.
async fn wait_until_recovered(client: &Client) -> Result<u64, CommandError> {
    let status = wait_for_status(client, WAIT_MAX, |status| status.quorum).await.map_err(|last| {
        Message::from(format!("the node did not restart within {} s ({last}): ", WAIT_MAX.as_secs()))
            .then("check its log with `journalctl -u appliance`, then ")
            .mention("cluster status")
    })?;
    Ok(status.revision.unwrap_or(0))
}

/// Prints how the other hosts join the recovered cluster, with a new token. The printed commands keep the folder `dataplane/`, from which a
/// host loads its last policy at boot.
async fn advise_joins(
    env: &mut Environment,
    client: &Client,
    before: &ClusterStatus,
) -> Result<(), CommandError> {
    let others: Vec<&str> = before
        .members
        .iter()
        .filter(|member| !before.is_answering(member) && member.role != MemberRole::Removed)
        .map(|member| member.name.as_str())
        .collect();
    if others.is_empty() {
        return Ok(());
    }
    let wanted = TokenRequest {
        ttl_seconds: Some(TOKEN_SECONDS),
        uses: None,
        role: Some("node".to_string()),
        description: "after recovery".to_string(),
        ..TokenRequest::default()
    };
    let issued = administer(client, &wanted).await?;
    let names = others.join(", ");

    let advice = match before.answering_member() {
        Some(member) if !member.is_in_group() => {
            format!(
                "The other hosts ({names}) do not know the new certificate authority. Run this on each of them:"
            )
        }
        _ => format!(
            "The other hosts ({names}) join this cluster by themselves within two minutes. Run this on a host that does not:"
        ),
    };

    let has_restricted = before.members.iter().any(|member| member.restricted);
    let command = join_command(&issued);

    env.console.say(steps_to_join(&advice, &command, has_restricted));
    env.console.note_json(|| json!({"token": issued.token, "joinCommand": command}));
    Ok(())
}

/// The commands with which another host gives up its data and joins again.
fn steps_to_join(heading: &str, join: &str, has_restricted_hosts: bool) -> Message {
    let commands = format!(
        "\n{heading}\n  \
         systemctl stop appliance\n  \
         mkdir /var/lib/appliance.before-recovery\n  \
         find /var/lib/appliance -mindepth 1 -maxdepth 1 ! -name dataplane -exec mv -t /var/lib/appliance.before-recovery {{}} +\n  \
         {join}\n  \
         systemctl start appliance\n\
         The token is valid for 24 h. Each host keeps enforcing its last "
    );
    let mut text = Message::from(commands).then("rules meanwhile, also after a reboot.\n");

    if has_restricted_hosts {
        text += "This token must not reach a restricted host. For each of these: ";
        text = text.ctl("token create --restricted --node-name NAME").then("\n");
    }

    text += "Remove the hosts that are lost: ";
    text.mention("member list").then(" shows those that have not returned.\n")
}
