//! The *inventory* of a host: its network and its listening sockets at one moment. A host sends it when a member needs its table of access.
//! For a host that does not respond, the stored description of its network or an assumed one takes its place.

use std::borrow::Cow;
use std::collections::{BTreeMap, BTreeSet};
use std::net::{IpAddr, Ipv4Addr, Ipv6Addr};

use appliance_resources::compact::CollectMap;
use appliance_resources::host::listener::{Groups, Listener};
use appliance_resources::is_link_local_v6;
use appliance_resources::name_list::{NAMED_MAX, first_names};
use appliance_resources::network::{HostNetwork, Interface, MAIN_TABLE, Route, RouteKind, Routing};
use appliance_resources::packet::LOOPBACK;
use appliance_resources::rule::domain;
use ipnet::IpNet;
use serde::{Deserialize, Serialize};

use super::ports::port_number;
use super::row::Unknown;
use crate::tracer::PreparedPolicy;

/// Upper limit for the listening ports of a host.
pub(crate) const SERVICES_MAX: usize = 250;

/// Upper limit for the listeners of a host. A port can have one for each address, and IPsec has one for each peer.
const LISTENERS_MAX: usize = 2_000;
const LISTENERS_OF_PORT_MAX: usize = 256;

/// Upper limit for the multicast groups of an interface.
const GROUPS_MAX: usize = 32;

/// Upper limit for the addresses of all followed DNS names.
const FOLLOWED_MAX: usize = 1_024;

/// Documentation addresses for a host whose own are not known.
const ASSUMED_OWN: [IpAddr; 2] = [
    IpAddr::V4(Ipv4Addr::new(192, 0, 2, 254)),
    IpAddr::V6(Ipv6Addr::new(0x2001, 0xdb8, 0, 0, 0, 0, 0, 0xfffe)),
];

/// What a host tells about itself.
#[derive(Clone, Debug, Default, Serialize, Deserialize)]
#[serde(default, rename_all = "camelCase")]
pub struct Inventory {
    /// The summary of its network.
    pub network: HostNetwork,
    /// The link-local IPv6 address of each interface, which that summary omits.
    pub(crate) link_local: BTreeMap<String, IpAddr>,
    /// The listeners that other machines can reach.
    pub(crate) listeners: Vec<Listener>,
    /// The listeners at loopback addresses.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub(crate) at_loopback: Vec<Listener>,
    /// Whether the host has further listening ports.
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    pub(crate) omits_ports: bool,
    pub(crate) groups: Groups,
    /// The addresses of the DNS names in its incoming rules.
    #[serde(skip_serializing_if = "BTreeMap::is_empty")]
    pub followed: BTreeMap<String, BTreeSet<IpAddr>>,
    /// What the member that asks had to assume.
    #[serde(skip)]
    pub(crate) unknown: BTreeSet<Unknown>,
}

