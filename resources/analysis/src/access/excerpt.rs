//! Answers whether all, some or none of a group of connections pass, such as those from the neighbours at `eth0` to one socket.
//!
//! Such a group is an *excerpt* of the cells that the table and the plan use, and `exposure` describes each socket with them. [`Excerpts`]
//! prepares the ports of a host, [`PortExcerpts`] one port, and [`PortExcerpts::between`] returns the [`Summary`] for some peers and
//! addresses. These can include addresses for which the table has no row, such as broadcasts.
//!
//! Only the first packet counts here, because a socket receives it even if the policy denies the reply.
//!
//! A *cell* is a set of packets that the rules treat alike, and a *class* is a number for the addresses that no rule tells apart. A *part*
//! is some classes with the conditions that hold for them. A *place* is an address of the host, or a server behind it.

use std::cell::{Cell, RefCell};
use std::collections::{BTreeMap, BTreeSet};
use std::net::IpAddr;
use std::rc::Rc;

use appliance_resources::address::{ByFamily, Family, Range};
use appliance_resources::is_link_local_v6;
use appliance_resources::packet::{Packet, Path, TransportMessage};

use super::cells::Place;
use super::conditions::Condition;
use super::focus::Focus;
use super::inventory::Inventory;
use super::ports::port_number;
use super::row::Way;
use super::sets::Samples;
use super::sides::Side;
use super::space::{Part, Space};
use super::state::State;
use super::walk::{End, Example, Visitor, Walk};

/// The cells of some ports of one host.
pub(crate) struct Excerpts<'a> {
    /// One state, or those before and after a change.
    states: &'a [State<'a>],
    space: Space<'a>,
    /// The cached samples of each list of ranges. Most ports are asked about the same ranges, and the samples of a long list take time.
    samples: RefCell<BTreeMap<FamilyRanges, Rc<Samples>>>,
}

type FamilyRanges = (Family, Vec<Range>);

/// The cells of one way and one port.
pub(crate) struct PortExcerpts<'a> {
    host: &'a Excerpts<'a>,
    way: Way,
    source_port: Option<u16>,
    /// Each walk with its division of the addresses.
    walks: ByFamily<(Walk<'a>, Parts<'a>)>,
}

/// The parts of the addresses of the host or of the servers.
struct Parts<'a> {
    all: Vec<Part<'a>>,
    /// Each range of classes with the position of its part, in the order of the classes.
    positions: Vec<(Range, usize)>,
}

/// What the last state does with some connections.
#[derive(Clone, Copy, Default, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) struct Summary {
    pub(crate) some_pass: bool,
    pub(crate) some_fail: bool,
    /// Whether a connection passes before the change, and not after it.
    pub(crate) some_close: bool,
}

/// The cells between some peers at one interface, and some addresses.
struct Excerpt<'a> {
    port: &'a PortExcerpts<'a>,
    interface: &'a str,
    peers: &'a Samples,
    at: &'a Samples,
    is_wanted: &'a dyn Fn(&Packet) -> bool,
    /// The summary of the cells so far.
    found: Cell<Summary>,
}

impl<'a> Excerpts<'a> {
    pub(crate) fn new(
        states: &'a [State<'a>],
        inventory: &Inventory,
        ports: impl Iterator<Item = (u8, u16)>,
    ) -> Excerpts<'a> {
        let space = Space::new(states, &inventory.followed, &Focus::on_ports(ports), &|| true);

        Excerpts { states, space, samples: RefCell::default() }
    }

    /// The cells of one port, which must be among those that [`Excerpts::new`] has got.
    pub(crate) fn of_port(&self, way: Way, protocol: u8, port: u16) -> PortExcerpts<'_> {
        let number = port_number(protocol, port);
        let conditions = self.space.conditions_for(way, number);
        let walks = ByFamily::from_fn(|family| {
            let walk = Walk { space: &self.space, way, number, family };
            (walk, Parts::new(walk.divide(&conditions)))
        });

        PortExcerpts { host: self, way, source_port: None, walks }
    }

    /// The link-local addresses of the protected hosts at an interface, in the last state.
    pub(crate) fn link_local_hosts_at(&self, interface: &str) -> Vec<IpAddr> {
        self.states.last().map(|state| state.evaluator.link_local_hosts_at(interface)).unwrap_or_default()
    }

    fn samples(&self, ranges: &[Range], family: Family) -> Rc<Samples> {
        let mut known = self.samples.borrow_mut();
        let entry = known.entry((family, ranges.to_vec()));

        Rc::clone(entry.or_insert_with(|| self.space.sets.samples(ranges, family).into()))
    }

    /// The summary with every possible flag set. No further cell can change it.
    fn mixed(&self) -> Summary {
        Summary { some_pass: true, some_fail: true, some_close: self.states.len() > 1 }
    }
}

