//! Parses the addresses and names of hosts as an operator writes them, for example in `--advertise-address`, `--join` and `--node-name`.

use std::fmt;
use std::net::{IpAddr, SocketAddr};
use std::str::FromStr;

use appliance_resources::validate::name;

/// The longest DNS name.
const NAME_BYTES_MAX: usize = 253;

/// An IP address or a DNS name.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Host {
    Address(IpAddr),
    Name(String),
}

impl FromStr for Host {
    type Err = String;

    fn from_str(text: &str) -> Result<Host, String> {
        if let Ok(address) = text.parse::<IpAddr>() {
            return Ok(Host::Address(address));
        }
        let bare = text.strip_suffix('.').unwrap_or(text);
        let is_valid_label = |label: &str| {
            (1..=63).contains(&label.len())
                && label.bytes().all(|b| b.is_ascii_alphanumeric() || b == b'-' || b == b'_')
                && !label.starts_with('-')
                && !label.ends_with('-')
        };
        // A text of digits and dots is a misspelled address, not a name.
        let is_numeric = bare.bytes().all(|b| b.is_ascii_digit() || b == b'.');
        if bare.len() <= NAME_BYTES_MAX && !is_numeric && bare.split('.').all(is_valid_label) {
            return Ok(Host::Name(bare.to_ascii_lowercase()));
        }
        Err("must be IP addresses or DNS names without a port, separated by commas".to_owned())
    }
}

impl fmt::Display for Host {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Host::Address(address) => address.fmt(f),
            Host::Name(name) => name.fmt(f),
        }
    }
}

impl Host {
    /// Whether this is a loopback address or `localhost`, to which other hosts cannot connect.
    pub fn is_loopback(&self) -> bool {
        match self {
            Host::Address(address) => address.to_canonical().is_loopback(),
            Host::Name(name) => name == "localhost",
        }
    }

    /// The host as part of a URL, with IPv6 addresses in brackets.
    pub fn in_url(&self) -> String {
        match self {
            Host::Address(IpAddr::V6(address)) => format!("[{address}]"),
            other => other.to_string(),
        }
    }
}

/// The member through which a node joins a cluster.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct JoinTarget {
    pub host: Host,
    /// The port of the API.
    pub port: u16,
}

impl fmt::Display for JoinTarget {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}:{}", self.host.in_url(), self.port)
    }
}

/// Upper limit for the addresses that a node advertises, because its certificate contains all of them.
pub const ADVERTISE_ADDRESSES_MAX: usize = 16;

/// Parses the `host:port` of a member.
pub fn parse_member_address(text: &str) -> Result<JoinTarget, String> {
    let target = || {
        if let Ok(address) = text.parse::<SocketAddr>() {
            return Some(JoinTarget { host: Host::Address(address.ip()), port: address.port() });
        }
        let (host, port) = text.rsplit_once(':')?;
        Some(JoinTarget { host: host.parse().ok()?, port: port.parse().ok()? })
    };
    target().ok_or_else(|| {
        "must be the address or name of a member and its API port, as in 10.0.0.1:6443".to_owned()
    })
}

/// Checks a node name, which must be valid in `spec.node` of an endpoint.
pub fn parse_node_name(text: &str) -> Result<String, String> {
    name::subdomain(text).map(|()| text.to_owned())
}