impl Inventory {
    /// The same host with the NAT that the policy gives to it.
    pub(crate) fn with_own_nat(&self, policy: &PreparedPolicy, node: &str) -> Cow<'_, Inventory> {
        match policy.with_own_nat(node, &self.network) {
            Cow::Borrowed(_) => Cow::Borrowed(self),
            Cow::Owned(network) => Cow::Owned(Inventory { network, ..self.clone() }),
        }
    }

    /// Takes the complete description of a host.
    pub fn new(network: HostNetwork, listeners: BTreeSet<Listener>, groups: Groups) -> Inventory {
        let mut link_local = BTreeMap::new();
        for (name, net) in network.links().filter(|(_, net)| is_link_local_v6(&net.addr())) {
            link_local.insert(name.to_owned(), net.addr());
        }
        let (at_loopback, listeners) =
            listeners.into_iter().partition(|listener| listener.address.is_loopback());
        Inventory { network, link_local, listeners, at_loopback, groups, ..Inventory::default() }.bounded()
    }

    /// Shortens the inventory to the limits. The member that asks does that again, because a restricted host can send anything.
    #[must_use]
    pub fn bounded(mut self) -> Inventory {
        self.network = self.network.summary();

        let ports =
            self.listeners.chunk_by(|one, next| (one.port, one.protocol) == (next.port, next.protocol));
        let last_port = |listeners: &[Listener]| listeners.last().map(|last| (last.port, last.protocol));
        let highest = last_port(&self.listeners);
        let listeners = ports.take(SERVICES_MAX).flat_map(|port| port.iter().take(LISTENERS_OF_PORT_MAX));
        self.listeners = listeners.take(LISTENERS_MAX).cloned().collect();
        self.omits_ports |= last_port(&self.listeners) != highest;
        self.at_loopback.truncate(SERVICES_MAX);

        self.link_local.retain(|name, _| self.network.interfaces.contains_key(name));
        self.groups.retain(|name, _| self.network.interfaces.contains_key(name));

        // A name that is left out counts as one that can have any address.
        let mut count = 0;
        self.followed.retain(|name, addresses| {
            count += addresses.len().max(1);
            count <= FOLLOWED_MAX && domain::is_name(name)
        });

        for groups in self.groups.values_mut() {
            *groups = groups.iter().copied().take(GROUPS_MAX).collect();
        }
        self
    }

    /// Whether the host is connected to a network. If not, its clients are not known yet.
    pub fn has_routes(&self) -> bool {
        has_routes(&self.network)
    }

    /// The inventory that a host has sent, or else what the cluster knows or must assume about the host.
    pub(super) fn best<'a>(
        states: &[&PreparedPolicy],
        host: &str,
        sent: Option<&'a Inventory>,
    ) -> Cow<'a, Inventory> {
        let mut inventory = match sent {
            Some(sent) if sent.has_routes() => return Cow::Borrowed(sent),
            Some(sent) => sent.clone(),
            None => Inventory { unknown: [Unknown::SilentHost].into(), ..Inventory::default() },
        };

        if let Some(stored) = Inventory::known_network(states, host, None) {
            inventory.network = stored.without_own_nat();
        } else {
            let interfaces = states.iter().flat_map(|state| state.evaluator_of(host).policed_interfaces());
            inventory.network = assumed_network(interfaces.collect_map());
            inventory.network.forwards_ipv6 = true;
            inventory.network.nat = states[0].foreign_nat(host).cloned().collect();
            inventory.unknown.insert(Unknown::Network);
        }
        Cow::Owned(inventory)
    }

    /// The network that a host has sent or stored, if it has routes.
    pub(super) fn known_network<'a>(
        states: &[&'a PreparedPolicy],
        host: &str,
        sent: Option<&'a Inventory>,
    ) -> Option<&'a HostNetwork> {
        let stored = states.iter().filter_map(|state| state.network(host));

        sent.map(|sent| &sent.network).into_iter().chain(stored).find(|network| has_routes(network))
    }

    /// The names of the programs for each port number that has a listener. The text is empty if no name is known.
    pub(super) fn programs(&self) -> BTreeMap<u128, String> {
        let mut programs: BTreeMap<u128, BTreeSet<&str>> = BTreeMap::new();
        for listener in &self.listeners {
            let names = programs.entry(port_number(listener.protocol, listener.port)).or_default();
            if !listener.name.is_empty() {
                names.insert(&listener.name);
            }
        }
        programs.into_iter().map(|(number, names)| (number, first_names(names, NAMED_MAX))).collect_map()
    }
}

/// A network in which any client can arrive at each of these interfaces.
pub(crate) fn assumed_network(interfaces: BTreeMap<String, Vec<IpAddr>>) -> HostNetwork {
    let routes = ASSUMED_OWN.map(|own| Route {
        table: MAIN_TABLE,
        to: IpNet::new_assert(own, 0).trunc(),
        interfaces: interfaces.keys().cloned().collect(),
        kind: RouteKind::Usual,
    });

    let routing = Routing::new(routes.into(), Vec::new());
    let mut network = HostNetwork { routing, forwards_ipv4: true, ..HostNetwork::default() };
    for (name, addresses) in interfaces {
        let addresses = addresses.into_iter().chain(ASSUMED_OWN).map(IpNet::from).collect();
        network.interfaces.insert(name, Interface { addresses, ..Interface::default() });
    }
    network
}

fn has_routes(network: &HostNetwork) -> bool {
    network.routing.routes.iter().flat_map(|route| &route.interfaces).any(|name| name != LOOPBACK)
}
