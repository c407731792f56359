//! The rules of other tables that change the destination of a packet (DNAT), as their host reports them.
//!
//! A published port of a container is such a rule. The packet is then forwarded, and meets other policies than one for the host.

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
#[derive(Clone, Copy, Debug, Default)]
pub struct Translation<'a> {
    /// The table and the target of the first rule that is known to match.
    pub found: Option<(&'a str, &'a NatTarget)>,
    /// The table of an earlier rule that may match.
    pub doubt: Option<&'a str>,
}

impl Arrival<'_> {
    /// Finds the rule that applies.
    pub fn translate<'r>(&self, rules: &'r [NatRule]) -> Translation<'r> {
        let mut translation = Translation::default();
        for rule in rules {
            let exceptions =
                rule.unless.iter().map(|conditions| self.meets_all(conditions).map(|meets| !meets));
            match (all(exceptions.chain([self.meets_all(&rule.conditions)])), &rule.target) {
                (Some(false), _) => {}
                (Some(true), Some(target)) => {
                    return Translation { found: Some((&rule.table, target)), ..translation };
                }
                _ => translation.doubt = translation.doubt.or(Some(&rule.table)),
            }
        }
        translation
    }

    fn meets_all(&self, conditions: &[NatCondition]) -> Option<bool> {
        all(conditions.iter().map(|condition| self.meets(condition)))
    }

    /// `None` if that is not known.
    fn meets(&self, condition: &NatCondition) -> Option<bool> {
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
