//! The alarms about other programs at the ports of the node. Each says how to move our port.

use std::net::SocketAddr;
use std::time::Duration;

use appliance_cluster::data_dir::taken_ports;
use appliance_cluster::members::cluster_handle::ClusterHandle;
use appliance_host::sockets::listeners::tcp_addresses;
use appliance_resources::Message;

use crate::config::Config;
use crate::config::layers::CONFIG_FILE;
use crate::config::setting::Source;

/// The search for a free port begins so far above the present one, so 6443 becomes 7443.
const PORT_DISTANCE: u16 = 1_000;

/// Between two searches for programs that share a port with the node.
const CHECK_INTERVAL: Duration = Duration::from_secs(3);

/// One of the two ports of the node.
#[derive(Clone, Copy)]
pub(super) enum Port {
    Api,
    Peer,
}

/// A port on which the node does not listen.
pub(super) struct MissingPort {
    pub(super) port: Port,
    pub(super) cause: Cause,
}

pub(super) enum Cause {
    /// The port was in use at this start. The next start tries it again.
    InUse,
    /// The node has left the port to another program, at this start or at an earlier one.
    Taken,
}

impl Port {
    /// The address in the settings.
    pub(super) fn address(self, config: &Config) -> SocketAddr {
        match self {
            Port::Api => config.api_listen,
            Port::Peer => config.peer_listen,
        }
    }

    pub(super) fn name(self) -> &'static str {
        match self {
            Port::Api => "API",
            Port::Peer => "peer",
        }
    }

    pub(super) fn flag(self) -> &'static str {
        match self {
            Port::Api => "--api-listen",
            Port::Peer => "--peer-listen",
        }
    }

    /// What does not work without the port.
    fn loss(self) -> &'static str {
        match self {
            Port::Api => "No other host can join through it or use its API",
            Port::Peer => {
                "No other member can connect to it, so it cannot vote with others, and a join can fail"
            }
        }
    }
}

/// Raises an alarm for each port on which the node cannot listen.
pub(super) fn report_missing(cluster: &ClusterHandle, config: &Config, missing: &[MissingPort]) {
    let listening = tcp_addresses().unwrap_or_default();

    let alarm = |MissingPort { port, cause }: &MissingPort| {
        let address = port.address(config);
        let problem = format!(
            "{} enforces its policy, but cannot listen on its {} address {address}: ",
            cluster.node_name,
            port.name()
        );
        let remedy = format!("{}. {}", port.loss(), how_to_move(*port, config, &listening));

        match cause {
            Cause::InUse => Message::from(format!("{problem}already in use by another process. {remedy}")),
            Cause::Taken => Message::from(format!(
                "{problem}it has found the port in use by another process, and leaves it to that program. {remedy}. If \
                 that program is gone for good, run this before the restart instead: "
            ))
            .shell(taken_ports::removal_command(&cluster.data_dir, address.port())),
        }
    };
    cluster.alarms.set(taken_ports::ALARM, missing.iter().map(alarm).collect());
}

/// Keeps an alarm for each port of the node on which another program listens at another address of this host. `bound` has the addresses on
/// which the node listens.
///
/// The rules open a port of the cluster at all addresses, and so expose that program. The node must not give the port up, because it may
/// need it for the quorum.
pub(super) async fn watch_shared(cluster: ClusterHandle, config: Config, mut bound: Vec<(Port, SocketAddr)>) {
    // `[::]` leaves no address to others.
    let covers_all_addresses = |own: &SocketAddr| own.is_ipv6() && own.ip().is_unspecified();
    bound.retain(|(_, own)| !covers_all_addresses(own));

    while !bound.is_empty() {
        if let Ok(Ok(listening)) = tokio::task::spawn_blocking(tcp_addresses).await {
            let is_own = |other: &SocketAddr| {
                bound.iter().any(|(_, own)| (own.ip(), own.port()) == (other.ip(), other.port()))
            };
            let alarm = |(port, own): &(Port, SocketAddr)| {
                let mut others =
                    listening.iter().filter(|other| other.port() == own.port() && !is_own(other));
                let other = others.find(|other| !other.ip().is_loopback())?;

                Some(format!(
                    "another program on {} listens on {other}, and no rule can close that port, because it is also the {} port of \
                     the node. {}",
                    cluster.node_name,
                    port.name(),
                    how_to_move(*port, &config, &listening)
                ))
            };
            cluster.alarms.set(taken_ports::SHARED_ALARM, bound.iter().filter_map(alarm).collect());
        }
        tokio::time::sleep(CHECK_INTERVAL).await;
    }
}

/// Names a free port, and the place where its setting takes effect: a flag and a variable override the file.
fn how_to_move(port: Port, config: &Config, listening: &[SocketAddr]) -> String {
    let is_free = |number: &u16| {
        let mut used = listening.iter().chain([&config.api_listen, &config.peer_listen]);
        used.all(|address| address.port() != *number) && !taken_ports::contains(&config.data_dir, *number)
    };

    let mut address = port.address(config);
    let first = address.port().checked_add(PORT_DISTANCE).unwrap_or(address.port() / 2);
    address.set_port((first..=u16::MAX).find(is_free).unwrap_or(first));

    let setting = port.flag().trim_start_matches('-');
    let in_file = |path: &str| format!("write `{setting}: \"{address}\"` into {path}");
    let change = match &config.values.0[setting].source {
        Source::Flag => format!("use the flag `--{setting} '{address}'`"),
        Source::Environment(variable) => format!("set `{variable}='{address}'`"),
        Source::File(path) => in_file(path),
        Source::Default => in_file(config.file.as_deref().unwrap_or(CONFIG_FILE)),
    };
    format!("To move the port of the node, {change}, and restart the node")
}
