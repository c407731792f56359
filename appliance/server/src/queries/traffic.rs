//! `POST /apis/appliance/v1/traffics` lists the flows that hosts have recorded, and `suggestions` proposes rules for them. A *flow* is the
//! record of all connections from one client to one port. Both queries also work without a quorum.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use appliance_agent::questions::Question;
use appliance_agent::questions::ask_nodes::{AskNodes, QUESTION_BYTES_MAX};
use appliance_agent::services::{ServicesQuestion, ServicesReply};
use appliance_agent::traffic::{
    PendingChange, SECONDS_KEPT, TIME_LIMIT, TrafficQuestion, TrafficReply, TrafficSubject,
};
use appliance_analysis::diagnosis::{Diagnosis, Inquiry, OpenedPorts};
use appliance_analysis::tracer::PreparedPolicy;
use appliance_analysis::traffic::{
    Adviser, Flow, Listening, Names, Observation, PeerGroups, Places, flow_way,
};
use appliance_protocol::queries::QueryKind;
use appliance_protocol::queries::traffic::{Suggestion, SuggestionRequest, TrafficRequest, TrafficStatus};
use appliance_registry::error::ApiError;
use appliance_resources::compact::CollectMap;
use appliance_resources::expiry::Time;
use appliance_resources::protection::Outgoing;
use appliance_resources::rule_text::selector_text;
use appliance_resources::{AnyResource, Kind, Message, Selector, Status};
use bytes::Bytes;
use time::OffsetDateTime;

use crate::api::{Answer, Api};
use crate::call::Call;
use crate::queries::{self, flow_views};
use crate::{host_facts, host_services};

/// Upper limit for the flows in a response.
const FLOWS_MAX: usize = 2_000;

/// Upper limit for the flows whose hosts are asked what else, besides the rules, stops them.
const DIAGNOSED_MAX: usize = 16;

/// Upper limit for the flows that a change denies.
const STOPPED_MAX: usize = 200;

/// With many hosts, each sends its share of this number, or at least [`FLOWS_OF_HOST_MIN`].
const FLOWS_OF_ALL_MAX: usize = 5_000;
const FLOWS_OF_HOST_MIN: usize = 20;

/// Upper limit for the further hosts that a suggestion asks for their listeners.
const PEERS_MAX: usize = 64;

/// Traffic needs the role operator. Root on a restricted host is only a viewer, but is admitted because that host has only its own records.
pub(crate) fn authorise(api: &Api, call: &Call<'_>) -> Result<(), ApiError> {
    if api.cluster().restricted && call.caller.is_at_socket() {
        return Ok(());
    }
    queries::authorise_operator(call, "see the traffic")
}

pub(crate) async fn flows(api: &Api, call: &Call<'_>, body: &Bytes) -> Answer {
    let TrafficRequest { mut hosts, mut filter, flags } = queries::read_request(call, body)?;
    let members = members(api)?;
    if let Some(unknown) = hosts.difference(&members).next() {
        let message = Message::from(format!("no member has the name {unknown}; "))
            .mention("status --all")
            .then(" lists them");
        return Err(Status::bad_request(message).into());
    }
    if hosts.is_empty() {
        hosts = members;
        hosts.retain(|name| !api.cluster().restricted || *name == api.cluster().node_name);
    }
    let limit = if filter.limit == 0 { FLOWS_MAX } else { filter.limit.min(FLOWS_MAX) };
    filter.limit = share(&hosts, limit);
    filter.seconds = if filter.seconds == 0 { SECONDS_KEPT } else { filter.seconds };

    let port = filter.port.map(|port| OpenedPorts::of_question(&hosts, filter.protocol, port));
    let status = collect(api, hosts, TrafficSubject::Flows(filter), limit).await?;
    let mut status = if flags.advice {
        Box::pin(with_obstacles(api, status, port.unwrap_or_default())).await?
    } else {
        status
    };
    if flags.view {
        status.traffic.flows = Box::pin(flow_views::add(api, call, status.traffic.flows)).await?;
    }
    queries::created(TrafficRequest::KIND, &status)
}

