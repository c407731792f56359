//! `/cluster/members/…` and `/cluster/leader`: promotes, demotes, removes and replaces members, and transfers the leadership.

use appliance_cluster::address::parse_node_name;
use appliance_cluster::join::replacement::{self, APPROVAL_HOURS};
use appliance_cluster::members::membership::{self, MemberRef};
use appliance_cluster::records::{MemberId, MemberRecord};
use appliance_protocol::members::{
    Demotion, Done, MemberChanged, MemberName, Replacement, Transfer, Transferred,
};
use appliance_registry::error::{ApiError, unavailable};
use appliance_resources::{Message, Status};
use bytes::Bytes;
use http::StatusCode;

use crate::admin::{conflict, decode};
use crate::api::{Answer, Api};
use crate::call::Call;
use crate::{host_reports, response};

pub(crate) async fn promote(api: &Api, call: &Call<'_>, member: &str) -> Answer {
    let member = membership::find(api.cluster(), member).await?;
    membership::promote(api.cluster(), &call.author()?, member.id).await?;
    audited(api, call, &member, "promoted", "is a voter").await
}

pub(crate) async fn demote(api: &Api, call: &Call<'_>, member: &str, body: &Bytes) -> Answer {
    let Demotion { replica } = decode(body)?;
    let (cluster, author) = (api.cluster(), call.author()?);
    let member = membership::find(cluster, member).await?;
    if replica {
        membership::demote_to_replica(cluster, &author, member.id).await?;
        return audited(api, call, &member, "demoted", "is a replica until it is promoted").await;
    }
    membership::demote(cluster, &author, member.id).await?;
    audited(api, call, &member, "demoted", "is a learner until it is promoted").await
}

pub(crate) async fn remove(api: &Api, call: &Call<'_>, member: &str) -> Answer {
    let member = membership::remove(api.cluster(), &call.author()?, member).await?;
    let message = format!(
        "{member} is removed. Its node keeps enforcing the last policy, and its certificates are not valid any more. If the host was \
         stolen, repeat the command with --stolen"
    );
    changed(&member, message)
}

/// Removes the member with this name, if there is one, and reserves the name for the host that the request identifies.
pub(crate) async fn replace(api: &Api, call: &Call<'_>, name: &str, body: &Bytes) -> Answer {
    let Replacement { fingerprint } = decode(body)?;
    let fingerprint = fingerprint.to_lowercase();
    if !replacement::is_fingerprint(name, &fingerprint) {
        let why = "nothing was changed, because the name or the fingerprint has a typing error; copy the whole command from ";
        return Err(Status::bad_request(Message::from(why).mention("cluster check")).into());
    }
    parse_node_name(name).map_err(|why| Status::bad_request(format!("the node name {name:?} {why}")))?;

    let cluster = api.cluster();
    let author = call.author()?;
    cluster.records.catch_up().await?;
    let old = cluster.records.members_local()?.into_iter().find(|member| member.name == name);

    // Succeed if the new host has joined already, because a script may repeat the command.
    if let Some(member) = &old
        && replacement::fingerprint(name, &member.key) == fingerprint
    {
        return changed(&MemberRef::from(member), format!("That host has joined as {name} already."));
    }
    if let Some(old) = &old {
        check_is_silent(api, old).await?;
        membership::remove(cluster, &author, &old.id.to_string()).await?;
    }
    replacement::approve(&cluster.records, &author, name, &fingerprint).await?;

    let removal = if old.is_some() { "The old member is removed. " } else { "" };
    let message =
        Message::from(format!("{removal}The new host gets the name {name}, with its labels and rules. "))
            .then("With the settings join and token, it joins within five minutes. Otherwise repeat ")
            .mention("join")
            .then(" there.");

    let end = format!("this approval ends in {APPROVAL_HOURS} hours, unless the host has joined by then");
    Ok(response::warn(response::json(StatusCode::OK, &Done::new(message)), &[end]))
}

/// Refuses to replace a member that is still connected. Two devices from one disk image can have the same name, and the first one must not
/// lose its place to the second.
pub(super) async fn check_is_silent(api: &Api, old: &MemberRecord) -> Result<(), ApiError> {
    let reports = host_reports::of_leader(api.cluster()).await?;
    let reports = reports.ok_or_else(|| unavailable("the leader does not answer; try again"))?;
    let is_connected =
        old.id == api.cluster().member || reports.get(&old.id).is_some_and(|report| report.connected);
    if !is_connected {
        return Ok(());
    }

    let name = &old.name;
    let why = Message::from(format!("nothing was changed, because {name} is still connected. "))
        .then("If the new host is another machine, give it another name. To replace the connected one anyway, first run: ")
        .ctl(format!("member remove {name}"));
    Err(conflict(why))
}

/// Writes the audit entry for a change of the Raft group, and builds the response. Such a change has no transaction that could carry the
/// entry.
async fn audited(api: &Api, call: &Call<'_>, member: &MemberRef, action: &str, result: &str) -> Answer {
    api.cluster().records.audit(&call.author()?, &format!("{action} {member}")).await;
    changed(member, format!("{member} {result}"))
}

pub(super) fn changed(member: &MemberRef, message: impl Into<Message>) -> Answer {
    let member = MemberName { id: member.id.to_string(), name: member.name.clone() };
    Ok(response::json(StatusCode::OK, &MemberChanged { done: Done::new(message), member }))
}

pub(crate) async fn transfer(api: &Api, call: &Call<'_>, body: &Bytes) -> Answer {
    let (request, author): (Transfer, _) = (decode(body)?, call.author()?);
    let to = match request.to {
        Some(text) => Some(membership::find(api.cluster(), &text).await?.id.0),
        None => None,
    };
    let raft = api.cluster().records.raft();
    let leader = raft.transfer_leadership(to).await?;
    let id = MemberId(leader).to_string();
    // A missing record is not an error, because the leadership has been transferred.
    let name =
        membership::find_local(api.cluster(), &id).map_or_else(|_| String::new(), |member| member.name);
    api.cluster()
        .records
        .audit(&author, &format!("transferred the leadership to member {id} ({name})"))
        .await;
    Ok(response::json(StatusCode::OK, &Transferred { leader: MemberName { id, name } }))
}
