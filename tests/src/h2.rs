//! HTTP/2 connections with TLS. The benchmarks measure etcd with the same client.

use std::net::SocketAddr;
use std::sync::Arc;

use base64::Engine;
use base64::engine::general_purpose::STANDARD;
use bytes::Bytes;
use http::{Request, Response};
use http_body_util::{BodyExt, Full};
use hyper::body::Incoming;
use hyper::client::conn::http2::{SendRequest, handshake};
use hyper_util::rt::{TokioExecutor, TokioIo};
use rustls::{ClientConfig, RootCertStore};
use rustls_pki_types::pem::PemObject;
use rustls_pki_types::{CertificateDer, PrivateKeyDer, ServerName};
use tokio::net::TcpStream;
use tokio_rustls::TlsConnector;

use crate::node::Node;

/// A connection. Several requests can share it.
#[derive(Clone)]
pub struct Connection(SendRequest<Full<Bytes>>);

/// The trusted CA, and the client certificate.
#[derive(Clone)]
pub struct Credentials(Arc<ClientConfig>);

impl Credentials {
    /// Trusts one CA. `client` has a certificate chain and a key as PEM.
    ///
    /// # Panics
    /// If the PEM text is invalid.
    #[must_use]
    pub fn new(ca: &str, client: Option<(&str, &str)>) -> Credentials {
        let mut roots = RootCertStore::empty();
        roots
            .add(CertificateDer::from_pem_slice(ca.as_bytes()).expect("a CA certificate"))
            .expect("a trust anchor");
        let provider = Arc::new(rustls::crypto::ring::default_provider());
        let builder = ClientConfig::builder_with_provider(provider)
            .with_safe_default_protocol_versions()
            .expect("TLS versions")
            .with_root_certificates(roots);
        let mut config = match client {
            Some((chain, key)) => {
                let chain =
                    CertificateDer::pem_slice_iter(chain.as_bytes()).map(|pem| pem.expect("a certificate"));
                let key = PrivateKeyDer::from_pem_slice(key.as_bytes()).expect("a key");
                builder.with_client_auth_cert(chain.collect(), key).expect("a client certificate")
            }
            None => builder.with_no_client_auth(),
        };
        config.alpn_protocols = vec![b"h2".to_vec()];
        Credentials(Arc::new(config))
    }

    /// The TLS settings of the client.
    #[must_use]
    pub fn tls(&self) -> Arc<ClientConfig> {
        self.0.clone()
    }
}

impl Connection {
    /// Connects to a server.
    ///
    /// # Panics
    /// If the server does not respond.
    pub async fn open(address: SocketAddr, name: &'static str, credentials: &Credentials) -> Connection {
        Connection::try_open(address, name, credentials).await.expect("a connection")
    }

    /// Connects to a server. `None` if it does not respond.
    pub async fn try_open(
        address: SocketAddr,
        name: &'static str,
        credentials: &Credentials,
    ) -> Option<Connection> {
        let stream = TcpStream::connect(address).await.ok()?;
        stream.set_nodelay(true).ok()?;
        let name = ServerName::try_from(name).ok()?;
        let tls = TlsConnector::from(Arc::clone(&credentials.0)).connect(name, stream).await.ok()?;
        let (sender, connection) = handshake(TokioExecutor::new(), TokioIo::new(tls)).await.ok()?;
        tokio::spawn(connection);
        Some(Connection(sender))
    }

    /// Sends a request, and returns the response before its body. `None` if the connection is broken.
    pub async fn stream(&self, request: Request<Full<Bytes>>) -> Option<Response<Incoming>> {
        let mut sender = self.0.clone();
        sender.ready().await.ok()?;
        sender.send_request(request).await.ok()
    }

    /// Sends a request, and reads the whole response. `None` if the connection is broken.
    pub async fn send(&self, request: Request<Full<Bytes>>) -> Option<Response<Bytes>> {
        let mut sender = self.0.clone();
        sender.ready().await.ok()?;
        let (mut head, body) = sender.send_request(request).await.ok()?.into_parts();
        let body = body.collect().await.ok()?;
        if let Some(trailers) = body.trailers() {
            head.headers.extend(trailers.clone());
        }
        Some(Response::from_parts(head, body.to_bytes()))
    }
}

/// The administrator's credentials from the kubeconfig of a node.
///
/// # Panics
/// If there is no kubeconfig.
#[must_use]
pub fn credentials(node: &Node) -> Credentials {
    let kubeconfig = std::fs::read_to_string(node.kubeconfig()).expect("read the admin's kubeconfig");
    let pem = |key: &str| {
        let (_, value) = kubeconfig.split_once(&format!("{key}: ")).expect("a field of it");
        let value = value.split([',', '}', '\n']).next().unwrap_or_default().trim_matches('"');
        let text = STANDARD.decode(value).expect("base64");
        String::from_utf8(text).expect("PEM is text")
    };
    let (chain, key) = (pem("client-certificate-data"), pem("client-key-data"));
    Credentials::new(&pem("certificate-authority-data"), Some((&chain, &key)))
}
