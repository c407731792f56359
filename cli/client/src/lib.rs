//! Opens HTTP/1.1 connections to the API of a node, for `appliance ctl` and for other nodes.
//!
//! The caller chooses the server and the trusted certificate authorities, and decides about retries. [`wording`] turns errors into text, to
//! which the caller adds its own advice.

pub mod wording;

use std::error::Error;
use std::io;
use std::sync::Arc;
use std::time::Duration;

use hyper::client::conn::http1;
use hyper_util::rt::TokioIo;
use rustls::ClientConfig;
use rustls::pki_types::ServerName;
use tokio::io::{AsyncRead, AsyncWrite};
use tokio::net::TcpStream;
use tokio::time::timeout;
use tokio_rustls::TlsConnector;

/// The body of a request.
pub type Body = http_body_util::Full<bytes::Bytes>;

/// Sends requests on one connection.
pub type Sender = http1::SendRequest<Body>;

/// A connection after the TLS handshake.
pub type TlsStream = tokio_rustls::client::TlsStream<TcpStream>;

/// Why [`connect`] failed.
#[derive(Debug)]
pub enum ConnectError {
    /// There is no TCP connection.
    Tcp(io::Error),
    /// The TLS handshake failed. [`tls_error`] finds the cause.
    Tls(io::Error),
    /// The server did not respond within the time limit.
    TimedOut,
}

/// Connects to a server whose certificate has `name`. The time limit applies to TCP, and again to the TLS handshake.
pub async fn connect(
    tcp: impl Future<Output = io::Result<TcpStream>>,
    name: &str,
    tls: Arc<ClientConfig>,
    time_limit: Duration,
) -> Result<TlsStream, ConnectError> {
    let stream = timeout(time_limit, tcp).await;
    let stream = stream.map_err(|_| ConnectError::TimedOut)?.map_err(ConnectError::Tcp)?;
    let name =
        ServerName::try_from(name.to_owned()).map_err(|error| ConnectError::Tls(io::Error::other(error)))?;
    let stream = timeout(time_limit, TlsConnector::from(tls).connect(name, stream)).await;
    stream.map_err(|_| ConnectError::TimedOut)?.map_err(ConnectError::Tls)
}

/// Starts HTTP on a connection. It is closed when the sender and the last response are dropped.
pub async fn handshake(
    stream: impl AsyncRead + AsyncWrite + Unpin + Send + 'static,
) -> hyper::Result<Sender> {
    let (sender, connection) = http1::handshake(TokioIo::new(stream)).await?;
    // The result of this task can be ignored, because a pending request receives the error of the connection too.
    tokio::spawn(connection);
    Ok(sender)
}

/// The TLS error behind the error of a handshake or of a request. With TLS 1.3, a client learns only with the
/// response that its certificate was rejected.
pub fn tls_error<'a>(error: &'a (dyn Error + 'static)) -> Option<&'a rustls::Error> {
    std::iter::successors(Some(error), |&error| error.source()).find_map(|error| {
        // `source` skips the error that an `io::Error` wraps.
        error.downcast_ref().or_else(|| error.downcast_ref::<io::Error>()?.get_ref()?.downcast_ref())
    })
}
