//! Opens the connections of `Client`: to the Unix socket of the local node, or over TLS. Certificates are always verified.

use std::error::Error;
use std::io;
use std::path::Path;
use std::sync::Arc;
use std::time::Duration;

use appliance_client::{ConnectError, Sender};
use rustls_pki_types::pem::PemObject;
use rustls_pki_types::{CertificateDer, PrivateKeyDer};
use tokio::io::{AsyncRead, AsyncWrite};
use tokio::net::UnixStream;
use tokio_rustls::rustls::{self, CertificateError, ClientConfig, RootCertStore};

use crate::config::{Connection, Credentials, Endpoint, Remote};
use crate::error::ClientError;

/// Time limit for connecting, and again for the TLS handshake, if there is one server.
const CONNECT_TIMEOUT: Duration = Duration::from_secs(10);
/// The same if there are several servers. It is short, because a host that is down does not answer at all.
const CONNECT_TIMEOUT_OF_SEVERAL: Duration = Duration::from_secs(2);

/// How the API is reached.
pub(super) enum Transport {
    Socket(std::path::PathBuf),
    Tls { remote: Remote, hosts: Vec<String>, config: Arc<ClientConfig> },
}

impl Transport {
    pub(super) fn new(connection: &Connection) -> Result<Transport, ClientError> {
        match connection {
            Connection::Socket(path) => Ok(Transport::Socket(path.clone())),
            Connection::Tls(remote) => {
                let config = Arc::new(tls_config(remote)?);
                let hosts = remote.endpoints.iter().map(address).collect();
                Ok(Transport::Tls { remote: remote.clone(), hosts, config })
            }
        }
    }

    /// The number of servers, at least one.
    pub(super) fn servers(&self) -> usize {
        match self {
            Transport::Socket(_) => 1,
            Transport::Tls { hosts, .. } => hosts.len().max(1),
        }
    }

    /// The `Host` header for a server. Server numbers wrap around.
    pub(super) fn host(&self, server: usize) -> &str {
        match self {
            Transport::Socket(_) => "localhost",
            Transport::Tls { hosts, .. } => hosts.get(server % self.servers()).map_or("", String::as_str),
        }
    }

    /// The bearer token, if the credentials are one.
    pub(super) fn token(&self) -> Option<&str> {
        match self {
            Transport::Tls { remote: Remote { credentials: Credentials::Token(token), .. }, .. } => {
                Some(token)
            }
            _ => None,
        }
    }

    /// Opens an HTTP/1.1 connection to a server.
    pub(super) async fn connect(&self, server: usize) -> Result<Sender, ClientError> {
        match self {
            Transport::Socket(path) => {
                let stream = UnixStream::connect(path).await.map_err(|error| socket_error(path, error))?;
                handshake(stream, "the socket").await
            }
            Transport::Tls { remote, config, .. } => {
                let servers = self.servers();
                let timeout = if servers > 1 { CONNECT_TIMEOUT_OF_SEVERAL } else { CONNECT_TIMEOUT };
                match remote.endpoints.get(server % servers) {
                    Some(endpoint) => connect_tls(remote, endpoint, config, timeout).await,
                    None => Err(ClientError::Credentials("no address of a node was given".to_string())),
                }
            }
        }
    }
}

fn address(endpoint: &Endpoint) -> String {
    let Endpoint { host, port } = endpoint;
    if host.contains(':') { format!("[{host}]:{port}") } else { format!("{host}:{port}") }
}

fn socket_error(path: &Path, error: io::Error) -> ClientError {
    match error.kind() {
        // A killed node leaves its socket file behind, and connecting to it is refused.
        io::ErrorKind::NotFound | io::ErrorKind::ConnectionRefused => {
            ClientError::SocketMissing(path.to_path_buf())
        }
        io::ErrorKind::PermissionDenied => ClientError::SocketDenied(path.to_path_buf()),
        _ => ClientError::Connect { address: path.display().to_string(), source: error },
    }
}

async fn connect_tls(
    remote: &Remote,
    endpoint: &Endpoint,
    config: &Arc<ClientConfig>,
    timeout: Duration,
) -> Result<Sender, ClientError> {
    let address = address(endpoint);
    let name = remote.server_name.as_ref().unwrap_or(&endpoint.host);
    let server = (endpoint.host.as_str(), endpoint.port);
    match appliance_client::connect(tokio::net::TcpStream::connect(server), name, config.clone(), timeout)
        .await
    {
        Ok(stream) => handshake(stream, &address).await,
        Err(ConnectError::Tcp(source)) => Err(ClientError::Connect { address, source }),
        Err(ConnectError::TimedOut) => Err(ClientError::Connect {
            address,
            source: io::Error::new(io::ErrorKind::TimedOut, "no answer"),
        }),
        Err(ConnectError::Tls(error)) => {
            Err(ClientError::Tls { address, reason: tls_reason(&error).unwrap_or_else(|| error.to_string()) })
        }
    }
}

