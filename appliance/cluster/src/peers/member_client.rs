//! Sends one HTTP request to the API of another member, over TLS.
//!
//! The caller chooses which authorities and which members to trust, and whether to retry. A certificate is valid for longer than its
//! node may belong to the cluster, so a trusted authority alone proves little.

use std::sync::Arc;
use std::time::Duration;
use std::{fmt, io};

use appliance_client::{ConnectError, Sender, TlsStream, tls_error, wording};
use appliance_consensus::transport::{member_cluster, member_uri};
use appliance_protocol::header::FORWARDED;
use appliance_resources::Message;
use appliance_resources::{Reason, Status};
use bytes::Bytes;
use http::Request;
use http::header::{CONTENT_TYPE, HOST};
use http_body_util::{BodyExt, Full, Limited};
use rustls::Error::InvalidCertificate;
use rustls::{CertificateError, ClientConfig};
use rustls_pki_types::UnixTime;
use serde::Deserialize;
use serde::de::DeserializeOwned;
use time::OffsetDateTime;
use tokio::net::TcpStream;

use crate::clock;
use crate::peers::own_socket;
use crate::peers::proxy::Proxy;
use crate::pki::authority::COMMON_SERVER_NAME;
use crate::pki::certificate::Certificate;
use crate::records::MemberId;
use crate::records::record_store::RecordStoreError;

/// Time limit for the TCP connection, and again for the TLS handshake.
const CONNECT_TIMEOUT: Duration = Duration::from_secs(5);

/// Upper limit for a response, which may contain the certificates and addresses of all members.
const RESPONSE_BYTES_MAX: usize = 4 * 1024 * 1024;

/// The same for a forwarded request, whose response can have the answers of all hosts to a question.
const FORWARDED_RESPONSE_BYTES_MAX: usize = 64 * 1024 * 1024;

/// Upper limit for the reason that is shown from an error response.
const REASON_CHARS_MAX: usize = 1_000;

/// The advice for a connection that ends after the handshake. A member's peer port shows the same certificate as its API port, but closes
/// connections without a client certificate.
const CLOSED_WITHOUT_RESPONSE: &str = "it closed the connection without a response; is this its API port (--api-listen, 6443 \
                                       unless set), and not the one for peers?";

/// A member to ask.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Server {
    /// `host:port` of its API.
    pub address: String,
    pub proxy: Option<Proxy>,
    /// The name in the TLS handshake, by which a load balancer can choose the cluster. It need not be in the certificate.
    pub server_name: String,
    pub identity: ServerIdentity,
}

impl Server {
    pub fn direct(address: String, identity: ServerIdentity) -> Server {
        Server { address, proxy: None, server_name: COMMON_SERVER_NAME.to_owned(), identity }
    }

    /// Whether the caller has chosen the member. Otherwise the one that answers may pass a request on to the leader.
    pub fn is_one_member(&self) -> bool {
        matches!(self.identity, ServerIdentity::Member(..))
    }

    pub(super) async fn connect_tcp(&self) -> io::Result<TcpStream> {
        match &self.proxy {
            Some(proxy) => proxy.tunnel(own_socket::connect(&proxy.address), &self.address).await,
            None => own_socket::connect(&self.address).await,
        }
    }
}

impl fmt::Display for Server {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        match &self.proxy {
            Some(proxy) => write!(formatter, "{} through the proxy {}", self.address, proxy.address),
            None => formatter.write_str(&self.address),
        }
    }
}

/// What the certificate of a server must prove, besides its authority. The number in each variant is the id of a cluster.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum ServerIdentity {
    /// Nothing. A new host knows only the authority.
    Any,
    /// That it is this member of this cluster.
    Member(u128, MemberId),
    /// That it is one of these members of this cluster.
    OneOf(u128, Vec<MemberId>),
    /// That it is a member of this cluster.
    MemberOf(u128),
    /// That it is a member of a cluster that was recovered from this one. The authority of a cluster issues certificates for another
    /// one only after a recovery.
    SuccessorOf(u128),
}

impl ServerIdentity {
    /// Whether a certificate with this URI is a proof.
    fn accepts(&self, uri: &str) -> bool {
        let is_member_of = |cluster| member_cluster(uri) == Some(cluster);
        match *self {
            ServerIdentity::Any => true,
            ServerIdentity::Member(cluster, id) => uri == member_uri(cluster, id.0),
            ServerIdentity::OneOf(cluster, ref ids) => ids.iter().any(|id| uri == member_uri(cluster, id.0)),
            ServerIdentity::MemberOf(cluster) => is_member_of(cluster),
            ServerIdentity::SuccessorOf(cluster) => member_cluster(uri).is_some() && !is_member_of(cluster),
        }
    }
}

