//! Finds the host at which the first packet of a connection ends. A verdict does not say that, because NAT can lead an allowed packet to
//! another server. The checks for a lock-out need to know whether it reaches the SSH server.

use std::net::IpAddr;

use appliance_resources::network::HostNetwork;
use appliance_resources::rule::verdict::Verdict;

use super::PreparedPolicy;
use super::question::Question;
use super::route::{Route, Search};
use crate::evaluator::{ConnectionEvaluation, Steps};

/// The last host that a packet reaches.
pub struct Delivery<'t> {
    /// Its name.
    pub host: &'t str,
    /// What it does with the packet.
    pub connection: ConnectionEvaluation<'t>,
}

impl PreparedPolicy {
    /// One delivery for each route that meets a host. An end without a known address has no routes. `None` if there are too many.
    pub fn deliveries(&self, question: &Question) -> Option<Vec<Delivery<'_>>> {
        let mut routes = Vec::new();
        for pair in self.pairs(question).unwrap_or_default() {
            Search::run(self, question, Steps::Recorded, pair, &mut routes).ok()?;
        }
        Some(routes.into_iter().filter_map(Delivery::of).collect())
    }

    /// Each member with the addresses at which clients can reach it.
    pub fn member_addresses(&self) -> impl Iterator<Item = (&str, Vec<IpAddr>)> {
        let members = self.topology.nodes().filter(|node| self.topology.is_member(node));
        members.map(|node| (node, self.topology.of_node(node).iter().map(|site| site.address).collect()))
    }

    /// The hosts that forward or translate packets, with their networks. The claims of restricted hosts do not count.
    pub fn gateways(&self) -> impl Iterator<Item = (&str, &HostNetwork)> {
        self.topology.trusted_networks().filter(|(_, network)| {
            network.forwards_ipv4
                || network.forwards_ipv6
                || !network.nat.is_empty()
                || !network.own_nat.is_empty()
        })
    }
}

impl<'t> Delivery<'t> {
    /// The delivery at the first host that denies the packet, or else at the last host of the route.
    fn of(mut route: Route<'t>) -> Option<Delivery<'t>> {
        if let Some(denying) = route.hops.iter().position(|hop| hop.evaluation.verdict() == Verdict::Deny) {
            route.hops.truncate(denying + 1);
        }

        let last = route.hops.pop()?;
        Some(Delivery { host: last.node, connection: last.evaluation })
    }
}
