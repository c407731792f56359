//! The methods of [`PreparedPolicy`] that say to whom an address belongs: to a host, or to one of its *guests*, which are the containers and
//! virtual machines behind its bridges. `topology` has the data.
//! A *site* is one address with its owner. It is *internal* if the address has a meaning only for the guests of its host.

use std::collections::BTreeSet;
use std::net::IpAddr;

use ipnet::IpNet;

use super::PreparedPolicy;
use super::topology::Known;

impl PreparedPolicy {
    /// The known addresses of a host, such as those at which the other members reach it.
    pub(crate) fn addresses_of(&self, node: &str) -> Vec<IpAddr> {
        let sites = self.topology.of_node(node).into_iter();
        sites.filter(|site| site.known != Known::FromDescription).map(|site| site.address).collect()
    }

    /// The hosts that others know by this address. A workload does not count as its host.
    pub(crate) fn hosts_with(&self, address: IpAddr) -> impl Iterator<Item = &str> {
        self.topology
            .with_address(address)
            .filter(|site| !site.is_workload && !site.is_internal)
            .map(|site| site.node.as_str())
    }

    /// The host with this address, if there is exactly one. Many hosts have the same address for their containers.
    pub(crate) fn only_host_with(&self, address: IpAddr) -> Option<&str> {
        let mut hosts = self.hosts_with(address);
        let first = hosts.next()?;
        hosts.next().is_none().then_some(first)
    }

    /// Whether an address of a host has a meaning only for its guests.
    pub(crate) fn is_only_for_guests(&self, node: &str, address: IpAddr) -> bool {
        self.topology.site(node, address).is_some_and(|site| site.is_internal)
    }

    /// Whether one address belongs to a guest of the host that has the other.
    pub(crate) fn is_between_host_and_guest(&self, one: IpAddr, other: IpAddr) -> bool {
        [(one, other), (other, one)].into_iter().any(|(host, guest)| {
            self.hosts_with(host).any(|node| self.topology.is_guest_of(node, guest))
                && self.topology.with_address(guest).all(|site| site.is_internal)
        })
    }

    /// Whether a network has only guests of one host.
    pub(crate) fn has_only_guests(&self, net: IpNet) -> bool {
        self.topology.guest_networks.values().flatten().any(|guests| guests.contains(&net))
    }

    /// The networks whose packets some host receives at another interface than the rest.
    pub(crate) fn routed_networks(&self) -> BTreeSet<IpNet> {
        let mut nets = BTreeSet::new();
        for (_, network) in self.topology.trusted_networks() {
            let routes = &network.routing.routes;
            if routes.iter().any(|route| route.interfaces != routes[0].interfaces) {
                nets.extend(routes.iter().map(|route| route.to));
                nets.extend(network.routing.rules.iter().flat_map(|rule| [rule.from, rule.to]));
            }
        }
        nets
    }

    /// Whether two addresses belong to the same host, or are the address of one workload.
    pub(crate) fn is_internal(&self, client: IpAddr, server: IpAddr) -> bool {
        self.topology.with_address(client).any(|from| {
            let to = self.topology.site(&from.node, server).filter(|to| !self.topology.is_claim(to));
            let Some(to) = to else { return false };
            let are_both_of_host = !from.is_workload && !to.is_workload;
            client == server || are_both_of_host
        })
    }
}
