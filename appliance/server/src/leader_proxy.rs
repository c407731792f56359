//! Forwards a read of `NodeReport` objects to the leader, which alone has the reports of all nodes.
//!
//! This node authorises the client. The leader sees only the certificate of this node.

use std::sync::Arc;

use appliance_client::{Body, tls_error};
use appliance_cluster::peers::member_client::{self, RequestError, Server};
use appliance_cluster::pki::authority::COMMON_SERVER_NAME;
use appliance_protocol::header::FORWARDED;
use appliance_registry::error::unavailable;
use futures_util::StreamExt as _;
use http::header::{ACCEPT, CONTENT_TYPE, HOST, HeaderValue};
use http_body_util::BodyDataStream;
use rustls::AlertDescription;

use crate::api::{Answer, Api};
use crate::call::Call;
use crate::response::body::ApiBody;

/// Sends the request to the leader, and returns its response.
pub(crate) async fn forward(api: &Api, call: &Call<'_>) -> Answer {
    let mut failure = "the leader has the reports of the nodes, and there is no leader now".to_owned();
    if call.is_forwarded() {
        return Err(unavailable(failure).into());
    }
    for server in api.cluster().leader_servers()? {
        match send(&server, api.cluster().client_tls(), call).await {
            Ok(response) => return Ok(pass_on(response)),
            Err(error) => failure = error.to_string(),
        }
    }
    Err(unavailable(failure).into())
}

/// The response of the leader as a response of this node.
fn pass_on(response: http::Response<hyper::body::Incoming>) -> http::Response<ApiBody> {
    let (head, body) = response.into_parts();
    // A broken connection ends the response early, as if this node had stopped.
    let chunks = BodyDataStream::new(body).filter_map(|chunk| std::future::ready(chunk.ok()));
    let mut answer = http::Response::new(ApiBody::Stream(Box::pin(chunks)));
    *answer.status_mut() = head.status;
    if let Some(content_type) = head.headers.get(CONTENT_TYPE) {
        answer.headers_mut().insert(CONTENT_TYPE, content_type.clone());
    }
    answer
}

async fn send(
    leader: &Server,
    tls: Arc<rustls::ClientConfig>,
    call: &Call<'_>,
) -> Result<http::Response<hyper::body::Incoming>, RequestError> {
    let mut sender = member_client::open(leader, tls).await?;
    let mut request = http::Request::new(Body::default());
    *request.uri_mut() = call.uri().clone();
    request.headers_mut().insert(HOST, HeaderValue::from_static(COMMON_SERVER_NAME));
    if leader.is_one_member() {
        request.headers_mut().insert(FORWARDED, HeaderValue::from_static("true"));
    }
    if let Some(accept) = call.accept().and_then(|accept| HeaderValue::from_str(accept).ok()) {
        request.headers_mut().insert(ACCEPT, accept);
    }
    let response = sender.send_request(request).await;
    response
        .map_err(|error| RequestError::Unavailable { target: leader.address.clone(), reason: reason(&error) })
}

/// Explains a failed request. With TLS 1.3, a client learns only with the response that its certificate was rejected.
fn reason(error: &hyper::Error) -> String {
    match tls_error(error) {
        Some(rustls::Error::AlertReceived(AlertDescription::CertificateExpired)) => {
            "by its clock, the certificate of this node has expired; check the clock of that host".to_owned()
        }
        _ => error.to_string(),
    }
}