/// Why a member did not answer a request with success.
#[derive(Debug, thiserror::Error)]
pub enum RequestError {
    #[error("this node knows no address of a member of the Raft group")]
    NoAddress,
    #[error(transparent)]
    Records(#[from] RecordStoreError),
    #[error("{}", self.message())]
    Refused { target: String, reason: Message, can_be_approved: bool },
    #[error("{target} cannot serve this node now: {reason}")]
    Unavailable { target: String, reason: String },
    #[error("no connection to {target}: {source}")]
    Connect { target: String, source: io::Error },
    #[error("another host than expected answers at {target}")]
    OtherMember { target: String },
    #[error(
        "the certificate of {target} is not accepted: its certificate authority is not the one that the token pins; check the \
         address, or create a new token on that cluster. A proxy or load balancer that ends TLS has this effect too: it must pass \
         the connection on unchanged"
    )]
    OtherAuthority { target: String },
    #[error("the certificate of {target} is not accepted: {reason}")]
    Untrusted { target: String, reason: String },
    #[error("the response of {target} is not that of a member: {reason}")]
    InvalidResponse { target: String, reason: String },
}

impl RequestError {
    /// The text, with the words for people if the member has sent them.
    pub fn message(&self) -> Message {
        match self {
            RequestError::Refused { target, reason, .. } => {
                Message::from(format!("{target} refuses this node: ")).then(reason)
            }
            other => other.to_string().into(),
        }
    }

    /// Whether the request may succeed later, or at another member.
    pub fn is_temporary(&self) -> bool {
        match self {
            RequestError::NoAddress
            | RequestError::Unavailable { .. }
            | RequestError::Connect { .. }
            | RequestError::OtherMember { .. } => true,
            RequestError::Records(error) => error.is_temporary(),
            _ => false,
        }
    }

    /// Whether the proxy wants a password, or another one.
    pub fn needs_password(&self) -> bool {
        matches!(self, RequestError::Connect { source, .. } if source.kind() == io::ErrorKind::PermissionDenied && source.get_ref().is_some())
    }

    /// The member did not answer within the time limit.
    pub(crate) fn no_answer(target: &str) -> RequestError {
        RequestError::Unavailable { target: target.to_owned(), reason: "it does not answer".to_owned() }
    }
}

/// Sends a GET request.
pub async fn get<T: DeserializeOwned>(
    server: &Server,
    tls: Arc<ClientConfig>,
    path: &str,
) -> Result<T, RequestError> {
    let mut request = Request::get(path);
    if server.is_one_member() {
        request = request.header(FORWARDED, "true");
    }
    send(server, tls, request, Vec::new()).await
}

/// Sends a POST request that the member must not forward again.
pub(crate) async fn forward<T: DeserializeOwned>(
    server: &Server,
    tls: Arc<ClientConfig>,
    path: &str,
    body: Vec<u8>,
) -> Result<T, RequestError> {
    let request = Request::post(path).header(FORWARDED, "true");

    send_with_limit(server, tls, request, body, FORWARDED_RESPONSE_BYTES_MAX).await
}

/// Sends a request and decodes the JSON of a successful response.
pub(crate) async fn send<T: DeserializeOwned>(
    server: &Server,
    tls: Arc<ClientConfig>,
    request: http::request::Builder,
    body: Vec<u8>,
) -> Result<T, RequestError> {
    send_with_limit(server, tls, request, body, RESPONSE_BYTES_MAX).await
}

/// Like [`send`], with another limit for the size of the response.
pub(crate) async fn send_with_limit<T: DeserializeOwned>(
    server: &Server,
    tls: Arc<ClientConfig>,
    request: http::request::Builder,
    body: Vec<u8>,
    bytes_max: usize,
) -> Result<T, RequestError> {
    let target = server.address.as_str();
    let invalid = |reason: String| RequestError::InvalidResponse { target: target.to_owned(), reason };
    let unavailable = |reason: String| RequestError::Unavailable { target: target.to_owned(), reason };

    let mut sender = open(server, tls).await?;
    let request = request
        .header(HOST, COMMON_SERVER_NAME)
        .header(CONTENT_TYPE, "application/json")
        .body(Full::new(Bytes::from(body)))
        .map_err(|error| invalid(error.to_string()))?;
    let response = sender.send_request(request).await.map_err(|error| {
        let closed = error.is_canceled() || error.is_closed() || error.is_incomplete_message();
        unavailable(if closed { CLOSED_WITHOUT_RESPONSE.to_owned() } else { wording::http(&error) })
    })?;

    let status = response.status();
    let body = Limited::new(response.into_body(), bytes_max).collect().await;
    let body = body.map_err(|error| invalid(error.to_string()))?.to_bytes();
    if status.is_success() {
        return serde_json::from_slice(&body).map_err(|error| invalid(error.to_string()));
    }

    let reason = failure_reason(&body, status);
    match status.as_u16() {
        408 | 429 | 500..=599 => Err(unavailable(reason)),
        _ => {
            let status = serde_json::from_slice::<Status>(&body).ok();

            // A member marks a refusal that an operator can lift with the reason `AlreadyExists`.
            let can_be_approved = status.is_some_and(|status| status.reason == Some(Reason::AlreadyExists));
            Err(RequestError::Refused { target: target.to_owned(), reason: reason.into(), can_be_approved })
        }
    }
}

