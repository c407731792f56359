//! Finds the connections that a change newly admits at one host, in its present network or in any later one. `openings` uses this to decide
//! whether another store would open the host.
//!
//! The search is that of an [`AccessChange`](super::AccessChange). But its results are not arranged as rows, so the limit for rows cannot
//! make the result unknown for a change that closes many ports.

use std::collections::{BTreeMap, BTreeSet};

use appliance_resources::address::{Family, Ranges};
use appliance_resources::compact::CollectMap;
use appliance_resources::network::HostNetwork;
use appliance_resources::packet::TCP;
use appliance_resources::packet::stage::Stage;

use super::any_network::{AnyNetwork, forwarding_all};
use super::cells::results;
use super::decision::AccessDecision;
use super::focus::Focus;
use super::inventory::{Inventory, assumed_network};
use super::ports::{Ports, port_numbers};
use super::row::Way;
use super::search::HostSearch;
use super::state::State;
use crate::evaluator::{Dimension, Region, Rule};
use crate::tracer::PreparedPolicy;

/// Chooses the packets to judge for the states before and after a change. `None` if no packet can gain anything.
type FocusOf<'a> = &'a dyn Fn(&[State<'_>; 2]) -> Option<Focus>;

/// What clients that are not blocked can do only after a change.
#[derive(Default)]
pub(crate) struct Gains {
    /// The port numbers of the connections that begin to pass, or to get replies. A *port number* is `protocol << 16 | port`, so
    /// 22/tcp is `6 << 16 | 22`.
    numbers: BTreeMap<Way, Ranges>,
    /// Whether a connection passes in both states, and has a rate limit only in the first.
    pub(crate) lifts_limit: bool,
    /// Whether a search has reached a limit, so that gains can be missing.
    pub(crate) is_incomplete: bool,
}

impl Gains {
    /// Compares the policies before and after a change. `present` is the network that the host has now.
    pub(crate) fn new(policies: [&PreparedPolicy; 2], host: &str, present: &HostNetwork) -> Gains {
        Gains::search(policies, host, present, &Focus::on_opening)
    }

    /// The gains at some TCP ports, and perhaps at others. Rules for other ports cannot make this search reach its limit.
    pub(crate) fn at_tcp_ports(
        policies: [&PreparedPolicy; 2],
        host: &str,
        present: &HostNetwork,
        ports: &BTreeSet<u16>,
    ) -> Gains {
        let on_ports = || Focus::on_ports(ports.iter().map(|port| (TCP, *port)));

        // `on_opening` only answers whether the change can open anything. If so, the focus is on the ports instead.
        Gains::search(policies, host, present, &|states| Focus::on_opening(states).map(|_| on_ports()))
    }

    /// The ports at which some client gains access, for each way that has such ports.
    pub(crate) fn ports(&self) -> impl Iterator<Item = (Way, Vec<Ports>)> {
        self.numbers.iter().map(|(way, numbers)| (*way, Ports::list(numbers)))
    }

    /// Collects the gains of four passes:
    ///
    /// 1. all paths through the host, in any network,
    /// 2. the rules that match the address before NAT,
    /// 3. the packets that NAT translates in the present network,
    /// 4. the same in an assumed network, where any client can arrive at each interface with a policy.
    fn search(
        policies: [&PreparedPolicy; 2],
        host: &str,
        present: &HostNetwork,
        focus: FocusOf<'_>,
    ) -> Gains {
        let mut gains = Gains::default();

        let anywhere = AnyNetwork::new(host, present);
        let states = policies.map(|policy| anywhere.state(policy));
        if let Some(focus) = focus(&states) {
            gains.add(&anywhere.search(&states, &focus), &Way::ALL);
            gains.add_dialled(&states);
        }

        // The path of a translated packet depends on the addresses and routes. While the host lacks these, our own NAT
        // and the addresses of the endpoints are already known.
        gains.add_translated(policies, host, present, focus);
        let interfaces = policies.iter().flat_map(|policy| policy.evaluator_of(host).policed_interfaces());
        gains.add_translated(policies, host, &assumed_network(interfaces.collect_map()), focus);

        gains
    }

    /// Adds the gains from the rules with `--address`, which match the address that a client has dialled before NAT.
    ///
    /// Another program can translate such an address later, to any target, so no other rule is certain to replace one of these. Therefore
    /// each lost Deny counts as a gain, and so does each new Allow on a host that has closed forwarding.
    fn add_dialled(&mut self, [before, after]: &[State<'_>; 2]) {
        let earlier = rules_before_nat(before);
        let later = rules_before_nat(after);

        let lost = earlier.iter().filter(|rule| rule.denies() && !later.contains(rule));
        let new = later.iter().filter(|rule| !rule.denies() && !earlier.contains(rule));
        let opening = lost.chain(new.filter(|_| before.evaluator.closes_forwarding()));

        for rule in opening {
            for Region { area, .. } in Family::ALL.into_iter().filter_map(|family| rule.outer_region(family))
            {
                let ports =
                    port_numbers(area.family, area.ranges(Dimension::Protocol), area.ranges(Dimension::Port));
                let known = self.numbers.entry(Way::Forwarded).or_default();
                *known = Ranges::union([&*known, &ports]);
            }
        }
    }

    /// Adds the gains of a search with the routes and the NAT of this network, if it has any NAT.
    fn add_translated(
        &mut self,
        policies: [&PreparedPolicy; 2],
        host: &str,
        network: &HostNetwork,
        focus: FocusOf<'_>,
    ) {
        let inventory = Inventory { network: forwarding_all(network), ..Inventory::default() };
        let states = policies.map(|policy| State::new(policy, host, &inventory.network).without_blocks());

        if states.iter().any(|state| !state.network.nat.is_empty())
            && let Some(focus) = focus(&states)
        {
            let no_time_limit = || true;
            let search = HostSearch::new(host, &inventory, &states, &focus, &no_time_limit);
            self.add(&search, &[Way::Incoming, Way::Forwarded]);
        }
    }

    fn add(&mut self, search: &HostSearch<'_>, ways: &[Way]) {
        for way in ways {
            let mut gained = Vec::new();
            for cells in search.decisions::<2>(*way) {
                let pairs = results(&cells.places);
                self.lifts_limit |= pairs.iter().any(|[before, after]| lifts_limit(before, after));
                let has_gain = pairs
                    .iter()
                    .any(|[before, after]| before.is_gained_by(after) || gets_replies(before, after));
                if has_gain {
                    gained.push(cells.ports);
                }
            }

            if !gained.is_empty() {
                gained.extend(self.numbers.remove(way));
                self.numbers.insert(*way, Ranges::union(&gained));
            }
        }
        self.is_incomplete |= !search.space.is_complete();
    }
}

fn rules_before_nat<'a>(state: &'a State<'_>) -> Vec<&'a Rule> {
    let lists = state.evaluator.rule_lists(Stage::ForwardIngress, &Ranges::all());

    lists.into_iter().flatten().map(|placed| placed.rule).filter(|rule| rule.is_before_nat).collect()
}

fn lifts_limit(before: &AccessDecision, after: &AccessDecision) -> bool {
    before.limit.is_some() && after.passes() && after.limit.is_none()
}

fn gets_replies(before: &AccessDecision, after: &AccessDecision) -> bool {
    before.is_one_way && after.passes() && !after.is_one_way
}
