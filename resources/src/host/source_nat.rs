//! The rules of other programs that change the source of a packet (SNAT and masquerading), as a host reports them.
//!
//! The host flattens the chains of a table into a list of [`SourceRule`]s. `network/source_translation.rs` applies that list to a packet.

use std::net::IpAddr;

use ipnet::IpNet;
use serde::{Deserialize, Serialize};

use super::nat::NatCondition;

/// A rule at `postrouting`, with the conditions of all jumps that lead to it.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct SourceRule {
    /// The table as nft names it, for example `ip nat`.
    pub table: String,
    /// All of these must be true.
    pub conditions: Vec<SourceCondition>,
    /// The exceptions: the conditions of each earlier rule that ends the search, such as a `return`. This rule does not apply to a packet
    /// that meets all conditions of one entry.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub unless: Vec<Vec<SourceCondition>>,
    /// The new source.
    pub target: SourceTarget,
}

/// A condition of such a rule.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub enum SourceCondition {
    /// A condition that a DNAT rule can have too. It sees the destination after DNAT.
    Packet(NatCondition),
    /// The packet leaves at this interface. A `*` at the end stands for any text.
    Leaving(String),
    /// The source is an address of the host.
    FromHost,
    /// Some bits of the mark have a value. Only the marks of DNAT rules change these bits.
    Mark {
        /// The bits.
        mask: u32,
        /// Their value.
        value: u32,
    },
    /// The opposite of a condition.
    Not(Box<SourceCondition>),
    /// The host cannot read the condition.
    Unknown,
}

/// The new source.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub enum SourceTarget {
    /// An address of the leaving interface.
    Masquerade,
    /// This address.
    Address(IpAddr),
    /// The host cannot read it.
    Unknown,
}

impl SourceRule {
    /// Stands for rules that are not known, and so may translate any packet.
    pub fn unknown(table: &str) -> SourceRule {
        SourceRule {
            table: table.to_owned(),
            conditions: Vec::new(),
            unless: Vec::new(),
            target: SourceTarget::Unknown,
        }
    }

    /// The number of values in the rule, which counts towards the size limit of a host's report.
    pub fn size(&self) -> usize {
        let sizes = self.all_conditions().map(|one| one.on_packet().map_or(1, NatCondition::size));
        1 + sizes.sum::<usize>()
    }

    /// The list of networks in each condition on the source or the destination.
    pub fn nets(&self) -> impl Iterator<Item = &[IpNet]> {
        self.all_conditions().filter_map(|condition| condition.on_packet()?.nets())
    }

    fn all_conditions(&self) -> impl Iterator<Item = &SourceCondition> {
        self.conditions.iter().chain(self.unless.iter().flatten())
    }
}

impl SourceCondition {
    fn on_packet(&self) -> Option<&NatCondition> {
        match self {
            SourceCondition::Packet(condition) => Some(condition),
            SourceCondition::Not(other) => other.on_packet(),
            _ => None,
        }
    }
}
