//! The HTTP client for the API of a cluster: over the Unix socket of a node, or over TLS to one of several servers.
//!
//! `requests` sends the requests that have a body. Some of them need a permit, which `route` defines. `api_path` builds the paths,
//! `transport` opens connections, `retry` decides whether a request is sent again, and `response` and `warnings` read the result. `events`
//! and `download` read the two streamed responses: watches and snapshots.
//!
//! Every write has a request id, and the members answer a second request with the same id without a second effect. So
//! a write with an unknown outcome can be sent to another server. Requests to `/cluster/…` are the exception: they
//! are never repeated after an unknown outcome.

pub(crate) mod api_path;
mod download;
mod events;
mod idle;
mod requests;
mod response;
mod retry;
pub(crate) mod route;
mod transport;
mod warnings;

use std::collections::BTreeSet;
use std::path::Path;
use std::sync::OnceLock;
use std::sync::atomic::{AtomicBool, AtomicUsize, Ordering};
use std::time::{Duration, Instant};

use appliance_client::{Body, Sender};
use appliance_host::sockets::connections::TcpConnection;
use appliance_protocol::header::{
    DELETED_WITHIN_HEADER, LOGIN_PORTS_HEADER, NODE_HEADER, REASON_HEADER, REQUEST_HEADER, SESSION_HEADER,
    SILENT_HOSTS_HEADER, SKIP_TESTS_HEADER, SSH_PORTS_HEADER, TUN_PORTS_HEADER, VERSION_HEADER,
};
use appliance_protocol::version;
use appliance_resources::kinds::trial::AT_CONSOLE;
use appliance_resources::message::Flag;
use appliance_resources::{FailureCause, Message};
use bytes::Bytes;
use http::{HeaderMap, Method, Request, Response, StatusCode, header};
use http_body_util::Full;
use hyper::body::Incoming;
use serde_json::Value;
use tokio::sync::Mutex;

use crate::config::Connection;
use crate::console::outcome::Outcome;
use crate::console::progress::Progress;
use crate::console::{Console, Warnings};
use crate::error::{ApiError, ClientError};
use crate::output::printable;
use crate::response::parse;

pub(crate) use events::EventStream;
use idle::IdleConnection;
pub(crate) use requests::Repeat;
use response::{RESPONSE_TIMEOUT, connection_error, read_response, read_response_in_time};
use retry::{Attempt, Decision, Retry};
use transport::Transport;

/// A client of one node or cluster. Requests share one connection, which is opened when it is needed.
pub(crate) struct Client {
    transport: Transport,
    options: ClientOptions,
    /// The value of the session header: the operator's `SSH_CONNECTION`, or `AT_CONSOLE`, or both.
    session: Option<String>,
    /// The ports of the host's SSH server, for [`SSH_PORTS_HEADER`].
    ssh_ports: Option<String>,
    /// The SSH ports whose connections count as the operator's, if `ctl` cannot identify the operator's own connection.
    login_ports: Option<String>,
    /// The ports of the tunnels that carry the operator's SSH session, for [`TUN_PORTS_HEADER`].
    tun_ports: Option<String>,
    /// Time limit for the head of a response.
    response_timeout: Duration,
    warnings: Warnings,
    outcome: Outcome,
    progress: Progress,
    /// The index of the server that is asked next.
    server: AtomicUsize,
    /// The connection that is kept for the next request.
    idle: Mutex<Option<IdleConnection>>,
    /// The name of the first node that has responded.
    node: OnceLock<String>,
    /// Whether any attempt had an unknown outcome.
    has_lost_response: AtomicBool,
    /// The value of [`SILENT_HOSTS_HEADER`] in the last response that had it.
    has_silent_hosts: AtomicBool,
}

/// What the requests of a command have in common.
#[derive(Clone, Debug, Default)]
pub(crate) struct ClientOptions {
    /// Why the change is made (`--reason`). It is sent with every write.
    pub(crate) reason: Option<String>,
    /// Why the stored PolicyTests must not stop the change (`--skip-tests`).
    pub(crate) skip_tests: Option<String>,
    /// Whether the command writes. The error about a missing quorum then gives advice about writing instead of reading.
    pub(crate) changes: bool,
    /// Whether to warn if the node has another version than `ctl`.
    pub(crate) checks_version: bool,
}

