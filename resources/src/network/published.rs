//! Lists the ports that a host *publishes*: those that a DNAT rule sends to another address or port.
//!
//! For example, `docker run -p 8080:80` publishes port 8080 at the host's own addresses, and kube-proxy publishes the ports of a service at
//! the address of its load balancer.

use std::net::IpAddr;

use ipnet::IpNet;

use super::host::HostNetwork;
use crate::host::nat::{NatCondition, NatRule};

/// Upper limit for the ports of one rule. A rule can have all ports at many addresses.
const PORTS_OF_RULE_MAX: usize = 256;

/// Upper limit for the ports of a host, each of which counts once for each of its targets.
const PORTS_MAX: usize = 65_536;

/// One port of one rule, with one of its targets.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Published {
    /// The protocol number.
    pub protocol: u8,
    /// The port to which clients connect.
    pub port: u16,
    /// The addresses to which they connect, as those of a load balancer. `None` for the host's own.
    pub at: Option<IpNet>,
    /// The new destination. `None` if that is the host itself.
    pub target: Option<IpAddr>,
    /// The port there.
    pub target_port: u16,
}

impl HostNetwork {
    /// The published ports in the order of their rules.
    pub fn published(&self) -> impl Iterator<Item = Published> {
        self.nat.iter().flat_map(|rule| self.published_by(rule)).take(PORTS_MAX)
    }

    fn published_by(&self, rule: &NatRule) -> impl Iterator<Item = Published> {
        let ports = Vec::from_iter(rule.published().take(PORTS_OF_RULE_MAX));
        let at_address =
            move |at| ports.clone().into_iter().map(move |(protocol, port, _)| (protocol, port, at));
        let dialled = self.destinations_of(rule).into_iter().flat_map(at_address).take(PORTS_OF_RULE_MAX);

        dialled.flat_map(|(protocol, port, at)| {
            rule.targets().map(move |target| Published {
                protocol,
                port,
                at,
                target: target.address.filter(|_| target.interface.is_some()),
                target_port: target.port.unwrap_or(port),
            })
        })
    }

    /// The values of [`Published::at`] for a rule. `None` stands for the host's own addresses, which is also the result if the rule names
    /// no destination.
    fn destinations_of(&self, rule: &NatRule) -> Vec<Option<IpNet>> {
        let Some(nets) = rule.destinations() else { return vec![None] };
        if rule.conditions.contains(&NatCondition::Local) {
            return vec![None];
        }

        let mut destinations = Vec::new();
        for net in nets {
            let is_own = self.is_own(net.network()) && self.is_own(net.broadcast());
            if is_own || self.links().any(|(_, own)| net.contains(&own.addr())) {
                destinations.push(None);
            }
            if !is_own {
                destinations.push(Some(net));
            }
        }
        destinations
    }
}
