//! Downloads one file of an address list over HTTPS, completely or not at all. It follows redirects, and uses the proxy that the
//! environment names. The caller limits the total time.

use std::io::ErrorKind;
use std::net::SocketAddr;
use std::sync::Arc;
use std::time::Duration;

use appliance_client::{Body, Sender, wording};
use appliance_cluster::peers::proxy::{PASSWORD_PAUSE, Proxy};
use appliance_cluster::peers::retry_after;
use appliance_planner::list_file::GZIP;
use appliance_planner::nets::NetSet;
use appliance_resources::Message;
use appliance_resources::kinds::list_source::check_url;
use futures_util::future::select_ok;
use http::header::{
    ACCEPT, CONTENT_LENGTH, DATE, HOST, LOCATION, RETRY_AFTER, TRANSFER_ENCODING, USER_AGENT,
};
use http::uri::Authority;
use http::{Request, Response, StatusCode, Uri};
use http_body_util::BodyExt;
use hyper::body::Incoming;
use rustls::ClientConfig;
use rustls_pki_types::ServerName;
use tokio::net::{TcpStream, lookup_host};
use tokio::time::{sleep, timeout};
use tokio_rustls::TlsConnector;

use self::DownloadError::{Declined, Refused, Unreachable};
use crate::{location, tls};

/// Upper limit for a file, also when it is unpacked.
pub(crate) const FILE_BYTES_MAX: usize = 32 * 1024 * 1024;

const REDIRECTS_MAX: usize = 5;

/// The domains that are reserved or usual for private networks.
const PRIVATE_DOMAINS: [&str; 6] =
    [".localhost", ".local", ".localdomain", ".internal", ".home.arpa", ".lan"];

/// Time limit for TCP, the proxy and TLS together.
const CONNECT_TIMEOUT: Duration = Duration::from_secs(10);

/// The next address of a server is tried after this time, so that a host with broken IPv6 still connects.
const NEXT_ADDRESS_DELAY: Duration = Duration::from_millis(250);

/// Why a download has not updated the list. The variant decides which member tries again, and when.
#[derive(Debug, thiserror::Error)]
pub(crate) enum DownloadError {
    /// This member cannot reach the server. Another member may succeed.
    #[error("{0}")]
    Unreachable(String),
    /// The URL, the response or the file is not usable. Each member would get the same result.
    #[error("{0}")]
    Refused(String),
    /// A server or a proxy has declined the request, and must not get the next one soon. The duration is the least pause, if there is one.
    #[error("{0}")]
    Declined(String, Option<Duration>),
    /// The files were read, but their content is not stored.
    #[error("{0}")]
    NotStored(Message),
}

impl DownloadError {
    pub(crate) fn message(&self) -> Message {
        if let DownloadError::NotStored(why) = self { why.clone() } else { self.to_string().into() }
    }

    /// Puts the URL before the text of the error.
    fn with_url(mut self, url: &str) -> DownloadError {
        if let Unreachable(why) | Refused(why) | Declined(why, _) = &mut self {
            *why = format!("{}: {why}", without_query(url));
        }
        self
    }
}

/// Returns the content of the file at a URL.
pub(crate) async fn get(url: &str, tls: &Arc<ClientConfig>) -> Result<Vec<u8>, DownloadError> {
    follow_redirects(url, tls).await.map_err(|error| error.with_url(url))
}

async fn follow_redirects(url: &str, tls: &Arc<ClientConfig>) -> Result<Vec<u8>, DownloadError> {
    let mut target = Target::new(url).map_err(Refused)?;
    target.resolve().await;

    for _ in 0..=REDIRECTS_MAX {
        let response = target.request(tls).await?;
        let next = match (response.status(), response.headers().get(LOCATION)) {
            // A proxy that has changed the content responds with 203.
            (StatusCode::OK | StatusCode::NON_AUTHORITATIVE_INFORMATION, _) => {
                return read_body(response).await.map_err(Refused);
            }
            (status, Some(location)) if status.is_redirection() => {
                location::resolve(&target.url, location.as_bytes())
                    .ok_or_else(|| Refused("a redirect has no valid URL".to_owned()))?
            }
            _ => return Err(failure(&response)),
        };
        target =
            target.redirect(&next).await.map_err(|why| Refused(format!("a redirect is refused: {why}")))?;
    }
    Err(Refused(format!("more than {REDIRECTS_MAX} redirects")))
}