/// One request. It can be sent several times.
struct OutgoingRequest<'a> {
    method: Method,
    path: &'a str,
    body: Option<&'a Value>,
    /// The request id of a write, the same for every attempt.
    id: Option<String>,
}

impl Client {
    /// Creates a client without contacting a node. Warnings in responses go to the console.
    pub(crate) fn new(
        connection: &Connection,
        mut options: ClientOptions,
        console: &Console,
    ) -> Result<Client, ClientError> {
        // A header value cannot contain line breaks or other control characters.
        for text in options.reason.iter_mut().chain(&mut options.skip_tests) {
            *text = printable(text).split_whitespace().collect::<Vec<_>>().join(" ");
        }
        let transport = Transport::new(connection)?;
        Ok(Client {
            transport,
            options,
            session: None,
            ssh_ports: None,
            login_ports: None,
            tun_ports: None,
            response_timeout: RESPONSE_TIMEOUT,
            warnings: console.warnings(),
            outcome: console.outcome(),
            progress: console.progress(),
            server: AtomicUsize::new(0),
            idle: Mutex::new(None),
            node: OnceLock::new(),
            has_lost_response: AtomicBool::new(false),
            has_silent_hosts: AtomicBool::default(),
        })
    }

    /// GETs an object or a list.
    pub(crate) async fn get(&self, path: &str) -> Result<Value, ClientError> {
        parse(&self.request(Method::GET, path, None, Repeat::Allowed).await?)
    }

    /// GETs an object from the first server that returns one. Each server is asked once.
    pub(crate) async fn get_without_retry(&self, path: &str) -> Result<Value, ClientError> {
        parse(&self.attempt(Method::GET, path, None, Retry::once_each(self.transport.servers())).await?)
    }

    /// Discards the warnings of some requests. A command that only looks up names must not warn that it has read the stored policy.
    pub(crate) async fn without_warnings<T>(&self, requests: impl Future<Output = T>) -> T {
        let earlier = self.warnings.withdraw();
        let result = requests.await;

        self.warnings.withdraw();
        self.warnings.add(earlier.into_iter());
        result
    }

    /// Opens a watch on a new connection.
    pub(crate) async fn watch(&self, path: &str) -> Result<EventStream, ClientError> {
        let (response, sender) = self.open(path).await?;
        Ok(EventStream::new(response.into_body(), sender))
    }

    /// The progress indicator for slow requests.
    pub(crate) fn progress(&self) -> &Progress {
        &self.progress
    }

    /// The record of what the command has changed, to which each write adds its effect.
    pub(crate) fn outcome(&self) -> &Outcome {
        &self.outcome
    }

    /// The number of servers.
    pub(crate) fn servers(&self) -> usize {
        self.transport.servers()
    }

    /// Whether this client uses the Unix socket of the local node.
    pub(crate) fn is_local(&self) -> bool {
        matches!(self.transport, Transport::Socket(_))
    }

    /// The path of the node's Unix socket. `None` for a connection over TLS.
    pub(crate) fn socket(&self) -> Option<&Path> {
        if let Transport::Socket(path) = &self.transport { Some(path) } else { None }
    }

    /// Waits longer for each response, for requests that take this time on purpose.
    pub(crate) fn extend_timeout(&mut self, time: Duration) {
        self.response_timeout += time;
    }

    /// Tells the node about the SSH session of the operator.
    pub(crate) fn set_session(&mut self, session: Option<String>) {
        self.session = session;
    }

    pub(crate) fn set_ssh_ports(&mut self, ports: &BTreeSet<u16>) {
        self.ssh_ports = port_list(ports);
    }

    /// Tells the node that the session of the operator is one of the connections to these ports.
    pub(crate) fn set_login_ports(&mut self, ports: &BTreeSet<u16>) {
        self.login_ports = port_list(ports);
    }

    /// Tells the node which ports carry the tunnel of that session.
    pub(crate) fn set_tun_ports(&mut self, ports: Option<String>) {
        self.tun_ports = ports;
    }

