//! The commands that manage the cluster itself, one file each. They use the API under `/cluster/…` of any member.
//!
//! This file has what they share: requests, confirmation, error messages, and waiting for a node that restarts.

mod atomic_file;
pub(crate) mod ca;
pub(crate) mod credential;
pub(crate) mod feature_level;
mod findings;
pub(crate) mod join;
pub(crate) mod kubeconfig;
pub(crate) mod leader;
pub(crate) mod leave;
pub(crate) mod member;
pub(crate) mod ping;
pub(crate) mod recover;
mod removal;
pub(super) mod reseed;
pub(crate) mod resume;
pub(crate) mod snapshot;
pub(crate) mod status;
pub(crate) mod token;

pub(super) use crate::args::cluster as args;

use std::time::{Duration, Instant};

use appliance_protocol::members::Done;
use appliance_protocol::path;
use appliance_protocol::request::{Administration, Request, Write};
use appliance_protocol::status::ClusterStatus;
use appliance_resources::Message;
use serde_json::Value;

use crate::client::Client;
use crate::client::route::Permit;
use crate::cluster_status::read;
use crate::environment::Environment;
use crate::error::ClientError;
use crate::exit::CommandError;

/// The status of the cluster from the connected member.
async fn cluster_status(client: &Client) -> Result<ClusterStatus, CommandError> {
    Ok(read(&get(client, path::STATUS).await?)?)
}

/// Pause between two requests to a node that restarts.
const POLL_INTERVAL: Duration = Duration::from_millis(250);

/// Waits until the status of a node that restarts is `accepted`. The error is its last state.
async fn wait_for_status(
    client: &Client,
    time_limit: Duration,
    accepted: impl Fn(&ClusterStatus) -> bool,
) -> Result<ClusterStatus, String> {
    let started = Instant::now();
    loop {
        tokio::time::sleep(POLL_INTERVAL).await;
        let state = match client.get_without_retry(path::STATUS).await.map(|answer| read(&answer)) {
            Ok(Ok(status)) if accepted(&status) => return Ok(status),
            Ok(Ok(status)) if !status.quorum => "it has no quorum yet".to_string(),
            Ok(Ok(_)) => "it is not ready yet".to_string(),
            Ok(Err(error)) => error,
            Err(error) => error.to_string(),
        };
        if started.elapsed() >= time_limit {
            return Err(state);
        }
    }
}

/// The client for a command that changes the node of this host.
fn local_client(env: &mut Environment, command: &str) -> Result<Client, CommandError> {
    let client = env.client()?;
    match client.is_local() {
        true => Ok(client),
        false => Err(format!(
            "`{command}` works only on the host itself: run it there, without --kubeconfig or --server"
        )
        .into()),
    }
}

async fn get(client: &Client, path: &str) -> Result<Value, CommandError> {
    client.get(path).await.map_err(cluster_error)
}

/// Sends a request that leaves the rules alone.
async fn administer<R: Request<Class = Administration>>(
    client: &Client,
    request: &R,
) -> Result<R::Response, CommandError> {
    client.administer(request).await.map_err(cluster_error)
}

/// Sends a request that can change the rules of a host.
async fn post<R: Request<Class = Write>>(
    client: &Client,
    permit: &dyn Permit,
    request: &R,
) -> Result<R::Response, CommandError> {
    client.write(permit, request).await.map_err(cluster_error)
}

/// Prints the message of a response, or `otherwise` if it has none.
fn print_message(env: &mut Environment, done: &Done, otherwise: impl Into<Message>) {
    let message = if done.message.is_empty() { otherwise.into() } else { done.text() };

    env.console.say(message.then("\n"));
}

/// Prints the message of a revocation, or `otherwise`. That response is a Kubernetes `Status`, whose message is plain text.
fn print_revocation(env: &mut Environment, Done { message, .. }: &Done, otherwise: &str) {
    env.console.say(format!("{}\n", if message.is_empty() { otherwise } else { message }));
}

/// Asks for confirmation. Without a terminal, `--yes` is required.
fn confirm(env: &mut Environment, yes: bool, question: impl Into<Message>) -> Result<(), CommandError> {
    if yes { Ok(()) } else { env.confirm(question.into()) }
}

/// The message for an error from `/cluster/…`.
fn cluster_error(error: ClientError) -> CommandError {
    let ClientError::Api(api) = &error else { return error.into() };
    let after = |start: &str| Message::from(start).then(&api.message);

    let message = match api.code {
        401 => after("connection is unauthorized: ").then("; the node does not accept these credentials"),
        403 => after("connection is unauthorized: "),
        503 => {
            after("the node cannot serve this now: ").then("; ").mention("cluster status").then(" shows why")
        }
        504 => after("the outcome is unknown: ")
            .then("; the change may or may not have been made, check with ")
            .mention("cluster status"),
        // The operator typed the flag, not the field.
        _ if api.field == "ttlSeconds" => Message::from("--ttl ").then(api.why()),
        _ if api.field == "nodeName" => Message::from("--node-name ").then(api.why()),
        _ => api.message.clone(),
    };
    CommandError { message, cause: api.cause }
}
