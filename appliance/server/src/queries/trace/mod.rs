//! `POST /apis/appliance/v1/traces`: whether a client can connect to a server, and which rule decides.
//!
//! ```json
//! {"kind": "Trace", "apiVersion": "appliance/v1", "spec": {"from": "10.0.0.5", "to": "host1:443/tcp"}}
//! ```
//!
//! [`state`] finds the policy that the question is about, `appliance_analysis::tracer` answers, `appliance_analysis::diagnosis`
//! adds what else stops the connection, and [`authors`] finds the author of each rule.
//! With [`live`], the hosts trace real packets instead.

pub(crate) mod authors;
mod host_states;
mod lagging;
pub(crate) mod live;
mod local_rules;
mod names;
mod outlines;
pub(super) mod state;

use std::collections::BTreeSet;
use std::net::IpAddr;
use std::sync::Arc;
use std::time::Duration;

use appliance_agent::services;
use appliance_analysis::diagnosis::{Diagnosis, Facts, Inquiry};
use appliance_analysis::tracer::{NoteKind, PacketAt, Peer, Question, QuestionError};
use appliance_analysis::traffic::{Adviser, Names};
use appliance_protocol::queries::QueryKind;
use appliance_protocol::queries::trace::{TraceRequest, TraceStatus};
use appliance_registry::error::ApiError;
use appliance_registry::history::History;
use appliance_registry::options::Freshness;
use appliance_registry::parallel::MayContinue;
use appliance_registry::policy_cache;
use appliance_registry::policy_cache::prepared::CachedPolicy;
use appliance_resources::host::state::GapKind;
use appliance_resources::{AnyResource, Message, Rule, Status};
use appliance_storage::Revision;
use bytes::Bytes;
use serde_json::json;
use tokio::time::timeout;

use self::authors::Authors;
use self::host_states::HostStates;
use self::local_rules::LocalRules;
use crate::api::{Answer, Api};
use crate::call::Call;
use crate::{host_facts, queries};

/// How long a trace waits for the leader.
const LEADER_TIMEOUT: Duration = Duration::from_secs(2);

/// What the hosts on the way say about their current state. A trace of an earlier revision, or with objects of its own, has none.
struct Present {
    ways: Vec<Vec<PacketAt>>,
    facts: Facts,
    /// Whether they were asked for their sockets and bans. Otherwise the facts are only those of their last reports.
    is_inquired: bool,
}

impl Present {
    /// Collects the facts from the hosts' last reports. With `is_inquired`, it also asks the hosts and waits for them.
    async fn gather(
        api: &Api,
        call: &Call<'_>,
        ways: Vec<Vec<PacketAt>>,
        reported: HostStates,
        is_inquired: bool,
    ) -> Present {
        let mut facts = Facts::new();
        if is_inquired {
            let wants_drops = queries::traffic::authorise(api, call).is_ok();
            facts = host_facts::ask(api, Inquiry { wants_drops, ..Inquiry::of_ways(&ways) }).await;
        }
        for (host, mut state) in reported {
            state.gaps.retain(|gap| gap.kind == GapKind::MissingModule);

            let facts = facts.entry(host).or_default();
            facts.drop_problems = state.drop_problems;
            facts.missing_modules = state.gaps;
        }
        Present { ways, facts, is_inquired }
    }
}

