//! Connects through an HTTP proxy, with CONNECT. The variables `https_proxy` and `no_proxy` have the same meaning as for curl.
//!
//! A company's user directory locks an account after a few failed logins. So the process remembers that a proxy has refused a password, or
//! has asked for a pause, and sends it nothing meanwhile.

use std::collections::BTreeMap;
use std::net::IpAddr;
use std::sync::{Mutex, MutexGuard, PoisonError};
use std::time::{Duration, Instant};
use std::{fmt, io};

use appliance_resources::parse_net;
use base64::Engine;
use base64::engine::general_purpose::STANDARD;
use http::Uri;
use percent_encoding::percent_decode_str;
use serde::{Deserialize, Serialize};
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::TcpStream;

use super::retry_after;

const PORT_DEFAULT: u16 = 1080;

/// A refused password is sent again after this time. Directories usually forget a failed login earlier.
pub const PASSWORD_PAUSE: Duration = Duration::from_secs(30 * 60);

/// Upper limit for the pause that a proxy asks for. A device gets no policy meanwhile.
const PAUSE_MAX: Duration = Duration::from_secs(60 * 60);

/// The pauses by proxy and target. A refused password has no target, because it concerns all of them.
type Pauses = BTreeMap<(Proxy, Option<String>), Pause>;

static PAUSED: Mutex<Pauses> = Mutex::new(BTreeMap::new());

/// Upper limit for the response to CONNECT.
const RESPONSE_BYTES_MAX: usize = 16 * 1024;

/// What a URL must look like. An error must not repeat the URL, which can have a password.
pub const FORM: &str =
    "must have the form http://[USER:PASSWORD@]HOST:PORT; write special characters of a password as %23";

#[derive(Clone, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub struct Proxy {
    /// `host:port`.
    pub address: String,
    /// The user and the password, in Base64.
    credentials: Option<String>,
}

struct Pause {
    until: Instant,
    kind: io::ErrorKind,
    reason: String,
}

impl fmt::Debug for Proxy {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        formatter.debug_struct("Proxy").field("address", &self.address).finish_non_exhaustive()
    }
}

impl Proxy {
    /// The proxy in `https_proxy`. `None` if connections to this host are direct.
    pub fn of_environment(host: &str) -> Result<Option<Proxy>, String> {
        match variable("https_proxy") {
            Some(url) if !is_direct(host) => {
                Proxy::parse(&url).map(Some).ok_or_else(|| format!("https_proxy {FORM}"))
            }
            _ => Ok(None),
        }
    }

    /// `None` if the text does not have the [`FORM`].
    pub fn parse(text: &str) -> Option<Proxy> {
        let text = text.trim().trim_end_matches('/');
        let url: Uri = text.parse().ok()?;
        let authority = url.authority()?.as_str();
        let has_invalid_port = url.port().is_none() && !authority.ends_with(url.host()?);
        // After a `#` or a `/` in a password, its beginning would become the address, which is logged.
        let has_text_after_port = !text.ends_with(authority);
        let has_other_scheme = url.scheme_str().is_some_and(|scheme| scheme != "http");
        if has_other_scheme || has_text_after_port || has_invalid_port {
            return None;
        }
        // Without a password, curl sends an empty one.
        let user = authority.rsplit_once('@').map(|(user, _)| user);
        let user = user.map(|user| if user.contains(':') { user.to_owned() } else { format!("{user}:") });
        Some(Proxy {
            address: format!("{}:{}", url.host()?, url.port_u16().unwrap_or(PORT_DEFAULT)),
            credentials: user.map(|user| STANDARD.encode(percent_decode_str(&user).collect::<Vec<u8>>())),
        })
    }

    /// Opens a tunnel to `host:port`, over a connection to the address of the proxy. The kind of the error is `PermissionDenied` if
    /// the proxy wants another password.
    pub async fn tunnel(
        &self,
        connection: impl Future<Output = io::Result<TcpStream>>,
        target: &str,
    ) -> io::Result<TcpStream> {
        let tunnel = async {
            self.check_pause(target)?;

            // Drop the kind of this error. If a firewall of this host refuses the connection, the kind is `PermissionDenied`, which callers
            // take for a wrong password.
            let stream = connection.await.map_err(|error| io::Error::other(error.to_string()))?;
            self.request_tunnel(stream, target).await
        };
        tunnel.await.map_err(|error| io::Error::new(error.kind(), self.problem(&error.to_string())))
    }

