//! The clients of a row, or the servers of outgoing connections, and the words for them.
//!
//! A text names only the first items of a long list. The alternate format, `{:#}`, names all that the value has.

use std::fmt;
use std::net::IpAddr;
use std::ops::Not;

use appliance_resources::name_list::{NAMED_MAX, first_names};
use appliance_resources::rule::cidr::net_text;
use appliance_resources::rule::interface;
use appliance_resources::three_valued::{all, any};
use ipnet::IpNet;
use serde::{Deserialize, Serialize};

use crate::words::ANYONE;

/// The machines at the other end of some connections: those of at least one of the parts.
#[derive(Clone, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub struct Peers(pub Vec<PeersPart>);

/// The peers that meet all of these conditions. The default has no condition.
#[derive(Clone, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(default, rename_all = "camelCase")]
pub struct PeersPart {
    /// Their addresses.
    pub addresses: Addresses,
    /// The interfaces that lead to them, if these matter. `*` stands for those that the policy does not name.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub on: Vec<String>,
    /// The ranges of the client's port, or of the ICMP code, if these matter.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub source_ports: Vec<(u16, u16)>,
}

/// A set of addresses. It is exact for the addresses that can occur, so `10.0.0.0/24` has no exception for the host itself.
#[derive(Clone, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(default)]
pub struct Addresses {
    /// The addresses that are meant. Without a group, all are.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub only: Vec<Group>,
    /// The exceptions among them.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub except: Vec<Group>,
}

/// Some networks, and what a person calls them.
#[derive(Clone, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(default, rename_all = "camelCase")]
pub struct Group {
    /// A label, a host, a list, a site or a DNS name as a command has it, or a phrase such as `the members`.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub name: Option<String>,
    /// For a label: the number of the hosts that have it.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub hosts: Option<usize>,
    /// The networks.
    pub nets: Vec<IpNet>,
    /// Whether the group has further addresses, which are too many or are not known.
    #[serde(skip_serializing_if = "Not::not")]
    pub has_more: bool,
}

impl Peers {
    /// Whether there are none.
    pub fn is_nobody(&self) -> bool {
        self.0.is_empty()
    }

    /// Whether each possible peer is among them.
    pub fn is_anyone(&self) -> bool {
        self.0 == [PeersPart::default()]
    }

    /// Whether a peer is among them. `None` if that depends on omitted addresses, or on an interface that is not given.
    pub fn contains(&self, address: IpAddr, on: Option<&str>, source_port: u16) -> Option<bool> {
        any(self.0.iter().map(|part| {
            let mut ports = part.source_ports.iter();
            let has_port = part.source_ports.is_empty()
                || ports.any(|(first, last)| (*first..=*last).contains(&source_port));

            all([part.addresses.contains(address), has_interface(&part.on, on), Some(has_port)])
        }))
    }
}

impl Addresses {
    /// Whether the set has every address.
    pub fn is_all(&self) -> bool {
        self.only.is_empty() && self.except.is_empty()
    }

    /// Whether the set has an address. `None` if that depends on the addresses that a group omits.
    pub fn contains(&self, address: IpAddr) -> Option<bool> {
        let is_in = |groups: &[Group]| any(groups.iter().map(|group| group.contains(address)));
        let is_meant = if self.only.is_empty() { Some(true) } else { is_in(&self.only) };

        all([is_meant, is_in(&self.except).map(Not::not)])
    }

    /// The addresses in words. `everybody` is the word for all addresses, and `limit` the number of items after which a list is cut.
    pub fn text(&self, everybody: &str, limit: usize) -> String {
        let mut text =
            if self.only.is_empty() { everybody.to_owned() } else { groups_text(&self.only, limit) };
        if !self.except.is_empty() {
            text += &format!(" except {}", groups_text(&self.except, limit));
        }
        text
    }
}

impl Group {
    pub(super) fn named(name: &str) -> Group {
        Group { name: Some(name.to_owned()), ..Group::default() }
    }

    fn contains(&self, address: IpAddr) -> Option<bool> {
        let is_listed = self.nets.iter().any(|net| net.contains(&address));
        (is_listed || !self.has_more).then_some(is_listed)
    }

    fn items(&self) -> Vec<String> {
        match (&self.name, self.hosts) {
            (Some(name), Some(1)) => vec![format!("{name} (1 host)")],
            (Some(name), Some(hosts)) => vec![format!("{name} ({hosts} hosts)")],
            (Some(name), None) => vec![name.clone()],
            (None, _) => self.nets.iter().map(net_text).collect(),
        }
    }
}

/// `nobody`, `anyone except 10.0.0.9`, or `role=web (2 hosts); anyone on wg0`.
impl fmt::Display for Peers {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        if self.is_nobody() {
            return formatter.write_str("nobody");
        }

        let limit = items_max(formatter);
        let parts = Vec::from_iter(self.0.iter().map(|part| part.text(limit)));
        formatter.write_str(&parts.join("; "))
    }
}

impl PeersPart {
    /// The peers in words. `limit` is the number of items after which a list is cut.
    pub fn text(&self, limit: usize) -> String {
        let range_text = |(first, last): &(u16, u16)| {
            if first == last { first.to_string() } else { format!("{first}-{last}") }
        };

        let mut text = self.addresses.text(ANYONE, limit);
        if !self.on.is_empty() {
            text += &format!(" on {}", interfaces_text(&self.on, limit));
        }
        if !self.source_ports.is_empty() {
            text += &format!(" from port {}", first_names(self.source_ports.iter().map(range_text), limit));
        }
        text
    }
}

pub(super) fn items_max(formatter: &fmt::Formatter<'_>) -> usize {
    if formatter.alternate() { usize::MAX } else { NAMED_MAX }
}

pub(super) fn interfaces_text(names: &[String], limit: usize) -> String {
    let mut words = Vec::from_iter(names.iter().map(String::as_str).filter(|name| *name != interface::ANY));
    if words.len() < names.len() {
        words.push("other interfaces");
    }
    first_names(words, limit)
}

fn groups_text(groups: &[Group], limit: usize) -> String {
    let items = groups.iter().flat_map(Group::items);
    if groups.iter().any(|group| group.name.is_none() && group.has_more) {
        format!("{} and many more", first_names(items.take(limit), limit))
    } else {
        first_names(items, limit)
    }
}

/// Whether a list of interfaces, which is no condition if it is empty, has this one. `None` if that is not known.
pub(super) fn has_interface(names: &[String], name: Option<&str>) -> Option<bool> {
    if names.is_empty() {
        return Some(true);
    }

    let name = name?;
    any(names.iter().map(|listed| (listed != interface::ANY).then(|| interface::matches(listed, name))))
}
