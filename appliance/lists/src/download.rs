//! Downloads one file over HTTPS, completely or not at all. The caller limits the time.

use std::net::SocketAddr;
use std::sync::Arc;
use std::time::Duration;

use appliance_client::{Body, Sender};
use appliance_cluster::peers::proxy::Proxy;
use appliance_planner::list_file::GZIP;
use appliance_planner::nets::NetSet;
use appliance_resources::kinds::list_source::check_url;
use futures_util::future::select_ok;
use http::header::{ACCEPT, CONTENT_LENGTH, HOST, LOCATION, TRANSFER_ENCODING, USER_AGENT};
use http::{Request, Response, StatusCode, Uri};
use http_body_util::BodyExt;
use hyper::body::Incoming;
use rustls::ClientConfig;
use rustls_pki_types::ServerName;
use tokio::net::{TcpStream, lookup_host};
use tokio::time::{sleep, timeout};
use tokio_rustls::TlsConnector;

/// Upper limit for a file, also when it is unpacked.
pub(crate) const FILE_BYTES_MAX: usize = 32 * 1024 * 1024;

const REDIRECTS_MAX: usize = 5;

/// Time limit for TCP, the proxy and TLS together.
const CONNECT_TIMEOUT: Duration = Duration::from_secs(10);

/// The next address of a server is tried after this time, so that a host with broken IPv6 still connects.
const NEXT_ADDRESS_DELAY: Duration = Duration::from_millis(250);

/// Why there is no new content.
#[derive(Debug, thiserror::Error)]
pub(crate) enum DownloadError {
    /// Another member may succeed.
    #[error("{0}")]
    Unreachable(String),
    /// Each member would get the same result.
    #[error("{0}")]
    Refused(String),
}

pub(crate) async fn get(url: &str, tls: &Arc<ClientConfig>) -> Result<Vec<u8>, DownloadError> {
    let refused = |why: String| DownloadError::Refused(format!("{}: {why}", without_query(url)));
    let unreachable = |why: String| DownloadError::Unreachable(format!("{}: {why}", without_query(url)));
    let mut target = Target::new(url).map_err(refused)?;
    target.resolve().await;
    for _ in 0..=REDIRECTS_MAX {
        let response = target.request(tls).await.map_err(unreachable)?;
        let location = response.headers().get(LOCATION).and_then(|location| location.to_str().ok());
        let next = match (response.status(), location) {
            (StatusCode::OK, _) => return read_body(response).await.map_err(refused),
            (status, Some(location)) if status.is_redirection() => absolute(&target.url, location),
            // Providers refuse single clients.
            (status @ (StatusCode::FORBIDDEN | StatusCode::TOO_MANY_REQUESTS), _) => {
                return Err(unreachable(format!("the server responds with {status}")));
            }
            (status, _) => return Err(refused(format!("the server responds with {status}"))),
        };
        target =
            target.redirect(&next).await.map_err(|why| refused(format!("a redirect is refused: {why}")))?;
    }
    Err(refused(format!("more than {REDIRECTS_MAX} redirects")))
}

/// A URL for messages. Its query may have a key, and logs leave the cluster.
pub(crate) fn without_query(url: &str) -> &str {
    url.split('?').next().unwrap_or(url)
}

/// One step of a download.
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
        let url: Uri = url.parse().map_err(|error| format!("the URL is not valid: {error}"))?;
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

    /// A server on the internet must not make the node send requests into its own network.
    async fn redirect(self, url: &str) -> Result<Target, String> {
        let mut next = Target::new(url)?;
        if self.addresses.is_empty() && next.host == self.host {
            return Ok(next);
        }
        next.resolve().await;
        let private = NetSet::private();
        let is_private = |address: &SocketAddr| private.overlaps(&address.ip().to_canonical().into());
        if !self.addresses.is_empty() && self.addresses.iter().all(is_private) {
            return Ok(next);
        }
        if next.addresses.is_empty() {
            return Err(format!("cannot resolve {}, so its address may be private", next.host));
        }
        if next.addresses.iter().any(is_private) {
            return Err(format!("it leads from a public to a private address, that of {}", next.host));
        }
        Ok(next)
    }

    async fn request(&self, tls: &Arc<ClientConfig>) -> Result<Response<Incoming>, String> {
        let proxy = Proxy::of_environment(&self.host)?;
        let Ok(sender) = timeout(CONNECT_TIMEOUT, self.open(proxy.as_ref(), tls)).await else {
            return Err(format!(
                "no connection to {} within {} s; a host with --outgoing closed needs `allow --out` for that port",
                proxy.map_or_else(|| self.host_and_port(), |proxy| proxy.address),
                CONNECT_TIMEOUT.as_secs()
            ));
        };
        let query = self.url.query().map(|query| format!("?{query}")).unwrap_or_default();
        let request = Request::get(format!("{}{query}", self.url.path()))
            .header(HOST, authority(&self.url))
            .header(USER_AGENT, "appliance")
            .header(ACCEPT, "*/*")
            .body(Body::default())
            .map_err(|error| error.to_string())?;
        sender?.send_request(request).await.map_err(|error| format!("no response: {error}"))
    }

    async fn open(&self, proxy: Option<&Proxy>, tls: &Arc<ClientConfig>) -> Result<Sender, String> {
        let name = ServerName::try_from(self.host.clone()).map_err(|error| error.to_string())?;
        let stream = match proxy {
            Some(proxy) => proxy
                .tunnel(TcpStream::connect(&proxy.address).await, &self.host_and_port())
                .await
                .map_err(|error| error.to_string())?,
            None => self.connect().await?,
        };
        let stream = TlsConnector::from(tls.clone()).connect(name, stream).await;
        let stream = stream.map_err(|error| format!("TLS with {} has failed: {error}", self.host))?;
        appliance_client::handshake(stream).await.map_err(|error| error.to_string())
    }

    /// Uses the addresses that were checked, because a second lookup could give others.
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
    let (mut body, mut bytes) = (response.into_body(), Vec::new());
    while let Some(frame) = body.frame().await {
        let frame = frame.map_err(|error| format!("the download is cut off: {error}"))?;
        let Some(data) = frame.data_ref() else { continue };
        if bytes.len() + data.len() > FILE_BYTES_MAX {
            return Err(format!("the file has more than {FILE_BYTES_MAX} bytes"));
        }
        bytes.extend_from_slice(data);
    }
    // The parser notices an incomplete gzip or JSON file, but not an address without its last digit.
    if !has_length && !bytes.starts_with(GZIP) && !matches!(bytes.last(), None | Some(b'\n' | b'}' | b']')) {
        return Err("the download may be cut off: it has no length, and ends within a line".to_owned());
    }
    Ok(bytes)
}

/// The URL that a header `Location` stands for.
fn absolute(base: &Uri, location: &str) -> String {
    let origin = format!("https://{}", authority(base));
    if location.starts_with("//") {
        format!("https:{location}")
    } else if location.starts_with('/') {
        format!("{origin}{location}")
    } else if location.starts_with('?') {
        format!("{origin}{}{location}", base.path())
    } else if without_query(location).contains("://") {
        location.to_owned()
    } else {
        let directory = base.path().rsplit_once('/').map_or("", |(directory, _)| directory);
        format!("{origin}{directory}/{location}")
    }
}

fn authority(url: &Uri) -> &str {
    url.authority().map_or("", |authority| authority.as_str())
}
