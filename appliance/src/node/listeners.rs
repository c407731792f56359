//! The socket and the ports of the node.
//!
//! k3s and etcd have the same default ports. Without its node, a host would keep an old policy in which those ports are open. So a
//! port in use is an alarm, and not an error. The node does not take it later either, because the other program may only restart.

use std::collections::BTreeSet;

use appliance_cluster::address::Host;
use appliance_cluster::data_dir::DataDir;
use appliance_cluster::peers::own_addresses::OwnAddresses;
use appliance_cluster::pki::key_files::KeyFiles;
use appliance_server::listen::bind::{self, ListenError};
use appliance_server::listen::tls_listener::TlsListener;
use appliance_server::listen::unix_listener::SocketListener;
use rustix::process::geteuid;
use tokio::net::{TcpListener, UnixListener, UnixStream};

use crate::config::Config;

/// An abstract socket, which exists once in each network namespace, as our table does.
const PRESENCE: &str = "\0appliance-node";

pub(super) struct Listeners {
    pub(super) socket: SocketListener,
    pub(super) network: Option<TlsListener>,
    pub(super) peer: Option<TcpListener>,
    /// The ports that other programs have, with the setting for each.
    pub(super) problems: Vec<String>,
}

impl Listeners {
    pub(super) async fn bind(config: &Config, data_dir: &DataDir) -> Result<Listeners, ListenError> {
        let socket = SocketListener::bind(&config.run_dir).await?;
        let mut listeners = Listeners { socket, network: None, peer: None, problems: Vec::new() };
        let is_alone = announce_presence().await;
        if !is_restricted(data_dir) {
            listeners.network = listeners.unless_in_use(TlsListener::bind(config.api_listen), is_alone)?;
            listeners.peer = listeners.unless_in_use(bind::peers(config.peer_listen), is_alone)?;
        }
        Ok(listeners)
    }

    /// A new host learns its role only by its join.
    pub(super) fn close_unneeded(&mut self, data_dir: &DataDir) {
        if is_restricted(data_dir) {
            self.network = None;
            self.peer = None;
            self.problems.clear();
        }
    }

    /// The addresses on which others reach the listeners.
    pub(super) fn addresses(&self, config: &Config, recorded: Vec<Host>) -> OwnAddresses {
        let api = self.api_port().unwrap_or(config.api_listen.port());
        let peer = self.peer_port().unwrap_or(config.peer_listen.port());
        OwnAddresses::choose(config.own_hosts(), recorded, api, peer)
    }

    pub(super) fn ports(&self) -> BTreeSet<u16> {
        self.api_port().into_iter().chain(self.peer_port()).collect()
    }

    fn api_port(&self) -> Option<u16> {
        Some(self.network.as_ref()?.address().port())
    }

    fn peer_port(&self) -> Option<u16> {
        Some(self.peer.as_ref()?.local_addr().ok()?.port())
    }

    /// If the other program is a node too, both would write the same table.
    fn unless_in_use<T>(
        &mut self,
        bound: Result<T, ListenError>,
        is_alone: bool,
    ) -> Result<Option<T>, ListenError> {
        match bound {
            Err(error @ ListenError::AddressInUse { .. }) if is_alone => {
                self.problems.push(error.to_string());
                Ok(None)
            }
            bound => bound.map(Some),
        }
    }
}

/// Whether the node has the certificate of a restricted host.
pub(super) fn is_restricted(data_dir: &DataDir) -> bool {
    KeyFiles::try_load(data_dir.path()).is_some_and(|keys| keys.rights().is_restricted)
}

/// Lets later nodes find this one. Returns false if a node runs already. Each user can bind an abstract socket, so its owner counts.
async fn announce_presence() -> bool {
    if let Ok(listener) = UnixListener::bind(PRESENCE) {
        tokio::spawn(async move { while listener.accept().await.is_ok() {} });
        return true;
    }
    let owner = UnixStream::connect(PRESENCE).await.and_then(|stream| stream.peer_cred());
    !owner.is_ok_and(|owner| owner.uid() == geteuid().as_raw())
}
