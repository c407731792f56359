//! Calculates the *plan* of a change of policy: the rows of the table of access that differ before and after it.
//!
//! A row says who reaches one service, so a changed row reads like "5432/tcp: anyone before, only 10.0.0.0/24 afterwards". Hosts with equal
//! rows form one group.

use std::collections::{BTreeMap, BTreeSet};

use appliance_resources::ResourceKey;
use appliance_resources::address::Ranges;
use appliance_resources::compact::{CollectMap, CompactSort};
use serde::{Deserialize, Serialize};

use super::cells::{Place, PortCells, results};
use super::decision::AccessDecision;
use super::focus::Focus;
use super::hosts::ClusterSearch;
use super::inventory::Inventory;
use super::naming::Namer;
use super::peers::Peers;
use super::ports::{PING, port_number, split};
use super::row::{Access, AccessRow, ChangedRow, Target, Unknown, Way};
use super::search::HostSearch;
use super::state::State;
use crate::evaluator::Changes;
use crate::tracer::{Comparison, PreparedPolicy};

/// The positions of the two states in a search.
const BEFORE: usize = 0;
const AFTER: usize = 1;

/// The effect of a change on new connections.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct AccessChange {
    /// The hosts at which a row differs or may differ.
    pub groups: Vec<HostGroup>,
}

/// Hosts with equal rows.
#[derive(Clone, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(default)]
pub struct HostGroup {
    /// Their names, sorted.
    pub hosts: Vec<String>,
    /// The rows that differ, sorted by way and port. Rows that overlap agree about their common connections.
    pub rows: Vec<ChangedRow>,
    /// The open incoming rows that stay as they are: those of programs, of ping, of the failsafe ports, and of the ports whose rules differ.
    pub unchanged: Vec<AccessRow>,
    /// Why rows can be missing or wrong.
    #[serde(skip_serializing_if = "BTreeSet::is_empty")]
    pub unknown: BTreeSet<Unknown>,
}

/// What to compare, and what the hosts have told. The default is everything, with the stored descriptions of the hosts.
#[derive(Clone, Debug, Default)]
pub struct ChangeScope {
    /// Only these hosts.
    pub hosts: Option<BTreeSet<String>>,
    /// Only the incoming connections with these protocols and ports, before NAT.
    pub ports: Option<BTreeSet<(u8, u16)>>,
    /// The inventories of the hosts that have answered.
    pub inventories: BTreeMap<String, Inventory>,
    /// The objects that single hosts enforce in addition, before and after the change.
    pub local_rules: BTreeMap<String, Changes>,
}

/// A row without its target.
#[derive(Clone, PartialEq, Eq, PartialOrd, Ord)]
enum Content {
    Changed { before: Access, after: Access, lost: Peers, gained: Peers },
    Unchanged(Access),
}

impl AccessChange {
    /// Compares two states of a cluster. Once `may_continue` returns false, the remaining hosts get [`Unknown::LimitReached`].
    pub fn new(
        before: &PreparedPolicy,
        after: &PreparedPolicy,
        scope: &ChangeScope,
        may_continue: &dyn Fn() -> bool,
    ) -> AccessChange {
        let mut hosts = Vec::from_iter(Comparison::new(before, after).hosts());
        hosts.retain(|host| scope.hosts.as_ref().is_none_or(|only| only.contains(*host)));

        let has_local_rules = |host: &str| scope.local_rules.get(host).is_some_and(|local| !local.is_empty());
        let mut found = Vec::new();
        for host in hosts.extract_if(.., |host| has_local_rules(host)) {
            let states = [before, after].map(|state| state.with_changes(scope.local_rules[host].clone()));
            found.extend(scope.compare(states.each_ref(), &[host], may_continue));
        }
        found.extend(scope.compare([before, after], &hosts, may_continue));

        AccessChange { groups: joined(found) }
    }

    /// The hosts at which a row can differ. Once `may_continue` returns false, all remaining hosts count.
    pub fn concerned_hosts(
        before: &PreparedPolicy,
        after: &PreparedPolicy,
        may_continue: &dyn Fn() -> bool,
    ) -> BTreeSet<String> {
        let search = ClusterSearch {
            states: &[before, after],
            inventories: &BTreeMap::new(),
            compares_blocks: true,
            focus: &|states, _| focus_on_differences(states),
            may_continue,
        };

        let hosts = Vec::from_iter(Comparison::new(before, after).hosts());
        search.hosts_with_focus(&hosts)
    }
}

impl ChangeScope {
    /// Searches these hosts, and returns one group for those that are alike.
    fn compare(
        &self,
        states: [&PreparedPolicy; 2],
        hosts: &[&str],
        may_continue: &dyn Fn() -> bool,
    ) -> Vec<HostGroup> {
        let ways: &[Way] = if self.ports.is_some() { &[Way::Incoming] } else { &Way::ALL };
        let search = ClusterSearch {
            states: &states,
            inventories: &self.inventories,
            compares_blocks: true,
            focus: &|states, inventory| self.focus(states, inventory),
            may_continue,
        };

        let unfinished = || HostGroup { unknown: [Unknown::LimitReached].into(), ..HostGroup::default() };
        let mut groups = Vec::new();
        for (hosts, group) in search.run(hosts, |host| HostGroup::from_search(host, ways)) {
            let mut group = group.unwrap_or_else(unfinished);

            // The hosts of a group can have different programs at the ports that the change does not concern.
            for inventory in hosts.iter().skip(1).filter_map(|host| self.inventories.get(host)) {
                let programs = inventory.programs();
                group.unchanged.retain(|AccessRow { target, .. }| {
                    target.program.is_none() || has_program(&programs, target)
                });
            }
            groups.push(HostGroup { hosts, ..group });
        }
        groups
    }

