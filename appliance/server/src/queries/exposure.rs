//! `POST /apis/appliance/v1/exposures`: which ports of some hosts are open, and what is blocked.
//!
//! It uses the policy of this member, so it also works without a quorum.

use std::collections::{BTreeMap, BTreeSet};
use std::net::IpAddr;

use appliance_agent::questions::Question;
use appliance_agent::questions::ask_nodes::AskNodes;
use appliance_agent::services::{Reply, Request, TIME_LIMIT};
use appliance_analysis::evaluator::Changes;
use appliance_analysis::exposure::{self, Detail, Exposure, ExposureStatus, HostExposure, OpenTrial};
use appliance_cluster::records::{MemberRecord, reported_addresses};
use appliance_registry::error::ApiError;
use appliance_registry::open_trial;
use appliance_registry::policy_cache::{changes, prepared};
use appliance_resources::{Kind, ReportedAddresses, Status};
use bytes::Bytes;
use serde::Deserialize;
use serde_json::{Value, json};

use crate::api::{Answer, Api};
use crate::call::Call;
use crate::queries::{self, trace};
use crate::request::{Scope, Verb};

/// Upper limit for the blocks in a response.
const BLOCKS_MAX: usize = 10_000;

#[derive(Default, Deserialize)]
#[serde(default, deny_unknown_fields, rename_all = "camelCase")]
struct ExposureSpec {
    /// The names of members. Without any, this one.
    hosts: BTreeSet<String>,
    /// All members. The response has rules only if it is about one host.
    all: bool,
    /// Whether the hosts look for their SSH ports.
    ssh: bool,
    /// Objects that count as stored.
    objects: Vec<Value>,
}

pub(crate) async fn exposure(api: &Api, call: &Call<'_>, body: &Bytes) -> Answer {
    let spec: ExposureSpec = queries::read_spec(call, "Exposure", body)?;
    if spec.ssh {
        // The hosts connect to their own ports for this.
        call.authorise(Verb::Create, &Scope { kind: Kind::HostEndpoint, namespace: None, name: None })?;
    }
    let (registry, members) = (&api.registry, members(api, &spec.hosts, spec.all)?);
    let trial = open_trial::read(registry.reader())?
        .map(|trial| (registry.trial_clock().time_left(&trial), trial.value.name))
        .filter(|(left, _)| !left.is_zero())
        .map(|(left, name)| OpenTrial { name, seconds_left: left.as_secs() + 1 });
    let mut changes = if trial.is_some() { trace::state::trial_changes(registry)? } else { Changes::new() };
    changes.extend(changes::of_request(&spec.objects, &[])?);
    registry.check_preview(&changes).await?;
    let (stored, mut replies) = tokio::join!(registry.policy(), ask(api, &members, spec.ssh));
    let (stored, now) = (stored?, prepared::now(registry.reader()));
    let hosts = members.iter().map(|member| host(api, member, replies.remove(&member.name)));
    let mut hosts: Vec<HostExposure> = hosts.collect::<Result<_, _>>()?;
    let status = queries::calculate(move |may_continue| {
        let changed = (!changes.is_empty()).then(|| stored.tracer.with_changes(changes));
        let tracer = changed.as_ref().unwrap_or(&stored.tracer);
        let detail = if hosts.len() == 1 && !spec.all { Detail::WithRules } else { Detail::WithoutRules };
        for host in hosts.iter_mut().take_while(|_| may_continue()) {
            host.exposure =
                Exposure::new(tracer, &host.name, std::mem::take(&mut host.exposure.services), detail);
        }
        let mut blocks = exposure::blocks(tracer, now);
        let more_blocks = blocks.drain(BLOCKS_MAX.min(blocks.len())..).count();
        ExposureStatus { revision: stored.revision.0, hosts, blocks, more_blocks, trial }
    });
    queries::created("Exposure", &json!({}), &status.await?)
}

/// The named members, or all. Without either, this one.
pub(crate) fn members(api: &Api, hosts: &BTreeSet<String>, all: bool) -> Result<Vec<MemberRecord>, ApiError> {
    let mut members = api.cluster().records.members_local()?;
    if let Some(unknown) = hosts.iter().find(|name| members.iter().all(|member| member.name != **name)) {
        let message = format!("no member has the name {unknown}; `appliance ctl status --all` lists them");
        return Err(Status::bad_request(message).into());
    }
    let is_own = |name: &String| hosts.is_empty() && *name == api.cluster().node_name;
    members.retain(|member| all || hosts.contains(&member.name) || is_own(&member.name));
    members.sort_unstable_by(|one, other| one.name.cmp(&other.name));
    Ok(members)
}

/// The answers by node. A restricted host can ask only itself.
pub(crate) async fn ask(api: &Api, members: &[MemberRecord], ssh: bool) -> BTreeMap<String, Reply> {
    let cluster = api.cluster();
    let mut nodes: BTreeSet<String> = members.iter().map(|member| member.name.clone()).collect();
    let own = nodes.take(&cluster.node_name);
    let own = async {
        let (name, report) = (own?, api.options.report.borrow().clone());
        Some((name, Reply::new(report, ssh).await?))
    };
    let others = async {
        if nodes.is_empty() || cluster.restricted {
            return BTreeMap::new();
        }
        let question = Question::Services(Request { nodes: nodes.clone(), ssh });
        AskNodes { question, nodes, time_limit: TIME_LIMIT }.send(cluster).await.unwrap_or_default()
    };
    let (own, mut replies) = tokio::join!(own, others);
    replies.extend(own);
    replies
}

/// What a host and its records say. The policy is still missing.
fn host(api: &Api, member: &MemberRecord, reply: Option<Reply>) -> Result<HostExposure, ApiError> {
    let record = api.registry.reader().get(&reported_addresses::key(&member.name))?;
    let own =
        record.map(|record| (member.name.clone(), reported_addresses::decode(&record.key, &record.value)));
    let own = ReportedAddresses::from_iter(own).of_interface(&member.name, "*");
    let is_own =
        |address: &IpAddr| own.contains(address) || member.socket_addresses().any(|own| own.ip() == *address);
    let (answered, Reply { services, problems, open_interfaces, ssh_ports }) =
        (reply.is_some(), reply.unwrap_or_default());
    Ok(HostExposure {
        name: member.name.clone(),
        exposure: Exposure { services, ..Exposure::default() },
        answered,
        problems,
        open_interfaces,
        ssh_ports,
        nat_addresses: member.seen.iter().copied().filter(|address| !is_own(address)).collect(),
    })
}
