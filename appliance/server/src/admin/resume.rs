//! `POST /cluster/resume`: the hosts that keep their last rules, because the cluster has lost changes, follow the cluster again.
//!
//! A host is first protected again if the cluster has lost its protection too. Only then does its record tell it to go on.

use appliance_cluster::members::membership::{self, MemberRef};
use appliance_cluster::records::{MemberRecord, record_store};
use appliance_protocol::members::{Done, Resume, ResumePreview};
use appliance_registry::error::{ApiError, unavailable};
use appliance_resources::protection::{FORWARD, OUTGOING};
use appliance_resources::text::printable;
use appliance_resources::{KeptProtection, LostChanges, Message};
use appliance_storage::Author;
use bytes::Bytes;
use http::StatusCode;

use super::{conflict, decode};
use crate::api::{Answer, Api};
use crate::call::Call;
use crate::enforcement::silent_hosts;
use crate::{host_reports, response};

pub(crate) async fn post(api: &Api, call: &Call<'_>, body: &Bytes) -> Answer {
    let Resume { dry_run, only } = decode(body)?;
    let held = held_hosts(api).await?;
    if dry_run {
        return Ok(response::json(StatusCode::OK, &preview(&held)));
    }

    let mut lines = Vec::new();
    let mut has_failed = false;
    for (member, lost) in held {
        if only.as_ref().is_some_and(|agreed| !agreed.contains(&member.name)) {
            let name = &member.name;
            lines.push(
                format!(
                    "{name} keeps its last rules, because it was not in the plan. Repeat the command for it."
                )
                .into(),
            );
            continue;
        }

        // A restricted host can report nonsense, which must not stop the others.
        let result = resume(api, call, &member, lost).await;
        has_failed |= result.is_err();
        lines.push(result.unwrap_or_else(|error| {
            Message::from(format!("{} keeps its last rules: ", member.name))
                .then(error.into_status().text().printable())
                .then(". Repeat the command, if necessary after: ")
                .ctl(format!("protect {}", member.name))
        }));
    }

    let message = Message::join(lines, "\n");
    if has_failed { Err(conflict(message)) } else { Ok(response::json(StatusCode::OK, &Done::new(message))) }
}

/// The hosts that keep their last rules, in the order of their names. Each has only the protection that the cluster would put back.
pub(super) async fn held_hosts(api: &Api) -> Result<Vec<(MemberRecord, LostChanges)>, ApiError> {
    let cluster = api.cluster();
    cluster.records.catch_up().await?;
    let mut reports = host_reports::of_leader(cluster)
        .await?
        .ok_or_else(|| unavailable("the leader does not answer, so nothing was changed; try again"))?;

    let mut held = Vec::new();
    for member in cluster.records.members_local()? {
        let lost = reports.remove(&member.id).and_then(|report| report.lost_changes);
        let Some(mut lost) = lost.filter(|lost| member.resumed != Some(lost.last_change)) else { continue };

        // Other labels could open ports of other hosts to a restricted one.
        if member.restricted
            && let Some(kept) = &mut lost.protection
        {
            kept.labels.retain(|key, _| key == OUTGOING || key == FORWARD);
        }
        held.push((member, *lost));
    }

    held.sort_by(|(left, _), (right, _)| left.name.cmp(&right.name));
    Ok(held)
}

fn preview(held: &[(MemberRecord, LostChanges)]) -> ResumePreview {
    let hosts = Vec::from_iter(held.iter().map(|(member, _)| member.name.as_str()));
    let known = held.iter().filter(|(_, lost)| !lost.opens.is_empty());
    let opens = known.map(|(member, lost)| (member.name.clone(), printable(&lost.opens)));
    ResumePreview::new(&hosts, opens.collect())
}

/// Returns the line for the operator.
async fn resume(
    api: &Api,
    call: &Call<'_>,
    member: &MemberRecord,
    lost: LostChanges,
) -> Result<Message, ApiError> {
    let note = match lost.protection {
        Some(kept) => protect_again(api, call, member, kept).await?,
        None => Message::default(),
    };

    membership::resume(api.cluster(), &author(call)?, &MemberRef::from(member), lost.last_change).await?;

    let is_silent = silent_hosts(api.cluster())?.contains(&member.name);
    let state = if is_silent {
        "does not answer, and will follow the cluster when it is back"
    } else {
        "follows the cluster again"
    };
    Ok(Message::from(format!("{} {state}.", member.name)).then(note))
}

/// Returns what the operator must know about the protection, as sentences that continue a line.
async fn protect_again(
    api: &Api,
    call: &Call<'_>,
    member: &MemberRecord,
    kept: KeptProtection,
) -> Result<Message, ApiError> {
    let name = &member.name;
    let was_missing = api.registry.protect_again(author(call)?, member, &kept).await?;
    let note = " The cluster had forgotten its protection or some of its settings, so it is protected again.";
    Ok(match (was_missing, member.restricted) {
        (false, _) => Message::default(),
        (true, false) => note.into(),
        (true, true) => Message::from(note)
            .then(" A restricted host is not trusted with its labels, so add those that it lacks: ")
            .ctl(format!("protect {name} --label KEY=VALUE")),
    })
}

/// One request makes several writes, and the store applies each request id only once.
fn author(call: &Call<'_>) -> Result<Author, ApiError> {
    Ok(Author { request: Some(record_store::new_request_id()), ..call.author()? })
}
