//! Runs the search with a caller's own *judge*: a function that gets one packet of each cell and returns any number of results for it.
//!
//! The cells with the same result are then described like a row of the table, by their ports, peers and addresses. For example, the judge of
//! `effects` returns "this Deny comes first", and gets back "for 5432/tcp from 10.0.0.9".

use std::collections::{BTreeMap, BTreeSet};

use appliance_resources::ResourceKey;
use appliance_resources::address::Ranges;
use appliance_resources::packet::Packet;

use super::cells::{PortCells, results};
use super::focus::Focus;
use super::hosts::ClusterSearch;
use super::naming::Namer;
use super::peers::{Addresses, Peers};
use super::ports::{Ports, has_most_protocols};
use super::row::Way;
use super::search::HostSearch;
use crate::tracer::PreparedPolicy;

/// Connections for which a judge has returned one result.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) struct Found<T> {
    pub(crate) result: T,
    pub(crate) way: Way,
    pub(crate) ports: Vec<Ports>,
    /// The addresses of the host, or the servers of forwarded connections.
    pub(crate) at: Addresses,
    pub(crate) out_on: Vec<String>,
    pub(crate) peers: Peers,
}

/// Calls `each` once for each group of hosts that are alike, and returns the groups with their results. Blocks are left out.
///
/// `states` has the policy before and after a change, and perhaps a third one with all *stated* policies: those whose rules the author of the
/// change expects to have or lose an effect. A host is skipped if none of its rules differs or is stated. A group whose search has reached a
/// limit has no result.
pub(crate) fn search_hosts<R>(
    states: &[&PreparedPolicy],
    hosts: &[&str],
    is_stated: &dyn Fn(&ResourceKey) -> bool,
    may_continue: &dyn Fn() -> bool,
    mut each: impl FnMut(&HostSearch<'_>) -> R,
) -> Vec<(Vec<String>, Option<R>)> {
    let search = ClusterSearch {
        states,
        inventories: &BTreeMap::new(),
        compares_blocks: false,
        focus: &|states, _| Focus::on_change(states, is_stated),
        may_continue,
    };

    let groups = search.run(hosts, |host| {
        let result = each(host);
        host.space.is_complete().then_some(result)
    });
    groups.into_iter().map(|(hosts, result)| (hosts, result.flatten())).collect()
}

impl HostSearch<'_> {
    /// The connections for each result of the judge. The judge gets the first packet of each cell in the focus, as each state translates and
    /// routes it.
    pub(crate) fn find<T: Clone + Ord>(&self, judge: &dyn Fn(Way, &[Packet]) -> Vec<T>) -> Vec<Found<T>> {
        let mut ports_of: BTreeMap<Found<T>, Vec<Ranges>> = BTreeMap::new();
        for way in Way::ALL {
            let in_focus =
                |packets: &[Packet], is_in_focus| if is_in_focus { judge(way, packets) } else { Vec::new() };
            let all = self.cells(way, &in_focus);

            // The cells of the ports that no rule names. Other ports that behave like them share their description.
            let usual = all.iter().find(|cells| has_most_protocols(&cells.ports));
            let of_usual = usual.map(|cells| self.found_in(cells)).unwrap_or_default();

            for cells in &all {
                let is_usual = usual.is_some_and(|usual| cells.is_described_by(usual));
                for found in if is_usual { of_usual.clone() } else { self.found_in(cells) } {
                    ports_of.entry(found).or_default().push(cells.ports.clone());
                }
            }
        }

        let with_ports = |(found, ports): (Found<T>, Vec<Ranges>)| {
            let numbers = Ranges::union(&ports);
            let ports = if has_most_protocols(&numbers) {
                vec![Ports::all_others(&numbers)]
            } else {
                Ports::list(&numbers)
            };
            Found { ports, ..found }
        };
        ports_of.into_iter().map(with_ports).collect()
    }

    /// The connections for each result, without their ports.
    fn found_in<T: Clone + Ord>(&self, cells: &PortCells<Vec<T>>) -> Vec<Found<T>> {
        let results = BTreeSet::from_iter(results(&cells.places).into_iter().flatten());

        let mut found = Vec::new();
        for result in results.into_iter().take_while(|_| self.space.spend(cells.sets.len())) {
            let marked = cells.map(|results| results.contains(result));
            let namer = Namer::with_stable_names(self, &marked);

            for places in marked.groups() {
                let peers = namer.peers(&places, |is_marked| *is_marked);
                if peers.is_nobody() {
                    continue;
                }
                for (at, out_on) in namer.places(&places, &marked.places) {
                    let result = result.clone();
                    found.push(Found {
                        result,
                        way: cells.way,
                        ports: Vec::new(),
                        at,
                        out_on,
                        peers: peers.clone(),
                    });
                }
            }
        }
        found
    }
}
