//! `/cluster/members/…` and `/cluster/leader`: promotes, demotes and removes members, and transfers the leadership.

use appliance_cluster::members::membership::{self, MemberRef};
use appliance_cluster::records::MemberId;
use appliance_protocol::members::{Demotion, Done, MemberChanged, MemberName, Transfer, Transferred};
use appliance_resources::Message;
use bytes::Bytes;
use http::StatusCode;

use crate::admin::decode;
use crate::api::{Answer, Api};
use crate::call::Call;
use crate::response;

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

/// Records a change of the Raft group, which has no transaction.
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
