//! Binds the Unix socket, the API port and the peer port of the node.
//!
//! Kubernetes and etcd have the same default ports. If the node refused to start beside them, the host would keep an old policy in which
//! those ports are open. So a port in use is an alarm, and not an error, and the node runs without it. The node does not take that port
//! later either, not even after a reboot, because the other program may only be slower to start. The name of that program plays no part: it
//! can be hidden, or be that of a proxy in front of Kubernetes.

use std::collections::BTreeSet;
use std::net::SocketAddr;
use std::time::Duration;

use appliance_cluster::address::Host;
use appliance_cluster::data_dir::{DataDir, taken_ports};
use appliance_cluster::peers::own_addresses::OwnAddresses;
use appliance_cluster::pki::key_files::KeyFiles;
use appliance_cluster::retry::Retry;
use appliance_host::sockets::listeners::tcp_addresses;
use appliance_server::listen::bind::{self, ListenError};
use appliance_server::listen::tls_listener::TlsListener;
use appliance_server::listen::unix_listener::SocketListener;
use rustix::process::geteuid;
use tokio::net::{TcpListener, UnixListener, UnixStream};

use super::port_alarms::{Cause, MissingPort, Port};
use crate::config::Config;

/// The abstract socket by which nodes on one host notice each other. Like our nftables table, it exists once in each network namespace.
const PRESENCE: &str = "\0appliance-node";

/// A process that is just ending, such as the previous node, releases its ports within this time.
const RELEASE: Retry = Retry { timeout: Duration::from_secs(1), pause: Duration::from_millis(100) };

pub(super) struct Listeners {
    pub(super) socket: SocketListener,
    pub(super) network: Option<TlsListener>,
    pub(super) peer: Option<TcpListener>,
    /// The ports on which the node should listen, but does not.
    pub(super) missing: Vec<MissingPort>,
    /// Whether no other node runs on this host.
    is_alone: bool,
}

impl Listeners {
    pub(super) async fn bind(config: &Config, data_dir: &DataDir) -> Result<Listeners, ListenError> {
        let socket = SocketListener::bind(&config.run_dir).await?;
        let is_alone = announce_presence().await;
        let mut listeners = Listeners { socket, network: None, peer: None, missing: Vec::new(), is_alone };

        if !is_restricted(data_dir) {
            listeners.network = listeners.bind_port(Port::Api, config, data_dir, TlsListener::bind).await?;
            listeners.peer = listeners.bind_port(Port::Peer, config, data_dir, bind::peers).await?;
        }
        Ok(listeners)
    }

    /// Closes both ports on a restricted host. A new host learns only from its join that it is restricted.
    pub(super) fn close_unneeded(&mut self, data_dir: &DataDir) {
        if is_restricted(data_dir) {
            self.network = None;
            self.peer = None;
            self.missing.clear();
        }
    }

    /// The addresses on which others reach the listeners.
    pub(super) fn addresses(&self, config: &Config, recorded: Vec<Host>) -> OwnAddresses {
        let api = self.api_address().unwrap_or(config.api_listen);
        let peer = self.peer_address().unwrap_or(config.peer_listen);
        OwnAddresses::choose(config.own_hosts(), recorded, api.port(), peer.port())
    }

    /// The local address of each port on which the node listens.
    pub(super) fn bound(&self) -> Vec<(Port, SocketAddr)> {
        let api = self.api_address().map(|address| (Port::Api, address));
        let peer = self.peer_address().map(|address| (Port::Peer, address));
        api.into_iter().chain(peer).collect()
    }

    pub(super) fn ports(&self) -> BTreeSet<u16> {
        self.bound().iter().map(|(_, address)| address.port()).collect()
    }

    pub(super) fn api_address(&self) -> Option<SocketAddr> {
        Some(self.network.as_ref()?.address())
    }

    fn peer_address(&self) -> Option<SocketAddr> {
        self.peer.as_ref()?.local_addr().ok()
    }

    /// Binds one port. Returns `None` if it belongs to another program. If another node runs on this host, a port in use is an error
    /// instead, because both nodes would write the same table.
    async fn bind_port<T>(
        &mut self,
        port: Port,
        config: &Config,
        data_dir: &DataDir,
        bind: fn(SocketAddr) -> Result<T, ListenError>,
    ) -> Result<Option<T>, ListenError> {
        let address = port.address(config);
        if taken_ports::contains(data_dir.path(), address.port()) {
            if !self.is_alone {
                return Err(ListenError::AddressInUse { what: port.name(), address, setting: port.flag() });
            }
            self.missing.push(MissingPort { port, cause: Cause::Taken });
            return Ok(None);
        }

        let is_in_use = |error: &ListenError| matches!(error, ListenError::AddressInUse { .. });
        match RELEASE.run(is_in_use, || async { bind(address) }).await {
            Err(error) if is_in_use(&error) && self.is_alone => {
                let cause = self.remember(address.port(), data_dir);
                self.missing.push(MissingPort { port, cause });
                Ok(None)
            }
            bound => bound.map(Some),
        }
    }

    /// Leaves a port that is in use to its program for good, if that program is a server.
    fn remember(&self, port: u16, data_dir: &DataDir) -> Cause {
        // The port may be in use only by chance: by an outgoing connection, or by this node, if both of its settings name the same port.
        let has_no_server = tcp_addresses().is_ok_and(|all| all.iter().all(|address| address.port() != port));
        if has_no_server || self.ports().contains(&port) {
            return Cause::InUse;
        }

        match taken_ports::add(data_dir.path(), port) {
            Ok(()) => Cause::Taken,
            Err(error) => {
                tracing::warn!("the node may take the port {port} at its next start: {error}");
                Cause::InUse
            }
        }
    }
}

/// Whether the node has the certificate of a restricted host.
pub(super) fn is_restricted(data_dir: &DataDir) -> bool {
    KeyFiles::try_load(data_dir.path()).is_some_and(|keys| keys.rights().is_restricted)
}

/// Binds [`PRESENCE`], so that later nodes find this one. Returns false if a node runs already. Any user can bind an abstract socket, so it
/// counts as a node only if its owner is the user of this process.
async fn announce_presence() -> bool {
    if let Ok(listener) = UnixListener::bind(PRESENCE) {
        tokio::spawn(async move { while listener.accept().await.is_ok() {} });
        return true;
    }
    let owner = UnixStream::connect(PRESENCE).await.and_then(|stream| stream.peer_cred());
    let is_other_node = owner.is_ok_and(|owner| owner.uid() == geteuid().as_raw());
    !is_other_node
}