/// The error for a response that is neither a success nor a redirect.
fn failure(response: &Response<Incoming>) -> DownloadError {
    let header = |name| response.headers().get(name)?.to_str().ok();
    let why = format!("the server responds with {}", response.status());

    match header(RETRY_AFTER).and_then(|value| retry_after::parse(value, header(DATE))) {
        Some(pause) => Declined(format!("{why}, and asks for a pause of {} s", pause.as_secs()), Some(pause)),
        None if response.status().is_client_error() => Declined(why, None),
        None => Refused(why),
    }
}

/// The form of a URL that messages show. The query can contain an API key, and logs leave the cluster.
pub(crate) fn without_query(url: &str) -> &str {
    url.split('?').next().unwrap_or(url)
}

/// The URL of one request, with the addresses of its server. Each redirect leads to a new target.
struct Target {
    url: Uri,
    /// A name, or an address without brackets.
    host: String,
    port: u16,
    /// Empty if this host cannot resolve the name, which a proxy may still do.
    addresses: Vec<SocketAddr>,
}

impl Target {
    fn new(url: &str) -> Result<Target, String> {
        check_url(url).map_err(|why| format!("the URL {why}"))?;
        let url: Uri = url.parse().map_err(|_| "the URL is not valid; write special characters as %7B")?;
        let host = url.host().unwrap_or_default().trim_matches(['[', ']']).to_owned();
        Ok(Target { host, port: url.port_u16().unwrap_or(443), url, addresses: Vec::new() })
    }

    async fn resolve(&mut self) {
        if let Ok(Ok(addresses)) =
            timeout(CONNECT_TIMEOUT, lookup_host((self.host.as_str(), self.port))).await
        {
            self.addresses = addresses.collect();
        }
    }

    /// Checks a redirect from this target to `url`, and returns the next target. A redirect from a public to a private address is refused,
    /// because a server on the internet must not make the node send requests into its own network.
    async fn redirect(self, url: &str) -> Result<Target, String> {
        let mut next = Target::new(url)?;
        if self.addresses.is_empty() && next.host == self.host {
            return Ok(next);
        }

        next.resolve().await;
        let private = NetSet::private();
        let is_private = |address: &SocketAddr| private.overlaps(&address.ip().to_canonical().into());
        let is_from_private = !self.addresses.is_empty() && self.addresses.iter().all(is_private);
        if is_from_private {
            return Ok(next);
        }

        // Behind a proxy, often only the proxy can resolve public names.
        let has_proxy = Proxy::of_environment(&next.host)?.is_some();
        if next.addresses.is_empty() && (!has_proxy || is_private_name(&next.host)) {
            return Err(format!("cannot resolve {}, so its address may be private", next.host));
        }
        if next.addresses.iter().any(is_private) {
            return Err(format!("it leads from a public to a private address, that of {}", next.host));
        }
        Ok(next)
    }

    async fn request(&self, tls: &Arc<ClientConfig>) -> Result<Response<Incoming>, DownloadError> {
        let proxy = Proxy::of_environment(&self.host).map_err(Unreachable)?;
        let Ok(sender) = timeout(CONNECT_TIMEOUT, self.open(proxy.as_ref(), tls)).await else {
            return Err(Unreachable(format!(
                "no connection to {} within {} s; a host with --outgoing closed needs `allow --out` for that port",
                proxy.map_or_else(|| self.host_and_port(), |proxy| proxy.address),
                CONNECT_TIMEOUT.as_secs()
            )));
        };

        let query = self.url.query().map(|query| format!("?{query}")).unwrap_or_default();
        let request = Request::get(format!("{}{query}", self.url.path()))
            .header(HOST, self.url.authority().map_or("", Authority::as_str))
            .header(USER_AGENT, "appliance")
            .header(ACCEPT, "*/*")
            .body(Body::default())
            .map_err(|_| Refused("the URL is not valid".to_owned()))?;
        sender?.send_request(request).await.map_err(|error| Unreachable(wording::http(&error)))
    }

