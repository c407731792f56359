//! The conditions for the confirmation of a trial. Each refusal says what the operator can do.
//!
//! A confirmation must prove that the operator can still log in, and that the members of the cluster still reach each other. So the
//! connection of the request must be newer than the trial on this host, no host may answer that it enforces something else, and no
//! host may have stopped answering.

use std::sync::Arc;
use std::time::Duration;

use appliance_agent::trials::in_force::TrialInForce;
use appliance_cluster::access::role::Role;
use appliance_cluster::members::cluster_handle::ClusterHandle;
use appliance_cluster::records::record_store::Versioned;
use appliance_cluster::records::{self, MemberId, MemberRecord};
use appliance_host::sockets::connections::{TcpConnection, established};
use appliance_protocol::trial::DecisionFlags;
use appliance_registry::error::ApiError;
use appliance_registry::open_trial::OpenTrial;
use appliance_registry::options::Freshness;
use appliance_resources::kinds::trial::AT_CONSOLE;
use appliance_resources::{Kind, Message, Status, Trial};
use futures_util::future::select_ok;
use tokio::net::TcpStream;
use tokio::task::JoinSet;
use tokio::time::timeout;

use super::hosts::Hosts;
use crate::api::Api;
use crate::call::Call;

/// Time limit for new connections to the other voters.
const CONNECT_TIMEOUT: Duration = Duration::from_secs(2);

/// Checks whether this request may confirm a trial. Returns a note for the status of the trial.
pub(crate) async fn check(
    api: &Api,
    call: &Call<'_>,
    trial: &Trial,
    open: &Versioned<OpenTrial>,
) -> Result<String, ApiError> {
    let refused = |why: Message| ApiError::from(Status::forbidden(Kind::Trial, &trial.metadata.name, why));
    if trial.status.started_by != call.caller.name() && call.caller.role() != Some(&Role::Admin) {
        let why = format!("only {} or an admin can confirm it", trial.status.started_by);
        return Err(refused(why.into()));
    }
    let here = enforced_here(api, trial, open)?;
    let note = check_connection(call, &here).map_err(refused)?;

    let (voters, hosts) = tokio::join!(check_voters(api.cluster()), Hosts::ask(api.cluster(), open));
    voters.map_err(|why| refused(why.into()))?;
    let hosts = hosts?;

    let mut objections = hosts.objections();
    objections.extend(endpoint_without_host(api.cluster(), trial)?);
    if !objections.is_empty() && !trial.spec.force {
        let why = objections.join("; and ");
        let why = Message::from(format!("{why}; if this is still so in a moment, "))
            .then("abort the trial and correct the cause, or keep the change with ")
            .mention("trial confirm --force")
            .then(" (spec.force)");
        return Err(Status::conflict_because(Kind::Trial, &trial.metadata.name, &why).into());
    }

    call.warnings.add(objections);
    call.warnings.add(hosts.warning("may not have tried the change, and gets it when it is back"));
    api.registry.wait_until_fresh(Freshness::Latest).await?;
    Ok(note)
}

/// Returns an objection if a HostEndpoint in the trial names a node that is not a member. A misspelled name leaves the real host open, so
/// every login and every probe would work.
fn endpoint_without_host(cluster: &ClusterHandle, trial: &Trial) -> Result<Option<String>, ApiError> {
    let members = cluster.records.members_local()?;
    let endpoints = trial
        .spec
        .put
        .iter()
        .filter(|object| object.get("kind").is_some_and(|kind| kind == Kind::HostEndpoint.name()));
    let mut nodes = endpoints.filter_map(|endpoint| endpoint.get("spec")?["node"].as_str());
    let unknown =
        nodes.find(|node| *node != cluster.node_name && members.iter().all(|member| member.name != *node));
    Ok(unknown.map(|node| {
        format!("a HostEndpoint names the node {node:?}, but the cluster has no member with this name")
    }))
}

/// The trial on this host. Fails if the host does not enforce it, because then the request proves nothing.
fn enforced_here(
    api: &Api,
    trial: &Trial,
    open: &Versioned<OpenTrial>,
) -> Result<Arc<TrialInForce>, ApiError> {
    let name = &trial.metadata.name;
    let here = api.options.trial.borrow().clone().filter(|here| here.is(name, open.revision));
    let age = here.as_ref().map_or_else(|| api.registry.trial_clock().age(open), |here| here.since.elapsed());
    let why = match here {
        _ if age >= trial.spec.duration() => {
            "the time of the trial is over, and the hosts return to the stored policy; start a new trial"
                .to_owned()
        }
        Some(here) => return Ok(here),
        None => format!(
            "{} does not enforce the change, so it cannot check your access; try again in a moment, after \"appliance arm\" if it is \
             disarmed, or at another node",
            api.options.node_name
        ),
    };
    Err(Status::conflict_because(Kind::Trial, name, &why).into())
}

