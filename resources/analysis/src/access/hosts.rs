//! Runs the search for many hosts, but only once for each group of hosts that are alike. A hundred web servers usually need one search.
//!
//! Hosts are alike if they have the same policy, the same interfaces and the same programs at the changed ports, and if no rule tells their
//! addresses or their neighbours apart.
//!
//! A *state* is one version of the policy. The *focus* is the packets that a search must visit, such as those of the changed rules.

use std::collections::{BTreeMap, BTreeSet};
use std::net::IpAddr;

use appliance_resources::address::{Family, Ranges};
use appliance_resources::network::{HostNetwork, Route};

use super::focus::Focus;
use super::inventory::Inventory;
use super::links::Links;
use super::search::HostSearch;
use super::state::State;
use crate::tracer::{HostOutline, PreparedPolicy};

/// A search of several hosts in several states of the policy.
pub(super) struct ClusterSearch<'a> {
    /// The states before and after a change, and perhaps further ones.
    pub(super) states: &'a [&'a PreparedPolicy],
    /// The networks and listeners that the hosts have sent.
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
    /// Summaries of its policy in all states, which are equal for hosts with the same policy.
    outlines: Vec<HostOutline<'a>>,
    facts: Facts<'a>,
    addresses: Vec<IpAddr>,
    routes: &'a [Route],
    /// The listening programs, by port number.
    programs: BTreeMap<u128, String>,
}

/// What a search knows about a host, and what must be equal for hosts that are alike.
#[derive(PartialEq)]
struct Facts<'a> {
    network: Option<HostNetwork>,
    omits_ports: bool,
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
            let changed = search.space.changed_ports(&focus);
            let alike = pending.extract_if(.., |other| self.are_alike(&first, other, &search, &changed));

            let names = [first.name].into_iter().chain(alike.map(|host| host.name));
            groups.push((names.map(str::to_owned).collect(), Some(each(&search))));
        }

        if !pending.is_empty() {
            groups.push((pending.iter().map(|host| host.name.to_owned()).collect(), None));
        }
        groups
    }

    /// The hosts that [`ClusterSearch::run`] would search, and those for which no time was left.
    pub(super) fn hosts_with_focus(&self, hosts: &[&'a str]) -> BTreeSet<String> {
        let mut pending = self.pending(hosts);
        let mut found = Vec::new();
        while !pending.is_empty() && (self.may_continue)() {
            let first = pending.remove(0);
            let alike = Vec::from_iter(pending.extract_if(.., |other| other.outlines == first.outlines));

            let inventory = Inventory::best(self.states, first.name, None);
            if (self.focus)(&self.states_of(first.name, &inventory.network), &inventory).is_some() {
                found.extend(alike.into_iter().chain([first]));
            }
        }
        found.iter().chain(&pending).map(|host| host.name.to_owned()).collect()
    }

    /// Whether the result for `first` also holds for `other`. `search` is that of the first host, and `changed` has the port numbers at which
    /// rows can differ.
    fn are_alike(
        &self,
        first: &Pending<'_>,
        other: &Pending<'_>,
        search: &HostSearch<'_>,
        changed: &Ranges,
    ) -> bool {
        let sets = &search.space.sets;
        let class_of = |address: &IpAddr| sets.class_of(*address);
        let is_changed = |(number, _): &(&u128, &String)| changed.has(**number);
        let is_similar = other.outlines == first.outlines
            && other.facts == first.facts
            && other.programs.iter().filter(is_changed).eq(first.programs.iter().filter(is_changed))
            && other.addresses.iter().map(class_of).eq(first.addresses.iter().map(class_of));
        if !is_similar {
            return false;
        }
        if other.routes == first.routes {
            return true;
        }

        // Other routes make no difference if they lead to the same classes of peers, and to the same targets of NAT.
        let inventory = Inventory::best(self.states, other.name, self.inventories.get(other.name));
        let nat = search.states.iter().flat_map(|state| &state.network.nat);
        let mut targets = nat.flat_map(|rule| rule.targets()).filter_map(|target| target.address);

        inventory.network.routing.rules.is_empty()
            && targets.all(|target| {
                inventory.network.interface_to(target) == search.network(0).interface_to(target)
            })
            && (self.may_continue)()
            && Links::new(&inventory, search.states, sets).is_like(&search.links)
    }

    fn pending(&self, hosts: &[&'a str]) -> Vec<Pending<'a>> {
        let mut pending = Vec::with_capacity(hosts.len());
        for name in hosts.iter().copied() {
            let inventory = self.inventories.get(name);
            let network = Inventory::known_network(self.states, name, inventory);
            let facts = Facts {
                network: network.map(without_addresses),
                omits_ports: inventory.is_some_and(|inventory| inventory.omits_ports),
                followed: inventory.map(|inventory| &inventory.followed),
            };

            let addresses = network
                .into_iter()
                .flat_map(HostNetwork::links)
                .flat_map(|(_, net)| [net.addr(), net.broadcast()])
                .collect();
            let routes = network.map(|network| &network.routing.routes[..]).unwrap_or_default();
            let programs = inventory.map(Inventory::programs).unwrap_or_default();
            pending.push(Pending { name, outlines: Vec::new(), facts, addresses, routes, programs });
        }

        for states in self.states.chunk_by(|one, next| one.has_same_hosts(next)) {
            let outlines = states[0].outlines(hosts, &states[1..]);
            for (host, (outline, addresses)) in pending.iter_mut().zip(outlines) {
                host.outlines.push(outline);
                host.addresses.extend(addresses);
            }
        }
        pending
    }

    fn states_of<'n>(&'n self, host: &str, network: &'n HostNetwork) -> Vec<State<'n>> {
        let states = Vec::from_iter(self.states.iter().map(|policy| State::new(policy, host, network)));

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

/// The network without its routes, with only the IP version of each address, and without the alternative names that come from MAC addresses.
fn without_addresses(network: &HostNetwork) -> HostNetwork {
    let mut network = network.clone();
    network.routing.routes.clear();
    for interface in network.interfaces.values_mut() {
        interface.addresses.iter_mut().for_each(|net| *net = Family::of(net).unspecified().into());
        interface.former_names.clear();
    }
    network
}