    pub(crate) fn tun_ports(&self) -> Option<&str> {
        self.tun_ports.as_deref()
    }

    /// Whether the operator runs the command on the host, in an SSH session. Such a session cannot confirm a trial that it has started.
    pub(crate) fn is_ssh_session(&self) -> bool {
        let is_ssh = match self.session() {
            Some(session) => !session.starts_with(AT_CONSOLE),
            None => self.login_ports.is_some(),
        };
        is_ssh && self.is_local()
    }

    /// Whether the operator has logged in over SSH, on the host of the node or on another one.
    pub(crate) fn has_session(&self) -> bool {
        self.session.is_some() || self.login_ports.is_some()
    }

    /// Whether the node is told the operator's SSH session or the host's SSH ports. Without them, it has no login to check for a lock-out.
    pub(crate) fn knows_ssh(&self) -> bool {
        self.has_session() || self.ssh_ports.is_some()
    }

    pub(crate) fn session(&self) -> Option<&str> {
        self.session.as_deref()
    }

    /// The connection of the operator's SSH session.
    pub(crate) fn ssh_session(&self) -> Option<TcpConnection> {
        self.session()?.trim_start_matches(AT_CONSOLE).trim().parse().ok()
    }

    /// The name of the node that has answered first.
    pub(crate) fn node(&self) -> Option<&str> {
        self.node.get().map(String::as_str)
    }

    /// Whether a request had an unknown outcome, so that its retry may have found its work done.
    pub(crate) fn has_lost_response(&self) -> bool {
        self.has_lost_response.load(Ordering::Relaxed)
    }

    /// Whether the node has said in its last response that it knows of a host that is down.
    pub(crate) fn has_silent_hosts(&self) -> bool {
        self.has_silent_hosts.load(Ordering::Relaxed)
    }

    /// Sends the next request on a new connection.
    pub(crate) async fn disconnect(&self) {
        *self.idle.lock().await = None;
    }

    /// Sends the next request to the next server.
    pub(crate) async fn switch_server(&self) {
        self.disconnect().await;
        self.server.fetch_add(1, Ordering::Relaxed);
    }

    /// Opens a long response on a new connection, from the first server that is available.
    async fn open(&self, path: &str) -> Result<(Response<Incoming>, Sender), ClientError> {
        let get = OutgoingRequest { method: Method::GET, path, body: None, id: None };
        let mut last_error = ClientError::InvalidResponse("no server was asked".to_string());
        for _ in 0..self.transport.servers() {
            let mut sender = self.connect().await?;
            let response = match self.exchange(&mut sender, &get).await {
                Ok(response) if response.status() == StatusCode::OK => return Ok((response, sender)),
                Ok(response) => response,
                Err(error @ (ClientError::ConnectionLost(_) | ClientError::Tls { .. })) => {
                    last_error = error;
                    self.switch_server().await;
                    continue;
                }
                Err(error) => return Err(error),
            };

            let is_unavailable = response.status() == StatusCode::SERVICE_UNAVAILABLE;
            let (_, result) = read_response(response).await?;
            last_error =
                result.err().unwrap_or(ClientError::InvalidResponse("the stream was not opened".to_string()));
            if !is_unavailable {
                break;
            }
            self.switch_server().await;
        }
        Err(last_error)
    }

    /// Sends a request until `retry` accepts the result. Returns the body of the response.
    async fn attempt(
        &self,
        method: Method,
        path: &str,
        body: Option<&Value>,
        mut retry: Retry,
    ) -> Result<Bytes, ClientError> {
        let id = (method != Method::GET).then(request_id).transpose()?;
        let outgoing = OutgoingRequest { method, path, body, id };
        let activity = self.progress.begin("");
        loop {
            activity.update(format_args!("waiting for {}", self.server_name()));
            tracing::debug!(method = %outgoing.method, path, "request");
            let started = Instant::now();
            let attempt = match self.send_once(&outgoing).await {
                Ok(response) => read_response_in_time(response, &outgoing.method).await,
                Err(error) => Attempt::failed(error),
            };
            if matches!(attempt, Attempt::OutcomeUnknown(_)) {
                self.has_lost_response.store(true, Ordering::Relaxed);
            }

            match retry.next(attempt, started.elapsed()) {
                Decision::Done(result) => return result.map_err(|error| self.explain(error)),
                Decision::NextServer(pause) => {
                    self.switch_server().await;
                    tokio::time::sleep(pause).await;
                }
                Decision::SameServer(pause) => tokio::time::sleep(pause).await,
            }
        }
    }