/// Opens an HTTP connection to the API of a member.
pub async fn open(server: &Server, tls: Arc<ClientConfig>) -> Result<Sender, RequestError> {
    let sender = appliance_client::handshake(connect(server, tls).await?).await;
    sender.map_err(|error| RequestError::Unavailable {
        target: server.address.clone(),
        reason: error.to_string(),
    })
}

/// Connects to the API of a member, and checks its identity.
pub async fn connect(server: &Server, tls: Arc<ClientConfig>) -> Result<TlsStream, RequestError> {
    let target = server.to_string();
    let stream =
        appliance_client::connect(server.connect_tcp(), &server.server_name, tls, CONNECT_TIMEOUT).await;
    Err(match stream {
        Ok(stream) if server.identity.accepts(&uri_of(&stream)) => return Ok(stream),
        Ok(_) => RequestError::OtherMember { target },
        Err(ConnectError::Tcp(source)) => RequestError::Connect { target, source },
        Err(ConnectError::TimedOut) => {
            RequestError::Connect { target, source: io::ErrorKind::TimedOut.into() }
        }
        Err(ConnectError::Tls(source)) => match tls_error(&source) {
            Some(InvalidCertificate(CertificateError::UnknownIssuer)) => {
                RequestError::OtherAuthority { target }
            }
            Some(InvalidCertificate(problem)) => {
                RequestError::Untrusted { target, reason: describe(problem) }
            }
            _ => RequestError::Connect { target, source: io::Error::other(wording::handshake(&source)) },
        },
    })
}

/// The URI in the certificate of the member; empty if it has none.
pub(crate) fn uri_of(stream: &TlsStream) -> String {
    let certificate = stream.get_ref().1.peer_certificates().and_then(<[_]>::first);
    let certificate = certificate.and_then(|der| Certificate::from_der(der).ok());
    certificate.and_then(|certificate| certificate.uris.into_iter().next()).unwrap_or_default()
}

fn describe(problem: &CertificateError) -> String {
    let by_clock = |what: &str, time: &UnixTime| {
        format!(
            "it {what} {}, but the clock of this host shows {}; set the clock of this host, or if this time is right, the clock of \
             that member",
            clock::show(clock::from_ms(time.as_secs().saturating_mul(1_000))),
            clock::show(OffsetDateTime::now_utc())
        )
    };
    match problem {
        CertificateError::NotValidYetContext { not_before, .. } => by_clock("is valid from", not_before),
        CertificateError::ExpiredContext { not_after, .. } => by_clock("has expired at", not_after),
        other => wording::certificate(other),
    }
}

/// The message of a Kubernetes `Status`, or the HTTP status.
fn failure_reason(body: &[u8], status: http::StatusCode) -> String {
    #[derive(Deserialize)]
    struct StatusMessage {
        message: String,
    }
    let message = serde_json::from_slice::<StatusMessage>(body).map(|status| status.message);
    let message = shortened(&message.unwrap_or_default());
    if message.is_empty() { format!("HTTP status {status}") } else { message }
}

/// A text from another host as one line of limited length.
fn shortened(text: &str) -> String {
    text.chars().filter(|character| !character.is_control()).take(REASON_CHARS_MAX).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn certificate_of_another_member_is_no_proof() {
        let uri = |cluster, id| member_uri(cluster, id);
        let member = ServerIdentity::Member(1, MemberId(7));
        assert!(member.accepts(&uri(1, 7)));
        assert!(!member.accepts(&uri(1, 8)) && !member.accepts(&uri(2, 7)) && !member.accepts(""));
        assert!(
            ServerIdentity::MemberOf(1).accepts(&uri(1, 8))
                && !ServerIdentity::MemberOf(1).accepts(&uri(2, 8))
        );
        let successor = ServerIdentity::SuccessorOf(1);
        assert!(successor.accepts(&uri(2, 8)));
        assert!(
            !successor.accepts(&uri(1, 8)) && !successor.accepts("") && !successor.accepts("appliance://")
        );
    }

    #[test]
    fn failure_reason_is_the_message_of_the_status() {
        let status = br#"{"kind":"Status","message":"the token\n is used up"}"#;
        assert_eq!(failure_reason(status, http::StatusCode::FORBIDDEN), "the token is used up");
        assert_eq!(failure_reason(b"<html>", http::StatusCode::BAD_GATEWAY), "HTTP status 502 Bad Gateway");
    }
}
