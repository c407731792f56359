//! `POST /cluster/join`: adds a node, or passes its request to a member that can.

use appliance_cluster::clock;
use appliance_cluster::join::refusal::JoinRefusal;
use appliance_cluster::pki::authority::IssueError;
use appliance_consensus::transport::Incident;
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
    let mut joined = api.join_service.join(&cluster.records, call.caller, body, call.now).await;
    match &mut joined {
        Err(JoinRefusal::Copy { old }) => {
            let address = call.caller.address.parse::<std::net::SocketAddr>();
            let address =
                address.map_or_else(|_| call.caller.address.clone(), |address| address.ip().to_string());
            cluster.transport.add_incident(Incident::Copy { member: old.0, address });
        }
        Err(JoinRefusal::Clock { node, theirs, ours, wrong }) => {
            let peers = cluster.transport.connections().into_values();
            let others: Vec<_> = peers.filter_map(|peer| peer.clock_ms).map(clock::from_ms).collect();
            *wrong =
                clock::wrong_one([(node, *theirs), (&cluster.node_name, *ours)], &others).map(str::to_owned);
        }
        _ => {}
    }
    Ok(json(StatusCode::OK, &joined?))
}