    async fn request_tunnel(&self, mut stream: TcpStream, target: &str) -> io::Result<TcpStream> {
        let mut request = format!("CONNECT {target} HTTP/1.1\r\nHost: {target}\r\n");
        if let Some(credentials) = &self.credentials {
            request += &format!("Proxy-Authorization: Basic {credentials}\r\n");
        }
        request += "\r\n";
        stream.write_all(request.as_bytes()).await?;

        let (code, head) = read_response(&mut stream).await?;
        let header = |wanted: &str| {
            let mut headers = head.lines().filter_map(|line| line.split_once(':'));
            headers.find(|(name, _)| name.eq_ignore_ascii_case(wanted)).map(|(_, value)| value)
        };
        let asked_pause = header("retry-after").and_then(|value| retry_after::parse(value, header("date")));

        Err(match (code, asked_pause) {
            (200..=299, _) => return Ok(stream),
            (401 | 407, _) if self.credentials.is_none() => io::Error::new(
                io::ErrorKind::PermissionDenied,
                format!(
                    "it responds with {code}, so it needs a user and a password: http://USER:PASSWORD@{}",
                    self.address
                ),
            ),
            (401 | 407, _) => {
                let reason = format!(
                    "it responds with {code}; check the user and the password. So that the account is not locked, this password is \
                     sent again only after {} minutes, or after a restart of the node",
                    PASSWORD_PAUSE.as_secs() / 60
                );
                self.pause(None, PASSWORD_PAUSE, io::ErrorKind::PermissionDenied, reason)
            }
            (_, Some(pause)) => {
                let pause = pause.min(PAUSE_MAX);
                let reason =
                    format!("it responds with {code}, and asks for a pause of {} s", pause.as_secs());
                self.pause(Some(target), pause, io::ErrorKind::Other, reason)
            }
            (403, None) => io::Error::other("it responds with 403; many proxies connect only to port 443"),
            (_, None) => io::Error::other(format!("it responds with {code}")),
        })
    }

    /// Remembers not to use this proxy for `length`, and returns the error for the current attempt. Without a target, that applies to all.
    fn pause(
        &self,
        target: Option<&str>,
        length: Duration,
        kind: io::ErrorKind,
        reason: String,
    ) -> io::Error {
        let pause = Pause { until: Instant::now() + length, kind, reason: reason.clone() };
        paused().insert((self.clone(), target.map(str::to_owned)), pause);
        io::Error::new(kind, reason)
    }

    /// Fails with the remembered error while this proxy has a pause, for all targets or for this one.
    fn check_pause(&self, target: &str) -> io::Result<()> {
        let paused = paused();
        let pause = [None, Some(target.to_owned())]
            .into_iter()
            .find_map(|target| paused.get(&(self.clone(), target)));
        pause.map_or(Ok(()), |pause| Err(io::Error::new(pause.kind, pause.reason.clone())))
    }

    fn problem(&self, reason: &str) -> String {
        format!("cannot use the proxy {}: {reason}", self.address)
    }

    /// Why this proxy is not used for a target now, if it has refused a request.
    pub(super) fn refusal(&self, target: &str) -> Option<String> {
        self.check_pause(target).err().map(|error| self.problem(&error.to_string()))
    }
}

fn paused() -> MutexGuard<'static, Pauses> {
    let mut paused = PAUSED.lock().unwrap_or_else(PoisonError::into_inner);
    paused.retain(|_, pause| pause.until > Instant::now());
    paused
}

/// The status and the head of the final response to CONNECT. The bytes after it belong to TLS, so there is no buffer.
async fn read_response(stream: &mut TcpStream) -> io::Result<(u16, String)> {
    let mut head = Vec::new();
    for _ in 0..RESPONSE_BYTES_MAX {
        let closed = |_| io::Error::other("it closes the connection without a response");
        head.push(stream.read_u8().await.map_err(closed)?);
        if !head.ends_with(b"\n\r\n") && !head.ends_with(b"\n\n") {
            continue;
        }

        let text = String::from_utf8_lossy(&std::mem::take(&mut head)).into_owned();
        match text.split_whitespace().nth(1).map(str::parse::<u16>) {
            Some(Ok(100..=199)) => {}
            Some(Ok(code)) => return Ok((code, text)),
            _ => return Err(io::Error::other("its response is not HTTP")),
        }
    }
    Err(io::Error::other("its response is too long"))
}

