//! Migrates the endpoints that an older release has protected, once all members are upgraded.
//!
//! The migration closes each inherited opening that cannot be in use on a host, and records the others in the endpoint. It decides once for
//! each host, from the network that the host describes at that time. A host that is off is migrated when it returns.
//!
//! The leader asks and writes, because a restricted host cannot change its own endpoint.

use std::collections::BTreeSet;
use std::time::Duration;

use appliance_analysis::inherited;
use appliance_cluster::members::cluster_handle::ClusterHandle;
use appliance_cluster::records::feature_level::{self, CLOSED_BY_DEFAULT};
use appliance_planner::source::Source;
use appliance_registry::error::ApiError;
use appliance_registry::parallel::off_runtime;
use appliance_registry::planner_source::StoreSource;
use appliance_registry::registry::Registry;
use appliance_resources::protection::{is_migrated, is_own_endpoint};
use appliance_resources::{AnyResource, Kind};

use appliance_agent::questions::Question;
use appliance_agent::questions::ask_nodes::AskNodes;
use appliance_agent::services::{ServicesQuestion, ServicesReply, TIME_LIMIT};

/// The pause between two rounds grows from the first value to the second. Rounds are repeated, because a host can be off, and a manifest
/// or a host that joins can bring another old endpoint.
const PAUSE_MIN: Duration = Duration::from_secs(1);
const PAUSE_MAX: Duration = Duration::from_secs(60);

/// A machine that has booted more recently may not have started its VPN, its guests or Kubernetes yet.
const UPTIME_MIN: Duration = Duration::from_secs(300);

/// Upper limit for the hosts in one question.
const HOSTS_MAX: usize = 32;

/// Runs until it is aborted, and does something only while this member is the leader.
pub(super) async fn run(cluster: &ClusterHandle, registry: &Registry) {
    let mut pause = PAUSE_MIN;
    let mut finished_at = None;
    loop {
        tokio::time::sleep(pause).await;
        registry.raft().until_leader().await;
        if !feature_level::of_cluster(registry.reader()).is_ok_and(|level| level >= CLOSED_BY_DEFAULT) {
            continue;
        }

        let revision = Some(registry.reader().revision());
        if revision != finished_at {
            match migrate_all(cluster, registry).await {
                Ok(Round::NothingToDo) => finished_at = revision,
                Ok(Round::Repeat) => {}
                Err(error) => tracing::warn!("cannot migrate the protected hosts, will try again: {error}"),
            }
        }
        pause = PAUSE_MAX.min(2 * pause);
    }
}

enum Round {
    NothingToDo,
    Repeat,
}

async fn migrate_all(cluster: &ClusterHandle, registry: &Registry) -> Result<Round, ApiError> {
    let hosts = off_runtime(|| hosts_with_old_endpoints(registry))?;
    if hosts.is_empty() {
        return Ok(Round::NothingToDo);
    }

    let members = cluster.records.members_local()?;
    let members = Vec::from_iter(members.iter().filter(|member| hosts.contains(&member.name)));

    for members in members.chunks(HOSTS_MAX) {
        let nodes = BTreeSet::from_iter(members.iter().map(|member| member.name.clone()));
        let request =
            ServicesQuestion { nodes: nodes.clone(), inventory: true, ssh: true, ..Default::default() };
        let question = AskNodes { question: Question::Services(request), nodes, time_limit: TIME_LIMIT };
        let mut replies = question.send::<ServicesReply>(cluster).await?;

        for member in members {
            // A local rule can depend on an opening too, and ends within a day.
            let is_settled =
                |reply: &ServicesReply| reply.uptime >= UPTIME_MIN && reply.local_rules.is_empty();
            let reply = replies.remove(&member.name).filter(is_settled);
            let Some(ServicesReply { inventory: Some(inventory), ssh_ports, .. }) = reply else { continue };
            let ssh_ports = BTreeSet::from_iter(ssh_ports);

            let stored = registry.policy().await?;
            let kept = off_runtime(|| inherited::in_use(&stored.policy, &member.name, &inventory.bounded()));

            // An open trial or a PolicyTest can refuse the write for one host, which must not hold back the others.
            if let Err(error) = registry.migrate_protection(member, &kept, &ssh_ports).await {
                tracing::warn!("cannot migrate the protection of {}, will try again: {error}", member.name);
            }
        }
    }
    Ok(Round::Repeat)
}

fn hosts_with_old_endpoints(registry: &Registry) -> Result<BTreeSet<String>, ApiError> {
    let mut hosts = BTreeSet::new();
    for object in StoreSource::new(registry)?.list(Kind::HostEndpoint, "")? {
        if let AnyResource::HostEndpoint(endpoint) = object
            && is_own_endpoint(&endpoint)
            && !is_migrated(&endpoint)
        {
            hosts.insert(endpoint.spec.node);
        }
    }
    Ok(hosts)
}
