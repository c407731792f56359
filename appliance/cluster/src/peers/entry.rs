//! The *entry* of a host: the address with which it has joined its cluster, and the HTTP proxy on the way there. The address can be that of
//! a load balancer. A replica that cannot reach the members at their own addresses follows the cluster through its entry.
//!
//! The entry is saved beside the keys, because the proxy can have a password, and because it must be deleted with the membership.

use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::{fmt, io};

use appliance_consensus::transport;
use futures_util::future::BoxFuture;
use rustls::ClientConfig;
use serde::{Deserialize, Serialize};
use tokio::net::TcpStream;

use super::member_client::{self, RequestError, Server, ServerIdentity};
use super::proxy::{self, Proxy};
use crate::address::{Host, JoinTarget, parse_member_address};
use crate::data_dir::files::{self, FileError};
use crate::data_dir::layout;
use crate::data_dir::node_identity::NodeIdentity;

const FILE: &str = "entry.json";

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Entry {
    /// `host:port`.
    address: String,
    proxy: Option<Proxy>,
    /// The DNS name in the address, which is sent in the TLS handshake. Without it, the handshake has the name that all members share.
    #[serde(default, rename = "serverName", skip_serializing_if = "Option::is_none")]
    server_name: Option<String>,
}

/// The value of the setting `proxy`. `off` has none.
#[derive(Clone, Debug)]
pub struct ProxySetting(pub Option<Proxy>);

impl ProxySetting {
    pub fn parse(text: &str) -> Result<ProxySetting, String> {
        if ["off", "false", ""].contains(&text) {
            return Ok(ProxySetting(None));
        }
        Ok(ProxySetting(Some(Proxy::parse(text).ok_or(proxy::FORM)?)))
    }
}

impl Entry {
    pub fn new(target: &JoinTarget, proxy: Option<&ProxySetting>) -> Entry {
        let proxy = proxy.and_then(|setting| setting.0.clone());
        let server_name = match &target.host {
            Host::Name(name) => Some(name.clone()),
            Host::Address(_) => None,
        };
        Entry { address: target.to_string(), proxy, server_name }
    }

    /// Returns this entry, or the same one without its server name if the connection works only that way. A load balancer may know only the name that all members share.
    pub(crate) async fn with_working_name(&self, tls: &Arc<ClientConfig>) -> Entry {
        let plain = Entry { server_name: None, ..self.clone() };
        let connect = async |entry: &Entry| {
            member_client::connect(&entry.server(ServerIdentity::Any), tls.clone()).await
        };

        let may_be_the_name = self.server_name.is_some()
            && match connect(self).await {
                Ok(_) => false,
                Err(RequestError::Connect { source, .. }) => source.kind() == io::ErrorKind::Other,
                Err(_) => true,
            };
        if may_be_the_name && connect(&plain).await.is_ok() { plain } else { self.clone() }
    }

    pub fn has_address(&self, target: &JoinTarget) -> bool {
        self.address == target.to_string()
    }

    /// Why the proxy is not used now, if it has refused a request.
    pub fn refusal(&self) -> Option<String> {
        self.proxy()?.refusal(&self.address)
    }

    /// Reads the entry. `None` for the founder of a cluster. Without a readable file, the host gets the address in its identity.
    pub fn load(data_dir: &Path, identity: &NodeIdentity) -> Option<Entry> {
        match files::read_json(&path(data_dir)) {
            Ok(Some(entry)) => return Some(entry),
            Ok(None) => {}
            Err(error) => tracing::warn!("{error}; set join and proxy if this host needs them"),
        }
        Some(Entry { address: identity.joined.clone()?, proxy: None, server_name: None })
    }

    /// Replaces the parts of the stored entry that the settings name.
    pub fn update(
        data_dir: &Path,
        identity: &NodeIdentity,
        join: Option<&JoinTarget>,
        proxy: Option<&ProxySetting>,
    ) -> Result<(), FileError> {
        let Some(stored) = Entry::load(data_dir, identity) else { return Ok(()) };
        let mut entry = stored.clone();
        if let Some(target) = join.filter(|target| target.to_string() != stored.address) {
            entry = Entry { proxy: entry.proxy, ..Entry::new(target, None) };
        }
        if let Some(ProxySetting(proxy)) = proxy {
            entry.proxy.clone_from(proxy);
        }
        if entry == stored { Ok(()) } else { entry.save(data_dir) }
    }

    pub(crate) fn save(&self, data_dir: &Path) -> Result<(), FileError> {
        files::write_json(&path(data_dir), self)
    }

    /// The API of whichever member answers at the entry.
    pub fn server(&self, identity: ServerIdentity) -> Server {
        let server_name = transport::Entry::server_name(self).to_owned();
        Server { address: self.address.clone(), proxy: self.proxy().cloned(), server_name, identity }
    }

    fn proxy(&self) -> Option<&Proxy> {
        let host = parse_member_address(&self.address).ok()?.host.to_string();
        if proxy::is_direct(&host) { None } else { self.proxy.as_ref() }
    }
}

impl transport::Entry for Entry {
    fn connect(&self) -> BoxFuture<'_, io::Result<TcpStream>> {
        Box::pin(async { self.server(ServerIdentity::Any).connect_tcp().await })
    }

    fn server_name(&self) -> &str {
        self.server_name.as_deref().unwrap_or(transport::SERVER_NAME)
    }

    fn has_proxy(&self) -> bool {
        self.proxy().is_some()
    }
}

impl fmt::Display for Entry {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.server(ServerIdentity::Any).fmt(formatter)
    }
}

fn path(data_dir: &Path) -> PathBuf {
    data_dir.join(layout::PKI).join(FILE)
}
