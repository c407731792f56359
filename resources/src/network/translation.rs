//! Applies the DNAT rules that a host has reported to a packet, to find its new destination.
//!
//! A published port of a container is such a rule. The packet is then forwarded, and meets other policies than one for the host.
//!
//! The result need not be a single destination. A rule of a load balancer chooses among its targets by chance. And if the host could not
//! decode a rule, it is unknown whether that rule applies, which the result records as a *doubt*.

use std::net::{IpAddr, SocketAddr};

use crate::address::Family;
use crate::host::nat::{NatCondition, NatRule, NatTarget};
use crate::three_valued::all;

/// A packet that arrives at a host.
pub struct Arrival<'a> {
    /// `None` for an interface to the network whose name is not known.
    pub interface: Option<&'a str>,
    /// The protocol number.
    pub protocol: u8,
    /// The client.
    pub source: IpAddr,
    /// The destination in the packet.
    pub destination: SocketAddr,
    /// Whether the host has that address.
    pub is_local: bool,
}

/// What the rules of a host do with a packet.
#[derive(Clone, Debug, Default)]
pub struct Translation<'a> {
    /// The table and the first target of the first rule that is known to match.
    pub found: Option<(&'a str, &'a NatTarget)>,
    /// The table of the first rule in `doubtful`.
    pub doubt: Option<&'a str>,
    /// The rules that are known to match. All but the last one take only some connections, by chance.
    pub matching: Vec<&'a NatRule>,
    /// The rules that may take the packet before the last of the `matching` ones, but whose conditions or target are not known.
    pub doubtful: Vec<&'a NatRule>,
}

impl<'a> Translation<'a> {
    /// What can happen to a connection, by chance: the table and the target of a rule, or `None` if its destination stays.
    pub fn outcomes(&self) -> impl Iterator<Item = Option<(&'a str, &'a NatTarget)>> {
        let of_rule = |rule: &&'a NatRule| {
            let table = rule.table.as_str();
            rule.targets().map(move |target| Some((table, target)))
        };
        let may_stay = self.matching.last().is_none_or(|rule| rule.is_by_chance);

        self.matching.iter().flat_map(of_rule).chain(may_stay.then_some(None))
    }

    /// Whether chance decides where a connection goes.
    pub fn has_choice(&self) -> bool {
        self.outcomes().nth(1).is_some()
    }
}

impl Arrival<'_> {
    /// Finds the rules that apply.
    pub fn translate<'r>(&self, rules: impl IntoIterator<Item = &'r NatRule>) -> Translation<'r> {
        let mut translation = Translation::default();
        for rule in rules {
            let escapes_exceptions =
                rule.unless.iter().map(|conditions| self.meets_all(conditions).map(|meets| !meets));
            // `None` if that is not known.
            let applies = all([self.meets_all(&rule.conditions)].into_iter().chain(escapes_exceptions));

            match (applies, &rule.target) {
                (Some(false), _) => {}
                (Some(true), Some(target)) => {
                    translation.found.get_or_insert((&rule.table, target));
                    translation.matching.push(rule);
                    if !rule.is_by_chance {
                        break;
                    }
                }
                _ => {
                    translation.doubt.get_or_insert(&rule.table);
                    translation.doubtful.push(rule);
                }
            }
        }
        translation
    }

    /// The mark of the packet after one of the rules has sent it to this destination. `None` if that is not known.
    pub(super) fn mark_after(&self, rules: &[NatRule], destination: SocketAddr) -> Option<u32> {
        let leads_there =
            |rule: &&NatRule| rule.targets().any(|target| target.apply(self.destination) == destination);
        let Some(rule) = self.translate(rules).matching.into_iter().find(leads_there) else {
            let no_rule_marks = rules.iter().all(|rule| rule.marks.is_empty() && !rule.is_outline);
            return no_rule_marks.then_some(0);
        };

        rule.marks.iter().try_fold(0, |mark, change| {
            Some(if self.meets_all(&change.conditions)? { (mark & change.keep) ^ change.flip } else { mark })
        })
    }

    pub(super) fn meets_all(&self, conditions: &[NatCondition]) -> Option<bool> {
        all(conditions.iter().map(|condition| self.meets(condition)))
    }

    /// Whether the packet meets the condition. `None` if that is not known.
    pub(super) fn meets(&self, condition: &NatCondition) -> Option<bool> {
        let port = self.destination.port();
        Some(match condition {
            NatCondition::Family(family) => Family::of_address(self.source) == *family,
            NatCondition::Protocols(numbers) => numbers.contains(&self.protocol),
            NatCondition::Source(nets) => nets.iter().any(|net| net.contains(&self.source)),
            NatCondition::Destination(nets) => nets.iter().any(|net| net.contains(&self.destination.ip())),
            NatCondition::Local => self.is_local,
            NatCondition::Ports(ranges) => {
                ranges.iter().any(|(first, last)| (*first..=*last).contains(&port))
            }
            NatCondition::Interface(name) => match name.strip_suffix('*') {
                Some(prefix) => self.interface?.starts_with(prefix),
                None => self.interface? == name,
            },
            // Docker excludes its own bridge, where no packet from the network arrives.
            NatCondition::Not(other)
                if self.interface.is_none() && matches!(**other, NatCondition::Interface(_)) =>
            {
                true
            }
            NatCondition::Not(other) => !self.meets(other)?,
            NatCondition::Unknown => return None,
        })
    }
}