    /// The server that is asked next, for messages.
    fn server_name(&self) -> &str {
        match self.transport.host(self.server.load(Ordering::Relaxed)) {
            "localhost" => "the local node",
            host => host,
        }
    }

    /// Replaces the node's message about a missing quorum, which is about this request, by one about the command.
    fn explain(&self, error: ClientError) -> ClientError {
        match error {
            ClientError::Api(api) if api.cause == FailureCause::NoQuorum && self.options.changes => {
                ClientError::Api(Box::new(ApiError { message: no_quorum_for_changes(), ..*api }))
            }
            error => error,
        }
    }

    /// Sends a request once. If the kept connection cannot be used again, a new one is opened.
    async fn send_once(&self, outgoing: &OutgoingRequest<'_>) -> Result<Response<Incoming>, ClientError> {
        let mut idle = self.idle.lock().await;
        if let Some(kept) = idle.take()
            && let Some(mut sender) = kept.reuse().await
        {
            let response = self.exchange(&mut sender, outgoing).await;
            // ConnectionLost means that nothing was sent, or that the request is a read.
            if !matches!(response, Err(ClientError::ConnectionLost(_))) {
                *idle = Some(IdleConnection::new(sender));
                return response;
            }
        }

        let mut sender = self.connect().await?;
        let response = self.exchange(&mut sender, outgoing).await?;
        *idle = Some(IdleConnection::new(sender));
        Ok(response)
    }

    /// Connects to the first reachable server, starting with the current one.
    async fn connect(&self) -> Result<Sender, ClientError> {
        let first = self.server.load(Ordering::Relaxed);
        let mut best_error = None;
        for server in (first..).take(self.transport.servers()) {
            match self.transport.connect(server).await {
                Ok(sender) => {
                    self.server.store(server, Ordering::Relaxed);
                    return Ok(sender);
                }
                // A TLS error says more than a server that does not answer.
                Err(error) => match best_error {
                    None | Some(ClientError::Connect { .. }) => best_error = Some(error),
                    Some(_) => {}
                },
            }
        }
        Err(best_error.unwrap_or_else(|| ClientError::Credentials("no server address was given".to_string())))
    }

    /// Builds the HTTP request. Only a request with an id, which is any but a GET, carries the reason and the facts about SSH.
    fn build(&self, outgoing: &OutgoingRequest<'_>) -> Result<Request<Body>, ClientError> {
        let mut builder = Request::builder()
            .method(&outgoing.method)
            .uri(outgoing.path)
            .header(header::HOST, self.transport.host(self.server.load(Ordering::Relaxed)))
            .header(header::ACCEPT, "application/json")
            .header(header::USER_AGENT, concat!("appliance-ctl/", env!("CARGO_PKG_VERSION")));
        if let Some(token) = self.transport.token() {
            builder = builder.header(header::AUTHORIZATION, format!("Bearer {token}"));
        }

        if let Some(id) = &outgoing.id {
            builder = builder.header(REQUEST_HEADER, id);
            if let Some(reason) = &self.options.reason {
                builder = builder.header(REASON_HEADER, reason.as_bytes());
            }
            if let Some(reason) = &self.options.skip_tests {
                builder = builder.header(SKIP_TESTS_HEADER, reason.as_bytes());
            }
            if let Some(ports) = &self.ssh_ports {
                builder = builder.header(SSH_PORTS_HEADER, ports);
            }
            if let Some(ports) = &self.login_ports {
                builder = builder.header(LOGIN_PORTS_HEADER, ports);
            }
            if let Some(ports) = &self.tun_ports {
                builder = builder.header(TUN_PORTS_HEADER, ports.as_bytes());
            }
            if let Some(session) = &self.session {
                builder = builder.header(SESSION_HEADER, session.as_bytes());
            }
        }

        if outgoing.body.is_some() {
            let is_patch = outgoing.method == Method::PATCH;
            let content_type = if is_patch { "application/merge-patch+json" } else { "application/json" };
            builder = builder.header(header::CONTENT_TYPE, content_type);
        }
        let bytes = outgoing.body.map(|value| Bytes::from(value.to_string())).unwrap_or_default();
        builder.body(Full::new(bytes)).map_err(|error| ClientError::InvalidResponse(error.to_string()))
    }

