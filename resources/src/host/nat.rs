//! The DNAT rules of other programs, as a host reports them. For example, `docker run -p 8080:80` creates a rule that sends TCP port 8080
//! of the host to port 80 of a container. Such a rule *publishes* port 8080.
//!
//! The host flattens the chains of a table into a list of [`NatRule`]s. `network/translation.rs` applies that list to a packet.

use std::net::{IpAddr, SocketAddr};

use ipnet::IpNet;
use serde::{Deserialize, Deserializer, Serialize, Serializer};

use crate::address::{ByFamily, Family, Ranges, range_of};
use crate::rule::protocol::{SCTP, TCP, UDP};

/// One DNAT rule, together with the conditions of all jumps that lead to it.
///
/// To extend this type, add a field and not a condition: an older node ignores an unknown field, but cannot read an unknown condition.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub struct NatRule {
    /// The table as nft names it, for example `ip nat`.
    pub table: String,
    /// All of these must be true. Several can be about the same field: nft 1.0 writes each end of a range as one.
    pub conditions: Vec<NatCondition>,
    /// The exceptions: the conditions of each earlier rule that ends the search, such as a `return`. This rule does not apply to a packet
    /// that meets all conditions of one entry.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub unless: Vec<Vec<NatCondition>>,
    /// The new destination. `None` if the host cannot decode it.
    pub target: Option<NatTarget>,
    /// The further targets among which the rule chooses by chance, such as the other pods of a service.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub other_targets: Vec<NatTarget>,
    /// Whether it takes only some of the matching connections, by chance. The others meet the next rules.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub is_by_chance: bool,
    /// What happens to the mark of a translated packet, in this order. Masquerading can depend on it.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub marks: Vec<NatMark>,
    /// Whether the rule is an *outline*: a summary of many rules that are too large for the cluster to store (`network/nat_outline.rs`).
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub is_outline: bool,
}

/// A change of the mark to `(mark & keep) ^ flip`.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct NatMark {
    /// The conditions in addition to those of the rule.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub conditions: Vec<NatCondition>,
    /// The bits that stay.
    pub keep: u32,
    /// The bits that are then inverted.
    pub flip: u32,
}

/// A condition of a rule.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub enum NatCondition {
    /// The packet has this IP version. The stored form is `{"ipv4": true}` or `{"ipv4": false}`.
    #[serde(rename = "ipv4", serialize_with = "write_is_ipv4", deserialize_with = "read_is_ipv4")]
    Family(Family),
    /// The protocol has one of these numbers.
    Protocols(Vec<u8>),
    /// The source is in one of these networks.
    Source(Vec<IpNet>),
    /// The destination is in one of these networks.
    Destination(Vec<IpNet>),
    /// The destination is an address of the host.
    Local,
    /// The destination port is in one of these ranges.
    Ports(Vec<(u16, u16)>),
    /// The packet arrives at this interface. A `*` at the end stands for any text.
    Interface(String),
    /// The opposite of a condition.
    Not(Box<NatCondition>),
    /// The host cannot read the condition.
    Unknown,
}

/// The new destination.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct NatTarget {
    /// `None` for a redirection to the host itself.
    pub address: Option<IpAddr>,
    /// `None` if the port stays.
    pub port: Option<u16>,
    /// The interface that leads to the address. `None` if the host itself has it.
    pub interface: Option<String>,
}

impl NatRule {
    /// Stands for rules that are not known, and so may translate any packet.
    pub fn unknown(table: &str) -> NatRule {
        NatRule { table: table.to_owned(), ..NatRule::default() }
    }

    /// All destinations to which it can send a connection.
    pub fn targets(&self) -> impl Iterator<Item = &NatTarget> {
        self.target.iter().chain(&self.other_targets)
    }

    /// The number of values in the rule, which counts towards the size limit of a host's report. A target counts twice.
    pub fn size(&self) -> usize {
        let conditions: usize = self.all_conditions().map(NatCondition::size).sum();

        1 + conditions + self.marks.len() + 2 * self.targets().count()
    }