/// Whether `no_proxy` names this host.
pub(super) fn is_direct(host: &str) -> bool {
    is_excepted(&variable("no_proxy").unwrap_or_default(), host)
}

fn variable(name: &str) -> Option<String> {
    let value = std::env::var(name).or_else(|_| std::env::var(name.to_uppercase())).ok()?;
    if value.is_empty() { None } else { Some(value) }
}

fn is_excepted(no_proxy: &str, host: &str) -> bool {
    let host = host.trim_end_matches('.').to_lowercase();
    let matches = |entry: &str| match host.parse::<IpAddr>() {
        Ok(address) => parse_net(entry).is_some_and(|net| net.contains(&address)),
        Err(_) => format!(".{host}").ends_with(&format!(".{}", entry.trim_matches('.'))),
    };
    let no_proxy = no_proxy.to_lowercase();
    no_proxy.split([',', ' ']).filter(|entry| !entry.is_empty()).any(|entry| entry == "*" || matches(entry))
}

#[test]
fn exceptions_are_domains_and_networks() {
    let hosts = ["example.org", "a.Example.org", "10.1.2.3", "notexample.org", "192.0.2.1"];
    assert_eq!(
        hosts.map(|host| is_excepted(".example.org, 10.0.0.0/8", host)),
        [true, true, true, false, false]
    );
}

#[test]
fn no_part_of_a_password_becomes_the_address() {
    let address = |url| Proxy::parse(url).map(|proxy| proxy.address);
    for url in
        ["http://proxy:3128/", "proxy:3128", " http://me:p%23ss@proxy:3128\r", "http://me:p@ss@proxy:3128"]
    {
        assert_eq!(address(url).as_deref(), Some("proxy:3128"), "{url}");
    }
    for url in
        ["http://me:12#34@proxy:3128", "http://me:12/34@proxy", "http://proxy:31x8", "https://proxy", ""]
    {
        assert_eq!(address(url), None, "{url}");
    }
}

#[cfg(test)]
mod tests {
    use std::sync::Arc;
    use std::sync::atomic::{AtomicUsize, Ordering};

    use tokio::net::TcpListener;

    use super::*;

    /// Asks a proxy with this response for a tunnel, once as each user. Returns the results, and the number of requests.
    async fn ask(response: &'static str, users: &[&str]) -> (Vec<Result<(), String>>, usize) {
        let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
        let address = listener.local_addr().unwrap();
        let requests = Arc::new(AtomicUsize::new(0));
        let counter = Arc::clone(&requests);
        tokio::spawn(async move {
            loop {
                let (mut stream, _) = listener.accept().await.unwrap();
                assert!(stream.read(&mut [0; 1_024]).await.unwrap() > 0);
                counter.fetch_add(1, Ordering::SeqCst);
                stream.write_all(response.as_bytes()).await.unwrap();
            }
        });

        let mut results = Vec::new();
        for user in users {
            let proxy = Proxy::parse(&format!("http://{user}@{address}")).unwrap();
            let tunnel = proxy.tunnel(TcpStream::connect(address), "fw.example.com:443").await;
            results.push(tunnel.map(drop).map_err(|error| error.to_string()));
        }
        (results, requests.load(Ordering::SeqCst))
    }

    #[tokio::test]
    async fn refused_password_is_not_sent_again_but_another_one_is() {
        let (results, requests) = ask("HTTP/1.1 407 No\r\n\r\n", &["a:typo", "a:typo", "a:other"]).await;

        assert_eq!(requests, 2);
        assert!(results[1].as_ref().unwrap_err().contains("check the user and the password"), "{results:?}");
    }

    #[tokio::test]
    async fn only_a_response_with_retry_after_causes_a_pause() {
        assert_eq!(ask("HTTP/1.1 503 Busy\r\nretry-after: 60\r\n\r\n", &["b:1", "b:1"]).await.1, 1);
        assert_eq!(ask("HTTP/1.1 503 Busy\r\n\r\n", &["c:1", "c:1"]).await.1, 2);
    }

    #[tokio::test]
    async fn interim_responses_and_bare_line_feeds_are_accepted() {
        assert_eq!(ask("HTTP/1.1 100 Continue\r\n\r\nHTTP/1.0 200 OK\n\n", &["d"]).await.0, [Ok(())]);
    }
}
