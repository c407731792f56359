//! The search for one host: it sends one packet of each cell through the host, in each state of the policy.
//!
//! A *cell* is a set of first packets that the rules treat alike. [`Space`] divides the ports, and [`Walk`] goes through the cells of each
//! part. This file chooses the packet for a cell, routes it, and passes it to a [`Judge`], whose result stands for the whole cell. The header
//! of `access` explains the other terms.
//!
//! A cell is visited only if it can occur: at an address of the host, from a peer behind the interface. The exceptions are peers and
//! multicast groups that a rule names, such as an IPv6 network on a host without IPv6, because the author of that rule expects a row for
//! them. In [`super::any_network`], each cell can occur.
//!
//! A *link* is an interface with the peers behind it, and a *place* is the other end: an address of the host, or a server behind it. A
//! *part* is some addresses with the conditions that hold for them.

use std::cell::RefCell;
use std::collections::btree_map::Entry;
use std::collections::{BTreeMap, BTreeSet};
use std::net::IpAddr;

use appliance_resources::address::{ByFamily, Family, Ranges};
use appliance_resources::network::HostNetwork;
use appliance_resources::packet::stage::InterfaceSide;
use appliance_resources::packet::{Packet, Path, TransportMessage, UNPOLICED};

use super::cells::PortCells;
use super::conditions::{Condition, DESTINATION};
use super::decision::AccessDecision;
use super::focus::Focus;
use super::inventory::Inventory;
use super::links::{Link, Links};
use super::peers::{Group, Peers};
use super::ports::{all_port_numbers, icmp_responses, message};
use super::row::Way;
use super::space::{Part, Space};
use super::state::State;
use super::walk::{End, Example, Visitor, Walk};
use crate::evaluator::Evaluator;

/// Upper limit for the conditions of a cell whose result is cached for other ports. It bounds the memory.
const SHARED_CONDITIONS_MAX: usize = 16;

/// The search for one host.
pub(crate) struct HostSearch<'a> {
    host: &'a str,
    pub(super) inventory: &'a Inventory,
    pub(super) states: &'a [State<'a>],
    pub(super) space: Space<'a>,
    pub(super) links: Links,
    /// The cached descriptions of peers. Many ports have the same ones.
    pub(super) described: RefCell<BTreeMap<PeersId, Peers>>,
}

/// The key of a cached description: the groups that it can use, and for each cell whether it is wanted, its link, its peers and its source ports.
type PeersId = (Vec<*const Group>, Vec<(bool, usize, Ranges, Ranges)>);

/// Calculates the result of a cell. It gets the cell's first packet as each state translates and routes it, and whether the cell is in the focus.
pub(super) type Judge<'j, T> = &'j dyn Fn(&[Packet], bool) -> T;

/// The results of the cells that several ports have in common.
type SharedResults<T> = RefCell<BTreeMap<CellId, T>>;

/// The conditions that are true in a cell, and its first packet without the destination port.
#[derive(PartialEq, Eq, PartialOrd, Ord)]
struct CellId {
    conditions: Vec<*const Condition>,
    peer: IpAddr,
    link: usize,
    place: End,
    protocol: u8,
    source_port: u16,
}

/// The search for one way, one port number and one IP version.
struct PortSearch<'a, T> {
    host: &'a HostSearch<'a>,
    walk: Walk<'a>,
    judge: Judge<'a, T>,
    shared: Option<&'a SharedResults<T>>,
    /// Whether the host forwards more than the packets within its bridges.
    routes: bool,
}

