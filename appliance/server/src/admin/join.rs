//! `POST /cluster/join`: adds a node, or passes its request to a member that can.

use appliance_cluster::pki::authority::IssueError;
use appliance_registry::error::unavailable;
use http::StatusCode;

use crate::admin::join_forward::forward;
use crate::api::{Answer, Api};
use crate::call::Call;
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
