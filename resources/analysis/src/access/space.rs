//! Holds all conditions of one host, and divides its first packets by them, one field at a time.
//!
//! A *condition* is a set of packets that a rule treats alike. With rules for the ports 80 and 80-90, dividing the ports gives three *parts*:
//! 80, 81-90 and all others. Each part keeps the conditions that can be true in it, and these divide the next field. The [`Space`] also
//! counts the work, so that a search ends at a limit.
//!
//! The *focus* has the packets that the search examines. A *class* has the addresses that no set in a rule tells apart.

use std::cell::Cell;
use std::collections::{BTreeMap, BTreeSet};
use std::net::IpAddr;

use appliance_resources::address::{Family, Range, Ranges};
use appliance_resources::packet::{CLIENT_PORT, ICMP, ICMP_V6, TransportMessage, WITH_PORTS};

use super::conditions::{Collector, Condition, SimilarRules};
use super::dns_names::DnsNames;
use super::focus::Focus;
use super::peers::Group;
use super::ports::{message, split};
use super::row::Way;
use super::sets::{SetList, Sets};
use super::state::State;
use crate::evaluator::divide;

/// Upper limit for the packets of one host. It also limits the memory for the cells.
const PACKETS_MAX: usize = 500_000;

/// The work for one packet, in comparisons with a condition.
pub(super) const PACKET_WORK: usize = 200;

/// Upper limit for all work on one host. It is reached after some seconds.
const WORK_MAX: usize = PACKETS_MAX * PACKET_WORK;

/// Some values of one field, and the conditions that can be true for them.
pub(super) type Part<'c> = (Ranges, Vec<&'c Condition>);

/// The first packets of one host, with the conditions that tell them apart.
pub(super) struct Space<'a> {
    pub(super) sets: Sets,
    pub(super) names: DnsNames,
    pub(super) similar: SimilarRules,
    conditions: BTreeMap<Way, Vec<Condition>>,
    /// The work so far, in comparisons with a condition.
    work: Cell<usize>,
    pub(super) may_continue: &'a dyn Fn() -> bool,
}

impl<'a> Space<'a> {
    /// Collects the conditions of all states. `followed` has the addresses that the host has reported for DNS names.
    pub(super) fn new(
        states: &[State<'_>],
        followed: &BTreeMap<String, BTreeSet<IpAddr>>,
        focus: &Focus,
        may_continue: &'a dyn Fn() -> bool,
    ) -> Space<'a> {
        let rules = states.iter().flat_map(|state| state.evaluator.all_rules());
        let patterns =
            rules.flat_map(|placed| placed.rule.client_names().iter().chain(placed.rule.server_names()));
        let names = DnsNames::new(patterns.collect(), followed);

        let mut sets = SetList::default();
        for (name, addresses) in &names.addresses {
            sets.name(&addresses.set, None, || Group { has_more: !addresses.are_real, ..Group::named(name) });
        }

        let mut collector = Collector {
            states,
            focus,
            names: &names,
            sets,
            similar: SimilarRules::new(),
            filters: BTreeMap::new(),
        };
        let conditions = Way::ALL.map(|way| (way, collector.collect(way))).into();
        let Collector { sets, similar, .. } = collector;

        Space { sets: sets.with_classes(), names, similar, conditions, work: Cell::new(0), may_continue }
    }

    /// Divides `numbers`, as far as these port numbers are in the focus.
    pub(super) fn by_port(&self, way: Way, numbers: &Ranges) -> Vec<Part<'_>> {
        let conditions = Vec::from_iter(&self.conditions[&way]);
        let in_focus = conditions.iter().filter(|condition| condition.is_in_focus);
        let ports = Ranges::union(in_focus.map(|condition| &condition.ports)).and(numbers);

        self.divide(&ports, &conditions, |condition| Some(condition.ports.as_slice()))
    }

    /// The incoming port numbers at which a change can have an effect.
    pub(super) fn changed_ports(&self, focus: &Focus) -> Ranges {
        if focus.has_all(Way::Incoming) {
            return Ranges::all();
        }

        // The first condition has the further ports of the focus.
        let changed = self.conditions[&Way::Incoming].iter().filter(|condition| condition.is_in_focus);
        Ranges::union(changed.skip(1).map(|condition| &condition.ports))
    }

    /// The conditions of one way for one port number.
    pub(super) fn conditions_for(&self, way: Way, number: u128) -> Vec<&Condition> {
        self.conditions[&way].iter().filter(|condition| condition.ports.has(number)).collect()
    }

    /// Divides the classes of the source or of the destination.
    pub(super) fn by_address<'c>(
        &'c self,
        end: usize,
        family: Family,
        conditions: &[&'c Condition],
    ) -> Vec<Part<'c>> {
        let classes_of = |condition: &Condition| Some(self.sets.get(condition.ends[end]?).classes.as_slice());

        self.divide(self.sets.of_family(family), conditions, classes_of)
    }

    /// Divides the source ports or the ICMP codes, and adds a message with this port number to each part.
    pub(super) fn by_source_port<'c>(
        &self,
        number: u128,
        family: Family,
        conditions: &[&'c Condition],
    ) -> Vec<(TransportMessage, Part<'c>)> {
        // The message gets the lowest value of its part in the first of these ranges that has one.
        let possible: &[Range] = match split(number).0 {
            ICMP | ICMP_V6 => &[(0, u8::MAX as u128)],
            protocol if WITH_PORTS.contains(&protocol) => &[(CLIENT_PORT as u128, u128::MAX), (1, u128::MAX)],
            _ => &[(0, 0)],
        };
        let with_message = |part: Part<'c>| {
            let (source_port, _) = possible.iter().find_map(|range| part.0.within(*range).next())?;
            Some((message(number, source_port as u16, family)?, part))
        };

        let all = Ranges::new([(0, u16::MAX.into())]);
        let parts =
            self.divide(&all, conditions, |condition| condition.source_ports.as_ref().map(Ranges::as_slice));
        parts.into_iter().filter_map(with_message).collect()
    }

    /// Counts work, and returns whether the search may continue.
    pub(super) fn spend(&self, work: usize) -> bool {
        if (self.may_continue)() {
            self.work.set(self.work.get().saturating_add(work));
        } else {
            self.mark_incomplete();
        }
        self.is_complete()
    }

    /// Ends the search, by counting more work than the limit allows.
    pub(super) fn mark_incomplete(&self) {
        self.work.set(usize::MAX);
    }

    /// Whether no limit has been reached.
    pub(super) fn is_complete(&self) -> bool {
        self.work.get() <= WORK_MAX
    }

    fn divide<'c>(
        &self,
        values: &Ranges,
        conditions: &[&'c Condition],
        ranges_of: impl Fn(&'c Condition) -> Option<&'c [Range]>,
    ) -> Vec<Part<'c>> {
        if !self.spend(conditions.len()) {
            return Vec::new();
        }

        // Each condition of a part also takes memory, so it counts several times.
        divide(values, conditions, ranges_of, |work| self.spend(4 * work))
    }
}
