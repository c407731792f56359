//! `POST /cluster/join`: adds a node, or passes its request to a member that can. `POST /cluster/join-preview` tells the
//! node beforehand which rules it would get.

use appliance_agent::enforce::policy_copy::PolicyCopy;
use appliance_cluster::join::protocol::{JoinPreview, PlannedJoin};
use appliance_cluster::pki::authority::IssueError;
use appliance_registry::error::{ApiError, unavailable};
use appliance_registry::policy_cache::changes;
use appliance_resources::{AnyResource, Status};
use http::StatusCode;

use crate::admin::join_forward::forward;
use crate::api::{Answer, Api};
use crate::call::Call;
use crate::queries;
use crate::response::json;

pub(crate) async fn post(api: &Api, call: &Call<'_>, body: &[u8]) -> Answer {
    let cluster = api.cluster();
    if cluster.keyring.seal().is_none() {
        if call.is_forwarded() {
            return Err(unavailable(IssueError::NoKey).into());
        }
        return Ok(json(StatusCode::OK, &forward(cluster, body).await?));
    }
    let joined = api.join_service.join(call.caller, body, call.now).await;
    Ok(json(StatusCode::OK, &joined?))
}

/// Any member can answer, because no certificate is issued.
pub(crate) async fn preview(api: &Api, call: &Call<'_>, body: &[u8]) -> Answer {
    let (member, writes) = match api.join_service.preview(call.caller, body, call.now).await {
        Ok(planned) => planned,
        Err(refusal) if matches!(refusal.code(), (429 | 500.., _)) => return Err(refusal.into()),
        Err(_) => return Ok(json(StatusCode::OK, &JoinPreview::Refused)),
    };

    let registry = api.registry.clone();
    let name = member.name.clone();
    let policy = queries::calculate(move |_| {
        let mut text = Vec::new();
        let copy = PolicyCopy::of_cluster(&name, registry.reader(), registry.bans())?;
        copy.write(&mut text).map_err(Status::internal)?;
        Ok::<_, ApiError>(String::from_utf8(text).map_err(Status::internal)?)
    });

    let objects = changes::of_write(&writes).values().flatten().map(AnyResource::to_value).collect();
    let planned = PlannedJoin { policy: policy.await??, member, objects };
    Ok(json(StatusCode::OK, &JoinPreview::Admitted(Box::new(planned))))
}