pub(crate) async fn trace(api: &Api, call: &Call<'_>, body: &Bytes) -> Answer {
    let spec: TraceRequest = queries::read_request(call, body)?;
    let mut question = question(&spec).map_err(Status::from)?;
    if spec.live || spec.duration.is_some() {
        return queries::created_with_spec(
            TraceRequest::KIND,
            json!(spec),
            &live::trace(api, call, &spec, question).await?,
        );
    }

    // Prepare the policy with the bans of the client. If the client is a DNS name, do that again once its addresses are known.
    let may_be_old = spec.is_current() && !catch_up(api).await;
    let mut prepared = prepare(api, &spec, clients(&question)).await?;
    let mut notes = names::resolve(api, &prepared.policy, &mut question).await?;
    if matches!(question.from, Peer::Domain { .. }) {
        prepared = prepare(api, &spec, clients(&question)).await?;
    }

    let own_ports =
        services::cluster_ports(&api.options.report.borrow(), &api.cluster().always_open.borrow());
    if let Some(ports) = own_ports.filter(|_| spec.is_current()) {
        prepared = prepared.with_cluster_ports(&api.options.node_name, &ports);
    }
    if spec.is_current() {
        prepared = outlines::fill(api, prepared, &question).await?;
    }

    // Find the hosts on the packet's way. For a trace of the current state, add their local rules and what they report.
    let ways = ways(&prepared, &question).await?;
    let hosts = BTreeSet::from_iter(ways.iter().flatten().map(|at| at.host.clone()));
    let mut local = LocalRules::default();
    let mut present = None;
    if spec.is_current() {
        let asked_hosts = if may_be_old { BTreeSet::new() } else { hosts.clone() };
        let reported = host_states::of(api, &asked_hosts).await?;
        local = LocalRules::find(api, &reported).await?;
        if spec.objects.is_empty() {
            present = Some(Box::pin(Present::gather(api, call, ways, reported, spec.flags.lagging)).await);
        }
    }
    let local_objects = local.by_host.values().flat_map(|objects| objects.values().flatten());
    if prepared.policy.has_domains() || local_objects.flat_map(AnyResource::rules).any(Rule::has_domains) {
        notes.extend(names::add_known(api, &prepared.policy, &mut question).await);
    }

    // Evaluate the trace, and then add the notes on what the result may lack.
    let history = api.registry.history().clone();
    let mut status = queries::calculate(move |may_continue| {
        let status = answer(&history, &prepared, local, present.as_ref(), &question, may_continue);
        policy_cache::cache::release(prepared);
        status
    })
    .await??;

    if spec.is_current() && spec.flags.lagging {
        status.lagging = lagging::among(api, &hosts, spec.rules).await;
    }
    status.answer.add_notes(notes);
    if may_be_old {
        let note = Message::from(format!("{} cannot reach a leader, so its ", api.options.node_name));
        status.answer.note(NoteKind::Other, note.then("rules may be old"));
    }
    if let Some((kind, note)) = trial_note(api, &spec, Revision(status.revision)).await? {
        status.answer.note(kind, note);
    }
    if !spec.rules {
        status.answer.remarks.retain(|remark| remark.kind.is_obstacle());
    }
    queries::created_with_spec(
        TraceRequest::KIND,
        json!(TraceRequest { objects: Vec::new(), ..spec }),
        &status,
    )
}

/// The packets at both ends, at the routers between them, and at the target of a port forward.
async fn ways(prepared: &Arc<CachedPolicy>, question: &Question) -> Result<Vec<Vec<PacketAt>>, ApiError> {
    let prepared = Arc::clone(prepared);
    let question = question.clone();

    queries::calculate(move |_| prepared.policy.ways(&question)).await
}

/// Says whether the answer includes the trial that is open at its revision.
async fn trial_note(
    api: &Api,
    spec: &TraceRequest,
    revision: Revision,
) -> Result<Option<(NoteKind, String)>, ApiError> {
    if !spec.is_current() {
        let Some(trial) = state::trial_at(api.registry.history(), revision).await else { return Ok(None) };
        let note = format!("trial {trial} was open at this revision; its changes are not included");
        return Ok(Some((NoteKind::Other, note)));
    }

    let Some(trial) = api.registry.open_trial_name()? else { return Ok(None) };
    if spec.trial {
        return Ok(Some((NoteKind::Other, format!("this includes the changes of trial {trial}"))));
    }
    let note = format!("this is the stored policy, but the hosts enforce trial {trial}; ask with --trial");
    Ok(Some((NoteKind::TrialLeftOut, note)))
}

/// Waits for the newest revision. Without a leader it returns false instead of an error, because operators need a trace especially when the
/// network fails.
pub(super) async fn catch_up(api: &Api) -> bool {
    matches!(timeout(LEADER_TIMEOUT, api.registry.wait_until_fresh(Freshness::Latest)).await, Ok(Ok(())))
}