/// Says for the first flows with advice whether that advice is enough, and for the `asked` port whether its program refuses clients.
async fn with_obstacles(
    api: &Api,
    mut status: TrafficStatus,
    asked: OpenedPorts,
) -> Result<TrafficStatus, ApiError> {
    let stored = api.registry.policy().await?;
    let is_advised = |flow: &Flow| flow.description.advice.is_some();

    let advised = Vec::from_iter(
        status.traffic.flows.iter().filter(|flow| is_advised(flow)).take(DIAGNOSED_MAX).cloned(),
    );
    let policy = Arc::clone(&stored.policy);
    let ways =
        queries::calculate(move |_| Vec::from_iter(advised.iter().map(|flow| flow_way(&policy, flow))))
            .await?;

    let (of_flows, of_port) =
        tokio::join!(host_facts::ask(api, Inquiry::of_ways(&ways)), host_facts::ask(api, asked.inquiry()));
    status.remarks = asked.warnings(&of_port).into_iter().map(|warning| warning.message).collect();

    let diagnosed = queries::calculate(move |_| {
        let diagnosis = Diagnosis { policy: &stored.policy, facts: &of_flows };
        for (flow, way) in status.traffic.flows.iter_mut().filter(|flow| is_advised(flow)).zip(&ways) {
            flow.description.obstacle = diagnosis.beside_rules(way);
        }
        status
    });
    diagnosed.await
}

/// The flows of the last hour that a change denies at these hosts.
pub(super) async fn stopped(
    api: &Api,
    hosts: BTreeSet<String>,
    change: PendingChange,
    revision: u64,
) -> Result<TrafficStatus, ApiError> {
    let subject = TrafficSubject::Stopped { change, revision, limit: share(&hosts, STOPPED_MAX) };
    collect(api, hosts, subject, STOPPED_MAX).await
}

/// The stopped flows as a response has them: with the commands that admit them `after` the change, and for a viewer only their number.
pub(super) async fn for_response(
    api: &Api,
    call: &Call<'_>,
    mut status: TrafficStatus,
    after: Arc<PreparedPolicy>,
) -> Result<TrafficStatus, ApiError> {
    if authorise(api, call).is_err() {
        // With a limit of 0, the priority of the flows does not matter.
        let (limit, no_priority) = (0, |_: &Flow| false);
        status.traffic.keep_first(limit, &no_priority);
    }

    let advised = queries::calculate(move |may_continue| {
        let adviser = Adviser::new(&after, may_continue);
        status.traffic.flows.iter_mut().for_each(|flow| adviser.add_to(flow));
        status
    });
    advised.await
}

/// The number of flows that each host sends.
fn share(hosts: &BTreeSet<String>, limit: usize) -> usize {
    (FLOWS_OF_ALL_MAX / hosts.len().max(1)).max(FLOWS_OF_HOST_MIN).min(limit)
}

/// Asks the hosts for flows, keeps the `limit` most important ones, and adds names to their addresses.
async fn collect(
    api: &Api,
    hosts: BTreeSet<String>,
    subject: TrafficSubject,
    limit: usize,
) -> Result<TrafficStatus, ApiError> {
    let is_about_stored = matches!(subject, TrafficSubject::Flows(_));
    let (stored, replies) = tokio::join!(api.registry.policy(), ask(api, hosts, subject));
    let (stored, reader, now) = (stored?, api.registry.reader().clone(), OffsetDateTime::now_utc());
    let status = queries::calculate(move |may_continue| {
        let (mut status, names) = (TrafficStatus::default(), Names::new(&stored.policy));
        let mut sent = BTreeMap::new();
        for (host, reply) in replies {
            let TrafficReply::Flows(mut traffic) = reply else {
                status.unknown.insert(host, problem(reply));
                continue;
            };
            traffic.flows.iter_mut().for_each(|flow| flow.host.clone_from(&host));
            if traffic.more_flows > 0 || traffic.omitted > 0 {
                status.incomplete.insert(host.clone());
            }
            sent.insert(host, traffic.flows.len());
            status.traffic.add(traffic);
            status.hosts += 1;
        }

        status.traffic.finish(limit, &|flow| names.is_between_hosts(flow));

        // The flows of a host are also incomplete if the limit has removed some of those that it has sent.
        sent.retain(|host, count| {
            status.traffic.flows.iter().filter(|flow| flow.host == *host).count() < *count
        });
        status.incomplete.extend(sent.into_keys());

        let stored = stored.with_bans(&reader, status.traffic.flows.iter().map(|flow| flow.key.source))?;
        let names = Names::new(&stored.policy);
        let adviser = Adviser::new(&stored.policy, may_continue);
        for flow in &mut status.traffic.flows {
            names.describe(flow, Time::from(now));
            if is_about_stored {
                adviser.add_to(flow);
            }
        }
        Ok::<_, ApiError>(status)
    });
    status.await?
}

