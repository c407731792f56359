//! `GET /cluster/status`: the state of the cluster as this member knows it, also without a quorum. A client with the
//! role of a node only gets the id of the cluster and whether it has a quorum.

use std::collections::BTreeMap;

use appliance_agent::host_state::LocalHost;
use appliance_analysis::diagnosis::UnmetNeeds;
use appliance_analysis::words;
use appliance_cluster::access::caller::Caller;
use appliance_cluster::access::role::Role;
use appliance_cluster::join::returning::ReturningHost;
use appliance_cluster::members::cluster_handle::ClusterHandle;
use appliance_cluster::peers::peers_file::{self, MemberAddresses};
use appliance_cluster::records::feature_level;
use appliance_cluster::recovery::{quorum_probe, replaced_host};
use appliance_cluster::status::cluster_status::{QuorumStatus, StatusInputs};
use appliance_cluster::status::trust_notes;
use appliance_consensus::transport::{OutboundState, member_cluster};
use appliance_protocol::problem::{Problem, ProblemKind};
use appliance_protocol::status::StatusFlags;
use appliance_protocol::status::{ClusterStatus, History};
use appliance_registry::error::{ApiError, unavailable};
use appliance_registry::history::Usage;
use appliance_registry::{expired_protection, stored};
use appliance_resources::host::drop_problem::{DROP_PROBLEMS_MAX, DropProblem};
use appliance_resources::host::state::expired_trial_message;
use appliance_resources::{Kind, Message, ResourceKey};
use appliance_storage::Key;
use http::StatusCode;

use super::{quorum_site, rfc3339};
use crate::api::{Answer, Api};
use crate::call::Call;
use crate::host_reports::{self, Hosts, settled_policy};
use crate::queries;
use crate::response::json;

/// Upper limit for the hosts with an alarm about an expired trial.
const EXPIRED_MAX: usize = 20;

pub(crate) async fn get(api: &Api, call: &Call<'_>) -> Answer {
    let mut status = status(api).await?;
    match call.caller.role() {
        Some(Role::Node(name) | Role::Restricted(name)) => {
            Ok(json(StatusCode::OK, &for_node(api.cluster(), call.caller, name, status)?))
        }
        _ => {
            add_own_state(api, &mut status);
            add_titles_of_rules(api, &mut status);
            add_expired_protections(api, &mut status)?;
            add_trust_of_removed_hosts(api.cluster(), &mut status)?;
            add_awaited_hosts(api.cluster(), &mut status)?;

            if StatusFlags::parse(call.query).view {
                let stored = api.registry.policy().await?;
                status.idle_rules =
                    queries::calculate(move |_| UnmetNeeds::find(&stored.policy).idle_rules()).await?;
            }
            status.quorum_site = quorum_site::find(api.registry.reader(), &status)?;

            let Usage { bytes, limit_bytes, oldest_revision, oldest_time, complete_revision } =
                api.registry.history().usage()?;
            let oldest_time = oldest_time.map(rfc3339);
            let history =
                Some(History { bytes, limit_bytes, oldest_revision, oldest_time, complete_revision });

            status.policy_revision = Some(api.registry.history().last_enforced()?);
            let head = api.registry.reader().history_hash();
            let (revision, history_hash) = (Some(head.revision.0), Some(head.hash.to_string()));
            Ok(json(StatusCode::OK, &ClusterStatus { history, revision, history_hash, ..status }))
        }
    }
}

/// The reduced status for a caller with the certificate of the node `name`.
fn for_node(
    cluster: &ClusterHandle,
    caller: &Caller,
    name: &str,
    status: ClusterStatus,
) -> Result<QuorumStatus, ApiError> {
    // If the accepted certificate names another cluster, this cluster has taken over that cluster's hosts.
    let cluster_of_caller =
        caller.member.as_deref().and_then(member_cluster).map(|number| format!("{number:032x}"));
    let recovered_from =
        cluster_of_caller.filter(|id| *id != cluster.cluster_id).or(cluster.recovered_from.clone());

    let is_caller_approved = ReturningHost::of_caller(cluster, caller)?.is_some();
    let is_replaced = !is_caller_approved && replaced_host::check_caller(cluster, caller, name)?;
    Ok(QuorumStatus { is_caller_approved, ..QuorumStatus::new(status, recovered_from, is_replaced) })
}

