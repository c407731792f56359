//! `POST /apis/appliance/v1/traces`: whether a client can connect to a server, and which rule decides.
//!
//! ```json
//! {"kind": "Trace", "apiVersion": "appliance/v1", "spec": {"from": "10.0.0.5", "to": "host1:443/tcp"}}
//! ```
//!
//! The answer is the same object with a `status`. Nothing is stored, as for a SelfSubjectAccessReview. [`state`] reads the
//! objects of this member, `appliance_resources::tracer` answers, and [`changes`] finds the author of each rule. Most of the time
//! is needed to decode all policies, so [`cache`] keeps the last ones for a while.

mod cache;
mod changes;
mod live;
mod state;

use std::net::SocketAddr;
use std::sync::Arc;

use appliance_resources::tracer::{Answer as TraceAnswer, KINDS, Question, QuestionError};
use appliance_resources::{AnyResource, Status, Unknown};
use appliance_storage::Reader;
use bytes::Bytes;
use http::StatusCode;
use serde::{Deserialize, Serialize};
use serde_json::{Value, json};
use tokio::sync::Semaphore;

pub(super) use self::cache::Cache;
use self::changes::Changes;
use self::state::{Prepared, State};
use super::call::Call;
use super::options::Freshness;
use super::request::{Scope, Verb};
use super::respond::{self, ApiError};
use super::{Answer, Api};

/// Upper limit for concurrent traces. Each uses a thread, and memory for all policies.
static TRACES: Semaphore = Semaphore::const_new(2);

/// Upper limit for traces that wait for one of these threads.
static WAITING: Semaphore = Semaphore::const_new(32);

const RETRY_SECONDS: u32 = 1;

/// The question, as clients write it.
#[derive(Clone, Debug, Default, Deserialize, Serialize)]
#[serde(rename_all = "camelCase", deny_unknown_fields)]
struct Spec {
    from: String,
    to: String,
    #[serde(default, skip_serializing_if = "Option::is_none")]
    interface: Option<String>,
    #[serde(default, skip_serializing_if = "Option::is_none")]
    out_interface: Option<String>,
    #[serde(default, skip_serializing_if = "Option::is_none")]
    via: Option<String>,
    /// The new destination, if a host translates it.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    dnat: Option<SocketAddr>,
    /// Trace real packets.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    live: bool,
    /// For how long. Without it, the first packet ends the trace.
    #[serde(default, rename = "for", skip_serializing_if = "Option::is_none")]
    duration: Option<String>,
    /// The state at this revision.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    revision: Option<u64>,
    /// The state at this time.
    #[serde(default, skip_serializing_if = "Option::is_none", with = "time::serde::rfc3339::option")]
    time: Option<time::OffsetDateTime>,
    /// Objects that replace the stored ones.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    objects: Vec<Value>,
}

#[derive(Serialize)]
struct TraceStatus {
    revision: u64,
    #[serde(flatten)]
    answer: TraceAnswer,
}

/// The answer shows policy, so the caller must be allowed to read all of it.
pub(super) fn authorise(call: &Call<'_>) -> Result<(), ApiError> {
    let scope = |kind| Scope { kind, namespace: None, name: None };
    KINDS.into_iter().try_for_each(|kind| call.authorise(Verb::List, &scope(kind)))
}

pub(super) async fn trace(api: &Api, call: &Call<'_>, body: &Bytes) -> Answer {
    let mut spec = read_spec(call, body)?;
    let question = question(&spec).map_err(|error| Status::bad_request(format!("spec.{error}")))?;
    if spec.live || spec.duration.is_some() {
        return created(&spec, &live::trace(api, call, &spec, &question).await?);
    }
    let objects = objects(std::mem::take(&mut spec.objects))?;
    let busy = || Status::unavailable("too many traces at this node", RETRY_SECONDS);
    let waiting = WAITING.try_acquire().map_err(|_| busy())?;
    let _permit = TRACES.acquire().await.map_err(Status::internal)?;
    drop(waiting);
    let prepared = prepare(api, &spec, objects).await?;
    let reader = api.registry.reader().clone();
    let answer = tokio::task::spawn_blocking(move || answer(&reader, &prepared, &question)).await;
    let status = answer.map_err(Status::internal)??;
    created(&spec, &status)
}

