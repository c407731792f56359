//! `POST /cluster/ping`: asks every node to answer, and names those that do not.

use std::time::{Duration, Instant};

use appliance_agent::questions::Question;
use appliance_agent::questions::ask_nodes::AskNodes;
use appliance_protocol::members::{Ping, PingResult};
use appliance_protocol::path;
use appliance_registry::error::unavailable;
use bytes::Bytes;
use http::StatusCode;
use serde_json::Value;

use super::decode;
use crate::api::{Answer, Api};
use crate::call::Call;
use crate::response;

/// Upper limit for the time that a client can ask this node to wait for the other nodes.
pub(crate) const TIMEOUT_MAX: Duration = Duration::from_secs(60);

pub(crate) async fn ping(api: &Api, call: &Call<'_>, body: &Bytes) -> Answer {
    let request: Ping = decode(body)?;
    let cluster = api.cluster();

    let time_limit = Duration::from_millis(request.timeout_ms).min(TIMEOUT_MAX);
    if cluster.records.raft().status().is_replica {
        if call.is_forwarded() {
            return Err(unavailable("this node is not in the Raft group any more").into());
        }
        // Forward the ping, because only a member of the Raft group has connections to all nodes. That member uses up the whole time limit
        // if a node is silent, so wait twice as long for it.
        let answer: Value =
            cluster.ask_group(&cluster.client_tls(), path::PING, body, time_limit * 2).await?;
        return Ok(response::json(StatusCode::OK, &answer));
    }

    let nodes = cluster.records.members_local()?.into_iter().map(|member| member.name).collect();
    let (ask, start) = (AskNodes { question: Question::Ping, nodes, time_limit }, Instant::now());
    let answers = ask.send_directly(cluster).await?;
    let answer = PingResult {
        answered: answers.len(),
        missing: ask.nodes.iter().filter(|node| !answers.contains_key(*node)).cloned().collect(),
        milliseconds: u64::try_from(start.elapsed().as_millis()).unwrap_or(u64::MAX),
    };
    Ok(response::json(StatusCode::OK, &answer))
}
