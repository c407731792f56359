//! `POST /cluster/live-trace`: passes a command of a replica to the traced hosts, because a replica has no connections to them.

use bytes::Bytes;
use http::StatusCode;

use super::decode;
use crate::api::respond::{self, unavailable};
use crate::api::{Answer, Api};
use crate::live_trace::session;

pub(super) async fn pass_on(api: &Api, body: &Bytes) -> Answer {
    if api.cluster().records.raft().status().is_replica {
        return Err(unavailable("this node is not in the Raft group any more").into());
    }
    Ok(respond::json(StatusCode::OK, &session::ask_connected(api.cluster(), decode(body)?).await))
}
