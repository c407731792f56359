//! Describes how the operator is logged in at this host: their SSH sessions, and the tunnels and port forwards that carry these sessions.
//! `ctl` names the sessions, and the kernel knows the rest. `login` checks whether a change closes this access.

use std::collections::BTreeMap;
use std::io;
use std::net::{IpAddr, SocketAddr};

use appliance_dataplane::connections::Connections;
use appliance_host::sockets::connections::TcpConnection;
use appliance_host::sockets::tun::TunPorts;
use appliance_protocol::queries::login_check::Login;
use appliance_resources::nat::Nat;
use appliance_resources::network::HostNetwork;

use super::tunnel::{self, Opening};

/// How the operator reaches this host.
#[derive(Default)]
pub struct Access {
    /// The SSH connections that count as the operator's.
    pub sessions: Vec<TcpConnection>,
    /// The ports of this host's SSH server. They count only without a session.
    pub ssh_ports: Vec<u16>,
    /// The first packets of the tunnels that carry the sessions.
    pub tunnels: Vec<Opening>,
    /// For a session that a port forward of this host has translated: the destination to which its client has connected.
    pub dialed: BTreeMap<Login, SocketAddr>,
    /// The address of the request, if it comes from another machine.
    pub caller: Option<IpAddr>,
}

impl Access {
    /// Fills in `tunnels` and `dialed`. `network` must include the NAT of our own policy. The call blocks.
    pub fn ask_kernel(&mut self, tun_ports: &TunPorts, network: &HostNetwork) -> io::Result<()> {
        self.tunnels = tunnel::openings(&self.sessions, tun_ports, network);

        // A gateway has many connections, so they are listed only if a rule can have translated a session.
        let ports = self.sessions.iter().map(|session| session.local.port()).collect();
        let mut forwards = network.own_nat.iter().filter_map(Nat::forward);
        if forwards.all(|forward| forward.ports_to(&ports).is_empty())
            && !network.published().any(|published| ports.contains(&published.target_port))
        {
            return Ok(());
        }

        Connections::open()?.for_each(|flow, _| {
            let session = TcpConnection { local: flow.final_server, remote: flow.client };
            if flow.server != flow.final_server && self.sessions.contains(&session) {
                self.dialed
                    .insert(Login { from: Some(flow.client.ip()), to: flow.final_server }, flow.server);
            }
        })
    }
}
