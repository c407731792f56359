//! Routes the HTTP requests of the web page: serves its files, and forwards a fixed list of reads and queries to the node.
//!
//! A check of `Host` and `Origin` refuses other websites. The secret in the printed address keeps out other users of this machine.

use std::net::SocketAddr;
use std::rc::Rc;
use std::time::Duration;

use appliance_protocol::path::STATUS;
use appliance_protocol::queries::exposure::ExposureRequest;
use appliance_protocol::queries::impact::ImpactRequest;
use appliance_protocol::queries::rule_usage::RuleUsageRequest;
use appliance_protocol::queries::trace::TraceRequest;
use appliance_protocol::queries::traffic::TrafficRequest;
use appliance_protocol::queries::{QueryKind, identity};
use appliance_protocol::request::PageQuery;
use bytes::Bytes;
use http::{HeaderMap, HeaderValue, Method, Request, Response, StatusCode};
use http_body_util::Full;
use hyper::body::Incoming;
use serde_json::{Value, json};
use sha2::{Digest as _, Sha256};
use tokio::time::timeout;

use super::actions::Actions;
use super::launch::Ticket;
use super::limits::{self, refusal};
use super::{changes, history, hosts, rules, tables, trace};
use crate::client::Client;
use crate::error::ClientError;

/// The header in which the page sends the secret of its address.
const SECRET: &str = "appliance-secret";

/// The headers of each response.
const HEADERS: [(&str, &str); 4] = [
    (
        "content-security-policy",
        "default-src 'none'; script-src 'self'; style-src 'self'; connect-src 'self'; base-uri 'none'; form-action 'none'; \
         frame-ancestors 'none'; require-trusted-types-for 'script'; trusted-types 'none'",
    ),
    ("x-content-type-options", "nosniff"),
    ("referrer-policy", "no-referrer"),
    ("cache-control", "no-store"),
];

/// The paths of the objects that the page reads. One that ends with `/` is followed by a name.
const READS: [&str; 5] = [
    "/apis/appliance/v1/nodereports/",
    "/apis/appliance/v1/revisions/",
    "/apis/appliance/v1/trials/",
    "/apis/projectcalico.org/v3/hostendpoints",
    "/apis/projectcalico.org/v3/nodes",
];

/// The query whose response gets the tables of `status`.
const WITH_ACCESS: &str = "/apis/appliance/v1/exposures?view=true&access=true";

/// The queries that the page may post, besides its traces. None of them may store anything.
const QUERIES: [&str; 11] = [
    WITH_ACCESS,
    "/apis/appliance/v1/exposures?view=true&blocks=true",
    "/apis/appliance/v1/exposures?blocks=true",
    ExposureRequest::PATH,
    ImpactRequest::PATH,
    "/apis/appliance/v1/impacts?observed=true",
    RuleUsageRequest::PATH,
    TraceRequest::PATH,
    TrafficRequest::PATH,
    "/apis/appliance/v1/traffics?advice=true&view=true",
    identity::PATH,
];

/// Time limit for one request. It is longer than any calculation of a node.
const TIME_LIMIT: Duration = Duration::from_secs(45);

macro_rules! files {
    ($($name:literal),+) => { [$(($name, include_str!(concat!("page", $name)))),+] };
}

const FILES: [(&str, &str); 33] = files!(
    "/index.html",
    "/style.css",
    "/app.js",
    "/api.js",
    "/commands.js",
    "/dom.js",
    "/format.js",
    "/flows.js",
    "/forms.js",
    "/frame.js",
    "/graph.js",
    "/grid.js",
    "/host_forms.js",
    "/impact.js",
    "/ports.js",
    "/protocols.js",
    "/rule_form.js",
    "/rules.js",
    "/sorted_table.js",
    "/stopped.js",
    "/text.js",
    "/trial_plan.js",
    "/unknown.js",
    "/yaml_policies.js",
    "/views/overview.js",
    "/views/blocks.js",
    "/views/host.js",
    "/views/hosts.js",
    "/views/map.js",
    "/views/traffic.js",
    "/views/trace.js",
    "/views/policies.js",
    "/views/changes.js"
);

pub(super) struct Server {
    /// Each request uses the client that the fewest other requests hold.
    pub(super) clients: Vec<Rc<Client>>,
    pub(super) secret: String,
    pub(super) ticket: Ticket,
    /// The response to `GET /facts`.
    pub(super) facts: Value,
    pub(super) actions: Actions,
}

