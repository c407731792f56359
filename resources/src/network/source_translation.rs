//! Calculates the source address with which a packet leaves a host, after our own masquerading and the SNAT rules of other programs.
//!
//! The host cannot decode every rule of another program. So conditions have three values, with `None` for unknown, and a result can have a
//! *doubt*: a rule that may or may not apply.

use std::net::IpAddr;

use ipnet::IpNet;

use super::address::anybody;
use super::host::HostNetwork;
use super::own_nat::OWN_NAT_TABLE;
use super::translation::Arrival;
use crate::address::Family;
use crate::host::source_nat::{SourceCondition, SourceTarget};
use crate::packet::stage::InterfaceSide;
use crate::packet::{Packet, Path, TCP};
use crate::rule::interface::{ANY, matches};
use crate::three_valued::all;

/// The name of the arriving interface that a rule sees in a packet of the host itself.
const NO_INTERFACE: &str = "";

/// What the rules of a host do with the source of a packet.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct SourceTranslation<'a> {
    /// If a rule is known to change the source: its table, and the new source.
    pub found: Option<(&'a str, IpAddr)>,
    /// The table of a rule that may apply, and would lead to another source.
    pub doubt: Option<&'a str>,
}

/// A packet at `postrouting`.
struct Departure<'a> {
    /// The headers after DNAT.
    headers: Arrival<'a>,
    leaving: &'a str,
    is_from_host: bool,
    /// `None` if it is not known.
    mark: Option<u32>,
}

impl HostNetwork {
    /// Finds the rule that applies to the first packet of a connection. The rules of other programs come before ours.
    pub fn source_translation(&self, packet: &Packet) -> SourceTranslation<'_> {
        let foreign = self.foreign_source_translation(packet);

        match self.own_new_source(packet) {
            Some(own) if foreign.found.is_none_or(|(_, address)| address == own) => {
                SourceTranslation { found: Some((OWN_NAT_TABLE, own)), doubt: None }
            }
            _ => foreign,
        }
    }

    /// The same without our rules.
    pub fn foreign_source_translation(&self, packet: &Packet) -> SourceTranslation<'_> {
        let Some(departure) = self.departure(packet) else { return SourceTranslation::default() };

        // Collect the rules that may apply, up to the first one that certainly does.
        let mut found = None;
        let mut possible = Vec::new();
        for rule in &self.source_nat {
            let escapes_exceptions =
                rule.unless.iter().map(|conditions| departure.meets_all(conditions).map(|meets| !meets));
            let address = || match rule.target {
                SourceTarget::Masquerade => {
                    self.masquerading_address(departure.leaving, packet.final_destination().ip())
                }
                SourceTarget::Address(address) => Some(address),
                SourceTarget::Unknown => None,
            };

            let applies = all([departure.meets_all(&rule.conditions)].into_iter().chain(escapes_exceptions));
            match applies {
                Some(false) => {}
                None => possible.push((rule.table.as_str(), address())),
                Some(true) => {
                    possible.push((rule.table.as_str(), address()));
                    found = address().map(|address| (rule.table.as_str(), address));
                    break;
                }
            }
        }

        // A rule that keeps the source is no translation. A possible rule is a doubt only if its address differs or is unknown.
        let source = found.map_or(packet.source.ip(), |(_, address)| address);
        SourceTranslation {
            found: found.filter(|_| source != packet.source.ip()),
            doubt: possible.into_iter().find(|(_, address)| *address != Some(source)).map(|(table, _)| table),
        }
    }

    /// Checks whether another table overrides our `masquerade --source`. Returns the table whose rule translates the clients first, and
    /// gives them another address than `source`. Many hypervisors have such a rule for all guests.
    ///
    /// The clients are those in the networks `from`, or else those at the interfaces `on`.
    pub fn earlier_source_table(&self, source: IpAddr, on: &[String], from: &[IpNet]) -> Option<&str> {
        if self.source_nat.is_empty() {
            return None;
        }

        let family = Family::of_address(source);
        let links = self.links().filter(|(name, _)| on.iter().any(|on| on == name)).map(|(_, net)| net);
        let client = from.iter().copied().chain(links).find(|net| Family::of(net) == family)?.addr();

        let server = anybody(family);
        let path = Path::between(self.interface_to(client), self.interface_to(server));
        let packet = Packet::new(path, TCP, (client, 0).into(), (server, 0).into());

        // The kernel chooses among the IPv6 addresses of an interface by rules that the host does not report.
        let (table, address) = self.foreign_source_translation(&packet).found?;
        (address != source || family == Family::V6).then_some(table)
    }

    /// `None` if the packet stays in the host, or if the host has no rule for it.
    fn departure<'a>(&self, packet: &'a Packet) -> Option<Departure<'a>> {
        if self.source_nat.is_empty() {
            return None;
        }

        let leaving = packet.path.interface(InterfaceSide::Leaving)?;
        let arriving = packet.path.interface(InterfaceSide::Arriving);
        let dialled = Arrival {
            interface: arriving.or(Some(NO_INTERFACE)),
            protocol: packet.protocol,
            source: packet.source.ip(),
            destination: packet.destination,
            is_local: self.is_own(packet.destination.ip()),
        };

        let rules = if arriving.is_some() { &self.nat } else { &self.output_nat };
        let mark = packet.translated_to.map_or(Some(0), |target| dialled.mark_after(rules, target));

        let headers = Arrival { destination: packet.final_destination(), is_local: false, ..dialled };
        Some(Departure { headers, leaving, is_from_host: arriving.is_none(), mark })
    }
}

impl Departure<'_> {
    fn meets_all(&self, conditions: &[SourceCondition]) -> Option<bool> {
        all(conditions.iter().map(|condition| self.meets(condition)))
    }

    /// `None` if that is not known.
    fn meets(&self, condition: &SourceCondition) -> Option<bool> {
        match condition {
            SourceCondition::Packet(condition) => self.headers.meets(condition),
            SourceCondition::Leaving(pattern) => {
                (self.leaving != ANY).then(|| matches(pattern, self.leaving))
            }
            SourceCondition::FromHost => Some(self.is_from_host),
            SourceCondition::Mark { mask, value } => Some(self.mark? & mask == *value),
            SourceCondition::Not(other) => self.meets(other).map(|meets| !meets),
            SourceCondition::Unknown => None,
        }
    }
}
