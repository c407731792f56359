//! The conditions for the confirmation of a trial. Each refusal says what the operator can do.
//!
//! A confirmation must prove that the operator can still log in, and that the members of the cluster still reach each other. So the
//! connection of the request must be newer than the trial on this host.

use std::sync::Arc;
use std::time::Duration;

use appliance_resources::{Kind, Status, Trial};
use tokio::net::TcpStream;
use tokio::task::JoinSet;
use tokio::time::timeout;

use crate::api::Api;
use crate::api::call::Call;
use crate::api::options::Freshness;
use crate::api::respond::ApiError;
use crate::auth::role::Role;
use crate::members::cluster_handle::ClusterHandle;
use crate::members::records::{self, MemberId, MemberRecord};
use crate::trials::in_force::TrialInForce;
use crate::trials::tcp_connections::{self, TcpConnection};

/// The operator has said that this is the console of the host, which needs no network.
const AT_CONSOLE: &str = "console";

/// Time limit for new connections to the other voters.
const CONNECT_TIMEOUT: Duration = Duration::from_secs(2);

/// Checks whether this request may confirm a trial. Returns a note for the status of the trial.
pub(super) async fn check(api: &Api, call: &Call<'_>, trial: &Trial) -> Result<String, ApiError> {
    let refused = |why: &str| ApiError::from(Status::forbidden(Kind::Trial, &trial.metadata.name, why));
    if trial.status.started_by != call.caller.name() && call.caller.role() != Some(&Role::Admin) {
        let why = format!("only {} or an admin can confirm it", trial.status.started_by);
        return Err(refused(&why));
    }
    let here = enforced_here(api, trial)?;
    let note = check_connection(call, &here).map_err(|why| refused(&why))?;
    check_voters(api.cluster()).await.map_err(|why| refused(&why))?;
    api.registry.wait_until_fresh(Freshness::Latest).await?;
    Ok(note)
}

/// The trial on this host. Fails if the host does not enforce it, because then the request proves nothing.
fn enforced_here(api: &Api, trial: &Trial) -> Result<Arc<TrialInForce>, ApiError> {
    let name = &trial.metadata.name;
    let here = api.options.trial.borrow().clone().filter(|here| here.name == *name);
    let why = match here {
        Some(here) if here.since.elapsed() < trial.spec.duration() => return Ok(here),
        Some(_) => {
            "its time is over, and the hosts return to the stored policy; create a new trial".to_owned()
        }
        None => format!(
            "{} does not enforce the change, so it cannot check your access; try again in a moment, after \"appliance arm\" if it is \
             disarmed, or at another node",
            api.options.node_name
        ),
    };
    Err(Status::conflict_because(Kind::Trial, name, &why).into())
}

/// Checks that the operator has logged in after the change. Returns a note if there is no network between operator and host.
fn check_connection(call: &Call<'_>, here: &TrialInForce) -> Result<String, String> {
    if !call.caller.is_local {
        return match call.caller.connected > here.since {
            true => Ok(String::new()),
            false => Err(TOO_OLD.to_owned()),
        };
    }
    match call.session() {
        Some(AT_CONSOLE) => Ok("confirmed at the console of the host".to_owned()),
        None => Err("the request comes from this host and not from an SSH session, so it does not prove that you can log in; \
                     confirm on the machine from which you log in, or with \"appliance ctl trial confirm\" after a new login; add \
                     --at-console if you are at the console of this host"
            .to_owned()),
        Some(session) => {
            let session: TcpConnection = session.parse()?;
            let now = tcp_connections::established();
            let now = now.map_err(|error| format!("cannot check your SSH connection: {error}"))?;
            if !now.contains(&session) {
                return Err("the SSH connection of this shell does not exist any more. Log in again.".to_owned());
            }
            match &here.connections {
                Some(before) if !before.contains(&session) => Ok(String::new()),
                Some(_) => Err(TOO_OLD.to_owned()),
                None => Err("this host could not list its connections when the trial began; confirm at another node".to_owned()),
            }
        }
    }
}

/// An open connection works under any policy, so it proves nothing.
const TOO_OLD: &str = "This connection is older than the change. Log in again.";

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

async fn reaches_one(addresses: Vec<String>) -> bool {
    for address in addresses {
        if TcpStream::connect(address.as_str()).await.is_ok() {
            return true;
        }
    }
    false
}
