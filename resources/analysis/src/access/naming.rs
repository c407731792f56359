//! Describes the peers and addresses of some cells as briefly as possible, as in `role=web except 10.0.0.9 on eth0`.
//!
//! The search knows addresses only as *classes*, which number the groups of addresses that no rule tells apart. This file covers the *wanted*
//! classes, such as those of the admitted clients, with the address sets that the rules name, and uses plain networks for the rest.
//!
//! A description must have all wanted cells and none of the others. Packets that cannot occur do not matter, so it names an IP version, an
//! interface or a source port only if that makes a difference.

use std::cmp::Reverse;
use std::collections::{BTreeMap, BTreeSet};

use appliance_resources::address::{Family, Range, Ranges, partition};
use appliance_resources::compact::CompactSort;
use ipnet::IpNet;

use super::cells::{Cell, Place, PortCells};
use super::peers::{Addresses, Group, Peers, PeersPart};
use super::search::HostSearch;
use super::sides::stranger;

/// Upper limit for the cells of a description that is cached for other ports.
const KEPT_CELLS_MAX: usize = 16;

/// Describes the cells of some ports.
pub(super) struct Namer<'a> {
    search: &'a HostSearch<'a>,
    /// The sets that a description can use, the largest first.
    sets: Vec<Candidate<'a>>,
}

/// A set that a description can use: its classes, and its name with its networks.
type Candidate<'a> = (&'a Ranges, &'a Group);

/// Some classes at one link, and whether they are wanted.
type Mark<'a> = (Option<usize>, &'a Ranges, bool);

impl<'a> Namer<'a> {
    /// With a `state`, it uses only the labels and lists that have their meaning in that state of the policy.
    pub(super) fn new<T>(
        search: &'a HostSearch<'a>,
        cells: &PortCells<T>,
        state: Option<usize>,
    ) -> Namer<'a> {
        let all = &search.space.sets;
        let mut sets = Vec::new();
        for set in cells.sets.iter().map(|position| all.get(*position)) {
            let covers_ip_version =
                Family::ALL.into_iter().any(|family| set.classes.covers(all.of_family(family)));
            let is_valid_in_state =
                set.states.is_empty() || state.is_none_or(|state| set.states.contains(&state));
            if !covers_ip_version && is_valid_in_state {
                sets.push((&set.classes, set.group()));
            }
        }

