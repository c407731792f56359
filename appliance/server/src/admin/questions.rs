//! `POST /cluster/questions`: sends a query to other nodes on behalf of a replica, and returns their responses. Only the members of the
//! Raft group have connections to all nodes.

use appliance_agent::questions::ask_nodes::{AskNodes, QUESTION_BYTES_MAX};
use appliance_registry::error::unavailable;
use bytes::Bytes;
use http::StatusCode;

use super::decode;
use super::ping::TIMEOUT_MAX;
use crate::api::{Answer, Api};
use crate::response;

/// Enough for the largest question, and the names of all nodes.
pub(crate) const REQUEST_BYTES_MAX: usize = 2 * QUESTION_BYTES_MAX;

pub(crate) async fn pass_on(api: &Api, body: &Bytes) -> Answer {
    if api.cluster().records.raft().status().is_replica {
        return Err(unavailable("this node is not in the Raft group any more").into());
    }
    let mut request: AskNodes = decode(body)?;
    request.time_limit = request.time_limit.min(TIMEOUT_MAX);
    Ok(response::json(StatusCode::OK, &request.send::<serde_json::Value>(api.cluster()).await?))
}