pub(crate) async fn suggestion(api: &Api, call: &Call<'_>, body: &Bytes) -> Answer {
    let spec: SuggestionRequest = queries::read_request(call, body)?;
    let selector: Selector =
        spec.selector.parse().map_err(|error| Status::bad_field("spec.selector", format!("{error}")))?;
    let stored = api.registry.policy().await?;

    // Find the hosts that the selector matches, and the directions for which they need rules.
    let mut hosts = BTreeSet::new();
    let mut with_incoming = BTreeSet::new();
    let mut outgoing = spec.outgoing;
    for object in
        stored.policy.of_kind(Kind::HostEndpoint).filter(|object| selector.matches(&object.meta().labels))
    {
        let AnyResource::HostEndpoint(endpoint) = object else { continue };
        let setting = Outgoing::of(&endpoint.metadata.labels);
        outgoing |= !endpoint.is_protected() || setting != Outgoing::Open;
        hosts.insert(endpoint.spec.node.clone());

        // A host that observes only its outgoing connections has its incoming rules already. Its records can be older than those.
        if setting != Outgoing::Observed || endpoint.is_observed() {
            with_incoming.insert(endpoint.spec.node.clone());
        }
    }
    if hosts.is_empty() {
        let problem = format!("no protected or observed host matches {}", selector_text(&spec.selector));
        let message = Message::from(problem).then("; to watch a host first: ").ctl("protect HOST --observe");
        return Err(Status::bad_request(message).into());
    }

    let listening = listening(api, PeerGroups::new(&stored.policy).with_peers(&hosts, PEERS_MAX));
    let (listening, replies) =
        tokio::join!(listening, ask(api, hosts, TrafficSubject::Observation(spec.seconds)));

    let mut observations = BTreeMap::new();
    let mut unknown = BTreeMap::new();
    for (host, reply) in replies {
        let TrafficReply::Observation(observation) = reply else {
            unknown.insert(host, problem(reply));
            continue;
        };
        observations.insert(host, observation);
    }

    let reader = api.registry.reader().clone();
    let suggestion = queries::calculate(move |_| {
        let groups = PeerGroups::new(&stored.policy);
        for (host, observation) in &mut observations {
            groups.complete(host, observation, &listening);
            if !with_incoming.contains(host) {
                observation.flows.retain(|flow| flow.is_outgoing);
                observation.expected.retain(|flow| flow.is_outgoing);
            }
        }

        let stored = stored.with_bans(&reader, observations.values().flat_map(Observation::clients))?;
        let places = Places::new(&stored.policy);
        let suggestion = Suggestion::new(&Names::new(&stored.policy), &observations, outgoing, &places);
        Ok::<_, ApiError>(Suggestion { unknown, ..suggestion })
    });
    queries::created(SuggestionRequest::KIND, &suggestion.await??)
}

/// The ports on which programs listen on `nodes`. A host that does not respond is left out.
async fn listening(api: &Api, nodes: BTreeSet<String>) -> Listening {
    let replies = host_services::ask(api, ServicesQuestion { nodes, ..Default::default() }).await;
    let ports = |reply: ServicesReply| {
        reply.services.iter().map(|service| (service.protocol, service.port)).collect()
    };

    replies.into_iter().map(|(host, reply)| (host, ports(reply))).collect_map()
}

/// The names of all members.
pub(crate) fn members(api: &Api) -> Result<BTreeSet<String>, ApiError> {
    Ok(api.cluster().records.members_local()?.into_iter().map(|member| member.name).collect())
}

/// A reply for each node. A restricted host can ask only itself.
pub(super) async fn ask(
    api: &Api,
    mut nodes: BTreeSet<String>,
    subject: TrafficSubject,
) -> BTreeMap<String, TrafficReply> {
    let cluster = api.cluster();
    let own = nodes.take(&cluster.node_name);
    let question = Question::Traffic(TrafficQuestion { nodes: nodes.clone(), subject });
    let not_asked = if cluster.restricted {
        Some("was not asked, because this host is restricted")
    } else if question.encode().len() > QUESTION_BYTES_MAX {
        Some("was not asked, because the question is too large")
    } else {
        None
    };

    // A question can be large, so it is copied only if it is sent.
    let sent = (!nodes.is_empty() && not_asked.is_none()).then(|| question.clone());
    let own = async {
        let Question::Traffic(TrafficQuestion { subject, .. }) = question else { return None };
        Some((own?, api.options.traffic.answer(subject).await))
    };
    let others = async {
        let request = AskNodes { question: sent?, nodes: nodes.clone(), time_limit: TIME_LIMIT };
        request.send(cluster).await.ok()
    };
    let (own, replies) = tokio::join!(own, others);
    let mut replies = replies.unwrap_or_default();

    let reason = not_asked.unwrap_or("does not answer");
    for node in nodes {
        replies.entry(node).or_insert_with(|| TrafficReply::Problem(reason.to_owned()));
    }
    replies.extend(own);
    replies
}

/// Why a node has not given the expected reply.
pub(super) fn problem(reply: TrafficReply) -> String {
    if let TrafficReply::Problem(reason) = reply {
        reason
    } else {
        "has answered another question".to_owned()
    }
}