        let size = |classes: &Ranges| classes.iter().map(|(first, last)| last - first + 1).sum::<u128>();
        sets.sort_by_cached_key(|(classes, group)| (Reverse(size(classes)), group.name.is_none(), *group));
        Namer { search, sets }
    }

    /// Uses only the labels and lists that mean the same before and after a change.
    pub(super) fn with_stable_names<T>(search: &'a HostSearch<'a>, cells: &PortCells<T>) -> Namer<'a> {
        let before = Namer::new(search, cells, Some(0));
        let earlier =
            BTreeSet::from_iter(before.sets.iter().map(|(classes, group)| (classes.as_slice(), *group)));

        let mut after = Namer::new(search, cells, Some(1));
        after.sets.retain(|(classes, group)| earlier.contains(&(classes.as_slice(), *group)));
        after
    }

    /// Describes the `wanted` places among `all` by their addresses and leaving interfaces. Each pair needs a row.
    pub(super) fn places<T>(&self, wanted: &[&Place<T>], all: &[Place<T>]) -> Vec<(Addresses, Vec<String>)> {
        let wanted = BTreeSet::from_iter(wanted.iter().copied().map(std::ptr::from_ref));
        let marks =
            all.iter().map(|place| (place.out_on, &place.at, wanted.contains(&std::ptr::from_ref(place))));

        self.at_links(&Vec::from_iter(marks))
    }

    /// Describes the peers whose result is wanted.
    pub(super) fn peers<T>(&self, places: &[&Place<T>], is_wanted: impl Fn(&T) -> bool) -> Peers {
        let cells: Vec<&Cell<T>> = places.iter().flat_map(|place| &place.cells).collect();
        if cells.len() > KEPT_CELLS_MAX {
            return self.peers_of_cells(&cells, is_wanted);
        }

        let groups = self.sets.iter().map(|(_, group)| std::ptr::from_ref(*group));
        let marks = cells
            .iter()
            .map(|cell| (is_wanted(&cell.result), cell.link, cell.peers.clone(), cell.source_ports.clone()));
        let id = (groups.collect(), marks.collect());

        let mut described = self.search.described.borrow_mut();
        described.entry(id).or_insert_with(|| self.peers_of_cells(&cells, is_wanted)).clone()
    }

    fn peers_of_cells<T>(&self, cells: &[&Cell<T>], is_wanted: impl Fn(&T) -> bool) -> Peers {
        // Describe each range of source ports alone, and then join the ranges with the same description.
        let mut pieces =
            partition((0, u16::MAX.into()), cells.iter().flat_map(|cell| cell.source_ports.iter()));
        pieces.retain(|(first, _)| cells.iter().any(|cell| cell.source_ports.has(*first)));

        let mut ports_of: BTreeMap<_, Vec<Range>> = BTreeMap::new();
        for piece in &pieces {
            let with_port = cells.iter().filter(|cell| cell.source_ports.has(piece.0));
            let marks =
                Vec::from_iter(with_port.map(|cell| (Some(cell.link), &cell.peers, is_wanted(&cell.result))));
            for (addresses, on) in self.at_links(&marks) {
                ports_of.entry((on, addresses)).or_default().push(*piece);
            }
        }

        let parts = ports_of.into_iter().map(|((on, addresses), ports)| {
            let ports = if ports.len() == pieces.len() { Ranges::default() } else { Ranges::new(ports) };
            let source_ports = ports.iter().map(|(first, last)| (first as u16, last as u16)).collect();
            PeersPart { addresses, on, source_ports }
        });
        Peers(parts.collect())
    }

    /// Describes the wanted classes, as addresses with the names of their interfaces. Only the classes that are wanted at one link and not at
    /// another need such names.
    fn at_links(&self, marks: &[Mark<'_>]) -> Vec<(Addresses, Vec<String>)> {
        if marks.iter().all(|(_, _, is_wanted)| *is_wanted) {
            return vec![Default::default()];
        }

        let mut by_link: BTreeMap<Option<usize>, [Vec<Range>; 2]> = BTreeMap::new();
        for (link, classes, is_wanted) in marks {
            by_link.entry(*link).or_default()[usize::from(*is_wanted)].extend(classes.iter());
        }
        let unwanted_somewhere = Ranges::new(by_link.values().flat_map(|[unwanted, _]| unwanted).copied());

        let mut links_of: BTreeMap<Addresses, Vec<String>> = BTreeMap::new();
        let mut rest = Vec::new();
        for (link, classes) in by_link {
            let [unwanted, mut wanted] = classes.map(Ranges::new);
            if let Some(link) = link
                && wanted.overlaps(&unwanted_somewhere)
            {
                let (addresses, classes) = self.addresses(&wanted.and(&unwanted_somewhere), &unwanted);
                links_of.entry(addresses).or_default().push(self.search.links.all[link].name.clone());
                wanted = wanted.without(&classes);
            }
            rest.extend(wanted.iter());
        }

        let mut parts = Vec::from_iter(links_of);
        if !rest.is_empty() {
            parts.push((self.addresses(&Ranges::new(rest), &unwanted_somewhere).0, Vec::new()));
        }
        parts
    }

    /// A description with all `wanted` classes and no `unwanted` one, and all classes that it includes.
    fn addresses(&self, wanted: &Ranges, unwanted: &Ranges) -> (Addresses, Ranges) {
        if unwanted.is_empty() {
            return (Addresses::default(), Ranges::all());
        }
        let (only, classes) = cover(&self.sets, wanted, unwanted);
        if classes.covers(wanted) {
            return (Addresses { only, except: Vec::new() }, classes);
        }

        self.with_exceptions(wanted, unwanted)
    }

    /// A description for classes that the sets cannot cover exactly. The smallest sets around them leave the fewest exceptions.
    fn with_exceptions(&self, wanted: &Ranges, unwanted: &Ranges) -> (Addresses, Ranges) {
        let all = &self.search.space.sets;
        let versions = Family::ALL.map(|family| (all.of_family(family), version_group(family)));
        let versions = versions.each_ref().map(|(classes, group)| (*classes, group));
        let largest_first = [&versions[..], &self.sets].concat();
        let mut around = chosen(largest_first.iter().rev().copied(), wanted);
        around.reverse();

        // The first candidate is the sets around the wanted classes, except the unwanted classes within them.
        let (mut only, mut outer) = cover(&around, wanted, &Ranges::default());
        let has_version = versions.iter().any(|(classes, _)| outer.covers(classes));
        if has_version && (outer.covers(unwanted) || cover(&self.sets, unwanted, wanted).1.covers(unwanted)) {
            only.clear();
            outer = Ranges::all();
        }

        let exceptions = unwanted.and(&outer);
        let (except, excluded) = self.exactly(&[&self.sets[..], &versions].concat(), &exceptions, wanted);
        let with_exceptions = Addresses { only, except };

        // Without exceptions, the rest of the internet would be a long list of networks.
        let unnamed = wanted.without(&cover(&largest_first, wanted, unwanted).1);
        let has_stranger = |family: Family| unnamed.has(all.class_of(family.address(stranger(family))));
        if has_version && Family::ALL.into_iter().any(has_stranger) {
            return (with_exceptions, outer.without(&excluded));
        }

        // The second candidate lists the wanted classes without exceptions. The shorter one is used.
        let (only, classes) = self.exactly(&largest_first, wanted, unwanted);
        let plain = Addresses { only, except: Vec::new() };

        if length(&plain) < length(&with_exceptions) {
            (plain, classes)
        } else {
            (with_exceptions, outer.without(&excluded))
        }
    }

    /// The same as [`cover`], with plain networks for the classes that no set can stand for.
    fn exactly(&self, sets: &[Candidate<'_>], wanted: &Ranges, unwanted: &Ranges) -> (Vec<Group>, Ranges) {
        let (mut groups, classes) = cover(sets, wanted, unwanted);
        if !classes.covers(wanted) {
            groups.push(self.search.space.sets.group_of(&wanted.without(&classes)));
        }
        (groups, Ranges::union([&classes, wanted]))
    }
}

/// Chooses sets that have as many wanted classes as possible and no unwanted one. Returns their groups, and all of their classes.
fn cover(sets: &[Candidate<'_>], wanted: &Ranges, unwanted: &Ranges) -> (Vec<Group>, Ranges) {
    let found = chosen(sets.iter().copied().filter(|(classes, _)| !classes.overlaps(unwanted)), wanted);
    let mut groups = Vec::from_iter(found.iter().map(|(_, group)| (*group).clone()));
    groups.compact_sort();

    (groups, Ranges::union(found.iter().map(|(classes, _)| *classes)))
}

/// Each set that adds a wanted class to those before it.
fn chosen<'a>(sets: impl Iterator<Item = Candidate<'a>>, wanted: &Ranges) -> Vec<Candidate<'a>> {
    let mut missing = wanted.clone();
    let mut found = Vec::new();
    for set in sets {
        if set.0.overlaps(&missing) {
            missing = missing.without(set.0);
            found.push(set);
        }
    }
    found
}

fn version_group(family: Family) -> Group {
    Group {
        nets: vec![IpNet::new_assert(family.unspecified(), 0)],
        ..Group::named(&format!("any {family} address"))
    }
}

/// The number of items in the text of a description. One in which a name has two meanings, as before and after a change, counts as endless.
fn length(Addresses { only, except }: &Addresses) -> usize {
    if only.iter().any(|one| one.name.is_some() && except.iter().any(|other| other.name == one.name)) {
        return usize::MAX;
    }

    only.iter().chain(except).map(|group| if group.name.is_some() { 1 } else { group.nets.len() }).sum()
}
