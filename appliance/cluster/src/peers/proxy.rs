//! An HTTP proxy. The variables `https_proxy` and `no_proxy` have the same meaning as for curl.

use std::net::IpAddr;
use std::{fmt, io};

use appliance_resources::parse_net;
use base64::Engine;
use base64::engine::general_purpose::STANDARD;
use http::Uri;
use percent_encoding::percent_decode_str;
use serde::{Deserialize, Serialize};
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::TcpStream;

const PORT_DEFAULT: u16 = 1080;

/// Upper limit for the response to CONNECT.
const RESPONSE_BYTES_MAX: usize = 16 * 1024;

/// What a URL must look like. An error must not repeat the URL, which can have a password.
pub const FORM: &str =
    "must have the form http://[USER:PASSWORD@]HOST:PORT; write special characters of a password as %23";

#[derive(Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Proxy {
    /// `host:port`.
    pub address: String,
    /// The user and the password, in Base64.
    credentials: Option<String>,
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
        if url.scheme_str().is_some_and(|scheme| scheme != "http")
            || !text.ends_with(authority)
            || has_invalid_port
        {
            return None;
        }
        let user = authority.rsplit_once('@').map(|(user, _)| user);
        Some(Proxy {
            address: format!("{}:{}", url.host()?, url.port_u16().unwrap_or(PORT_DEFAULT)),
            credentials: user.map(|user| STANDARD.encode(percent_decode_str(user).collect::<Vec<u8>>())),
        })
    }

    /// Opens a tunnel to `host:port`, over a connection to the address of the proxy.
    pub async fn tunnel(&self, connection: io::Result<TcpStream>, target: &str) -> io::Result<TcpStream> {
        let tunnel = async { self.request_tunnel(connection?, target).await }.await;
        tunnel.map_err(|error| io::Error::other(format!("cannot use the proxy {}: {error}", self.address)))
    }

    async fn request_tunnel(&self, mut stream: TcpStream, target: &str) -> io::Result<TcpStream> {
        let mut request = format!("CONNECT {target} HTTP/1.1\r\nHost: {target}\r\n");
        if let Some(credentials) = &self.credentials {
            request += &format!("Proxy-Authorization: Basic {credentials}\r\n");
        }
        request += "\r\n";
        stream.write_all(request.as_bytes()).await?;
        // The bytes after the response belong to TLS, so there is no buffer.
        let mut response = Vec::new();
        while !response.ends_with(b"\r\n\r\n") {
            if response.len() == RESPONSE_BYTES_MAX {
                return Err(io::Error::other("its response is too long"));
            }
            response.push(stream.read_u8().await?);
        }
        match String::from_utf8_lossy(&response).split_whitespace().nth(1).map(str::parse::<u16>) {
            Some(Ok(200..=299)) => Ok(stream),
            Some(Ok(code @ (401 | 407))) => {
                Err(io::Error::other(format!("it responds with {code}; check the user and the password")))
            }
            Some(Ok(403)) => {
                Err(io::Error::other("it responds with 403; many proxies connect only to port 443"))
            }
            Some(Ok(code)) => Err(io::Error::other(format!("it responds with {code}"))),
            _ => Err(io::Error::other("its response is not HTTP")),
        }
    }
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
    let host = host.to_lowercase();
    let matches = |entry: &str| match host.parse::<IpAddr>() {
        Ok(address) => parse_net(entry).is_some_and(|net| net.contains(&address)),
        Err(_) => format!(".{host}").ends_with(&format!(".{}", entry.trim_start_matches('.'))),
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
