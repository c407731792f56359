//! `POST /cluster/resume`: the hosts that keep their last rules, because the cluster has lost changes, follow the cluster again.
//!
//! A host is first protected again if the cluster has lost its protection too. Only then does its record tell it to go on.

use std::collections::BTreeMap;

use appliance_cluster::members::membership::{self, MemberRef};
use appliance_cluster::records::{MemberRecord, record_store};
use appliance_protocol::members::{Message, Preview, ResumePreview};
use appliance_registry::error::{ApiError, unavailable};
use appliance_resources::protection::{FORWARD, OUTGOING};
use appliance_resources::text::printable;
use appliance_resources::{KeptProtection, LostChanges};
use appliance_storage::Author;
use bytes::Bytes;
use http::StatusCode;

use super::{conflict, decode};
use crate::api::{Answer, Api};
use crate::call::Call;
use crate::{host_reports, response};

pub(crate) async fn post(api: &Api, call: &Call<'_>, body: &Bytes) -> Answer {
    let Preview { dry_run } = decode(body)?;
    let cluster = api.cluster();
    cluster.records.catch_up().await?;
    let mut reports = host_reports::of_leader(cluster)
        .await?
        .ok_or_else(|| unavailable("the leader does not answer, so nothing was changed; try again"))?;

    let mut lines = Vec::new();
    let mut opens = BTreeMap::new();
    let mut has_failed = false;
    for member in cluster.records.members_local()? {
        let lost = reports.remove(&member.id).and_then(|report| report.lost_changes);
        let Some(lost) = lost.filter(|lost| member.resumed != Some(lost.last_change)) else { continue };
        if dry_run {
            if !lost.opens.is_empty() {
                opens.insert(member.name.clone(), printable(&lost.opens));
            }
            lines.push(member.name);
            continue;
        }

        // A restricted host can report nonsense, which must not stop the others.
        let result = resume(api, call, &member, *lost).await;
        has_failed |= result.is_err();
        lines.push(result.unwrap_or_else(|error| {
            let name = &member.name;
            printable(&format!("{name} keeps its last rules: {error}. Repeat the command, if necessary after: appliance ctl protect {name}"))
        }));
    }

    lines.sort_unstable();
    let message = lines.join("\n");
    if dry_run {
        return Ok(response::json(StatusCode::OK, &ResumePreview { message, opens }));
    }
    if has_failed { Err(conflict(message)) } else { Ok(response::json(StatusCode::OK, &Message { message })) }
}

/// Returns the line for the operator.
async fn resume(
    api: &Api,
    call: &Call<'_>,
    member: &MemberRecord,
    lost: LostChanges,
) -> Result<String, ApiError> {
    let note = match lost.protection {
        Some(kept) => protect_again(api, call, member, kept).await?,
        None => String::new(),
    };

    membership::resume(api.cluster(), &author(call)?, &MemberRef::from(member), lost.last_change).await?;
    Ok(format!("{} follows the cluster again.{note}", member.name))
}

/// Returns what the operator must know about the protection, as sentences that continue a line.
async fn protect_again(
    api: &Api,
    call: &Call<'_>,
    member: &MemberRecord,
    mut kept: KeptProtection,
) -> Result<String, ApiError> {
    let name = &member.name;
    if member.restricted {
        // Other labels could open ports of other hosts to it.
        kept.labels.retain(|key, _| key == OUTGOING || key == FORWARD);
    }

    let was_missing = api.registry.protect_again(author(call)?, member, &kept).await?;
    Ok(match (was_missing, member.restricted) {
        (false, _) => String::new(),
        (true, false) => {
            " The cluster had forgotten its protection or some of its settings, so it is protected again."
                .to_owned()
        }
        (true, true) => format!(
            " The cluster had forgotten its protection or some of its settings, so it is protected again. A restricted host is not trusted with its labels, so add \
             those that it lacks: appliance ctl protect {name} --label KEY=VALUE"
        ),
    })
}

/// One request makes several writes, and the store applies each request id only once.
fn author(call: &Call<'_>) -> Result<Author, ApiError> {
    Ok(Author { request: Some(record_store::new_request_id()), ..call.author()? })
}
