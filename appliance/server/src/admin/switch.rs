//! `POST /cluster/switch`: this node joins another cluster, and restarts as its member. The data of its own cluster is deleted,
//! so the request is refused if that would lose members, or objects that it neither brings along nor discards.

use appliance_agent::enforce::history_guard;
use appliance_cluster::access::token::JoinToken;
use appliance_cluster::data_dir::{consent, layout};
use appliance_cluster::join::switch;
use appliance_cluster::members::cluster_handle::ClusterHandle;
use appliance_cluster::records::{self, TokenRecord};
use appliance_planner::handover::Handover;
use appliance_protocol::members::{MemberName, Switch, Switched};
use appliance_registry::error::ApiError;
use appliance_registry::options::Freshness;
use appliance_registry::parallel::off_runtime;
use appliance_registry::policy_cache::prepared;
use appliance_registry::{default_content, handover};
use appliance_resources::blocks::LIST;
use appliance_resources::{Message, Status};
use bytes::Bytes;
use http::StatusCode;

use crate::admin::{conflict, decode, unapplied_token};
use crate::api::{Answer, Api};
use crate::call::Call;
use crate::response;

pub(crate) async fn post(api: &Api, call: &Call<'_>, body: &Bytes) -> Answer {
    check_is_root(call)?;
    let mut request: Switch = decode(body)?;
    if request.discard && request.keep_rules {
        return Err(Status::bad_request("discard and keepRules exclude each other".to_owned()).into());
    }

    let cluster = api.cluster();
    let mut has_joined =
        api.has_switched.try_lock().map_err(|_| conflict("another join of this node is running"))?;
    if *has_joined {
        return Err(conflict("this node has joined a cluster, and restarts now"));
    }

    if let Some(token) = own_token(api, &request.token).await? {
        return Box::pin(repeat(api, &request, &token)).await;
    }

    let name = choose_name(api, &mut request)?;
    let mut own = off_runtime(|| own_objects(api, &request, &name))?;
    if request.dry_run {
        let preview = Switched { summary: summary(api, &request, &own), ..Switched::default() };
        return Ok(response::json(StatusCode::OK, &preview));
    }

    // Save the host's own objects before the join, and again after it. This first copy is used only if the node crashes in between. It may
    // then lack the last writes, so it is marked as able to open the host.
    own.can_open = true;
    let save = |own: Handover| {
        handover::save(&cluster.data_dir, &api.registry, &own, request.keep_rules).map(|()| own)
    };
    off_runtime(|| save(own))?;
    let identity = api.options.join.join(&cluster.data_dir, &request).await.map_err(conflict)?;

    // Nothing below awaits, so a client that disconnects cannot prevent the restart.
    let address = &request.address;
    let id = identity.member_id;
    let summary = match off_runtime(|| own_objects(api, &request, &name).and_then(save)) {
        Ok(own) => off_runtime(|| summary(api, &request, &own)),
        Err(refusal) => {
            switch::cancel(&cluster.data_dir).map_err(Status::internal)?;
            let advice = Message::from(format!("At {address}, run "))
                .mention(format!("member remove {id}"))
                .then("; ");
            let start = Message::from("this node changed during the join. ").then(advice);
            return Err(conflict(start.then(refusal.into_status().text())));
        }
    };

    *has_joined = true;
    cluster
        .restart
        .request(format!("{} has joined this node to the cluster of {address}", call.caller.name()));
    let member = MemberName { id: id.to_string(), name: identity.node_name };
    let switched = Switched { member, summary, has_consent: request.discard, ..Switched::default() };
    Ok(response::json(StatusCode::ACCEPTED, &switched))
}

/// Admits only root at the local socket. Credentials must not be enough to delete a cluster's data, and a removed node does not even learn
/// of their revocation.
pub(super) fn check_is_root(call: &Call<'_>) -> Result<(), ApiError> {
    if call.caller.is_at_socket() {
        return Ok(());
    }
    Err(Status::forbidden_path("only root on this host can let it join a cluster".to_owned()).into())
}

/// Returns the name of this node in the other cluster, and adds it to the request if it must stay.
pub(super) fn choose_name(api: &Api, request: &mut Switch) -> Result<String, ApiError> {
    let cluster = api.cluster();

    // Endpoints name their node. Without any, the host name counts, which may have changed since the first start.
    let keeps_name = cluster.removed || !api.options.report.borrow().endpoints.is_empty();
    if keeps_name {
        request.node_name.get_or_insert_with(|| cluster.node_name.clone());
    }
    api.options.join.name(request.node_name.as_deref()).map_err(conflict)
}

