//! The HTTP proxy in the environment of the node. `https_proxy` and `no_proxy` have the same meaning as for curl.

use std::io;
use std::net::IpAddr;

use appliance_resources::parse_net;
use base64::Engine;
use base64::engine::general_purpose::STANDARD;
use http::Uri;
use percent_encoding::percent_decode_str;
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::TcpStream;

const PORT_DEFAULT: u16 = 1080;

/// Upper limit for the response to CONNECT.
const RESPONSE_BYTES_MAX: usize = 16 * 1024;

pub(super) struct Proxy {
    /// `host:port`.
    pub(super) address: String,
    /// The user and the password, in Base64.
    credentials: Option<String>,
}

impl Proxy {
    /// `None` if connections to this host are direct.
    pub(super) fn for_host(host: &str) -> Result<Option<Proxy>, String> {
        let Some(url) = variable("https_proxy") else { return Ok(None) };
        if is_excepted(&variable("no_proxy").unwrap_or_default(), host) {
            return Ok(None);
        }
        // Every user can read the error, so it must not repeat the password.
        Proxy::parse(&url)
            .map(Some)
            .ok_or_else(|| "https_proxy must have the form http://[USER:PASSWORD@]HOST:PORT".to_owned())
    }

    fn parse(url: &str) -> Option<Proxy> {
        let url: Uri = url.parse().ok()?;
        if url.scheme_str().is_some_and(|scheme| scheme != "http") {
            return None;
        }
        let user = url.authority()?.as_str().rsplit_once('@').map(|(user, _)| user);
        Some(Proxy {
            address: format!("{}:{}", url.host()?, url.port_u16().unwrap_or(PORT_DEFAULT)),
            credentials: user.map(|user| STANDARD.encode(percent_decode_str(user).collect::<Vec<u8>>())),
        })
    }

    /// Opens a tunnel to `host:port`.
    pub(super) async fn connect(&self, target: &str) -> io::Result<TcpStream> {
        let mut request = format!("CONNECT {target} HTTP/1.1\r\nHost: {target}\r\n");
        if let Some(credentials) = &self.credentials {
            request += &format!("Proxy-Authorization: Basic {credentials}\r\n");
        }
        request += "\r\n";
        let mut stream = TcpStream::connect(&self.address).await?;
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
            Some(Ok(code)) => Err(io::Error::other(format!("it responds with {code}"))),
            _ => Err(io::Error::other("its response is not HTTP")),
        }
    }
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
