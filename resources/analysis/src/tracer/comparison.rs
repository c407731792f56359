//! Compares the hosts of a cluster before and after a change of policy.

use std::cell::{OnceCell, RefCell};
use std::collections::BTreeMap;
use std::net::IpAddr;
use std::rc::Rc;

use appliance_resources::packet::Packet;

use super::Tracer;
use crate::evaluator::{self, Budget, ChangedVerdict, Difference};

/// Two states of a cluster.
pub(crate) struct Comparison<'t> {
    before: &'t Tracer,
    after: &'t Tracer,
    /// The difference at each host, from the first question about it on.
    hosts: BTreeMap<&'t str, OnceCell<Rc<Difference<'t>>>>,
    /// Many cases ask about the same addresses.
    addresses: RefCell<BTreeMap<IpAddr, AtAddress<'t>>>,
}

/// What has changed for the connections of one address.
#[derive(Clone)]
pub(crate) enum AtAddress<'t> {
    /// The address belongs to another host or interface now, or its host can send the packet to any host and port.
    Moved,
    /// The differences at the hosts that have the address.
    Hosts(Rc<[Rc<Difference<'t>>]>),
}

impl<'t> Comparison<'t> {
    pub(crate) fn new(before: &'t Tracer, after: &'t Tracer) -> Comparison<'t> {
        let nodes = before.topology.nodes().chain(after.topology.nodes());
        Comparison {
            before,
            after,
            hosts: nodes.map(|node| (node, OnceCell::new())).collect(),
            addresses: RefCell::default(),
        }
    }

    /// The hosts of both states.
    pub(crate) fn hosts(&self) -> impl Iterator<Item = &'t str> {
        self.hosts.keys().copied()
    }

    pub(crate) fn at(&self, address: IpAddr) -> AtAddress<'t> {
        self.addresses.borrow_mut().entry(address).or_insert_with(|| self.compare_at(address)).clone()
    }

    fn compare_at(&self, address: IpAddr) -> AtAddress<'t> {
        let (before, after) = (&self.before.topology, &self.after.topology);
        let nodes = || after.with_address(address).map(|site| site.node.as_str());
        let has_same_interfaces = |node| before.interfaces(node).eq(after.interfaces(node));
        let translates =
            |node| before.nat(node).iter().chain(after.nat(node)).any(|rule| rule.target.is_some());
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

    /// All connections that an endpoint of any host treats differently.
    pub(crate) fn changed_verdicts(&self, budget: &mut Budget<'_>) -> impl Iterator<Item = ChangedVerdict> {
        let may_continue = budget.may_continue;
        self.hosts.keys().take_while(move |_| may_continue()).flat_map(|node| {
            // A host can be unknown in one of the states.
            let [before, after] = [self.before, self.after].map(|state| state.evaluator_of(node));
            evaluator::changed_verdicts(&before, &after, budget)
        })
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
