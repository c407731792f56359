//! The network and the listeners of a host at one moment, and the services that follow from them.

use std::borrow::Cow;
use std::collections::{BTreeMap, BTreeSet};
use std::net::{IpAddr, Ipv4Addr, Ipv6Addr, SocketAddr};

use appliance_resources::address::Family;
use appliance_resources::host::listener::{Groups, Listener, protocol_of_group};
use appliance_resources::host::nat::{NatCondition, NatRule, NatTarget};
use appliance_resources::network::{HostNetwork, Interface, MAIN_TABLE, Route, RouteKind, Routing};
use appliance_resources::packet::{LOOPBACK, UNPOLICED};
use appliance_resources::rule::cidr::net_text;
use appliance_resources::rule::domain;
use ipnet::IpNet;
use serde::{Deserialize, Serialize};

use super::service::Service;
use crate::tracer::Tracer;

/// Upper limit for the listening ports of a host, and for the published ones. One rule can publish thousands.
const SERVICES_MAX: usize = 250;

/// Upper limit for the listeners of a host. A port can have one for each address, and IPsec has one for each peer.
const LISTENERS_MAX: usize = 2_000;
const LISTENERS_OF_PORT_MAX: usize = 256;

/// Upper limit for the multicast groups of an interface.
const GROUPS_MAX: usize = 32;

/// Upper limit for the addresses of all followed DNS names.
const FOLLOWED_MAX: usize = 1_024;

/// Documentation addresses for a host whose own are not known, and for its container.
const ASSUMED_OWN: [IpAddr; 2] = [
    IpAddr::V4(Ipv4Addr::new(192, 0, 2, 254)),
    IpAddr::V6(Ipv6Addr::new(0x2001, 0xdb8, 0, 0, 0, 0, 0, 0xfffe)),
];
const ASSUMED_TARGET: IpAddr = IpAddr::V4(Ipv4Addr::new(192, 0, 2, 253));

/// What a host tells about itself.
#[derive(Clone, Debug, Default, Serialize, Deserialize)]
#[serde(default, rename_all = "camelCase")]
pub struct Inventory {
    /// The summary of its network.
    pub network: HostNetwork,
    /// The link-local IPv6 address of each interface, which that summary omits.
    pub(super) link_local: BTreeMap<String, IpAddr>,
    pub(super) listeners: Vec<Listener>,
    pub(super) groups: Groups,
    /// The addresses of the DNS names in its incoming rules.
    #[serde(skip_serializing_if = "BTreeMap::is_empty")]
    pub followed: BTreeMap<String, BTreeSet<IpAddr>>,
}

