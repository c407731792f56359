//! The queries `Trace`, `Impact`, `Traffic` and others, and the code that they share. A client sends a query by creating an object of its
//! kind.
//!
//! Nothing is stored. The response is an object of the same kind with a `status`, as for a SelfSubjectAccessReview. The requests and the
//! responses are declared in [`appliance_protocol::queries`].

mod audit;
mod blocks;
pub(crate) mod connections;
pub(crate) mod effects;
pub(crate) mod exposure;
mod flow_views;
pub(crate) mod impact;
pub(crate) mod login_check;
pub(crate) mod plan;
pub(crate) mod rule_usage;
pub(crate) mod ssh_access;
mod stopped_working;
pub(crate) mod test_run;
pub(crate) mod trace;
pub(crate) mod traffic;

use std::time::Duration;

use appliance_analysis::tracer::KINDS;
use appliance_protocol::queries::QueryKind;
use appliance_registry::error::{ApiError, unavailable};
use appliance_registry::parallel::{self, MayContinue};
use appliance_resources::{Kind, Status};
use bytes::Bytes;
use http::StatusCode;
use serde::Serialize;
use serde_json::{Value, json};
use tokio::sync::Semaphore;
use tokio::time::timeout;

use crate::api::Answer;
use crate::call::Call;
use crate::request::{Scope, Verb};
use crate::response;

const API_VERSION: &str = "appliance/v1";

/// Upper limit for concurrent calculations. Each uses a thread, and memory for all policies.
const CALCULATIONS_MAX: u8 = 2;
static CALCULATIONS: Semaphore = Semaphore::const_new(CALCULATIONS_MAX as usize);

/// Upper limit for requests that wait for one of these threads.
static WAITING: Semaphore = Semaphore::const_new(32);

/// How long a request waits for one of these threads.
const WAIT_MAX: Duration = Duration::from_secs(60);

/// A response. Its status can have megabytes, so it is written without a copy as a `Value`.
#[derive(Serialize)]
#[serde(rename_all = "camelCase")]
struct Created<'a, Outcome> {
    kind: &'a str,
    api_version: &'a str,
    metadata: Value,
    spec: Value,
    status: &'a Outcome,
}

/// Checks that the caller may read the whole policy, because the responses show it.
pub(crate) fn authorise(call: &Call<'_>) -> Result<(), ApiError> {
    let scope = |kind| Scope { kind, namespace: None, name: None };
    KINDS.into_iter().try_for_each(|kind| call.authorise(Verb::List, &scope(kind)))
}

/// Only a caller who may change policy sees the addresses of connections, and can end them.
fn may_change_policy(call: &Call<'_>) -> bool {
    call.authorise(Verb::Update, &Scope { kind: Kind::GlobalNetworkPolicy, namespace: None, name: None })
        .is_ok()
}

pub(crate) fn authorise_operator(call: &Call<'_>, action: &str) -> Result<(), ApiError> {
    if may_change_policy(call) {
        return Ok(());
    }
    let message = format!("User {:?} cannot {action}: this needs the role operator", call.caller.name());
    Err(Status::forbidden_path(message).into())
}

/// Reads the `spec` of a query from the body, and its flags from the URL.
fn read_request<Q: QueryKind>(call: &Call<'_>, body: &Bytes) -> Result<Q, ApiError> {
    let spec = read_object(call, Q::KIND, body)?.get_mut("spec").map_or_else(|| json!({}), Value::take);
    let mut request: Q =
        serde_json::from_value(spec).map_err(|error| Status::bad_request(format!("spec: {error}")))?;

    request.read_flags(call.query);
    Ok(request)
}

/// Decodes the body, and checks its kind.
pub(crate) fn read_object(call: &Call<'_>, kind: &str, body: &Bytes) -> Result<Value, ApiError> {
    let body = call.decode(body)?.ok_or_else(|| Status::bad_request("the body of the request is empty"))?;
    if let Some(duplicate) = body.duplicates.first() {
        return Err(Status::bad_request(format!("strict decoding error: {duplicate}")).into());
    }
    let is_absent_or =
        |field: &str, expected: &str| body.value[field].as_str().is_none_or(|found| found == expected);
    if !is_absent_or("kind", kind) || !is_absent_or("apiVersion", API_VERSION) {
        return Err(
            Status::bad_request(format!("the kind must be {kind}, and the version {API_VERSION}")).into()
        );
    }
    Ok(body.value)
}

/// Runs a calculation with [`parallel::calculate`] as soon as a thread is free.
pub(crate) async fn calculate<T: Send + 'static>(
    work: impl FnOnce(MayContinue<'_>) -> T + Send + 'static,
) -> Result<T, ApiError> {
    let busy = || unavailable("too many calculations at this node");
    let _waiting = WAITING.try_acquire().map_err(|_| busy())?;
    let permit = timeout(WAIT_MAX, CALCULATIONS.acquire()).await.map_err(|_| busy())?;
    // The thread has the permit, because it needs a moment to notice that the client is gone.
    Ok(parallel::calculate(move |may_continue| (work(may_continue), permit).0).await?)
}

/// The response to a query, with an empty `spec`.
pub(crate) fn created(kind: &str, status: &impl Serialize) -> Answer {
    created_with_spec(kind, json!({}), status)
}

fn created_with_spec(kind: &str, spec: Value, status: &impl Serialize) -> Answer {
    let metadata = json!({"creationTimestamp": null});
    let object = Created { kind, api_version: API_VERSION, metadata, spec, status };
    Ok(response::json(StatusCode::CREATED, &object))
}