impl<'a> HostSearch<'a> {
    pub(super) fn new(
        host: &'a str,
        inventory: &'a Inventory,
        states: &'a [State<'a>],
        focus: &Focus,
        may_continue: &'a dyn Fn() -> bool,
    ) -> HostSearch<'a> {
        let space = Space::new(states, &inventory.followed, focus, may_continue);
        let links = Links::new(inventory, states, &space.sets);

        HostSearch { host, inventory, states, space, links, described: RefCell::default() }
    }

    /// The same without routes and NAT: any packet can arrive and leave at each of these interfaces.
    pub(super) fn at_interfaces(
        host: &'a str,
        inventory: &'a Inventory,
        states: &'a [State<'a>],
        interfaces: &BTreeSet<&str>,
        focus: &Focus,
        may_continue: &'a dyn Fn() -> bool,
    ) -> HostSearch<'a> {
        let space = Space::new(states, &inventory.followed, focus, may_continue);
        let links = Links::without_routes(interfaces, states, &space.sets);

        HostSearch { host, inventory, states, space, links, described: RefCell::default() }
    }

    pub(crate) fn host(&self) -> &'a str {
        self.host
    }

    pub(crate) fn evaluator(&self, state: usize) -> &'a Evaluator {
        &self.states[state].evaluator
    }

    /// The network with the NAT of a state.
    pub(crate) fn network(&self, state: usize) -> &'a HostNetwork {
        &self.states[state].network
    }

    /// What a state does with the connection that begins with this packet.
    pub(crate) fn decision(&self, state: usize, packet: &Packet) -> AccessDecision {
        let similar = &self.space.similar;
        self.states[state]
            .decision(packet, |policy, index| similar.get(policy).is_some_and(|rules| rules.contains(&index)))
    }

    /// The cells of all ports in the focus. If the search reaches a limit, some ports are missing.
    pub(super) fn cells<T: Clone + Ord>(&self, way: Way, judge: Judge<'_, T>) -> Vec<PortCells<T>> {
        self.search(way, judge, None)
    }

    /// The cells with the decision of each state.
    ///
    /// A decision depends only on the conditions. So the peers that the rule for a port does not name are judged once for all such
    /// ports. Other judges can look at the port itself, and cannot share their results.
    pub(super) fn decisions<const N: usize>(&self, way: Way) -> Vec<PortCells<[AccessDecision; N]>> {
        let judge =
            |packets: &[Packet], _| std::array::from_fn(|state| self.decision(state, &packets[state]));

        self.search(way, &judge, Some(&RefCell::default()))
    }

    fn search<T: Clone + Ord>(
        &self,
        way: Way,
        judge: Judge<'_, T>,
        shared: Option<&SharedResults<T>>,
    ) -> Vec<PortCells<T>> {
        let routes = ByFamily::from_fn(|family| self.routes(family));
        let mut families = Family::ALL.to_vec();
        families
            .retain(|family| way != Way::Forwarded || *routes.get(*family) || self.filters_bridges(*family));

        let mut parts = self.space.by_port(way, &all_port_numbers());
        if !self.links.follows_routes {
            parts.extend(self.space.by_port(way, &icmp_responses()));
        }

        let mut found = Vec::new();
        for (ports, conditions) in parts {
            let mut places = Vec::new();
            for &family in &families {
                let first = ports.iter().find_map(|(number, _)| Some((number, message(number, 0, family)?)));
                let Some((number, message)) = first else { continue };

                let has_nat =
                    self.states.iter().any(|state| state.has_nat_for(message.protocol, message.port));
                // A cell's id has neither the port after NAT nor the type and the code of an ICMP message.
                let is_plain = message.icmp.is_none() && !has_nat;
                let shared = if is_plain { shared } else { None };

                let walk = Walk { space: &self.space, way, number, family };
                let search = PortSearch { host: self, walk, judge, shared, routes: *routes.get(family) };
                places.extend(walk.run(&walk.divide(&conditions), &search));
            }
            if !self.space.is_complete() {
                break;
            }

            let sets = conditions.iter().flat_map(|condition| condition.ends).flatten().collect();
            found.push(PortCells { way, ports, sets, places });
        }
        found
    }

    fn filters_bridges(&self, family: Family) -> bool {
        self.network(0).filtered_bridges(family).next().is_some()
    }

    /// Whether the host forwards between its interfaces in any state.
    pub(super) fn routes(&self, family: Family) -> bool {
        self.states.iter().any(|state| {
            let has_nat = state.network.own_nat.iter().any(|nat| nat.needs_forwarding(family));
            state.network.forwards(family.unspecified()) || (family == Family::V4 && has_nat)
        })
    }
}