    /// Whether the host has understood all of it.
    pub fn is_known(&self) -> bool {
        self.target.is_some() && !self.conditions.contains(&NatCondition::Unknown)
    }

    /// The ports that the rule publishes, as (protocol, port that clients connect to, port at the target). A rule publishes none if it
    /// names no port, or only loopback addresses.
    pub fn published(&self) -> impl Iterator<Item = (u8, u16, u16)> {
        let new_port = self.target.as_ref().and_then(|target| target.port);
        let by_protocol: Vec<(u8, Ranges)> =
            self.published_protocols().iter().map(|protocol| (*protocol, self.ports(*protocol))).collect();

        // No client can connect to port 0, which stands for a whole protocol in a list of services.
        let all = Ranges::union(by_protocol.iter().map(|(_, ports)| ports));
        let ranges = Vec::from_iter(all.within((1, u128::from(u16::MAX))));

        ranges.into_iter().flat_map(|(first, last)| (first as u16)..=(last as u16)).flat_map(move |port| {
            let protocols = by_protocol.iter().filter(|(_, ports)| ports.has(port));
            Vec::from_iter(protocols.map(|(protocol, _)| (*protocol, port, new_port.unwrap_or(port))))
        })
    }

    /// The protocols for which the rule can publish a port.
    fn published_protocols(&self) -> &'static [u8] {
        let names_ports = self.conditions.iter().any(|one| matches!(one, NatCondition::Ports(_)));
        let is_for_loopback =
            self.destinations().is_some_and(|nets| nets.iter().all(|net| net.addr().is_loopback()));

        if self.target.is_none() || !names_ports || is_for_loopback {
            &[]
        } else if self.conditions.iter().any(|one| matches!(one, NatCondition::Protocols(_))) {
            &[TCP, UDP, SCTP]
        } else {
            &[TCP, UDP]
        }
    }

    /// The ports of one protocol that the rule can translate: those of its conditions, without those of its exceptions.
    fn ports(&self, protocol: u8) -> Ranges {
        let ports_of = |conditions: &[NatCondition]| {
            intersection(conditions.iter().filter_map(|condition| condition.ports(protocol)))
        };

        // An exception for only some of the rule's packets, such as those of one client, leaves the port published.
        let depends_only_on_port = |condition: &NatCondition| {
            condition.ports(protocol).is_some() || self.conditions.contains(condition)
        };
        let exceptions = self.unless.iter().filter(|conditions| conditions.iter().all(depends_only_on_port));

        exceptions.fold(ports_of(&self.conditions), |ports, conditions| ports.without(&ports_of(conditions)))
    }

    /// The destinations that meet all conditions. `None` if the rule names none.
    pub fn destinations(&self) -> Option<Vec<IpNet>> {
        let named = self.conditions.iter().rev().find_map(|condition| match condition {
            NatCondition::Destination(nets) => Some(nets),
            _ => None,
        })?;
        let matching = ByFamily::from_fn(|family| {
            intersection(self.conditions.iter().filter_map(|condition| condition.destinations(family)))
        });

        // Each network is cut on its own, so that two addresses of a load balancer do not become one network.
        let mut destinations = Vec::new();
        for net in named {
            let family = Family::of(net);
            let part = Ranges::new(matching.get(family).within(range_of(net)));
            destinations.extend(family.nets(&part));
        }
        Some(destinations)
    }

    /// Whether the rule names the addresses to which clients connect.
    pub fn names_destination(&self) -> bool {
        self.conditions.iter().any(|condition| matches!(condition, NatCondition::Destination(_)))
    }

    /// Whether the rule also translates the packets for any other machine.
    pub fn is_for_any_address(&self) -> bool {
        !self.names_destination() && !self.conditions.contains(&NatCondition::Local)
    }

    /// Whether the new destination is the host itself.
    pub fn is_redirection(&self) -> bool {
        self.target.as_ref().is_some_and(|target| target.interface.is_none())
    }

    /// The list of networks in each condition on the source or the destination.
    pub fn nets(&self) -> impl Iterator<Item = &[IpNet]> {
        self.all_conditions().filter_map(NatCondition::nets)
    }

    /// Whether it can translate a packet for this port. Only its conditions on the port count.
    pub fn may_have_port(&self, port: u16) -> bool {
        self.conditions.iter().all(|condition| match condition {
            NatCondition::Ports(ranges) => {
                ranges.iter().any(|(first, last)| (*first..=*last).contains(&port))
            }
            _ => true,
        })
    }

    /// Whether it can translate a packet with this protocol. Only its conditions on the protocol count.
    pub fn may_have_protocol(&self, protocol: u8) -> bool {
        let excludes = |one: &_| matches!(one, NatCondition::Protocols(all) if !all.contains(&protocol));
        !self.conditions.iter().any(excludes)
    }

    fn all_conditions(&self) -> impl Iterator<Item = &NatCondition> {
        let of_marks = self.marks.iter().flat_map(|mark| &mark.conditions);
        self.conditions.iter().chain(self.unless.iter().flatten()).chain(of_marks)
    }
}