impl PortExcerpts<'_> {
    /// The same for clients that all use one port.
    pub(crate) fn with_source_port(self, port: u16) -> Self {
        PortExcerpts { source_port: Some(port), ..self }
    }

    /// Sums up the connections between some peers on one side, and some addresses of the host or of servers. If the search reaches
    /// its limit, they count as partly open.
    ///
    /// `is_wanted` gets each packet after NAT and routing. One address can stand for others in the same entry of `places`, so addresses
    /// that `is_wanted` tells apart need entries of their own.
    pub(crate) fn between(
        &self,
        side: &Side<'_>,
        peers: &[Range],
        places: &[Vec<Range>],
        is_wanted: impl Fn(&Packet) -> bool,
    ) -> Summary {
        if peers.is_empty() {
            return Summary::default();
        }

        let host = self.host;
        let peers = host.samples(peers, side.family);
        let (walk, parts) = self.walks.get(side.family);

        let mut total = Summary::default();
        for at in places.iter().filter(|at| !at.is_empty()) {
            let excerpt = Excerpt {
                port: self,
                interface: side.interface,
                peers: &peers,
                at: &host.samples(at, side.family),
                is_wanted: &is_wanted,
                found: Cell::new(total),
            };
            for place in walk.run(parts.with(excerpt.at), &excerpt) {
                total.add(Summary::of_place(&place));
            }

            if total == host.mixed() || !host.space.is_complete() {
                return Summary { some_pass: true, some_fail: true, ..total };
            }
        }
        total
    }
}

impl<'a> Parts<'a> {
    fn new(all: Vec<Part<'a>>) -> Parts<'a> {
        let ranges = all
            .iter()
            .zip(0..)
            .flat_map(|((classes, _), position)| classes.iter().map(move |range| (range, position)));
        let mut positions = Vec::from_iter(ranges);
        positions.sort_unstable();

        Parts { all, positions }
    }

    /// The parts that have one of these addresses.
    fn with(&self, addresses: &Samples) -> impl Iterator<Item = &Part<'a>> {
        let position_of = |class: u128| {
            let next = self.positions.partition_point(|((_, last), _)| *last < class);
            self.positions.get(next).filter(|((first, _), _)| *first <= class).map(|(_, position)| *position)
        };

        BTreeSet::from_iter(addresses.classes().filter_map(position_of))
            .into_iter()
            .map(|position| &self.all[position])
    }
}

impl Visitor for Excerpt<'_> {
    type Result = Summary;

    fn places(&self, part: &Part<'_>) -> Vec<End> {
        Vec::from_iter(self.at.among(&part.0).map(|address| (address, None)))
    }

    fn peers(&self, part: &Part<'_>) -> Vec<(IpAddr, usize)> {
        if self.found.get() == self.port.host.mixed() {
            return Vec::new();
        }
        Vec::from_iter(self.peers.among(&part.0).map(|peer| (peer, 0)))
    }

    fn result(&self, _: &[&Condition], example: Example) -> Option<Summary> {
        let Excerpts { states, space, .. } = self.port.host;
        let last = states.len() - 1;

        let mut cell = Summary::default();
        for names in space.names.possible_for(example.peer) {
            let after = self.in_state(last, example, &names);
            let some_close = last > 0 && !after.some_pass && self.in_state(0, example, &names).some_pass;
            cell.add(Summary { some_close, ..after });
        }

        let mut found = self.found.get();
        found.add(cell);
        self.found.set(found);
        Some(cell)
    }
}

impl Excerpt<'_> {
    /// What one state does with a connection whose peer has these DNS names.
    fn in_state(&self, position: usize, example: Example, names: &[String]) -> Summary {
        let state = &self.port.host.states[position];

        let mut summary = Summary::default();
        for packet in self.packets(position, example, names).into_iter().filter(self.is_wanted) {
            let passes = state.evaluator.bypasses_rules(&packet) || state.evaluator.passes(packet);
            summary.add(Summary { some_pass: passes, some_fail: !passes, some_close: false });
        }
        summary
    }

    /// The first packet, on each way that it can take through the host.
    fn packets(&self, position: usize, example: Example, names: &[String]) -> Vec<Packet> {
        let Example { message, peer, place: (at, _), .. } = example;
        let message =
            TransportMessage { source_port: self.port.source_port.unwrap_or(message.source_port), ..message };

        if self.port.way == Way::Outgoing {
            let path = Path::between(None, Some(self.interface));
            let mut packet = message.first_packet(path, at, (peer, message.port).into());
            packet.names.destination = names.to_vec();
            return vec![packet];
        }

        let state = &self.port.host.states[position];
        let mut packets = state.receive(self.interface, message, peer, at);
        for packet in &mut packets {
            packet.names.source = names.to_vec();
        }

        // The kernel forwards nothing from a link-local address.
        packets.retain(|packet| !is_link_local_v6(&peer) || matches!(packet.path, Path::In { .. }));
        packets.retain(|packet| state.has_route(packet) && state.evaluator.forwards(packet));
        packets
    }
}

impl Summary {
    /// The summary of the cells at one address. If some peers pass, those whose packets miss the service count as failing. That happens at a
    /// forward for only some clients.
    fn of_place(place: &Place<Summary>) -> Summary {
        let mut summary = Summary::default();
        for cell in &place.cells {
            summary.add(cell.result);
        }

        summary.some_fail |= summary.some_pass && place.cells.iter().any(|cell| cell.result.is_empty());
        summary
    }

    pub(crate) fn add(&mut self, other: Summary) {
        self.some_pass |= other.some_pass;
        self.some_fail |= other.some_fail;
        self.some_close |= other.some_close;
    }

    pub(crate) fn is_partial(self) -> bool {
        self.some_pass && self.some_fail
    }

    /// Whether some packets have counted, and none of them passes.
    pub(crate) fn is_closed(self) -> bool {
        self.some_fail && !self.some_pass
    }

    /// Whether no packet has counted.
    pub(crate) fn is_empty(self) -> bool {
        !self.some_pass && !self.some_fail
    }
}