fn question(spec: &TraceRequest) -> Result<Question, QuestionError> {
    let (interface, out_interface) = (spec.interface.clone(), spec.out_interface.clone());
    let question = Question::new(&spec.from, &spec.to)?;
    Ok(Question {
        interface,
        out_interface,
        via: spec.via.clone(),
        translated_to: spec.dnat,
        each_rule: spec.rules,
        ..question
    })
}

/// The addresses of the client that can have a ban.
fn clients(question: &Question) -> Vec<IpAddr> {
    match &question.from {
        Peer::Address(address) => vec![*address],
        Peer::Domain { addresses, .. } => addresses.clone(),
        Peer::Name(_) | Peer::Node(_) | Peer::Endpoint(_) => Vec::new(),
    }
}

/// The policy for an answer, with the bans of these clients.
async fn prepare(
    api: &Api,
    spec: &TraceRequest,
    clients: Vec<IpAddr>,
) -> Result<Arc<CachedPolicy>, ApiError> {
    let registry = &api.registry;
    let mut changes = if spec.trial { state::trial_changes(registry)? } else { Default::default() };
    changes.extend(policy_cache::changes::of_request(&spec.objects, &[])?);
    let stored = match state::revision(registry.history(), spec.revision, spec.time)? {
        None => state::with_bans(registry, clients).await?,
        Some(revision) => Arc::new(state::at(registry, revision, clients.first().copied()).await?),
    };
    if changes.is_empty() {
        return Ok(stored);
    }
    registry.check_preview(&changes).await?;
    queries::calculate(move |_| Arc::new(stored.with_changes(changes))).await
}

/// Evaluates the trace, and adds remarks, advice and authors. `present` is `None` for a trace of an earlier revision or of unstored
/// objects.
fn answer(
    history: &History,
    prepared: &CachedPolicy,
    local: LocalRules,
    present: Option<&Present>,
    question: &Question,
    may_continue: MayContinue<'_>,
) -> Result<TraceStatus, ApiError> {
    let with_local =
        (!local.by_host.is_empty()).then(|| prepared.policy.with_local_rules(local.by_host.clone()));
    let policy = with_local.as_ref().unwrap_or(&prepared.policy);

    let mut answer = policy.answer(question).map_err(Status::from)?;
    if let Some(Present { ways, facts, is_inquired }) = present {
        let diagnosis = Diagnosis { policy, facts };
        diagnosis.add_reported(ways, &mut answer);
        if *is_inquired {
            diagnosis.add_inquired(question, ways, &mut answer);
        }
    }
    answer.add_notes(local.notes);
    if question.each_rule {
        let names = Names::new(&prepared.policy);
        answer.halves.iter_mut().for_each(|half| names.explain(half));

        let adviser = Adviser::new(&prepared.policy, may_continue).with_local_rules(local.by_host);
        adviser.add_to_trace(question, &mut answer);
    }
    Authors::new(history, prepared, may_continue).add_to(&mut answer)?;
    if history.is_compacted(prepared.revision) {
        let note = "only the policy of this revision is kept; nodes, addresses and workloads are newer";
        answer.note(NoteKind::Other, note);
    }
    Ok(TraceStatus { revision: prepared.revision.0, answer, lagging: Vec::new() })
}

#[cfg(test)]
mod tests {
    use appliance_cluster::access::role::Role;
    use serde_json::{Value, json};

    use crate::harness::{Harness, endpoint, policy};

    const PATH: &str = "/apis/appliance/v1/traces";

    async fn ask(api: &Harness, spec: Value) -> Value {
        let reply =
            api.post(PATH, json!({"kind": "Trace", "apiVersion": "appliance/v1", "spec": spec})).await;
        assert_eq!(reply.code, 201, "{}", reply.summary());
        reply.value()["status"].clone()
    }

