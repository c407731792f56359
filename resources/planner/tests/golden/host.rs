//! The hosts in `testdata/hosts.yaml`: what the cluster knows about a member besides its objects.

use std::collections::{BTreeMap, BTreeSet};
use std::net::IpAddr;
use std::sync::LazyLock;

use appliance_planner::facts::OwnHost;
use appliance_planner::protect::SshSearch;
use appliance_resources::host::sites::Visibility;
use appliance_resources::network::HostNetwork;
use appliance_resources::packet::TCP;
use appliance_resources::{Labels, yaml};
use serde::Deserialize;

use crate::script;

static HOSTS: LazyLock<BTreeMap<String, Host>> = LazyLock::new(|| {
    let hosts = yaml::to_value(&script::read(&script::testdata("hosts.yaml"))).unwrap();
    serde_json::from_value(hosts).unwrap()
});

/// The comment in `hosts.yaml` explains the fields.
#[derive(Default, Deserialize)]
#[serde(default, deny_unknown_fields, rename_all = "camelCase")]
pub(crate) struct Host {
    pub(crate) labels: Labels,
    pub(crate) network: Option<HostNetwork>,
    ssh: Vec<u16>,
    listening: Vec<u16>,
    listening_at_loopback: Vec<u16>,
    nat_router: Option<IpAddr>,
    is_relayed: bool,
}

impl Host {
    pub(crate) fn named(name: &str) -> &'static Host {
        HOSTS.get(name).unwrap_or_else(|| panic!("hosts.yaml has no host {name}"))
    }

    /// The addresses of an interface, or of all with `*`.
    pub(crate) fn addresses(&self, interface: &str) -> Vec<IpAddr> {
        let links = self.network.iter().flat_map(HostNetwork::links);
        links.filter(|(name, _)| interface == "*" || *name == interface).map(|(_, net)| net.addr()).collect()
    }

    pub(crate) fn visibility(&self) -> Visibility {
        match self.nat_router {
            Some(router) => Visibility::Translated([router].into()),
            None if self.is_relayed => Visibility::Relayed,
            None => Visibility::Direct(self.addresses("eth0").into_iter().collect()),
        }
    }

    fn loopback_ports(&self) -> BTreeSet<(u8, u16)> {
        self.listening_at_loopback.iter().map(|port| (TCP, *port)).collect()
    }

    /// The response of the host to the search for its SSH server.
    pub(crate) fn ssh_search(&self, session: Option<u16>) -> SshSearch {
        SshSearch {
            loopback_ports: self.loopback_ports(),
            found: self.ssh.clone(),
            listening: [&self.ssh[..], &self.listening].concat(),
            session,
            network: self.network.clone(),
        }
    }

    /// What the node of this host knows about it.
    pub(crate) fn as_own_host(&self, name: &str) -> Option<Box<OwnHost>> {
        let listening = self.ssh.iter().chain(&self.listening).map(|port| (TCP, *port)).collect();
        Some(Box::new(OwnHost {
            name: name.to_owned(),
            network: self.network.clone()?,
            listening,
            loopback_ports: self.loopback_ports(),
        }))
    }
}