/// Returns the refusal for a host with an old certificate, which says how the host can be admitted again, and raises an alarm. A host that
/// this cluster has removed gets the refusal only if its query asks for it. Returns `None` for all other callers.
pub(crate) fn refuse_returning_host(api: &Api, call: &Call<'_>) -> Result<Option<ApiError>, ApiError> {
    let cluster = api.cluster();
    let Some(host) = ReturningHost::of_caller(cluster, call.caller)? else { return Ok(None) };
    if host.cluster == cluster.cluster_id && call.query != quorum_probe::RETURNING {
        return Ok(None);
    }

    Ok(Some(api.join_service.refuse(&host, call.caller)?.into()))
}

/// Adds whether each removed host was restricted, so that the advice for its return does not give it more trust than it had.
fn add_trust_of_removed_hosts(cluster: &ClusterHandle, status: &mut ClusterStatus) -> Result<(), ApiError> {
    for (name, tombstone) in cluster.records.last_removed_local()? {
        if let Some(was_restricted) = tombstone.value.was_restricted()
            && !tombstone.value.purged
            && status.member(&name).is_none()
        {
            status.was_restricted.insert(name, was_restricted);
        }
    }
    Ok(())
}

/// Raises an alarm for the hosts that a restore waits for.
fn add_awaited_hosts(cluster: &ClusterHandle, status: &mut ClusterStatus) -> Result<(), ApiError> {
    status.keeps_members = !status.not_returned.is_empty() && cluster.is_restored()?;
    if status.keeps_members {
        let names = trust_notes::names(status.not_returned.iter().map(|host| &host.name)).unwrap_or_default();
        let alarm = Message::from(format!("these hosts have not returned since the restore: {names}. "))
            .then("Each keeps its last rules, and comes back within 30 minutes if it reaches this cluster at an old address. ")
            .then("A host that has lost its data may be open. It needs a token, and so do all hosts if the CA was replaced after the ")
            .then("snapshot; leave out --restricted for a server: ")
            .ctl("token create --node-name NAME --restricted")
            .then(". Only if a host will never return: ")
            .ctl("member remove NAME --purge");
        let hosts = status.not_returned.iter().map(|host| &host.name);
        status.add_alarms([Problem::new(ProblemKind::NotReturned, hosts, alarm)]);
    }
    Ok(())
}

/// Adds the state of this node's own host, which is known even without the leader that collects the reports.
fn add_own_state(api: &Api, status: &mut ClusterStatus) {
    let report = api.options.report.borrow().clone();
    let host = LocalHost { name: &api.cluster().node_name, report: &report, reader: api.registry.reader() };
    if let Some(own) = status.members.iter_mut().find(|member| member.id == status.node) {
        // A removed node may have lost its record.
        own.name.clone_from(&api.cluster().node_name);
        own.restricted |= api.cluster().removed && api.cluster().restricted;
        own.host_state = Some(host.state(api.registry.raft(), &api.options.traffic.drop_problems));
    }
}

/// Adds a title to each rule that another program, such as Docker, overrules. The host reports the stored name of the rule, but the user
/// knows it by its command.
fn add_titles_of_rules(api: &Api, status: &mut ClusterStatus) {
    let read = |key: &ResourceKey| {
        let record = api.registry.reader().get(&Key::from(key.path())).ok()??;
        stored::decode(key, &record.value).ok()
    };

    // Describe each rule only once: all hosts with Docker can have the same problem, and a rule can be large.
    let mut described = BTreeMap::new();
    for state in status.members.iter_mut().filter_map(|member| member.host_state.as_mut()) {
        for problem in state.drop_problems.iter_mut().take(DROP_PROBLEMS_MAX) {
            let rule_and_cause = (problem.connections.policy(), problem.by.is_policy_of_docker());
            let known: &DropProblem = described.entry(rule_and_cause).or_insert_with(|| {
                let stored = words::stored_key(&problem.connections).and_then(|key| read(&key));
                words::with_rule(problem, stored.as_ref())
            });

            problem.title.clone_from(&known.title);
            problem.past_docker_command.clone_from(&known.past_docker_command);
        }
    }
}