fn created(spec: &Spec, status: &impl Serialize) -> Answer {
    Ok(respond::json(
        StatusCode::CREATED,
        &json!({"kind": "Trace", "apiVersion": "appliance/v1", "metadata": {"creationTimestamp": null},
            "spec": spec, "status": status}),
    ))
}

fn read_spec(call: &Call<'_>, body: &Bytes) -> Result<Spec, ApiError> {
    let body = call.decode(body)?.ok_or_else(|| Status::bad_request("the body of the request is empty"))?;
    if let Some(duplicate) = body.duplicates.first() {
        return Err(Status::bad_request(format!("strict decoding error: {duplicate}")).into());
    }
    let is_trace =
        |field: &str, expected: &str| body.value[field].as_str().is_none_or(|found| found == expected);
    if !is_trace("kind", "Trace") || !is_trace("apiVersion", "appliance/v1") {
        return Err(Status::bad_request("the object must be a Trace of version appliance/v1").into());
    }
    let spec = serde_json::from_value(body.value["spec"].clone());
    Ok(spec.map_err(|error| Status::bad_request(format!("spec: {error}")))?)
}

fn question(spec: &Spec) -> Result<Question, QuestionError> {
    let (interface, out_interface) = (spec.interface.clone(), spec.out_interface.clone());
    let question = Question::new(&spec.from, &spec.to)?;
    Ok(Question { interface, out_interface, via: spec.via.clone(), translated_to: spec.dnat, ..question })
}

/// Reads the objects of a request, with the checks of a write that need no other object.
fn objects(objects: Vec<Value>) -> Result<Vec<AnyResource>, ApiError> {
    let read = |object: Value| {
        let mut object = AnyResource::from_value(object, Unknown::Refuse)
            .map_err(|error| Status::bad_request(format!("spec.objects: {error}")))?;
        object.set_defaults();
        let (kind, name) = (object.kind(), object.meta().name.clone());
        object.validate().map_err(|errors| Status::invalid(kind, &name, &errors))?;
        Ok(object)
    };
    objects.into_iter().map(read).collect()
}

/// The policy for an answer: that of the last trace, if nothing was written since.
async fn prepare(api: &Api, spec: &Spec, objects: Vec<AnyResource>) -> Result<Arc<Prepared>, ApiError> {
    let reader = api.registry.reader();
    let revision = state::revision(reader, spec.revision, spec.time)?;
    let is_current = revision.is_none() && objects.is_empty();
    if let Some(known) = api.traced.get(reader.revision()).filter(|_| is_current) {
        return Ok(known);
    }
    if let Some(revision) = revision {
        api.registry.wait_until_fresh(Freshness::Exact(revision.0)).await?;
    }
    let state = State::read(reader, revision).await?;
    let prepared = tokio::task::spawn_blocking(move || Arc::new(state.prepare(objects))).await;
    let prepared = prepared.map_err(Status::internal)?;
    if is_current {
        api.traced.keep(&prepared);
    }
    Ok(prepared)
}

fn answer(reader: &Reader, prepared: &Prepared, question: &Question) -> Result<TraceStatus, ApiError> {
    let answer = prepared.tracer.answer(question);
    let mut answer = answer.map_err(|error| Status::bad_request(format!("spec.{error}")))?;
    Changes::new(reader, &prepared.records).add_to(&mut answer)?;
    Ok(TraceStatus { revision: prepared.revision.0, answer })
}

#[cfg(test)]
mod tests {
    use serde_json::{Value, json};

    use crate::api::harness::{Harness, endpoint};
    use crate::auth::role::Role;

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
    async fn wrong_questions_name_the_field() {
        let api = Harness::start().await;
        for (spec, expected) in [
            (json!({"from": "192.0.2.1", "to": "nowhere:443"}), "spec.to: there is no host"),
            (json!({"from": "192.0.2.1", "to": "10.0.0.1"}), "spec.to: it has no protocol"),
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
        assert!(wrong_kind.contains("must be a Trace"), "{wrong_kind}");
    }

    #[tokio::test]
    async fn caller_must_be_allowed_to_read_policy() {
        let api = Harness::start().await;
        let question = json!({"spec": {"from": "192.0.2.1", "to": "10.0.0.1:443"}});
        assert_eq!(api.as_role("vera", Role::Viewer).post(PATH, question.clone()).await.code, 201);
        assert_eq!(api.as_role("n2", Role::Node("n2".into())).post(PATH, question).await.code, 403);
    }
}
