//! `POST /cluster/switch`: this node joins another cluster, and restarts as its member. The data of its own cluster is deleted,
//! so the request is refused if that would lose members or objects.

use appliance_protocol::members::{MemberName, Switch};
use appliance_registry::default_content;
use appliance_registry::error::ApiError;
use appliance_registry::options::Freshness;
use bytes::Bytes;
use http::StatusCode;

use crate::admin::{conflict, decode};
use crate::api::{Answer, Api};
use crate::call::Call;
use crate::response;

/// Objects that a refusal names.
const NAMED_MAX: usize = 5;

pub(crate) async fn post(api: &Api, call: &Call<'_>, body: &Bytes) -> Answer {
    let Switch { address, token, node_name, discard } = decode(body)?;
    let cluster = api.cluster();
    let mut has_joined =
        api.has_switched.try_lock().map_err(|_| conflict("another join of this node is running"))?;
    if *has_joined {
        return Err(conflict("this node has joined a cluster, and restarts now"));
    }
    // The cluster that has removed this node still has its objects.
    if !cluster.removed {
        check_nothing_is_lost(api, discard).await?;
    }
    // The endpoints of a host belong to its name. A new host may have been renamed since its first start.
    let name = node_name.or_else(|| cluster.removed.then(|| cluster.node_name.clone()));
    let joined = api.options.join.join(&cluster.data_dir, &address, &token, name.as_deref()).await;
    let identity = joined.map_err(conflict)?;
    *has_joined = true;
    cluster
        .restart
        .request(format!("{} has joined this node to the cluster of {address}", call.caller.name()));
    let member = MemberName { id: identity.member_id.to_string(), name: identity.node_name };
    Ok(response::json(StatusCode::ACCEPTED, &member))
}

async fn check_nothing_is_lost(api: &Api, discard: bool) -> Result<(), ApiError> {
    let cluster = api.cluster();
    let others = cluster.records.members_local()?.iter().filter(|member| member.id != cluster.member).count();
    // A node that has just joined has no records yet.
    if others > 0 || cluster.records.raft().status().voters != [cluster.member.0] {
        return Err(conflict(format!(
            "{} is a member of cluster {}, which has other members; run \"appliance ctl leave\" first, or \"appliance reset\" if \
             that cluster is lost",
            cluster.node_name, cluster.cluster_id
        )));
    }
    api.registry.wait_until_fresh(Freshness::Latest).await?;
    let lost = default_content::differences(api.registry.reader(), &api.options.default_objects)?;
    if lost.is_empty() || discard {
        return Ok(());
    }
    let mut names: Vec<String> = lost.iter().take(NAMED_MAX).map(ToString::to_string).collect();
    names.extend((lost.len() > NAMED_MAX).then(|| format!("{} more", lost.len() - NAMED_MAX)));
    Err(conflict(format!(
        "the join would delete the objects of this node: {}. To keep them, run here:\n  \
         appliance ctl datastore migrate lock && appliance ctl datastore migrate export > objects.yaml\n\
         and on a member, so that this host stays protected:\n  \
         appliance ctl create --skip-exists -f objects.yaml\n\
         Then repeat the join with --discard",
        names.join(", ")
    )))
}
