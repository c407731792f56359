//! Finds the packets that meet the conditions of an imported rule, among those of a `Route`. A *route* is the set of packets that one pass
//! of the translation covers, such as all new incoming IPv4 connections.
//!
//! Some conditions select a part of the packets, as `--dport 80` does. Others hold for all of them or for none: `--ctstate NEW` holds for a
//! whole route of new connections. A rate or an unknown match describes no set of packets, so it counts as true here, and the walk handles it.

use appliance_resources::address::{Family, Ranges};

use super::decision::Direction;
use super::host::Findings;
use super::route::Route;
use crate::model::addresses::multicast;
use crate::model::firewall::{AddressType, Base, Condition, Hook, Rule};
use crate::model::packets::{Field, Packets};

/// The empty name, with which the kernel compares a rule's interface if the packet has none.
const NO_INTERFACE: u8 = 0;

/// A route as the rules of one base chain see it.
pub(super) struct Matcher<'a> {
    pub(super) route: &'a Route<'a>,
    pub(super) base: Base,
}

impl Matcher<'_> {
    /// The packets that the rule matches, or `None` if there are none.
    pub(super) fn packets_of(&self, rule: &Rule, findings: &mut Findings) -> Option<Packets> {
        let mut packets = self.route.packets.clone();

        for condition in &rule.conditions {
            let has_packets = match condition {
                Condition::In(field, values) => self.restrict(&mut packets, *field, values),
                Condition::Type(field, types) => {
                    self.restrict(&mut packets, *field, &self.addresses_of_types(*field, types))
                }
                Condition::Original(field, values) => restrict_original(&mut packets, *field, values),
                Condition::During(phases) => phases.contains(&self.route.phase),
                Condition::ReversePath(holds) => {
                    self.note_reverse_path(findings);
                    *holds
                }
                Condition::Rate { .. } | Condition::Unknown => true,
            };
            if !has_packets {
                return None;
            }
        }
        Some(packets)
    }

    /// Keeps the packets whose field has one of these values when they reach the chain. Returns whether there are any.
    fn restrict(&self, packets: &mut Packets, field: Field, values: &Ranges) -> bool {
        let has_no_interface = match field {
            Field::Arriving => self.route.direction == Direction::Outgoing,
            Field::Leaving => matches!(self.base.hook, Hook::Prerouting | Hook::Input),
            _ => false,
        };
        if has_no_interface {
            return values.has(NO_INTERFACE);
        }

        match self.route.translated.get(&field) {
            Some(after_dnat) => values.has(*after_dnat),
            None => restrict_original(packets, field, values),
        }
    }

    /// The addresses that a match such as `--dst-type LOCAL` selects.
    ///
    /// The result must stay true when the host's addresses change. So each unicast address counts as local at the host's end of a
    /// connection, and as remote at any other end.
    fn addresses_of_types(&self, field: Field, types: &[AddressType]) -> Ranges {
        let Route { family, direction, .. } = *self.route;
        let unicast_type = match (field, direction) {
            (Field::Source, Direction::Outgoing) | (Field::Destination, Direction::Incoming) => {
                AddressType::Local
            }
            _ => AddressType::Remote,
        };
        let matches_unicast = types.contains(&unicast_type);

        // The exceptions are the addresses of groups for which the match has the opposite result.
        let can_be_group =
            field == Field::Destination && direction != Direction::Forwarded && !self.base.is_nat;
        let is_exception = |group| can_be_group && types.contains(&group) != matches_unicast;
        let mut exceptions = Vec::new();
        if is_exception(AddressType::Multicast) {
            exceptions.push(multicast(family));
        }
        if is_exception(AddressType::Broadcast) && family == Family::V4 {
            exceptions.push(self.broadcast_addresses());
        }

        Ranges::union(&exceptions).negated_if(matches_unicast)
    }

    /// 255.255.255.255, and the broadcast address of each link. A /31 or a /32 has none.
    fn broadcast_addresses(&self) -> Ranges {
        let links = self.route.host.network.links();
        let with_broadcast = links.filter(|(_, net)| net.prefix_len() < 31 && !net.addr().is_loopback());
        let of_links = with_broadcast.filter_map(|(_, net)| Family::V4.number(net.broadcast()));

        Ranges::of(of_links.chain([u32::MAX.into()]))
    }

    fn note_reverse_path(&self, findings: &mut Findings) {
        if self.route.family == Family::V4 {
            findings.note(
                "The check of the reverse path is left out. The sysctl rp_filter does the same for IPv4.",
            );
        } else if self.route.host.may_use_ipv6() {
            findings.note("The check of the reverse path is left out for IPv6, so packets with a forged source can pass.");
        }
    }
}

/// Keeps the packets whose field has one of these values before DNAT. Returns whether there are any.
fn restrict_original(packets: &mut Packets, field: Field, values: &Ranges) -> bool {
    packets[field] = packets[field].and(values);
    !packets[field].is_empty()
}
