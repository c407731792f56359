//! Two cheap comparisons that save evaluations.
//!
//! A [`Comparison`] finds what a change of policy has changed at the hosts with some address, so that PolicyTests try only the connections
//! that can have another verdict. A [`HostOutline`] is equal for hosts with the same policy, so that a search visits only one of them.

use std::cell::{OnceCell, RefCell};
use std::collections::BTreeMap;
use std::net::IpAddr;
use std::rc::Rc;
use std::sync::Arc;

use appliance_resources::compact::CollectMap;
use appliance_resources::host::nat::NatRule;
use appliance_resources::network::OWN_NAT_TABLE;
use appliance_resources::packet::Packet;
use appliance_resources::packet::always_open::AlwaysOpen;

use super::PreparedPolicy;
use crate::evaluator::{Difference, PolicyOutline};

/// Two states of a cluster.
pub(crate) struct Comparison<'t> {
    before: &'t PreparedPolicy,
    after: &'t PreparedPolicy,
    /// The difference at each host, which is calculated when it is first needed.
    hosts: BTreeMap<&'t str, OnceCell<Rc<Difference<'t>>>>,
    /// The cached result for each address, because many cases ask about the same ones.
    addresses: RefCell<BTreeMap<IpAddr, AtAddress<'t>>>,
}

/// What has changed for the connections of one address.
#[derive(Clone)]
pub(crate) enum AtAddress<'t> {
    /// Any connection can have another verdict. The address belongs to another host or interface now, or its host has DNAT, which can send
    /// the packet to any host and port.
    Moved,
    /// The differences at the hosts that have the address.
    Hosts(Rc<[Rc<Difference<'t>>]>),
}

/// What the cluster knows about a host, apart from its name, its addresses and the description of its network.
#[derive(PartialEq)]
pub(crate) struct HostOutline<'t> {
    policy: PolicyOutline<'t>,
    always_open: AlwaysOpen,
    /// The name of each interface, the number of its addresses, and the interfaces that it stands for.
    interfaces: Vec<(String, usize, Option<&'t [String]>)>,
    nat: &'t [NatRule],
}

impl PreparedPolicy {
    /// Whether the two states are known to differ only in their policies. No other change keeps the topology.
    pub(crate) fn has_same_hosts(&self, other: &PreparedPolicy) -> bool {
        Arc::ptr_eq(&self.topology, &other.topology)
    }

    /// The outline and the addresses of each of these hosts. They also hold for the `others`, which must have
    /// [the same hosts](PreparedPolicy::has_same_hosts).
    pub(crate) fn outlines(
        &self,
        hosts: &[&str],
        others: &[&PreparedPolicy],
    ) -> Vec<(HostOutline<'_>, Vec<IpAddr>)> {
        let others = Vec::from_iter(others.iter().map(|other| &other.policy));

        let mut outlines = Vec::with_capacity(hosts.len());
        for (node, policy) in hosts.iter().zip(self.policy.outlines(hosts, &others)) {
            let host = self.topology.host(node);
            let addresses = host.interfaces.values().flatten().copied().collect();
            let interfaces = host.interfaces.into_iter().map(|(name, addresses)| {
                let real = self.topology.real_interfaces(node, &name);
                (name, addresses.len(), real)
            });

            // The advertised addresses differ for each host, and `nat` already has their effect.
            let always_open = AlwaysOpen { advertised: Default::default(), ..host.always_open };
            let nat = self.topology.nat(node);
            let outline = HostOutline { policy, always_open, interfaces: interfaces.collect(), nat };
            outlines.push((outline, addresses));
        }
        outlines
    }

    /// The DNAT rules of other programs, which a host reports even if it does not describe its network.
    pub(crate) fn foreign_nat(&self, node: &str) -> impl Iterator<Item = &NatRule> {
        self.topology.nat(node).iter().filter(|rule| rule.table != OWN_NAT_TABLE)
    }
}

impl<'t> Comparison<'t> {
    pub(crate) fn new(before: &'t PreparedPolicy, after: &'t PreparedPolicy) -> Comparison<'t> {
        let nodes = before.topology.nodes().chain(after.topology.nodes());
        Comparison {
            before,
            after,
            hosts: nodes.map(|node| (node, OnceCell::new())).collect_map(),
            addresses: RefCell::default(),
        }
    }

    /// The hosts of both states.
    pub(crate) fn hosts(&self) -> impl Iterator<Item = &'t str> {
        self.hosts.keys().copied()
    }

    /// What has changed for the connections of an address.
    pub(crate) fn at(&self, address: IpAddr) -> AtAddress<'t> {
        self.addresses.borrow_mut().entry(address).or_insert_with(|| self.compare_at(address)).clone()
    }

    fn compare_at(&self, address: IpAddr) -> AtAddress<'t> {
        let (before, after) = (&self.before.topology, &self.after.topology);

        // A `site` is one owner of the address. Rules alone can be compared only if the packets take the same way in both states.
        let nodes = || after.with_address(address).map(|site| site.node.as_str());
        let has_same_interfaces = |node| before.interfaces(node).eq(after.interfaces(node));
        let translates = |node| {
            let all = [before.nat(node), after.nat(node), after.output_nat(node)];
            all.into_iter().flatten().any(|rule| rule.target.is_some())
        };
        let has_moved = before.with_address(address).ne(after.with_address(address));
        if has_moved || !nodes().all(has_same_interfaces) || nodes().any(translates) {
            return AtAddress::Moved;
        }

        let difference = |node: &str| {
            let compare = || Difference::of_host(self.before.evaluator(node), self.after.evaluator(node));
            Some(self.hosts.get(node)?.get_or_init(|| Rc::new(compare())).clone())
        };
        AtAddress::Hosts(nodes().filter_map(difference).filter(|found| !found.is_empty()).collect())
    }
}

impl AtAddress<'_> {
    /// Whether a connection to one of these ports can have another verdict.
    pub(crate) fn concerns_ports(&self, ports: &[u16]) -> bool {
        match self {
            AtAddress::Moved => true,
            AtAddress::Hosts(differences) => {
                differences.iter().any(|found| found.concerns_ports(ports.iter().copied()))
            }
        }
    }

    /// Whether the connection that begins with this packet can have another verdict.
    pub(crate) fn concerns(&self, first: &Packet) -> bool {
        match self {
            AtAddress::Moved => true,
            AtAddress::Hosts(differences) => differences.iter().any(|difference| difference.concerns(first)),
        }
    }
}