impl<T: Clone + Ord> Visitor for PortSearch<'_, T> {
    type Result = T;

    fn places(&self, part: &Part<'_>) -> Vec<End> {
        if self.skips(part) {
            return Vec::new();
        }

        let links = &self.host.links;
        let own = links.own.get(self.walk.family).among(&part.0);
        let is_group = |address: &IpAddr| self.host.network(0).is_group(*address);

        let address = match self.walk.way {
            Way::Incoming => own.or_else(|| self.named_by_rule(part, DESTINATION).filter(is_group)),
            Way::Outgoing => own,
            Way::Forwarded => {
                let servers = links.all.iter().map(|link| link.routed.get(self.walk.family).among(&part.0));
                return servers.zip(0..).filter_map(|(server, link)| Some((server?, Some(link)))).collect();
            }
        };
        Vec::from_iter(address.map(|address| (address, None)))
    }

    /// One peer for each link that has some in this part.
    fn peers(&self, part: &Part<'_>) -> Vec<(IpAddr, usize)> {
        if self.skips(part) {
            return Vec::new();
        }

        let has_way = |link: &Link| self.walk.way == Way::Forwarded || !link.is_only_bridged;
        let links = || self.host.links.all.iter().zip(0..).filter(|(link, _)| has_way(link));
        let possible = links().filter_map(|(link, position)| {
            Some((link.peers.get(self.walk.family).among(&part.0)?, position))
        });
        let possible = Vec::from_iter(possible);
        if !possible.is_empty() || self.walk.way == Way::Forwarded {
            return possible;
        }

        // No link has such a peer. If a rule names it, it counts at each link that leads to no workload.
        let named =
            self.named_by_rule(part, self.walk.peer_end()).filter(|peer| !self.host.network(0).is_own(*peer));
        links()
            .filter(|(link, _)| link.workload.is_none())
            .filter_map(|(_, position)| Some((named?, position)))
            .collect()
    }

    fn connects(&self, link: usize, (_, out_on): End) -> bool {
        let links = &self.host.links.all;
        let (from, to) = (&links[link], out_on.map(|position| &links[position]));

        // Without routing, a forwarded packet can only stay within a bridge whose packets are filtered.
        if let Some(to) = to
            && (!self.routes || from.is_only_bridged || to.is_only_bridged)
        {
            return out_on == Some(link)
                && self.host.network(0).filters_bridge(&to.name, self.walk.family) == Some(true);
        }

        match to.filter(|to| to.name != UNPOLICED) {
            Some(to) => !(from.is_separate && to.is_separate),
            None => from.name != UNPOLICED,
        }
    }

    fn result(&self, conditions: &[&Condition], example: Example) -> Option<T> {
        let judge = || {
            let packets = (0..self.host.states.len()).map(|state| self.packet(state, example));
            let packets = packets.collect::<Option<Vec<Packet>>>()?;
            Some((self.judge)(&packets, conditions.iter().any(|condition| condition.is_in_focus)))
        };
        let Some(shared) = self.shared else { return judge() };

        // No other port has a cell that meets a condition for this port alone.
        let is_unique =
            |condition: &&Condition| condition.ports.as_slice() == [(self.walk.number, self.walk.number)];
        if conditions.len() > SHARED_CONDITIONS_MAX || conditions.iter().any(is_unique) {
            return judge();
        }

        let Example { message: TransportMessage { protocol, source_port, .. }, peer, link, place } = example;
        let conditions = conditions.iter().copied().map(std::ptr::from_ref).collect();
        match shared.borrow_mut().entry(CellId { conditions, peer, link, place, protocol, source_port }) {
            Entry::Occupied(known) => Some(known.get().clone()),
            Entry::Vacant(new) => Some(new.insert(judge()?).clone()),
        }
    }
}

impl<T> PortSearch<'_, T> {
    /// Whether a part outside of the focus is left out. Only a search without routes does that, because it has many more cells and makes no
    /// rows. A row needs all cells of its ports.
    fn skips(&self, (_, conditions): &Part<'_>) -> bool {
        !self.host.links.follows_routes && !conditions.iter().any(|condition| condition.is_in_focus)
    }

    /// An address of this part, if a rule names addresses at this end.
    fn named_by_rule(&self, (classes, conditions): &Part<'_>, end: usize) -> Option<IpAddr> {
        let is_named =
            conditions.iter().any(|condition| condition.is_of_rule && condition.ends[end].is_some());

        if is_named { self.host.space.sets.first_address(classes, self.walk.family) } else { None }
    }

    /// The first packet of a cell, as one state translates and routes it. `None` if the routes lead it to another link than that of the place.
    fn packet(&self, state: usize, example: Example) -> Option<Packet> {
        let Example { message, peer, link, place: (at, out_on) } = example;
        let links = &self.host.links.all;
        let interface = links[link].name.as_str();
        let with_names = |packet: Packet| Packet {
            names: self.host.space.names.of_packet(packet.source.ip(), packet.final_destination().ip()),
            ..packet
        };
        if self.walk.way == Way::Outgoing {
            let path = Path::between(None, Some(interface));
            return Some(with_names(message.first_packet(path, at, (peer, message.port).into())));
        }

        if !self.host.links.follows_routes {
            let path = Path::between(Some(interface), out_on.map(|position| links[position].name.as_str()));
            return Some(with_names(message.first_packet(path, peer, (at, message.port).into())));
        }

        let mut ways = self.host.states[state].receive(interface, message, peer, at);
        if let Some(leaving) = out_on.map(|position| &links[position]) {
            ways.retain(|packet| {
                packet.translated_to.is_some()
                    || packet.path.interface(InterfaceSide::Leaving) == Some(&leaving.name)
            });
            if ways.is_empty() && leaving.is_expected {
                let path = Path::between(Some(interface), Some(&leaving.name));
                ways.push(message.first_packet(path, peer, (at, message.port).into()));
            }
        }

        // If the way is not certain, the most open one counts.
        let passage = |packet: &Packet| self.host.evaluator(state).passage(packet);
        ways.into_iter().map(with_names).max_by(|one, other| passage(one).cmp(&passage(other)))
    }
}