    /// The packets to evaluate at a host: those of the changed rules, and the ports for the unchanged rows. `None` if nothing changes there.
    fn focus(&self, states: &[State<'_>], inventory: &Inventory) -> Option<Focus> {
        let mut focus = focus_on_differences(states)?;
        if let Some(ports) = &self.ports {
            return Some(Focus::on_ports(ports.iter().copied()));
        }

        let failsafes =
            states[AFTER].evaluator.failsafe_ports().map(|(protocol, port, ..)| port_number(protocol, port));
        focus.ports = Ranges::of(inventory.programs().into_keys().chain(failsafes).chain([PING]));
        Some(focus)
    }
}

impl HostGroup {
    /// The rows of one host, without its name.
    fn from_search(search: &HostSearch<'_>, ways: &[Way]) -> HostGroup {
        let mut group = HostGroup::default();
        for way in ways {
            let cells = search.decisions(*way);
            for (target, content) in search.rows(&cells, |cells, places| Content::of(search, cells, places)) {
                match content {
                    Content::Changed { before, after, lost, gained } => {
                        group.rows.push(ChangedRow {
                            target,
                            before,
                            after,
                            lost,
                            gained,
                            losers: Vec::new(),
                        });
                    }
                    Content::Unchanged(access) => group.unchanged.push(AccessRow { target, access }),
                }
            }
        }

        group.unknown = search.unknown();
        group
    }
}

impl Content {
    /// The content of the row for some places. `None` if they are unchanged and not open for incoming connections.
    fn of(
        search: &HostSearch<'_>,
        cells: &PortCells<[AccessDecision; 2]>,
        places: &[&Place<[AccessDecision; 2]>],
    ) -> Option<Content> {
        let results = results(places.iter().copied());
        if results.iter().all(|[before, after]| before.has_effect_of(after)) {
            let is_open = cells.way == Way::Incoming && results.iter().any(|[_, after]| after.passes());
            return is_open.then(|| Content::Unchanged(search.access(cells, places, AFTER)));
        }

        let namer = Namer::new(search, cells, None);
        Some(Content::Changed {
            before: search.access(cells, places, BEFORE),
            after: search.access(cells, places, AFTER),
            lost: namer.peers(places, |[before, after]| before.is_lost_by(after)),
            gained: namer.peers(places, |[before, after]| before.is_gained_by(after)),
        })
    }
}

/// The packets of the rules that differ between the states. `None` if there are none.
fn focus_on_differences(states: &[State<'_>]) -> Option<Focus> {
    let no_further_policy = |_: &ResourceKey| false;
    Focus::on_change(states, &no_further_policy)
}

/// Whether a host with these programs has the program of a row at one of the row's ports.
fn has_program(programs: &BTreeMap<u128, String>, target: &Target) -> bool {
    programs.iter().any(|(number, name)| {
        let (protocol, port) = split(*number);
        target.program.as_ref() == Some(name) && target.ports.contains(protocol, port)
    })
}

/// Joins the groups with equal rows. A group without rows stays only if rows may be missing.
fn joined(found: Vec<HostGroup>) -> Vec<HostGroup> {
    let mut by_rows: BTreeMap<_, (Vec<String>, Vec<AccessRow>)> = BTreeMap::new();
    for HostGroup { hosts, rows, unchanged, unknown } in found {
        if rows.is_empty() && unknown.iter().all(|reason| matches!(reason, Unknown::Programs | Unknown::Nat))
        {
            continue;
        }
        let (all, common) = by_rows.entry((rows, unknown)).or_insert_with(|| (Vec::new(), unchanged.clone()));
        all.extend(hosts);
        keep_common(common, &unchanged);
    }

    let mut groups = Vec::new();
    for ((rows, unknown), (mut hosts, unchanged)) in by_rows {
        hosts.sort();
        groups.push(HostGroup { hosts, rows, unchanged, unknown });
    }
    groups.compact_sort();
    groups
}

/// Keeps the rows whose ports are open to the same clients at another host too, even if it has another rule or program for them.
/// Without such a row, "all other ports" would seem to include its ports.
fn keep_common(rows: &mut Vec<AccessRow>, of_other_host: &[AccessRow]) {
    let programs = of_other_host
        .iter()
        .map(|row| ((&row.target.ports, &row.access.admitted), &row.target.program))
        .collect_map();

    rows.retain_mut(|row| {
        let Some(program) = programs.get(&(&row.target.ports, &row.access.admitted)) else { return false };
        if **program != row.target.program {
            row.target.program = None;
        }
        true
    });
}
