//! Searches many hosts, once for all that are alike.
//!
//! Hosts are alike if they have the same policy, routes and programs, and no condition tells their addresses apart.

use std::collections::{BTreeMap, BTreeSet};
use std::net::IpAddr;

use appliance_resources::network::HostNetwork;

use super::focus::Focus;
use super::inventory::Inventory;
use super::search::HostSearch;
use super::state::State;
use crate::tracer::{HostOutline, Tracer};

/// A search of several hosts in several states of the policy.
pub(super) struct ClusterSearch<'a> {
    /// The states before and after a change, and perhaps further ones.
    pub(super) states: &'a [&'a Tracer],
    pub(super) inventories: &'a BTreeMap<String, Inventory>,
    /// Whether blocks count if they differ between the states. Equal blocks never count.
    pub(super) compares_blocks: bool,
    pub(super) focus: FocusOf<'a>,
    pub(super) may_continue: &'a dyn Fn() -> bool,
}

/// Returns what to judge at a host, or `None` if its policy needs no search.
type FocusOf<'a> = &'a dyn Fn(&[State<'_>], &Inventory) -> Option<Focus>;

/// A host that has not been searched yet.
struct Pending<'a> {
    name: &'a str,
    /// Its policy in each state.
    outlines: Vec<HostOutline<'a>>,
    facts: Facts<'a>,
    addresses: Vec<IpAddr>,
}

/// What a search knows about a host, apart from its policy and its addresses.
#[derive(PartialEq)]
struct Facts<'a> {
    network: Option<HostNetwork>,
    programs: Option<BTreeMap<u128, &'a str>>,
    followed: Option<&'a BTreeMap<String, BTreeSet<IpAddr>>>,
}

impl<'a> ClusterSearch<'a> {
    /// The result of `each` for each group of hosts. The hosts for which no time was left are the last group, and have none.
    pub(super) fn run<R>(
        &self,
        hosts: &[&'a str],
        mut each: impl FnMut(&HostSearch<'_>) -> R,
    ) -> Vec<(Vec<String>, Option<R>)> {
        let mut pending = self.pending(hosts);
        let mut groups = Vec::new();
        while !pending.is_empty() && (self.may_continue)() {
            let first = pending.remove(0);
            let inventory = Inventory::best(self.states, first.name, self.inventories.get(first.name));
            let states = self.states_of(first.name, &inventory.network);
            let Some(focus) = (self.focus)(&states, &inventory) else {
                pending.retain(|other| other.outlines != first.outlines);
                continue;
            };

            let search = HostSearch::new(first.name, &inventory, &states, &focus, self.may_continue);
            let class_of = |address: &IpAddr| search.space.sets.class_of(*address);
            let alike = pending.extract_if(.., |other| {
                other.outlines == first.outlines
                    && other.facts == first.facts
                    && other.addresses.iter().map(class_of).eq(first.addresses.iter().map(class_of))
            });

            let names = [first.name].into_iter().chain(alike.map(|host| host.name));
            groups.push((names.map(str::to_owned).collect(), Some(each(&search))));
        }

        if !pending.is_empty() {
            groups.push((pending.iter().map(|host| host.name.to_owned()).collect(), None));
        }
        groups
    }

    fn pending(&self, hosts: &[&'a str]) -> Vec<Pending<'a>> {
        let mut pending = Vec::new();
        for name in hosts.iter().copied() {
            let inventory = self.inventories.get(name);
            let network = Inventory::known_network(self.states, name, inventory);
            let facts = Facts {
                network: network.map(without_addresses),
                programs: inventory.map(Inventory::programs),
                followed: inventory.map(|inventory| &inventory.followed),
            };
            let addresses =
                network.into_iter().flat_map(HostNetwork::links).map(|(_, net)| net.addr()).collect();
            pending.push(Pending { name, outlines: Vec::new(), facts, addresses });
        }

        for state in self.states {
            for (host, (outline, addresses)) in pending.iter_mut().zip(state.outlines(hosts)) {
                host.outlines.push(outline);
                host.addresses.extend(addresses);
            }
        }
        pending
    }

    fn states_of<'n>(&'n self, host: &str, network: &'n HostNetwork) -> Vec<State<'n>> {
        let states = Vec::from_iter(self.states.iter().map(|tracer| State::new(tracer, host, network)));

        match &states[..] {
            [before, after]
                if self.compares_blocks && before.evaluator.block_sets() != after.evaluator.block_sets() =>
            {
                states
            }
            _ => states.into_iter().map(State::without_blocks).collect(),
        }
    }
}

/// The network with only the subnet of each address, and without the alternative names that come from MAC addresses.
fn without_addresses(network: &HostNetwork) -> HostNetwork {
    let mut network = network.clone();
    for interface in network.interfaces.values_mut() {
        interface.addresses.iter_mut().for_each(|net| *net = net.trunc());
        interface.former_names.clear();
    }
    network
}