    /// Sends one request and waits for the head of the response.
    async fn exchange(
        &self,
        sender: &mut Sender,
        outgoing: &OutgoingRequest<'_>,
    ) -> Result<Response<Incoming>, ClientError> {
        let request = self.build(outgoing)?;
        match tokio::time::timeout(self.response_timeout, sender.send_request(request)).await {
            Ok(Ok(response)) => {
                if let Some(version) =
                    response.headers().get(VERSION_HEADER).and_then(|text| text.to_str().ok())
                {
                    version::check("the node", version).map_err(|why| ClientError::Local(why.into()))?;
                }
                self.note_headers(response.headers());
                Ok(response)
            }
            Ok(Err(error)) => Err(match transport::tls_reason(&error) {
                Some(reason) => {
                    let address = self.transport.host(self.server.load(Ordering::Relaxed)).to_string();
                    ClientError::Tls { address, reason }
                }
                None if error.is_canceled() => ClientError::ConnectionLost(error.to_string()),
                None => connection_error(&outgoing.method, error.to_string()),
            }),
            Err(_) => Err(connection_error(
                &outgoing.method,
                format!("no response within {} s", self.response_timeout.as_secs()),
            )),
        }
    }

    /// Saves what the headers of a response say about the node, and collects their warnings.
    fn note_headers(&self, headers: &HeaderMap) {
        if let Some(node) = headers.get(NODE_HEADER).and_then(|name| name.to_str().ok()) {
            self.node.get_or_init(|| node.to_owned());
        }
        self.note_for_tick(headers);

        self.warnings.add(warnings::of(headers));
        self.warnings.mark_as_state(warnings::of_state(headers));
        if self.options.checks_version {
            self.warnings.add(warnings::version_mismatch(headers).into_iter());
        }
    }

    /// Saves the headers that `enforcement::tick` needs to decide whether the hosts enforce a change: whether a host is down, and in which
    /// revisions a deletion can have happened.
    fn note_for_tick(&self, headers: &HeaderMap) {
        if let Some(value) = headers.get(SILENT_HOSTS_HEADER) {
            self.has_silent_hosts.store(value == "true", Ordering::Relaxed);
        }

        let bounds = headers.get_all(DELETED_WITHIN_HEADER).iter();
        for revision in bounds.filter_map(|value| value.to_str().ok()?.parse().ok()) {
            self.outcome.record().note_stored(revision);
        }
    }
}

fn no_quorum_for_changes() -> Message {
    let local = ". For its own host, root can use `allow`, `deny` and `block` with --local --for 2h";

    Message::from("the cluster has no quorum, so nothing can be changed now; all hosts keep enforcing their ")
        .then("rules, and ")
        .mention("cluster status")
        .then(" shows which hosts are missing")
        .hint(Flag::Local, local, "")
}

/// The value of a header with ports. `None` if there are none.
fn port_list(ports: &BTreeSet<u16>) -> Option<String> {
    let texts: Vec<String> = ports.iter().map(u16::to_string).collect();
    if texts.is_empty() { None } else { Some(texts.join(",")) }
}

/// A random 128-bit id.
fn request_id() -> Result<String, ClientError> {
    let mut bytes = [0; 16];
    getrandom::fill(&mut bytes)
        .map_err(|error| ClientError::ConnectionLost(format!("cannot create a request id: {error}")))?;
    Ok(format!("{:032x}", u128::from_be_bytes(bytes)))
}