async fn handshake<S>(stream: S, address: &str) -> Result<Sender, ClientError>
where
    S: AsyncRead + AsyncWrite + Unpin + Send + 'static,
{
    let failed =
        |error| ClientError::Connect { address: address.to_string(), source: io::Error::other(error) };
    appliance_client::handshake(stream).await.map_err(failed)
}

/// Verifies servers with the CA of the cluster, and presents the client certificate if there is one.
fn tls_config(remote: &Remote) -> Result<ClientConfig, ClientError> {
    let unusable =
        |what: &str, error: &dyn std::fmt::Display| ClientError::Credentials(format!("{what}: {error}"));
    let mut roots = RootCertStore::empty();
    for certificate in CertificateDer::pem_slice_iter(&remote.ca) {
        let certificate = certificate.map_err(|error| unusable("the CA certificate", &error))?;
        roots.add(certificate).map_err(|error| unusable("the CA certificate", &error))?;
    }
    if roots.is_empty() {
        return Err(ClientError::Credentials("the CA file contains no certificate".to_string()));
    }
    let provider = Arc::new(rustls::crypto::ring::default_provider());
    let builder = ClientConfig::builder_with_provider(provider)
        .with_safe_default_protocol_versions()
        .map_err(|error| unusable("TLS", &error))?
        .with_root_certificates(roots);
    match &remote.credentials {
        Credentials::Certificate { chain, key } => {
            let chain: Vec<_> = CertificateDer::pem_slice_iter(chain)
                .collect::<Result<_, _>>()
                .map_err(|error| unusable("the client certificate", &error))?;
            let key =
                PrivateKeyDer::from_pem_slice(key).map_err(|error| unusable("the client key", &error))?;
            builder
                .with_client_auth_cert(chain, key)
                .map_err(|error| unusable("the client certificate", &error))
        }
        _ => Ok(builder.with_no_client_auth()),
    }
}

/// The reason of a TLS error, with advice. `None` if the cause is not TLS.
pub(super) fn tls_reason(error: &(dyn Error + 'static)) -> Option<String> {
    appliance_client::tls_error(error).map(explain)
}

fn explain(error: &rustls::Error) -> String {
    use rustls::AlertDescription::{
        BadCertificate, CertificateRequired, CertificateUnknown, DecryptError, UnknownCA,
    };

    match error {
        rustls::Error::InvalidCertificate(
            CertificateError::UnknownIssuer | CertificateError::BadSignature,
        ) => "its certificate is not signed by the CA in use; is this the kubeconfig of this cluster, and is it newer than the last rotation?"
            .to_string(),
        rustls::Error::InvalidCertificate(
            CertificateError::NotValidForName | CertificateError::NotValidForNameContext { .. },
        ) => {
            "its certificate is not valid for this name; use an address that the node advertises".to_string()
        }
        rustls::Error::InvalidCertificate(
            CertificateError::Expired | CertificateError::ExpiredContext { .. },
        ) => format!(
            "its certificate has expired by the clock of this host, which shows {}; if that is right, the clock of the node is behind",
            time::OffsetDateTime::now_utc().date()
        ),
        rustls::Error::AlertReceived(rustls::AlertDescription::CertificateExpired) => {
            "by the clock of the node, the client certificate has expired or is not valid yet; create a new kubeconfig, or set that clock"
                .to_string()
        }
        rustls::Error::AlertReceived(
            BadCertificate | CertificateRequired | CertificateUnknown | DecryptError | UnknownCA,
        ) => {
            "it rejected the client certificate; is this the kubeconfig of this cluster?".to_owned()
        }
        other => appliance_client::wording::tls(other),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn socket_errors_say_what_to_do() {
        let path = Path::new("/run/appliance/appliance.sock");
        let absent = socket_error(path, io::ErrorKind::NotFound.into()).to_string();
        assert!(absent.contains("is the node running?") && absent.contains("appliance run"), "{absent}");
        let denied = socket_error(path, io::ErrorKind::PermissionDenied.into()).to_string();
        assert!(denied.contains("permission denied") && denied.contains("root"), "{denied}");
    }

    #[test]
    fn certificate_of_another_ca_is_explained() {
        let unknown = rustls::Error::InvalidCertificate(CertificateError::UnknownIssuer);
        let error = io::Error::new(io::ErrorKind::InvalidData, unknown);
        assert!(tls_reason(&error).unwrap().contains("not signed by the CA"));
        assert_eq!(tls_reason(&io::Error::other("x")), None);
    }

    #[test]
    fn ca_file_without_certificate_is_rejected() {
        let remote = Remote { ca: b"rubbish".to_vec(), ..Remote::default() };
        let error = tls_config(&remote).unwrap_err().to_string();
        assert_eq!(error, "cannot use the credentials: the CA file contains no certificate");
    }
}
