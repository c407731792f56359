//! Arranges the cells of a search as the rows that a person wants to read.
//!
//! The ports that are treated like those without any rule share the row "all other ports", unless a program listens there. Neighbouring ports
//! with equal rows become a range. A port gets several rows if its *places* differ, which are the addresses of the host or, for forwarded
//! connections, the servers.
//!
//! A *cell* is a set of packets that the rules treat alike. A *way* is incoming, outgoing or forwarded, and a *link* is an interface with
//! the peers behind it. A *stranger* is a machine in the internet that no rule names.

use std::collections::{BTreeMap, BTreeSet};
use std::iter::repeat_n;

use appliance_resources::address::{Family, Range, Ranges};
use appliance_resources::packet::CLIENT_PORT;

use super::cells::{Place, PortCells, results};
use super::decision::AccessDecision;
use super::naming::Namer;
use super::ports::{PING, Ports, has_most_protocols};
use super::row::{Access, Share, Target, Unknown, Way};
use super::search::HostSearch;
use super::sides::stranger;

/// Upper limit for the rows of one host and way.
const ROWS_MAX: usize = 10_000;

impl HostSearch<'_> {
    /// The sorted rows for the cells of one way. `content` describes some places, or returns `None` if they need no row.
    pub(super) fn rows<T: Ord, C: Clone + Ord>(
        &self,
        all: &[PortCells<T>],
        content: impl Fn(&PortCells<T>, &[&Place<T>]) -> Option<C>,
    ) -> Vec<(Target, C)> {
        // The `listed` ports always get a row of their own: those with a program, and ping.
        let mut programs = BTreeMap::new();
        let mut listed = Ranges::default();
        if all.iter().all(|cells| cells.way == Way::Incoming) {
            programs = self.inventory.programs();
            listed = Ranges::of(programs.keys().copied().chain([PING]));
        }
        let unlisted = listed.complement();

        // The cells of the ports that no rule names.
        let usual = all.iter().find(|cells| has_most_protocols(&cells.ports));

        let mut others = Vec::new();
        let mut ports_of: BTreeMap<(Target, C), Vec<Range>> = BTreeMap::new();
        for cells in all {
            let mut ports = cells.ports.clone();
            if usual.is_some_and(|usual| cells.is_described_by(usual)) {
                others.push(ports.and(&unlisted));
                ports = ports.and(&listed);
            }
            if ports.is_empty() || !(self.space.may_continue)() {
                continue;
            }

            for (target, content) in self.rows_without_ports(cells, &content) {
                for number in ports.and(&listed).values() {
                    let program = programs.get(&number).cloned();
                    let row = (Target { program, ..target.clone() }, content.clone());
                    ports_of.entry(row).or_default().push((number, number));
                }
                ports_of.entry((target, content)).or_default().extend(ports.and(&unlisted).iter());
            }
        }

        let mut rows = usual.map(|usual| self.rows_without_ports(usual, &content)).unwrap_or_default();
        for (target, _) in &mut rows {
            target.ports = Ports::all_others(&Ranges::union(&others));
        }
        self.add_rows(&mut rows, ports_of);

        rows.sort();
        rows
    }

    /// Adds each row once for each range of its port numbers, up to [`ROWS_MAX`].
    fn add_rows<C: Clone>(&self, rows: &mut Vec<(Target, C)>, ports_of: BTreeMap<(Target, C), Vec<Range>>) {
        for (row, numbers) in ports_of {
            let mut list = Ports::list(&Ranges::new(numbers));
            list.truncate(ROWS_MAX.saturating_sub(rows.len()));

            for ((target, content), ports) in repeat_n(row, list.len()).zip(list) {
                rows.push((Target { ports, ..target }, content));
            }
        }

        if rows.len() >= ROWS_MAX || !(self.space.may_continue)() {
            self.space.mark_incomplete();
        }
    }

    /// One row for each group of places. The caller fills in the ports.
    fn rows_without_ports<T: Ord, C: Clone + Ord>(
        &self,
        cells: &PortCells<T>,
        content: &impl Fn(&PortCells<T>, &[&Place<T>]) -> Option<C>,
    ) -> Vec<(Target, C)> {
        let is_only_bridged =
            cells.way == Way::Forwarded && !Family::ALL.into_iter().any(|family| self.routes(family));
        if is_only_bridged {
            return self.rows_of_bridges(cells, content);
        }

        let groups = cells.groups();
        let namer = (groups.len() > 1).then(|| Namer::new(self, cells, None));

        let mut rows = Vec::new();
        for places in &groups {
            let Some(content) = content(cells, places) else { continue };
            let names = match &namer {
                Some(namer) => namer.places(places, &cells.places),
                None => vec![Default::default()],
            };

            for (content, (at, out_on)) in repeat_n(content, names.len()).zip(names) {
                let only_link = self.links.all.iter().find(|link| out_on == [link.name.as_str()]);
                let program = only_link.and_then(|link| link.workload.clone());
                rows.push((Target { way: cells.way, ports: Ports::Other, at, out_on, program }, content));
            }
        }
        rows
    }

    /// The same for the forwarded connections of a host that routes nothing. A row without its bridges would stand for all paths.
    fn rows_of_bridges<T: Ord, C: Clone + Ord>(
        &self,
        cells: &PortCells<T>,
        content: &impl Fn(&PortCells<T>, &[&Place<T>]) -> Option<C>,
    ) -> Vec<(Target, C)> {
        let mut groups_of: BTreeMap<usize, Vec<Vec<&Place<T>>>> = BTreeMap::new();
        for group in cells.groups() {
            for link in BTreeSet::from_iter(group.iter().filter_map(|place| place.out_on)) {
                let places = group.iter().copied().filter(|place| place.out_on == Some(link));
                groups_of.entry(link).or_default().push(places.collect());
            }
        }

        let namer = Namer::new(self, cells, None);
        let mut bridges_of: BTreeMap<_, Vec<String>> = BTreeMap::new();
        for (link, groups) in &groups_of {
            for places in groups {
                let Some(content) = content(cells, places) else { continue };
                let names = if groups.len() > 1 {
                    namer.places(places, &cells.places)
                } else {
                    vec![Default::default()]
                };

                for (at, _) in names {
                    bridges_of
                        .entry((at, content.clone()))
                        .or_default()
                        .push(self.links.all[*link].name.clone());
                }
            }
        }

        let row = |((at, content), out_on)| {
            (Target { way: cells.way, ports: Ports::Other, at, out_on, program: None }, content)
        };
        bridges_of.into_iter().map(row).collect()
    }

    /// Who reaches some places in one state. Each result has a decision for each state.
    pub(super) fn access<const N: usize>(
        &self,
        cells: &PortCells<[AccessDecision; N]>,
        places: &[&Place<[AccessDecision; N]>],
        state: usize,
    ) -> Access {
        let namer = Namer::new(self, cells, Some(state));
        let decisions =
            BTreeSet::from_iter(results(places.iter().copied()).into_iter().map(|result| &result[state]));
        let share = |decision: &AccessDecision| Share {
            decision: decision.clone(),
            peers: namer.peers(places, |result| result[state] == *decision),
        };

        let strangers = Family::ALL.map(|family| self.space.sets.class_of(family.address(stranger(family))));
        let admits_strangers = places.iter().flat_map(|place| &place.cells).any(|cell| {
            cell.result[state].passes()
                && self.links.all[cell.link].has_strangers
                && cell.source_ports.has(CLIENT_PORT)
                && strangers.iter().any(|class| cell.peers.has(*class))
        });

        Access {
            admitted: namer.peers(places, |result| result[state].passes()),
            admits_strangers,
            shares: decisions.into_iter().map(share).collect(),
        }
    }

    /// Why the rows so far can be missing or wrong.
    pub(super) fn unknown(&self) -> BTreeSet<Unknown> {
        let mut unknown = self.inventory.unknown.clone();
        if !self.inventory.network.nat.iter().all(|rule| rule.is_known()) {
            unknown.insert(Unknown::Nat);
        }
        if self.inventory.omits_ports {
            unknown.insert(Unknown::Programs);
        }
        if !self.space.is_complete() {
            unknown.insert(Unknown::LimitReached);
        }
        unknown
    }
}