impl NatCondition {
    /// The opposite condition.
    pub fn negated(self) -> NatCondition {
        match self {
            NatCondition::Not(other) => *other,
            NatCondition::Unknown => NatCondition::Unknown,
            other => NatCondition::Not(Box::new(other)),
        }
    }

    /// The number of values in the condition, which counts towards the size limit of a host's report.
    pub fn size(&self) -> usize {
        match self {
            NatCondition::Source(nets) | NatCondition::Destination(nets) => nets.len().max(1),
            NatCondition::Ports(ranges) => ranges.len().max(1),
            NatCondition::Not(other) => other.size(),
            _ => 1,
        }
    }

    /// The ports of one protocol that meet the condition. `None` if it is about neither the protocol nor the port.
    fn ports(&self, protocol: u8) -> Option<Ranges> {
        match self {
            NatCondition::Protocols(numbers) if numbers.contains(&protocol) => Some(Ranges::all()),
            NatCondition::Protocols(_) => Some(Ranges::default()),
            NatCondition::Ports(ranges) => {
                Some(Ranges::new(ranges.iter().map(|(first, last)| (u128::from(*first), u128::from(*last)))))
            }
            NatCondition::Not(other) => Some(other.ports(protocol)?.complement()),
            _ => None,
        }
    }

    /// The destinations of one IP version that meet the condition. `None` if it is not about the destination.
    fn destinations(&self, family: Family) -> Option<Ranges> {
        match self {
            NatCondition::Destination(nets) => {
                Some(Ranges::new(nets.iter().filter_map(|net| family.range(net))))
            }
            NatCondition::Not(other) => Some(other.destinations(family)?.complement()),
            _ => None,
        }
    }

    pub(super) fn nets(&self) -> Option<&[IpNet]> {
        match self {
            NatCondition::Source(nets) | NatCondition::Destination(nets) => Some(nets),
            NatCondition::Not(other) => other.nets(),
            _ => None,
        }
    }
}

impl NatTarget {
    /// The new destination of a packet.
    pub fn apply(&self, to: SocketAddr) -> SocketAddr {
        SocketAddr::new(self.address.unwrap_or(to.ip()), self.port.unwrap_or(to.port()))
    }
}

fn intersection(sets: impl Iterator<Item = Ranges>) -> Ranges {
    sets.fold(Ranges::all(), |common, set| common.and(&set))
}

fn write_is_ipv4<S: Serializer>(family: &Family, serializer: S) -> Result<S::Ok, S::Error> {
    serializer.serialize_bool(*family == Family::V4)
}

fn read_is_ipv4<'de, D: Deserializer<'de>>(deserializer: D) -> Result<Family, D::Error> {
    Ok(if bool::deserialize(deserializer)? { Family::V4 } else { Family::V6 })
}

#[test]
fn family_is_stored_as_a_boolean() {
    let conditions = Family::ALL.map(NatCondition::Family);
    let stored = r#"[{"ipv4":true},{"ipv4":false}]"#;
    assert_eq!(serde_json::to_string(&conditions).unwrap(), stored);
    assert_eq!(serde_json::from_str::<Vec<NatCondition>>(stored).unwrap(), conditions);
}