/// Adds an alarm for each host whose last `protect` was not confirmed.
fn add_expired_protections(api: &Api, status: &mut ClusterStatus) -> Result<(), ApiError> {
    let expired = expired_protection::by_host(&api.registry)?;
    status.add_alarms(expired.iter().take(EXPIRED_MAX).map(|(host, trial)| {
        Problem::new(ProblemKind::Unprotected, [host], expired_trial_message(host, trial))
    }));
    if expired.len() > EXPIRED_MAX {
        let count = expired.len();
        let alarm = format!("the trial of protect has expired for {count} hosts; to see them all: ");
        let hosts = expired.keys().skip(EXPIRED_MAX);
        status.add_alarms([Problem::new(
            ProblemKind::Unprotected,
            hosts,
            Message::from(alarm).ctl("status --all"),
        )]);
    }
    Ok(())
}

/// The basic status, from Raft, the member records and the reports of the hosts.
pub(crate) async fn status(api: &Api) -> Result<ClusterStatus, ApiError> {
    let cluster = api.cluster();
    let (raft, reader) = (cluster.records.raft().status(), cluster.records.reader());
    if raft.voters.is_empty() && !cluster.removed {
        return Err(unavailable(waits_for_data(cluster)).into());
    }
    let inputs = StatusInputs {
        cluster: &cluster.cluster_id,
        own: cluster.member,
        raft: &raft,
        tick: cluster.tick,
        revision: reader.revision().0,
        policy_revision: settled_policy(&api.registry),
        feature_level: feature_level::of_cluster(reader)?,
        records: &cluster.records.members_local()?,
        absent: &cluster.records.absent_local()?.into_iter().map(|host| host.value).collect::<Vec<_>>(),
        has_cluster_access: reader.has_any(&Key::from(ResourceKey::prefix(Kind::ClusterAccess, None))),
        hosts: &hosts(api).await?,
        replace_after: cluster.replace_after,
        removed: cluster.removed,
        alarms: cluster.alarms.messages(),
        connections: &cluster.transport.connections(),
    };
    Ok(inputs.status())
}

/// What a member without data waits for: it has joined, but no member has sent it the state of the cluster yet.
fn waits_for_data(cluster: &ClusterHandle) -> String {
    let connections = cluster.transport.connections();
    let members = peers_file::load(&cluster.data_dir, &cluster.cluster_id).into_iter();
    let (own, others): (Vec<MemberAddresses>, Vec<MemberAddresses>) =
        members.partition(|peer| peer.id == cluster.member);
    let describe =
        |peer: &MemberAddresses| match connections.get(&peer.id.0).map(|connection| &connection.outbound) {
            Some(OutboundState::Connected { address }) => format!("{} (connected at {address})", peer.name),
            outbound => {
                let problem = outbound.and_then(OutboundState::problem).unwrap_or("no connection yet");
                format!("{} ({problem})", peer.name)
            }
        };
    format!(
        "this host has joined the cluster and waits for its data from {}; these must be able to connect \
         to {} (--advertise-address)",
        others.iter().map(describe).collect::<Vec<_>>().join(", "),
        own.iter().flat_map(|own| own.peer.clone()).collect::<Vec<_>>().join(", ")
    )
}

/// The last report of each node, by member id. The leader has all reports. If it does not respond, this node returns those that it has
/// received itself.
async fn hosts(api: &Api) -> Result<Hosts, ApiError> {
    let cluster = api.cluster();
    Ok(host_reports::of_leader(cluster).await?.unwrap_or_else(|| host_reports::received(cluster)))
}

/// `GET /cluster/hosts`: the reports of all hosts. A client behind a load balancer cannot choose the leader, so any member fetches them
/// from the leader.
pub(crate) async fn get_hosts(api: &Api, call: &Call<'_>) -> Answer {
    let hosts = if call.is_forwarded() { None } else { host_reports::of_leader(api.cluster()).await? };
    Ok(json(StatusCode::OK, &hosts.unwrap_or_else(|| host_reports::received(api.cluster()))))
}