/// Handles a repeated join, in which the node is already a member of the token's cluster. The request can only complete or give up the
/// handover of the host's own rules.
async fn repeat(api: &Api, request: &Switch, token: &TokenRecord) -> Answer {
    let cluster = api.cluster();
    if cluster.records.members_local()?.len() == 1 {
        return Err(conflict("this token is from this node; create one on a member of the other cluster"));
    }

    let member = MemberName { id: cluster.member.to_string(), name: cluster.node_name.clone() };
    let mut switched =
        Switched { member, unapplied: unapplied_token::describe(api, token)?, ..Switched::default() };

    // A script may repeat its join, which must not open a host that keeps its rules because of a later accident.
    if request.dry_run || history_guard::has_followed(&cluster.data_dir, cluster.member) {
        return Ok(response::json(StatusCode::OK, &switched));
    }

    if request.keep_rules {
        switched.refusal = handover::complete(cluster, &api.registry).await?.map(Message::from);
    } else if request.discard {
        switched.summary = summary(api, request, &Handover::default());
        consent::give(&cluster.data_dir, cluster.member).map_err(Status::internal)?;
    }

    switched.has_consent = consent::is_given(&cluster.data_dir, cluster.member);
    Ok(response::json(StatusCode::OK, &switched))
}

/// The record of the token, if the cluster of this node has issued it.
pub(super) async fn own_token(api: &Api, text: &str) -> Result<Option<TokenRecord>, ApiError> {
    let cluster = api.cluster();
    if cluster.removed {
        return Ok(None);
    }

    let Ok(token) = text.parse::<JoinToken>() else { return Ok(None) };
    let key = records::token_key(&token.id);

    // This member may not have received a new token yet. Without a quorum, its own copy decides.
    if !cluster.records.reader().contains(&key) {
        let _ = api.registry.wait_until_fresh(Freshness::Latest).await;
    }
    Ok(cluster.records.get_local::<TokenRecord>(&key)?.map(|record| record.value))
}

/// Reads the objects that users have written on this node. Refuses a request that would lose them, or other members.
pub(super) fn own_objects(api: &Api, request: &Switch, new_name: &str) -> Result<Handover, ApiError> {
    let cluster = api.cluster();
    // The cluster that has removed this node still has its objects.
    if cluster.removed {
        return Ok(Handover::default());
    }

    check_is_alone(cluster)?;
    if request.keep_rules
        && let Some(trial) = api.registry.open_trial_name()?
    {
        return Err(conflict(format!("the trial {trial} is open; confirm or abort it, and repeat the join")));
    }

    let reader = api.registry.reader();
    let revision = reader.revision();
    let keys = default_content::differences(reader, &api.options.default_objects)?;
    let mut own = handover::read(cluster, &api.registry, &keys, new_name)?;
    // In both cases, the host enforces something other than these objects.
    own.can_open |= reader.revision() != revision || api.keeps_last_rules();

    if keys.is_empty() || request.keep_rules || request.discard {
        return Ok(own);
    }

    let mut list = own.describe_objects(prepared::now(reader));
    if !own.left.is_empty() {
        list += &format!("The following cannot come along:\n{}", own.describe_left());
    }
    Err(conflict(format!(
        "the join would delete the protection and the rules of this host:\n{list}\
         To bring the rules along, each limited to this host, repeat the join with --keep-rules"
    )))
}

fn check_is_alone(cluster: &ClusterHandle) -> Result<(), ApiError> {
    let others = cluster.records.members_local()?.iter().filter(|member| member.id != cluster.member).count();
    // A node that has just joined has no records yet.
    if others > 0 || cluster.records.raft().status().voters != [cluster.member.0] {
        let message = Message::from(format!(
            "{} is a member of cluster {}, which has other members; run ",
            cluster.node_name, cluster.cluster_id
        ))
        .mention("leave")
        .then(" first, or \"appliance reset\" if that cluster is lost");
        return Err(conflict(message));
    }
    Ok(())
}

/// Says what happens to the objects of this node.
fn summary(api: &Api, request: &Switch, own: &Handover) -> Message {
    let cluster = api.cluster();
    let objects = own.describe_objects(prepared::now(api.registry.reader()));

    let mut text = String::new();
    if request.discard && (cluster.removed || api.keeps_last_rules()) {
        text += "This host gives up its last rules, with any SSH limits, blocks and lists in them.\n";
    }
    if !objects.is_empty() {
        text += &if request.discard {
            let file = cluster.data_dir.join(layout::OWN_RULES);
            format!("This host gives up these rules, and saves them in {}:\n{objects}", file.display())
        } else {
            format!(
                "This host brings these rules along, each limited to this host:\n{objects}\
                 The cluster's rules apply too. Those with `--to all` or `--from all` will include this host.\n"
            )
        };
    }

    if request.keep_rules && own.objects.iter().any(|object| object.meta().labels.contains_key(LIST)) {
        text += "The lists get the new names above, so update your scripts. A list with the old name would apply to all hosts.\n";
    }
    if !own.left.is_empty() {
        text += &format!(
            "The following cannot come along, and is saved in {}:\n{}",
            cluster.data_dir.join(layout::LEFT_BEHIND).display(),
            own.describe_left()
        );
    }
    if own.left.iter().any(|left| left.key.is_some()) {
        text += "These objects would affect the whole cluster. Adapt the ones that you need, and write them with `appliance apply -f FILE`.\n";
    }
    text.trim_end().into()
}
