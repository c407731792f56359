//! `GET /cluster/status`: the state of the cluster as this member knows it, also without a quorum. A client with the
//! role of a node only gets the id of the cluster and whether it has a quorum.

use std::collections::BTreeMap;
use std::time::Duration;

use appliance_agent::host_state::LocalHost;
use appliance_cluster::access::role::Role;
use appliance_cluster::members::cluster_handle::ClusterHandle;
use appliance_cluster::members::lost_nodes;
use appliance_cluster::peers::member_client;
use appliance_cluster::peers::peers_file::{self, MemberAddresses};
use appliance_cluster::records::feature_level::{self, REPLICAS};
use appliance_cluster::records::{MemberId, author};
use appliance_cluster::status::cluster_status::{QuorumStatus, StatusInputs};
use appliance_cluster::status::node_reports::HostStatus;
use appliance_consensus::transport::OutboundState;
use appliance_protocol::path;
use appliance_protocol::status::{ClusterStatus, History};
use appliance_registry::error::{ApiError, unavailable};
use appliance_registry::history::Usage;
use appliance_registry::{expired_protection, stored};
use appliance_resources::host_state::expired_trial_message;
use appliance_resources::{Kind, NodeReport, NodeReportStatus, ResourceKey};
use appliance_storage::{Key, Outline, Reader, Revision};
use http::StatusCode;
use tokio::time::timeout;

use super::rfc3339;
use crate::api::{Answer, Api};
use crate::call::Call;
use crate::leader_proxy::leader_servers;
use crate::response::json;

/// Time limit for the answer of the leader. The status must also work while the network does not.
const LEADER_TIMEOUT: Duration = Duration::from_secs(2);

/// A node enforces and reports a change within this time.
const REPORT_TIME_MS: u64 = 10_000;

/// The revisions that are searched for the last change of policy.
const REVISIONS_MAX: usize = 1_000;

/// Upper limit for the hosts with an alarm about an expired trial.
const EXPIRED_MAX: usize = 20;

/// What each node has reported last.
type Hosts = BTreeMap<MemberId, HostStatus>;

pub(crate) async fn get(api: &Api, call: &Call<'_>) -> Answer {
    let mut status = status(api).await?;
    match call.caller.role() {
        Some(Role::Node(_) | Role::Restricted(_)) => {
            Ok(json(StatusCode::OK, &QuorumStatus::new(status, api.cluster().recovered_from.clone())))
        }
        _ => {
            add_own_state(api, &mut status);
            status.alarms.extend(expired_protections(api)?);
            let Usage { bytes, limit_bytes, oldest_revision, oldest_time, complete_revision } =
                api.registry.history().usage()?;
            let oldest_time = oldest_time.map(rfc3339);
            let history =
                Some(History { bytes, limit_bytes, oldest_revision, oldest_time, complete_revision });
            let head = api.registry.reader().history_hash();
            let (revision, history_hash) = (Some(head.revision.0), Some(head.hash.to_string()));
            Ok(json(StatusCode::OK, &ClusterStatus { history, revision, history_hash, ..status }))
        }
    }
}

/// This node knows the state of its own host also without a leader, which has the reports.
fn add_own_state(api: &Api, status: &mut ClusterStatus) {
    let report = api.options.report.borrow().clone();
    let host = LocalHost { name: &api.cluster().node_name, report: &report, reader: api.registry.reader() };
    if let Some(own) = status.members.iter_mut().find(|member| member.id == status.node) {
        own.host_state = Some(host.state(api.registry.raft()));
    }
}

/// An alarm for each host whose last `protect` was not confirmed.
fn expired_protections(api: &Api) -> Result<Vec<String>, ApiError> {
    let expired = expired_protection::by_host(&api.registry)?;
    let mut alarms: Vec<String> =
        expired.iter().take(EXPIRED_MAX).map(|(host, trial)| expired_trial_message(host, trial)).collect();
    if expired.len() > EXPIRED_MAX {
        let count = expired.len();
        alarms.push(format!(
            "the trial of protect has expired for {count} hosts; to see them all: appliance ctl status --all"
        ));
    }
    Ok(alarms)
}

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
        policy_revision: settled_policy(reader),
        feature_level: feature_level::of_cluster(reader)?,
        records: &cluster.records.members_local()?,
        absent: &cluster.records.absent_local()?.into_iter().map(|host| host.value).collect::<Vec<_>>(),
        has_cluster_access: reader.has_any(&Key::from(ResourceKey::prefix(Kind::ClusterAccess, None))),
        hosts: &hosts(api).await?,
        replace_after: cluster.replace_after,
        removed: cluster.removed,
        alarms: cluster.alarms.texts(),
        connections: &cluster.transport.connections(),
    };
    Ok(inputs.status())
}

/// The last change of an object that is older than [`REPORT_TIME_MS`], or 0.
fn settled_policy(reader: &Reader) -> u64 {
    let is_settled = |outline: Outline| {
        author::now_ms().abs_diff(outline.author.time) > REPORT_TIME_MS
            && outline.changes.iter().any(|change| stored::is_enforced(&change.key))
    };
    let mut revisions = (reader.compacted().0..=reader.revision().0).rev().take(REVISIONS_MAX);
    revisions
        .find(|revision| reader.outline(Revision(*revision)).ok().flatten().is_some_and(is_settled))
        .unwrap_or(0)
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

/// What the nodes have reported last, by member id. The leader knows it. Without an answer, this node returns what it has received
/// itself.
async fn hosts(api: &Api) -> Result<Hosts, ApiError> {
    let cluster = api.cluster();
    if feature_level::of_cluster(cluster.records.reader())? < REPLICAS {
        return stored_hosts(cluster);
    }
    if cluster.records.raft().status().is_leader() {
        return Ok(received_hosts(cluster));
    }
    for server in leader_servers(cluster)? {
        let answer = member_client::get(&server, cluster.client_tls(), path::HOSTS);
        if let Ok(Ok(hosts)) = timeout(LEADER_TIMEOUT, answer).await {
            return Ok(hosts);
        }
    }
    Ok(received_hosts(cluster))
}

/// What this node has received as the leader.
pub(crate) fn received_hosts(cluster: &ClusterHandle) -> Hosts {
    lost_nodes::mark(cluster);
    cluster.reports.hosts()
}

/// The reports in the store, in a cluster with older members.
fn stored_hosts(cluster: &ClusterHandle) -> Result<Hosts, ApiError> {
    let mut hosts = Hosts::new();
    for member in cluster.records.members_local()? {
        let key = Key::from(ResourceKey::global(Kind::NodeReport, &member.name).path());
        let Some(record) = cluster.records.reader().get(&key)? else { continue };
        if let Ok(NodeReport { status, .. }) = serde_json::from_slice(&record.value) {
            let NodeReportStatus { state, revision, .. } = status;
            hosts.insert(
                member.id,
                HostStatus {
                    state,
                    revision,
                    connected: false,
                    age_ms: 0,
                    alarms: Vec::new(),
                    host_state: None,
                },
            );
        }
    }
    Ok(hosts)
}
