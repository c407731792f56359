//! Resolves the settings that a host enforces. The kernel rules and the evaluator both begin here.
//!
//! On a protected host, the SSH options of `protect` win over every FelixConfiguration, and Calico's default failsafe ports never apply.

use std::collections::BTreeSet;
use std::net::IpAddr;

use ipnet::IpNet;

use super::inherited::Opening;
use super::scope::{DNS_PORT, Scope};
use super::ssh::{SSH_PORT, Ssh};
use crate::address::is_public;
use crate::kinds::felix_configuration::NODE_PREFIX;
use crate::node_configuration::{NodeConfiguration, for_node};
use crate::{FelixConfiguration, Labels, ProtoPort, ProtocolName};

/// The names of the settings for failsafe ports.
pub const FAILSAFE_SETTINGS: [&str; 2] = ["failsafeInboundHostPorts", "failsafeOutboundHostPorts"];

/// The outgoing failsafe port that the protection adds, because members can have names. It stands for the resolvers of the host (`dns`).
pub(super) const OUTGOING_DNS: ProtoPort = ProtoPort::open(ProtocolName::Udp, DNS_PORT);

/// The usual UDP port of WireGuard.
pub const WIREGUARD_PORT: u16 = 51_820;

/// The settings that a host enforces.
pub struct HostSettings {
    /// The merged FelixConfigurations.
    pub configuration: NodeConfiguration,
    /// What the SSH options mean beyond their failsafe ports.
    pub ssh: SshLimits,
    /// The lowest port of SSH, if `protect` has closed the host.
    pub ssh_port: Option<u16>,
}

/// What `--ssh-from` and `--ssh-on` mean for rules and blocks. It is empty for a host without these options.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct SshLimits {
    /// The TCP ports of SSH.
    pub ports: BTreeSet<u16>,
    /// The clients whom no ban and no list keeps from these ports.
    pub trusted: Vec<IpNet>,
    /// Whether the clients may come through a VPN, because the options name an interface or a private network.
    may_need_tunnel: bool,
    /// Whether a rule opens these ports only if it names particular clients.
    pub needs_named_clients: bool,
}

impl HostSettings {
    /// `labels` are those of the Node. `scope` is that of the endpoint that `protect` has written, if the host has one.
    pub fn new<'a>(
        node: &str,
        labels: &Labels,
        configurations: impl IntoIterator<Item = &'a FelixConfiguration>,
        scope: Option<&Scope>,
    ) -> HostSettings {
        let all = Vec::from_iter(configurations);
        let mut configuration = for_node(node, labels, all.iter().copied());
        let Some(scope) = scope else {
            return HostSettings { configuration, ssh: SshLimits::default(), ssh_port: None };
        };

        let name = format!("{NODE_PREFIX}{node}");
        let mut ssh =
            all.iter().find(|own| own.metadata.name == name).map(|own| Ssh::of(own)).unwrap_or_default();
        if ssh.ports.is_empty() {
            ssh.ports.insert(SSH_PORT);
        }

        if !scope.inherits(Opening::Ssh) {
            set_failsafes(&mut configuration, &ssh, &name);
        }
        HostSettings { configuration, ssh: SshLimits::new(&ssh, scope), ssh_port: ssh.ports.pop_first() }
    }
}

impl SshLimits {
    /// The limits of a protected host with these options.
    pub fn new(ssh: &Ssh, scope: &Scope) -> SshLimits {
        if !ssh.is_restricted() || ssh.is_left_to_rules() {
            return SshLimits::default();
        }

        let trusted = ssh.trusted_clients();
        SshLimits {
            ports: ssh.ports.clone(),
            may_need_tunnel: !ssh.on.is_empty() || trusted.iter().any(|net| !is_public(net.addr())),
            trusted,
            needs_named_clients: !scope.inherits(Opening::Ssh),
        }
    }

    /// Whether bans and lists spare any packet.
    pub fn spares_any(&self) -> bool {
        !self.trusted.is_empty() || self.may_need_tunnel
    }

    /// Whether bans and lists spare a TCP connection of this client to this port of the host.
    pub fn spares(&self, client: IpAddr, port: u16) -> bool {
        self.ports.contains(&port) && self.trusted.iter().any(|net| net.contains(&client))
    }

    /// The UDP port of the host that bans and lists spare for all clients. The outer address of the operator's tunnel is not known, and
    /// WireGuard responds only to the keys of its peers.
    pub fn spared_tunnel_port(&self) -> Option<u16> {
        self.may_need_tunnel.then_some(WIREGUARD_PORT)
    }
}

/// Keeps the failsafe ports that an administrator has chosen, and gives those of SSH the limits of its options.
fn set_failsafes(NodeConfiguration { spec, sources, .. }: &mut NodeConfiguration, ssh: &Ssh, own: &str) {
    let [has_inbound, has_outbound] = FAILSAFE_SETTINGS.map(|setting| sources.contains_key(setting));

    let chosen = spec.failsafe_inbound_host_ports.take().filter(|_| has_inbound);
    spec.failsafe_inbound_host_ports = Some(ssh.add_to(&chosen.unwrap_or_default()));
    if !has_outbound {
        spec.failsafe_outbound_host_ports = Some(vec![OUTGOING_DNS]);
    }

    for setting in FAILSAFE_SETTINGS {
        sources.entry(setting.to_owned()).or_insert_with(|| own.to_owned());
    }
}
