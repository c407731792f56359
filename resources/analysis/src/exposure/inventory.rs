//! Converts between a host's `Inventory`, which has its network and its listening sockets, and the list of its services.
//!
//! `services` derives the list from the sockets and the DNAT rules. `assumed` goes the other way, for a host that reports only its
//! services.

use std::collections::BTreeMap;
use std::net::{IpAddr, Ipv4Addr, SocketAddr};

use appliance_resources::address::Family;
use appliance_resources::host::listener::{Listener, protocol_of_group};
use appliance_resources::host::nat::{NatCondition, NatRule, NatTarget};
use appliance_resources::network::{MAIN_TABLE, Route, RouteKind};
use appliance_resources::packet::UNPOLICED;
use appliance_resources::rule::cidr::net_text;
use ipnet::IpNet;

use super::service::Service;
use crate::access::{Inventory, SERVICES_MAX, assumed_network};

/// Upper limit for the published ports of a host. A service of Kubernetes has up to three in each IP version.
const PUBLISHED_MAX: usize = 8_192;

/// Stands for the unknown address of a container. It is from a range that is reserved for documentation.
const ASSUMED_TARGET: IpAddr = IpAddr::V4(Ipv4Addr::new(192, 0, 2, 253));

impl Inventory {
    /// Makes up an inventory for a host that reports only its services. It assumes that each service listens on all addresses, and that any
    /// client can arrive at each of the `interfaces`.
    pub(super) fn assumed(interfaces: BTreeMap<String, Vec<IpAddr>>, services: &[Service]) -> Inventory {
        let mut network = assumed_network(interfaces);
        let interfaces = vec![UNPOLICED.to_owned()];
        let to_target =
            Route { table: MAIN_TABLE, to: ASSUMED_TARGET.into(), interfaces, kind: RouteKind::Usual };
        network.routing.routes.insert(0, to_target);

        let mut listeners = Vec::new();
        for service in services.iter().take(SERVICES_MAX + PUBLISHED_MAX) {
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
        // The key is the port, the protocol, and the published address if the host does not have that address.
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

        // Add the ports that DNAT rules publish or redirect.
        let limit = services.len() + PUBLISHED_MAX;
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
            is_cluster_ip: at.is_some_and(|at| self.network.is_cluster_ip(at)),
            ..service
        };
        services.into_iter().map(complete).collect()
    }
}

/// The DNAT rule that would explain a published or redirected service. `None` for other services.
fn assumed_rule(service: &Service) -> Option<NatRule> {
    let mut conditions = vec![
        NatCondition::Local,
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
