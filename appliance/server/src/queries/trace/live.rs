//! A Trace with `live: true`: the hosts trace real packets, and this member adds the author of each rule.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use appliance_agent::questions::trace_session;
use appliance_analysis::diagnosis::{Diagnosis, Inquiry};
use appliance_analysis::tracer::{LiveTraceScope, Question, Remark};
use appliance_cluster::access::role::Role;
use appliance_protocol::queries::trace::{Host, LiveTraceStatus, TraceRequest};
use appliance_registry::error::ApiError;
use appliance_registry::parallel;
use appliance_registry::policy_cache::prepared::CachedPolicy;
use appliance_resources::packet::live_trace::{DURATION_MAX, FLOWS_MAX, Flow, Step};
use appliance_resources::packet::origin::Origin;
use appliance_resources::rule::verdict::Verdict;
use appliance_resources::{Status, parse_duration};
use serde_json::json;

use super::authors::Authors;
use super::{names, prepare, ways};
use crate::api::Api;
use crate::call::Call;
use crate::{host_facts, queries};

/// The shortest trace, because the timed sets in the kernel are filled for whole seconds.
const DURATION_MIN: Duration = Duration::from_secs(1);

/// The fields of the spec that apply to real packets.
const FIELDS: [&str; 6] = ["from", "to", "via", "dnat", "live", "for"];

/// Runs the trace, and returns its status.
pub(super) async fn trace(
    api: &Api,
    call: &Call<'_>,
    spec: &TraceRequest,
    mut question: Question,
) -> Result<LiveTraceStatus, ApiError> {
    let user = call.caller.name();
    if call.caller.role() != Some(&Role::Admin) {
        let message = format!("User {user:?} cannot trace real packets: this needs the role admin");
        return Err(Status::forbidden_path(message).into());
    }
    let duration = check(spec)?;
    let stored = policy(api, None).await?;
    names::resolve(api, &stored.policy, &mut question).await?;
    let places = stored.policy.places(&question);
    drop(stored);

    let LiveTraceScope { nodes, pairs } = places.map_err(Status::from)?;
    if pairs.len() > FLOWS_MAX {
        let message = format!(
            "the ends have {} pairs of addresses, the limit is {FLOWS_MAX}; write addresses",
            pairs.len()
        );
        return Err(Status::bad_field("spec.to", message).into());
    }

    let (protocol, icmp_type) = (question.message.protocol, question.message.icmp.map(|icmp| icmp.r#type));
    let flows = pairs
        .into_iter()
        .map(|(source, destination)| Flow { source, destination, protocol, icmp_type })
        .collect();
    tracing::info!("{user:?} traces the packets from {:?} to {:?} on {nodes:?}", spec.from, spec.to);
    let mut hosts = trace_session::run(api.cluster(), nodes, flows, duration).await;
    add_changes(api, &mut hosts).await?;

    let verdict = trace_session::verdict(&hosts);
    let remarks =
        if verdict == Some(Verdict::Allow) { of_sockets(api, &question).await? } else { Vec::new() };
    Ok(LiveTraceStatus { verdict, hosts, remarks })
}

/// Returns remarks on whether a program accepts the packet. The kernel's trace cannot tell, because it ends at the last table.
async fn of_sockets(api: &Api, question: &Question) -> Result<Vec<Remark>, ApiError> {
    let stored = policy(api, None).await?;
    let ways = ways(&stored, question).await?;
    let facts = host_facts::ask(api, Inquiry { clients: BTreeSet::new(), ..Inquiry::of_ways(&ways) }).await;

    queries::calculate(move |_| Diagnosis { policy: &stored.policy, facts: &facts }.of_sockets(&ways)).await
}

/// Checks the fields, and returns the duration.
fn check(spec: &TraceRequest) -> Result<Option<Duration>, ApiError> {
    if !spec.live {
        return Err(Status::bad_field("spec.for", "only a live trace has a duration").into());
    }
    let given = json!(spec);
    let mut fields = given.as_object().into_iter().flatten();
    // A switch that is false counts as not given.
    let unsupported = fields.find(|(field, value)| !FIELDS.contains(&field.as_str()) && **value != false);
    if let Some((field, _)) = unsupported {
        return Err(Status::bad_field(&format!("spec.{field}"), "not possible in a live trace").into());
    }
    let Some(text) = &spec.duration else { return Ok(None) };
    let duration = parse_duration(text).filter(|duration| (DURATION_MIN..=DURATION_MAX).contains(duration));
    duration.map(Some).ok_or_else(|| Status::bad_field("spec.for", "write a duration from 1s to 10m").into())
}

/// The stored policy at a revision, or the current one for `None`.
async fn policy(api: &Api, revision: Option<u64>) -> Result<Arc<CachedPolicy>, ApiError> {
    prepare(api, &TraceRequest { revision, ..TraceRequest::default() }, Vec::new()).await
}

/// Adds the last change to each rule that matched. The number of a rule belongs to the revision that its host enforced.
async fn add_changes(api: &Api, hosts: &mut [Host]) -> Result<(), ApiError> {
    let mut by_revision: BTreeMap<u64, Vec<(Origin, &mut Step)>> = BTreeMap::new();
    for packet in hosts.iter_mut().flat_map(|host| &mut host.recording.packets) {
        for step in &mut packet.steps {
            if let Some(origin) = step.origin() {
                by_revision.entry(packet.revision).or_default().push((origin, step));
            }
        }
    }
    for (revision, rules) in by_revision {
        // If this member lacks the revision, return the packets without authors.
        let Ok(prepared) = policy(api, Some(revision)).await else { continue };
        let (origins, steps): (Vec<Origin>, Vec<&mut Step>) = rules.into_iter().unzip();
        let history = api.registry.history().clone();
        let found = parallel::calculate(move |may_continue| {
            let mut authors = Authors::new(&history, &prepared, may_continue);
            origins.iter().map(|origin| authors.of(origin)).collect::<Result<Vec<_>, _>>()
        });
        let found = found.await??;
        for (step, change) in steps.into_iter().zip(found) {
            step.change = change;
        }
    }
    Ok(())
}
