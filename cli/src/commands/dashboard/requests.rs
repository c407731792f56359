//! Answers the requests of the page, and refuses those of other websites and other users of this machine.

use std::time::Duration;

use appliance_protocol::path::STATUS;
use appliance_protocol::status::ClusterStatus;
use bytes::Bytes;
use http::{HeaderMap, HeaderValue, Method, Request, Response, StatusCode};
use http_body_util::{BodyExt, Full, Limited};
use hyper::body::Incoming;
use serde::Deserialize;
use serde_json::{Value, json};
use sha2::{Digest as _, Sha256};
use tokio::time::timeout;

use super::actions::Actions;
use super::{changes, older_node, rules, tables};
use crate::client::Client;
use crate::enforcement::host_states;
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
const READS: [&str; 6] = [
    "/apis/appliance/v1/nodereports/",
    "/apis/appliance/v1/revisions",
    "/apis/appliance/v1/revisions/",
    "/apis/appliance/v1/trials/",
    "/apis/projectcalico.org/v3/hostendpoints",
    "/apis/projectcalico.org/v3/nodes",
];

/// The queries whose responses get the words of the terminal.
const WITH_ACCESS: &str = "/apis/appliance/v1/exposures?view=true&access=true";
const WITH_PLAN: &str = "/apis/appliance/v1/impacts?plan=true";
const WITH_LAGGING: &str = "/apis/appliance/v1/traces?lagging=true";

/// The queries that the page sends. None of them changes anything.
const QUERIES: [&str; 11] = [
    WITH_LAGGING,
    WITH_ACCESS,
    WITH_PLAN,
    "/apis/appliance/v1/exposures",
    "/apis/appliance/v1/impacts",
    "/apis/appliance/v1/impacts?observed=true",
    "/apis/appliance/v1/ruleusages",
    "/apis/appliance/v1/traces",
    "/apis/appliance/v1/traffics",
    "/apis/appliance/v1/traffics?advice=true",
    "/apis/authentication.k8s.io/v1/selfsubjectreviews",
];

const BODY_BYTES_MAX: usize = 8 * 1_024 * 1_024;

/// Longer than a calculation of a node.
const TIME_LIMIT: Duration = Duration::from_secs(45);

macro_rules! files {
    ($($name:literal),+) => { [$(($name, include_str!(concat!("page", $name)))),+] };
}

const FILES: [(&str, &str); 27] = files!(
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
    "/impact.js",
    "/picture.js",
    "/ports.js",
    "/protocols.js",
    "/rule_form.js",
    "/rules.js",
    "/stopped.js",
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
    pub(super) client: Client,
    pub(super) secret: String,
    /// The response to `GET /facts`.
    pub(super) facts: Value,
    pub(super) actions: Actions,
}

impl Server {
    pub(super) async fn respond(&self, request: Request<Incoming>) -> Response<Full<Bytes>> {
        let path = Some(request.uri().path()).filter(|path| *path != "/").unwrap_or("/index.html");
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
        // The time that a comparison of hashes takes says nothing about the secret.
        if request.headers().get(SECRET).map(Sha256::digest) != Some(Sha256::digest(&self.secret)) {
            return error(StatusCode::FORBIDDEN, "open the address that `appliance dashboard` has printed");
        }
        match timeout(TIME_LIMIT, self.forward(request)).await {
            Ok(Some(Ok(answer))) => response(StatusCode::OK, "application/json", answer.to_string().into()),
            Ok(Some(Err(ClientError::Api(refusal)))) => error(
                StatusCode::from_u16(refusal.code).unwrap_or(StatusCode::BAD_GATEWAY),
                &refusal.message.for_people(),
            ),
            Ok(Some(Err(other))) => error(StatusCode::BAD_GATEWAY, &other.to_string()),
            Ok(None) => error(StatusCode::NOT_FOUND, "the page has no such request"),
            Err(_) => error(StatusCode::GATEWAY_TIMEOUT, "the node does not answer"),
        }
    }

    /// `None` if the page has no such request.
    async fn forward(&self, request: Request<Incoming>) -> Option<Result<Value, ClientError>> {
        let (head, body) = request.into_parts();
        let (path, whole) = (head.uri.path(), head.uri.path_and_query()?.as_str());
        if head.method == Method::GET {
            if path == STATUS {
                return Some(self.cluster_status().await);
            }
            if path == "/facts" {
                return Some(Ok(self.facts.clone()));
            }
            let (folder, name) = path.rsplit_once('/')?;
            if folder == "/changes" && changes::is_name(name) {
                return Some(changes::describe(&self.client, name).await);
            }
            let is_named = |known: &&str| known.strip_suffix('/') == Some(folder) && changes::is_name(name);
            let is_read = (READS.contains(&path) && !name.is_empty()) || READS.iter().any(is_named);
            return Some(self.client.get_without_retry(Some(whole).filter(|_| is_read)?).await);
        }
        let body = Limited::new(body, BODY_BYTES_MAX)
            .collect()
            .await
            .ok()
            .filter(|_| head.method == Method::POST)?;
        let body: Value = serde_json::from_slice(&body.to_bytes()).ok()?;
        match path.strip_prefix("/actions/") {
            Some(action) => self.actions.act(&self.client, action, &body).await,
            None if QUERIES.contains(&whole) => Some(self.query(whole, &body).await),
            None => None,
        }
    }

    /// The response stays JSON, so that the page also gets the fields of a newer node.
    async fn query(&self, path: &str, body: &Value) -> Result<Value, ClientError> {
        let mut response = self.client.create(path, body).await?;
        if let Some(status) = response.get_mut("status") {
            older_node::add_rules(status);
            rules::add_titles(status);
            match path {
                WITH_ACCESS => tables::add_ports(status),
                WITH_PLAN => tables::add_plan(status),
                WITH_LAGGING => tables::add_lagging(status),
                _ => {}
            }
        }
        Ok(response)
    }

    /// The status of the cluster. It has the states of the hosts also if the nodes are older.
    async fn cluster_status(&self) -> Result<Value, ClientError> {
        let answer = self.client.get_without_retry(STATUS).await?;
        let Ok(mut status) = ClusterStatus::deserialize(&answer) else { return Ok(answer) };
        host_states::complete(&self.client, &mut status).await;
        Ok(json!(status))
    }
}

/// Whether the browser has the page from this machine. Another name can point here too, and then its website could read the answers.
/// The port can differ, because of `ssh -L`.
fn is_own(headers: &HeaderMap) -> bool {
    let Some(host) = headers.get("host").and_then(|host| host.to_str().ok()) else { return false };
    let name =
        host.rsplit_once(':').filter(|(_, port)| port.parse::<u16>().is_ok()).map_or(host, |(name, _)| name);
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
