//! The DNAT rules of other programs, as a host reports them.

use std::net::{IpAddr, SocketAddr};

use ipnet::IpNet;
use serde::{Deserialize, Deserializer, Serialize, Serializer};

use crate::address::Family;
use crate::rule::protocol::{TCP, UDP};

/// A rule with the conditions of all jumps that lead to it.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct NatRule {
    /// The table as nft names it, for example `ip nat`.
    pub table: String,
    /// All of these must be true.
    pub conditions: Vec<NatCondition>,
    /// The conditions of each earlier rule that ends the search.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub unless: Vec<Vec<NatCondition>>,
    /// `None` if the host cannot read it.
    pub target: Option<NatTarget>,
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
        NatRule { table: table.to_owned(), conditions: Vec::new(), unless: Vec::new(), target: None }
    }

    /// Whether the host has understood all of it.
    pub fn is_known(&self) -> bool {
        self.target.is_some() && !self.conditions.contains(&NatCondition::Unknown)
    }

    /// The protocols and ports that the rule forwards, each with the port at the target. A rule for a loopback address publishes none.
    pub fn published(&self) -> impl Iterator<Item = (u8, u16, u16)> {
        let (mut protocols, mut ranges, mut target) = (&[TCP, UDP][..], &[][..], self.target.as_ref());
        for condition in &self.conditions {
            match condition {
                NatCondition::Protocols(numbers) => protocols = numbers,
                NatCondition::Ports(ports) => ranges = ports,
                NatCondition::Destination(nets) if nets.iter().all(|net| net.addr().is_loopback()) => {
                    target = None
                }
                _ => {}
            }
        }
        let ports = ranges.iter().flat_map(|(first, last)| *first..=*last);
        let ports = ports.map_while(move |port| Some((port, target?.port.unwrap_or(port))));
        ports.flat_map(move |(port, to)| protocols.iter().map(move |protocol| (*protocol, port, to)))
    }

    /// Whether the new destination is the host itself.
    pub fn is_redirection(&self) -> bool {
        self.target.as_ref().is_some_and(|target| target.interface.is_none())
    }

    /// The lists of networks that the rule tells from other addresses.
    pub fn nets(&self) -> impl Iterator<Item = &[IpNet]> {
        self.conditions.iter().chain(self.unless.iter().flatten()).filter_map(NatCondition::nets)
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

    fn nets(&self) -> Option<&[IpNet]> {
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