    #[tokio::test]
    async fn answer_follows_each_write() {
        let api = Harness::start().await;
        let question = json!({"from": "192.0.2.1", "to": "10.0.0.1:443/tcp"});
        assert_eq!(ask(&api, question.clone()).await["verdict"], "Allow");
        let mut closed = endpoint("a");
        closed["apiVersion"] = "projectcalico.org/v3".into();
        closed["kind"] = "HostEndpoint".into();
        closed["spec"]["expectedIPs"] = json!(["10.0.0.1"]);
        let before = api.registry.reader().revision().0;
        let with_object = json!({"from": "192.0.2.1", "to": "10.0.0.1:443/tcp", "objects": [closed]});
        assert_eq!(ask(&api, with_object).await["verdict"], "Deny");
        assert_eq!(ask(&api, question.clone()).await["verdict"], "Allow", "nothing was stored");

        assert_eq!(api.post("hostendpoints", closed).await.code, 201);
        let status = ask(&api, question.clone()).await;
        assert_eq!(
            (&status["verdict"], &status["halves"][0]["endpoint"]["name"]),
            (&json!("Deny"), &json!("a"))
        );
        assert_eq!(ask(&api, question.clone()).await, status, "the kept policy gives the same answer");
        let mut past = question;
        past["revision"] = before.into();
        assert_eq!(ask(&api, past).await["verdict"], "Allow");
    }

    #[tokio::test]
    async fn later_editor_is_not_the_author_of_an_old_rule() {
        let api = Harness::start().await;
        api.post("hostendpoints", endpoint("a")).await;
        api.merge("hostendpoints/a", json!({"spec": {"expectedIPs": ["10.0.0.1"]}})).await;
        api.post("globalnetworkpolicies", policy("p", "default")).await;
        let author = async || {
            let status = ask(&api, json!({"from": "192.0.2.1", "to": "10.0.0.1:443"})).await;
            status["halves"][0]["steps"].as_array().unwrap().last().unwrap()["author"].clone()
        };
        let bob = api.as_role("bob", Role::Operator);
        for (orders, expected) in [(0..3, "root"), (3..101, "")] {
            for order in orders {
                bob.merge("globalnetworkpolicies/p", json!({"spec": {"order": order}})).await;
            }
            assert_eq!(author().await, expected);
        }
    }

    #[tokio::test]
    async fn wrong_questions_name_the_field() {
        let api = Harness::start().await;
        for (spec, expected) in [
            (json!({"from": "192.0.2.1", "to": "nowhere:443"}), "spec.to: there is no host"),
            (json!({"from": "192.0.2.1", "to": "10.0.0.1"}), "spec.to: its port is missing"),
            (json!({"from": "fe80::9%eth0", "to": "10.0.0.1:443"}), "has a zone; write only the address"),
            (json!({"from": "a", "to": "b:443", "revision": 9999}), "there is no revision 9999; the newest"),
            (json!({"from": "192.0.2.1"}), "spec: missing field `to`"),
            (json!({"from": "192.0.2.1", "to": "10.0.0.1:443", "form": 1}), "spec: unknown field `form`"),
            (
                json!({"from": "192.0.2.1", "to": "10.0.0.1:443", "objects": [{}]}),
                "spec.objects: kind is missing",
            ),
            (
                json!({"from": "a", "to": "10.0.0.1:443", "revision": 1, "time": "2026-01-01T00:00:00Z"}),
                "not both",
            ),
        ] {
            let refused = api.post(PATH, json!({"spec": spec})).await.summary();
            assert!(refused.starts_with("400 ") && refused.contains(expected), "{refused}");
        }
        let wrong_kind = api.post(PATH, json!({"kind": "Tier", "spec": {}})).await.summary();
        assert!(wrong_kind.contains("must be Trace"), "{wrong_kind}");
    }

    #[tokio::test]
    async fn caller_must_be_allowed_to_read_policy() {
        let api = Harness::start().await;
        let question = json!({"spec": {"from": "192.0.2.1", "to": "10.0.0.1:443"}});
        assert_eq!(api.as_role("vera", Role::Viewer).post(PATH, question.clone()).await.code, 201);
        assert_eq!(api.as_role("n2", Role::Node("n2".into())).post(PATH, question).await.code, 403);
    }
}
