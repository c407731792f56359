//! Goes through the *cells* of one port, which are the sets of first packets that the rules treat alike.
//!
//! Three nested loops divide the packets: by the address of the host or of the server (the *place*), then by the source port, and then by the
//! peer. Each division gives [`Part`]s: some values of that field, with the conditions that can still be true. A [`Visitor`] chooses real
//! addresses for the parts, and calculates the result of each cell.

use std::net::IpAddr;

use appliance_resources::address::Family;
use appliance_resources::packet::TransportMessage;

use super::cells::{Cell, CellPeers, Place};
use super::conditions::{Condition, DESTINATION, SOURCE};
use super::row::Way;
use super::space::{PACKET_WORK, Part, Space};

/// An address, and the position of the link that leads to it. An address of the host has no link.
pub(super) type End = (IpAddr, Option<usize>);

/// The cells of one way, one port number and one IP version.
#[derive(Clone, Copy)]
pub(super) struct Walk<'a> {
    pub(super) space: &'a Space<'a>,
    pub(super) way: Way,
    /// The protocol and the port, as one number.
    pub(super) number: u128,
    pub(super) family: Family,
}

/// The connection that stands for a cell.
#[derive(Clone, Copy)]
pub(super) struct Example {
    pub(super) message: TransportMessage,
    pub(super) peer: IpAddr,
    pub(super) link: usize,
    pub(super) place: End,
}

/// Chooses the cells that it wants to see, and judges them.
pub(super) trait Visitor {
    type Result: Ord;

    /// The addresses of the host or of servers that stand for a part. Without any, the part is skipped.
    fn places(&self, part: &Part<'_>) -> Vec<End>;

    /// The peers that stand for a part, each with its link.
    fn peers(&self, part: &Part<'_>) -> Vec<(IpAddr, usize)>;

    /// Whether the peers at a link have cells with this place.
    fn connects(&self, _link: usize, _place: End) -> bool {
        true
    }

    /// The result for a cell in which these conditions are true. `None` if the cell has no packet.
    fn result(&self, conditions: &[&Condition], example: Example) -> Option<Self::Result>;
}

impl<'a> Walk<'a> {
    /// Divides the addresses of the host or of the servers. Several runs can share the result.
    pub(super) fn divide(&self, conditions: &[&'a Condition]) -> Vec<Part<'a>> {
        let end = if self.way == Way::Outgoing { SOURCE } else { DESTINATION };

        self.space.by_address(end, self.family, conditions)
    }

    /// The results of a visitor in these parts. Some are missing if the space has reached its limit.
    pub(super) fn run<'p, V: Visitor>(
        &self,
        parts: impl IntoIterator<Item = &'p Part<'p>>,
        visitor: &V,
    ) -> Vec<Place<V::Result>> {
        let mut places = Vec::new();
        for part in parts {
            for place in visitor.places(part) {
                let cells = self.cells(place, &part.1, visitor);
                if !cells.is_empty() {
                    places.push(Place { at: part.0.clone(), out_on: place.1, cells });
                }
            }
        }
        places
    }

    /// The position of the peer in [`Condition::ends`].
    pub(super) fn peer_end(&self) -> usize {
        if self.way == Way::Outgoing { DESTINATION } else { SOURCE }
    }

    /// The cells at one place.
    fn cells<V: Visitor>(&self, place: End, conditions: &[&Condition], visitor: &V) -> Vec<Cell<V::Result>> {
        let by_source_port = self.space.by_source_port(self.number, self.family, conditions);

        let mut cells = CellPeers::new();
        for (message, (source_ports, conditions)) in by_source_port {
            for part in self.space.by_address(self.peer_end(), self.family, &conditions) {
                for (peer, link) in
                    visitor.peers(&part).into_iter().filter(|(_, link)| visitor.connects(*link, place))
                {
                    if !self.space.spend(PACKET_WORK) {
                        return Vec::new();
                    }
                    if let Some(result) = visitor.result(&part.1, Example { message, peer, link, place }) {
                        cells.entry((link, source_ports.clone(), result)).or_default().push(part.0.clone());
                    }
                }
            }
        }
        Cell::joined(cells)
    }
}
