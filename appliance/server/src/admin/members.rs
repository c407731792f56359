//! `/cluster/members/…` and `/cluster/leader`: promotes, demotes and removes members, and transfers the leadership.

use appliance_cluster::members::membership::{self, MemberRef};
use appliance_cluster::records::MemberId;
use appliance_protocol::members::{Demotion, MemberChanged, MemberName, Transfer, Transferred};
use bytes::Bytes;
use http::StatusCode;

use crate::admin::decode;
use crate::api::{Answer, Api};
use crate::call::Call;
use crate::response;

pub(crate) async fn promote(api: &Api, call: &Call<'_>, member: &str) -> Answer {
    let member = membership::find(api.cluster(), member).await?;
    membership::promote(api.cluster(), &call.author()?, member.id).await?;
    success(call, &member, "is a voter")
}

pub(crate) async fn demote(api: &Api, call: &Call<'_>, member: &str, body: &Bytes) -> Answer {
    let Demotion { replica } = decode(body)?;
    let (cluster, author) = (api.cluster(), call.author()?);
    let member = membership::find(cluster, member).await?;
    if replica {
        membership::demote_to_replica(cluster, &author, member.id).await?;
        return success(call, &member, "is a replica until it is promoted");
    }
    membership::demote(cluster, &author, member.id).await?;
    success(call, &member, "is a learner until it is promoted")
}

pub(crate) async fn remove(api: &Api, call: &Call<'_>, member: &str) -> Answer {
    let member = membership::remove(api.cluster(), &call.author()?, member).await?;
    success(
        call,
        &member,
        "is removed. Its node keeps enforcing the last policy, and its certificates are not valid any more. If the \
         host was stolen, replace the CA, too: see \"A stolen host\" in docs/security.md",
    )
}

fn success(call: &Call<'_>, member: &MemberRef, change: &str) -> Answer {
    let name = if member.name.is_empty() { "without a name" } else { &member.name };
    let message = format!("member {} ({name}) {change}", member.id);
    tracing::info!("requested by {}: {message}", call.caller.name());
    let member = MemberName { id: member.id.to_string(), name: member.name.clone() };
    Ok(response::json(StatusCode::OK, &MemberChanged { message, member }))
}

pub(crate) async fn transfer(api: &Api, call: &Call<'_>, body: &Bytes) -> Answer {
    let request: Transfer = decode(body)?;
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
    tracing::info!("{} transferred the leadership to member {id} ({name})", call.caller.name());
    Ok(response::json(StatusCode::OK, &Transferred { leader: MemberName { id, name } }))
}
