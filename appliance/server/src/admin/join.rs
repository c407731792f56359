//! `POST /cluster/join`: adds a node, or passes its request to a member that can. `POST /cluster/join-preview` tells the
//! node beforehand which rules it would get.

use std::time::Duration;

use appliance_agent::enforce::policy_copy::PolicyCopy;
use appliance_cluster::join::protocol::{JoinPreview, PATH, PREVIEW_PATH, PlannedJoin};
use appliance_cluster::pki::authority::IssueError;
use appliance_registry::error::{ApiError, unavailable};
use appliance_registry::parallel;
use appliance_registry::policy_cache::changes;
use appliance_resources::{AnyResource, Status};
use http::StatusCode;
use tokio::sync::Semaphore;
use tokio::time::timeout;

use crate::admin::join_forward::forward;
use crate::api::{Answer, Api};
use crate::call::Call;
use crate::response::json;

/// Lets only one preview be calculated at a time, so that joining hosts do not occupy the threads that examine the changes of
/// administrators.
static PREVIEWS: Semaphore = Semaphore::const_new(1);

/// How long a preview waits for its turn.
const WAIT_MAX: Duration = Duration::from_secs(10);

/// Admits a node. A member without the key of the CA cannot issue the node's certificate, and forwards the request.
pub(crate) async fn post(api: &Api, call: &Call<'_>, body: &[u8]) -> Answer {
    let cluster = api.cluster();
    if cluster.keyring.seal().is_none() {
        if call.is_forwarded() {
            return Err(unavailable(IssueError::NoKey).into());
        }
        return Ok(json(StatusCode::OK, &forward(cluster, PATH, body).await?));
    }
    let joined = api.join_service.join(call.caller, body, call.now).await;
    Ok(json(StatusCode::OK, &joined?))
}

/// Returns the policy and the objects that the node would get. Any member can respond, because no certificate is issued.
pub(crate) async fn preview(api: &Api, call: &Call<'_>, body: &[u8]) -> Answer {
    let cluster = api.cluster();
    let (member, writes) = match api.join_service.preview(call.caller, body, call.now).await {
        Ok(planned) => planned,
        Err(refusal) if matches!(refusal.code(), (429 | 500.., _)) => return Err(refusal.into()),
        // A replica would forward the real join, and its own clock may be wrong. So a member of the Raft group decides on the refusal.
        Err(_) if cluster.keyring.seal().is_none() && !call.is_forwarded() => {
            return Ok(json(StatusCode::OK, &forward(cluster, PREVIEW_PATH, body).await?));
        }
        Err(_) => return Ok(json(StatusCode::OK, &JoinPreview::Refused)),
    };

    let busy = |_| unavailable("too many hosts are joining at this node");
    let permit = timeout(WAIT_MAX, PREVIEWS.acquire()).await.map_err(busy)?;
    let registry = api.registry.clone();
    let name = member.name.clone();
    let policy = parallel::calculate(move |_| {
        let _permit = permit;
        let mut text = Vec::new();
        let copy = PolicyCopy::of_cluster(&name, registry.reader(), registry.bans())?;
        copy.write(&mut text).map_err(Status::internal)?;
        Ok::<_, ApiError>(String::from_utf8(text).map_err(Status::internal)?)
    });

    let objects = changes::of_write(&writes).values().flatten().map(AnyResource::to_value).collect();
    let planned = PlannedJoin { policy: policy.await??, member, objects };
    Ok(json(StatusCode::OK, &JoinPreview::Admitted(Box::new(planned))))
}