    /// Opens a TLS connection to the server, directly or through the proxy.
    async fn open(&self, proxy: Option<&Proxy>, tls: &Arc<ClientConfig>) -> Result<Sender, DownloadError> {
        let name = ServerName::try_from(self.host.clone());
        let name = name.map_err(|_| Refused(format!("{} is no valid name of a server", self.host)))?;
        let stream = match proxy {
            Some(proxy) => {
                let tunnel = proxy.tunnel(TcpStream::connect(&proxy.address), &self.host_and_port()).await;
                tunnel.map_err(|error| match error.kind() {
                    // The other members probably have the same password.
                    ErrorKind::PermissionDenied => Declined(error.to_string(), Some(PASSWORD_PAUSE)),
                    _ => Unreachable(error.to_string()),
                })?
            }
            None => self.connect().await.map_err(Unreachable)?,
        };

        let stream = TlsConnector::from(tls.clone()).connect(name, stream).await;
        let stream = stream.map_err(|error| {
            Unreachable(format!("TLS with {} has failed: {}", self.host, tls::explain(&error)))
        })?;
        appliance_client::handshake(stream).await.map_err(|error| Unreachable(wording::http(&error)))
    }

    /// Connects to the first address that responds. It uses the addresses that `redirect` has checked, because a second lookup could give
    /// others.
    async fn connect(&self) -> Result<TcpStream, String> {
        if self.addresses.is_empty() {
            return Err(format!("cannot resolve {}", self.host));
        }

        let mut attempts = Vec::new();
        for (position, address) in (0_u32..).zip(self.addresses.clone()) {
            attempts.push(Box::pin(async move {
                sleep(NEXT_ADDRESS_DELAY * position).await;
                TcpStream::connect(address).await
            }));
        }

        match select_ok(attempts).await {
            Ok((stream, _)) => Ok(stream),
            Err(error) => Err(format!("cannot connect to {}: {error}", self.host_and_port())),
        }
    }

    fn host_and_port(&self) -> String {
        format!("{}:{}", self.url.host().unwrap_or_default(), self.port)
    }
}

async fn read_body(response: Response<Incoming>) -> Result<Vec<u8>, String> {
    let has_length =
        response.headers().contains_key(CONTENT_LENGTH) || response.headers().contains_key(TRANSFER_ENCODING);

    let mut body = response.into_body();
    let mut bytes = Vec::new();
    while let Some(frame) = body.frame().await {
        let frame = frame.map_err(|error| format!("the download is cut off: {}", wording::http(&error)))?;
        let Some(data) = frame.data_ref() else { continue };
        if bytes.len() + data.len() > FILE_BYTES_MAX {
            return Err(format!("the file has more than {FILE_BYTES_MAX} bytes"));
        }
        bytes.extend_from_slice(data);
    }

    // The parser notices an incomplete gzip or JSON file, but not an address without its last digit.
    let ends_within_line = !matches!(bytes.last(), None | Some(b'\n' | b'}' | b']'));
    if !has_length && !bytes.starts_with(GZIP) && ends_within_line {
        return Err("the download may be cut off: it has no length, and ends within a line".to_owned());
    }
    Ok(bytes)
}

/// Whether a name can only belong to a private network.
fn is_private_name(name: &str) -> bool {
    let name = name.trim_end_matches('.').to_ascii_lowercase();
    !name.contains('.') || PRIVATE_DOMAINS.iter().any(|domain| name.ends_with(domain))
}