impl Server {
    pub(super) async fn respond(
        &self,
        request: Request<Incoming>,
        peer: SocketAddr,
    ) -> Response<Full<Bytes>> {
        let path = match request.uri().path() {
            "/" => "/index.html",
            path => path,
        };
        if !is_own(request.headers()) {
            return error(StatusCode::FORBIDDEN, "this page is only for 127.0.0.1 and localhost");
        }
        if let Some((_, content)) = FILES.iter().find(|(name, _)| *name == path) {
            let r#type = match path.rsplit('.').next() {
                Some("html") => "text/html; charset=utf-8",
                Some("css") => "text/css",
                _ => "text/javascript",
            };
            return response(StatusCode::OK, r#type, Bytes::from_static(content.as_bytes()));
        }

        let sent = request.headers().get(SECRET).map(HeaderValue::as_bytes).unwrap_or_default();
        if path == "/ticket" && self.ticket.redeem(sent, peer) {
            return response(StatusCode::OK, "text/plain", self.secret.clone().into());
        }
        // Compare hashes, so that the time of the comparison says nothing about the secret.
        if Sha256::digest(sent) != Sha256::digest(&self.secret) {
            return error(StatusCode::FORBIDDEN, "open the address that `appliance dashboard` has printed");
        }

        match timeout(TIME_LIMIT, self.forward(request)).await {
            Ok(Ok(answer)) => response(StatusCode::OK, "application/json", answer.to_string().into()),
            Ok(Err(ClientError::Api(refusal))) => error(
                StatusCode::from_u16(refusal.code).unwrap_or(StatusCode::BAD_GATEWAY),
                &refusal.message.to_string(),
            ),
            Ok(Err(other)) => error(StatusCode::BAD_GATEWAY, &other.message().to_string()),
            Err(_) => error(StatusCode::GATEWAY_TIMEOUT, "the node does not answer"),
        }
    }

    async fn forward(&self, request: Request<Incoming>) -> Result<Value, ClientError> {
        let (head, body) = request.into_parts();
        let address = limits::address(&head.uri)?;
        let client = self.clients.iter().min_by_key(|client| Rc::strong_count(client));
        let client = Rc::clone(client.expect("the server has clients"));

        let answer = match head.method {
            Method::GET => self.get(&client, address).await,
            Method::POST => self.post(&client, address, limits::json(body).await?).await,
            _ => None,
        };
        answer.unwrap_or_else(|| Err(refusal(StatusCode::NOT_FOUND, "the page has no such request")))
    }

    /// `None` if the page has no such request.
    async fn get(&self, client: &Client, address: &str) -> Option<Result<Value, ClientError>> {
        let (path, query) = address.split_once('?').unwrap_or((address, ""));
        let (folder, name) = path.rsplit_once('/')?;
        if !changes::is_name(name) {
            return None;
        }

        let is_read = |known: &&str| *known == path || known.strip_suffix('/') == Some(folder);
        Some(match (folder, name) {
            _ if path == STATUS => client.get_without_retry(STATUS).await,
            _ if READS.iter().any(is_read) => client.get_without_retry(address).await,
            ("", "facts") => Ok(self.facts.clone()),
            ("", "history") => history::list(client, query).await,
            ("/changes", _) => changes::describe(client, name).await,
            ("/effects", _) => changes::effects(client, name).await,
            ("/ssh", _) => hosts::ssh(client, name).await,
            _ => return None,
        })
    }

    /// `None` if the page has no such request.
    async fn post(&self, client: &Client, address: &str, body: Value) -> Option<Result<Value, ClientError>> {
        if let Some(path) = QUERIES.into_iter().find(|path| *path == address) {
            return Some(query(client, &PageQuery { path, body }).await);
        }

        match address {
            trace::PATH => Some(trace::ask(client, body).await),
            "/pairs" => Some(trace::pairs(client, &body).await),
            _ => self.actions.act(client, address.strip_prefix("/actions/")?, &body).await,
        }
    }
}

/// Forwards a query, and adds the fields that the page needs. The response stays JSON, so that the page also gets the fields of a newer
/// node.
async fn query(client: &Client, request: &PageQuery) -> Result<Value, ClientError> {
    let mut response = client.query(request).await?;

    if let Some(status) = response.get_mut("status") {
        rules::add_titles(status);
        rules::add_writers(status);
        if request.path == WITH_ACCESS {
            tables::add_ports(status);
        }
    }
    Ok(response)
}

/// Whether the request comes from our own page, by its `Host` and `Origin`. Another name can resolve to this machine too (DNS rebinding),
/// and its website could then read the responses. Any port is accepted, because of `ssh -L`.
fn is_own(headers: &HeaderMap) -> bool {
    let Some(host) = headers.get("host").and_then(|host| host.to_str().ok()) else { return false };
    let name = match host.rsplit_once(':') {
        Some((name, port)) if port.parse::<u16>().is_ok() => name,
        _ => host,
    };
    ["127.0.0.1", "localhost", "[::1]"].contains(&name)
        && headers.get("origin").is_none_or(|origin| *origin == format!("http://{host}"))
}

fn error(status: StatusCode, message: &str) -> Response<Full<Bytes>> {
    response(status, "application/json", json!({"message": message}).to_string().into())
}

fn response(status: StatusCode, r#type: &'static str, body: Bytes) -> Response<Full<Bytes>> {
    let mut response = Response::new(Full::new(body));
    *response.status_mut() = status;
    for (name, value) in HEADERS.into_iter().chain([("content-type", r#type)]) {
        response.headers_mut().insert(name, HeaderValue::from_static(value));
    }
    response
}
