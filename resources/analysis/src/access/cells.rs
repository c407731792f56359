//! The result of a search. A *cell* is a set of first packets that the rules treat alike, and has the result of evaluating one of them.
//!
//! ```text
//! PortCells     incoming, 5432/tcp
//! └ Place       to the IPv4 addresses of the host
//!   ├ Cell      from 10.0.0.0/24 at eth0: allowed
//!   └ Cell      from all others at eth0: denied
//! ```
//!
//! Addresses appear as *classes*, which number the groups of addresses that no rule tells apart (see `sets`). Interfaces appear as positions
//! in the list of *links* (see `links`).

use std::collections::{BTreeMap, BTreeSet};

use appliance_resources::address::Ranges;

use super::row::Way;

/// Upper limit for the groups with which a place is compared. Further groups stay apart, which only makes more rows.
const COMPARED_GROUPS_MAX: usize = 32;

/// The connections of one way to some ports that no condition tells apart.
pub(super) struct PortCells<T> {
    pub(super) way: Way,
    /// The port numbers.
    pub(super) ports: Ranges,
    /// The positions of the address sets that the conditions for these ports name.
    pub(super) sets: BTreeSet<usize>,
    pub(super) places: Vec<Place<T>>,
}

/// The part of a [`PortCells`] for some addresses of the host or, if it forwards, for some servers at one link.
pub(super) struct Place<T> {
    /// The classes of these addresses, which have one IP version.
    pub(super) at: Ranges,
    /// For forwarded connections: the link at which they leave.
    pub(super) out_on: Option<usize>,
    pub(super) cells: Vec<Cell<T>>,
}

/// The part of a [`Place`] for some peers at one link.
pub(super) struct Cell<T> {
    /// The classes of the peers. Only some of them may occur at the link.
    pub(super) peers: Ranges,
    pub(super) link: usize,
    pub(super) source_ports: Ranges,
    pub(super) result: T,
}

/// The peers of some cells, by their link, their source ports and their result. Equal results are stored only once.
pub(super) type CellPeers<T> = BTreeMap<(usize, Ranges, T), Vec<Ranges>>;

impl<T: Ord> PortCells<T> {
    /// The same cells with other results.
    pub(super) fn map<U: Ord>(&self, change: impl Fn(&T) -> U) -> PortCells<U> {
        let places = self.places.iter().map(|place| {
            let mut cells = CellPeers::new();
            for Cell { peers, link, source_ports, result } in &place.cells {
                cells.entry((*link, source_ports.clone(), change(result))).or_default().push(peers.clone());
            }
            Place { at: place.at.clone(), out_on: place.out_on, cells: Cell::joined(cells) }
        });

        PortCells {
            way: self.way,
            ports: self.ports.clone(),
            sets: self.sets.clone(),
            places: places.collect(),
        }
    }

    /// Whether the rows for the ports of `other` are true for these ports too.
    pub(super) fn is_described_by(&self, other: &PortCells<T>) -> bool {
        let agrees = |place: &Place<T>| {
            let is_same = |one: &&Place<T>| one.out_on == place.out_on && one.at.overlaps(&place.at);
            other.places.iter().filter(is_same).all(|one| one.agrees_with(place))
        };

        results(&self.places).is_subset(&results(&other.places)) && self.places.iter().all(agrees)
    }

    /// Groups the places that can share a row, because their peers get the same results.
    pub(super) fn groups(&self) -> Vec<Vec<&Place<T>>> {
        // Most ports have just one place for each IP version.
        if let [one, other] = &self.places[..]
            && one.agrees_with(other)
        {
            return vec![vec![one, other]];
        }

        let mut by_results: BTreeMap<BTreeSet<&T>, Vec<Vec<&Place<T>>>> = BTreeMap::new();
        for place in &self.places {
            let groups = by_results.entry(results([place])).or_default();
            let mut compared = groups.iter_mut().take(COMPARED_GROUPS_MAX);
            match compared.find(|group| group.iter().all(|other| other.agrees_with(place))) {
                Some(group) => group.push(place),
                None => groups.push(vec![place]),
            }
        }

        // If only the IP versions differ, the peers say so.
        let groups = Vec::from_iter(by_results.into_values().flatten());
        match &groups[..] {
            [one, other] if one.iter().all(|one| other.iter().all(|other| one.agrees_with(other))) => {
                vec![groups.concat()]
            }
            _ => groups,
        }
    }
}

impl<T: Ord> Place<T> {
    /// Whether each peer that both places have gets the same result.
    fn agrees_with(&self, other: &Place<T>) -> bool {
        self.cells.iter().all(|cell| {
            other.at_link(cell.link).all(|one| {
                !one.peers.overlaps(&cell.peers)
                    || !one.source_ports.overlaps(&cell.source_ports)
                    || one.result == cell.result
            })
        })
    }

    /// The cells at one link. This relies on the order in which [`Cell::joined`] leaves them.
    fn at_link(&self, link: usize) -> impl Iterator<Item = &Cell<T>> {
        let first = self.cells.partition_point(|cell| cell.link < link);
        self.cells[first..].iter().take_while(move |cell| cell.link == link)
    }
}

impl<T: Ord> Cell<T> {
    /// Joins the cells that differ only in their peers, and sorts them by their link.
    pub(super) fn joined(peers: CellPeers<T>) -> Vec<Cell<T>> {
        let cells = peers.into_iter().map(|((link, source_ports, result), peers)| Cell {
            peers: Ranges::union(&peers),
            link,
            source_ports,
            result,
        });
        cells.collect()
    }
}

/// The different results at some places.
pub(super) fn results<'a, T: Ord>(places: impl IntoIterator<Item = &'a Place<T>>) -> BTreeSet<&'a T> {
    places.into_iter().flat_map(|place| &place.cells).map(|cell| &cell.result).collect()
}