impl Inventory {
    /// The same host with the NAT that the policy gives to it.
    pub(super) fn with_own_nat(&self, tracer: &Tracer, node: &str) -> Cow<'_, Inventory> {
        match tracer.with_own_nat(node, &self.network) {
            Cow::Borrowed(_) => Cow::Borrowed(self),
            Cow::Owned(network) => Cow::Owned(Inventory { network, ..self.clone() }),
        }
    }

    /// Takes the complete description of a host.
    pub fn new(network: HostNetwork, listeners: BTreeSet<Listener>, groups: Groups) -> Inventory {
        let mut link_local = BTreeMap::new();
        for (name, net) in network.links().filter(|(_, net)| is_link_local(net.addr())) {
            link_local.insert(name.to_owned(), net.addr());
        }
        let listeners = listeners.into_iter().collect();
        Inventory { network, link_local, listeners, groups, followed: BTreeMap::new() }.bounded()
    }

    /// The same within the limits. The member that asks applies them again, because a restricted host can send anything.
    #[must_use]
    pub fn bounded(mut self) -> Inventory {
        self.network = self.network.summary();
        let ports =
            self.listeners.chunk_by(|one, next| (one.port, one.protocol) == (next.port, next.protocol));
        let listeners = ports.take(SERVICES_MAX).flat_map(|port| port.iter().take(LISTENERS_OF_PORT_MAX));
        self.listeners = listeners.take(LISTENERS_MAX).cloned().collect();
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
        self.network.routing.routes.iter().flat_map(|route| &route.interfaces).any(|name| name != LOOPBACK)
    }

    /// For a host that tells only its ports: each listens everywhere, and any client can arrive at each of these interfaces.
    pub(super) fn assumed(interfaces: BTreeMap<String, Vec<IpAddr>>, services: &[Service]) -> Inventory {
        let route = |to, interfaces| Route { table: MAIN_TABLE, to, interfaces, kind: RouteKind::Usual };
        let mut routes = vec![route(ASSUMED_TARGET.into(), vec![UNPOLICED.to_owned()])];
        for own in ASSUMED_OWN {
            routes.push(route(IpNet::new_assert(own, 0).trunc(), interfaces.keys().cloned().collect()));
        }
        let mut network = HostNetwork {
            routing: Routing::new(routes, Vec::new()),
            forwards_ipv4: true,
            ..HostNetwork::default()
        };
        for (name, addresses) in interfaces {
            let addresses = addresses.into_iter().chain(ASSUMED_OWN).map(IpNet::from).collect();
            network.interfaces.insert(name, Interface { addresses, ..Interface::default() });
        }
        let mut listeners = Vec::new();
        for service in services.iter().take(2 * SERVICES_MAX) {
            for family in Family::ALL {
                let listener = Listener::new(service.protocol, family.unspecified(), service.port);
                listeners.push(Listener { name: service.process.clone(), ..listener });
            }
            network.nat.extend(assumed_rule(service));
        }
        Inventory { network, listeners, ..Inventory::default() }
    }

    /// The services, sorted by port, without a statement about who reaches them.
    pub fn services(&self) -> Vec<Service> {
        let mut services: BTreeMap<(u16, u8, Option<IpNet>), Service> = BTreeMap::new();
        for listener in &self.listeners {
            let service = services.entry((listener.port, listener.protocol, None)).or_default();
            service.addresses.insert(listener.address);
            if service.process.is_empty() {
                service.process.clone_from(&listener.name);
            }
            let joined = self.groups.values().flatten();
            service
                .groups
                .extend(joined.filter(|group| protocol_of_group(**group) == Some(listener.protocol)));
        }
        let limit = services.len() + SERVICES_MAX;
        for published in self.network.published() {
            let key = (published.port, published.protocol, published.at);
            if services.len() >= limit && !services.contains_key(&key) {
                continue;
            }
            let service = services.entry(key).or_default();
            if let Some(address) = published.target {
                service.published_as = Some(published.target_port);
                service.targets.insert(SocketAddr::new(address, published.target_port));
            } else {
                service.redirected_to = Some(published.target_port);
            }
        }
        let complete = |((port, protocol, at), service): ((u16, u8, Option<IpNet>), Service)| Service {
            protocol,
            port,
            forwarded_at: at.as_ref().map(net_text),
            ..service
        };
        services.into_iter().map(complete).collect()
    }
}

fn assumed_rule(service: &Service) -> Option<NatRule> {
    let mut conditions = vec![
        NatCondition::Protocols(vec![service.protocol]),
        NatCondition::Ports(vec![(service.port, service.port)]),
    ];
    let mut target =
        NatTarget { port: Some(service.published_as.or(service.redirected_to)?), ..NatTarget::default() };
    if service.published_as.is_some() {
        conditions.push(NatCondition::Family(Family::V4));
        target.address = Some(ASSUMED_TARGET);
        target.interface = Some(UNPOLICED.to_owned());
    }
    Some(NatRule { conditions, target: Some(target), ..NatRule::unknown("") })
}

pub(super) fn is_link_local(address: IpAddr) -> bool {
    matches!(address, IpAddr::V6(address) if address.is_unicast_link_local())
}