/// Checks that the operator has logged in after the change. Returns a note if there is no network between operator and host.
fn check_connection(call: &Call<'_>, here: &TrialInForce) -> Result<String, Message> {
    if !call.caller.is_local {
        return match call.caller.connected > here.since {
            true => Ok(String::new()),
            false => Err(TOO_OLD.into()),
        };
    }
    // A script cannot log in again, so `ctl` has relied on the check for a lock-out.
    if DecisionFlags::parse(call.query).quiet {
        return Ok("kept by --keep-if-quiet, without a new login".to_owned());
    }

    let logins = call.possible_logins();
    // The connections of others must not stop an operator at the console.
    let claims_console = call.session().is_some_and(|session| session.starts_with(AT_CONSOLE));
    if !logins.is_empty() && !claims_console {
        return check_possible_logins(&logins, here).map(|()| String::new()).map_err(Message::from);
    }

    let session = call.session().ok_or_else(|| {
        Message::from("the request comes from this host and not from an SSH session, ")
            .then("so it does not prove that you can log in; ")
            .then("confirm on the machine from which you log in, or with ")
            .mention("trial confirm")
            .then(" after a new login; add --at-console if you are at the console of this host")
    })?;
    let at_console = session.strip_prefix(AT_CONSOLE).map(str::trim);
    let session = match remote_login(at_console.unwrap_or(session)) {
        Ok(session) => session,
        // The variable alone does not prove an SSH session: a shell in tmux keeps it after the session has ended.
        Err(NoLogin::Disproved(_)) if at_console.is_some() => {
            return Ok("confirmed at the console of the host".to_owned());
        }
        Err(NoLogin::Disproved(why) | NoLogin::Unknown(why)) => return Err(why.into()),
    };

    // The session is a new login if it is not among the connections that this host had when the trial began.
    match &here.connections {
        Some(before) if !before.contains(&session) => Ok(String::new()),
        Some(_) if at_console.is_some() => Err(format!(
            "{TOO_OLD} --at-console does not apply, because this shell belongs to an SSH session; \
             at the console, leave tmux or screen."
        )
        .into()),
        Some(_) => Err(TOO_OLD.into()),
        None => Err(NOT_LISTED.into()),
    }
}

/// Checks the login of an operator whose connection is one of `logins`, but not known exactly. A new connection from another address than
/// the old ones proves nothing, because it can be that of a password guesser.
fn check_possible_logins(logins: &[TcpConnection], here: &TrialInForce) -> Result<(), String> {
    let before = here.connections.as_ref().ok_or(NOT_LISTED)?;
    let (old, new): (Vec<TcpConnection>, Vec<TcpConnection>) =
        logins.iter().partition(|login| before.contains(login));
    if new.is_empty() {
        return Err(TOO_OLD.to_owned());
    }
    let is_from_old_address =
        |login: &TcpConnection| old.iter().any(|old| old.remote.ip() == login.remote.ip());
    if old.is_empty() || new.iter().any(is_from_old_address) {
        return Ok(());
    }
    Err("this shell does not know its SSH connection, and the new ones come from other addresses than the old ones; confirm in a \
         new login outside of tmux or screen, and for a container with \"podman exec -e SSH_CONNECTION\""
        .to_owned())
}

const NOT_LISTED: &str =
    "this host could not list its connections when the trial began; confirm at another node";

/// Why the value of `SSH_CONNECTION` proves no login.
enum NoLogin {
    /// The value does not name an open connection from another machine.
    Disproved(String),
    /// This host cannot list its connections.
    Unknown(String),
}

/// The open connection from another machine that the value of `SSH_CONNECTION` names.
fn remote_login(ssh_connection: &str) -> Result<TcpConnection, NoLogin> {
    let session: TcpConnection = ssh_connection.parse().map_err(NoLogin::Disproved)?;
    let why = match established() {
        _ if session.is_internal() => {
            "This SSH session comes from the host itself. Log in from another machine."
        }
        Ok(now) if now.contains(&session) => return Ok(session),
        Ok(_) => "the SSH connection of this shell does not exist any more. Log in again.",
        Err(error) => return Err(NoLogin::Unknown(format!("cannot check your SSH connection: {error}"))),
    };
    Err(NoLogin::Disproved(why.to_owned()))
}

/// The refusal for a connection that is older than the trial. An open connection works under any policy, so it proves nothing.
const TOO_OLD: &str = "This connection is older than the change. Log in again. \
                       If you have just done so, OpenSSH has reused the old connection; add `-o ControlPath=none` to `ssh`.";

/// Checks that this member can open new connections to the peer ports of a majority of the voters.
async fn check_voters(cluster: &ClusterHandle) -> Result<(), String> {
    let voters = cluster.records.raft().status().voters;
    let needed = voters.len() / 2 + 1;
    let mut reached = usize::from(voters.contains(&cluster.member.0));
    let mut attempts = JoinSet::new();
    for id in voters.into_iter().filter(|id| *id != cluster.member.0) {
        let record = cluster.records.get_local::<MemberRecord>(&records::member_key(MemberId(id)));
        let addresses = record.ok().flatten().map(|record| record.value.peer).unwrap_or_default();
        attempts.spawn(timeout(CONNECT_TIMEOUT, reaches_one(addresses)));
    }
    while reached < needed
        && let Some(attempt) = attempts.join_next().await
    {
        reached += usize::from(matches!(attempt, Ok(Ok(true))));
    }
    if reached >= needed {
        return Ok(());
    }
    Err(format!(
        "under this change, {} reaches only {reached} of {needed} voters that a majority needs; abort the trial, and allow the \
         peer ports of the cluster",
        cluster.node_name
    ))
}

/// Whether any of the addresses accepts a connection. All are tried at once, because a silent one would use up the time limit.
async fn reaches_one(addresses: Vec<String>) -> bool {
    !addresses.is_empty()
        && select_ok(addresses.into_iter().map(TcpStream::connect).map(Box::pin)).await.is_ok()
}
