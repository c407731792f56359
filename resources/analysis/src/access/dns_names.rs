//! Gives addresses to the DNS names in the rules of a host, because the search divides packets by their addresses.
//!
//! A host looks up the names of clients in the rules that it enforces, such as `--from office.example.com`, and reports their addresses. No
//! address is known for the name of a server, for a pattern such as `*.example.com`, or for a name in a rule that is only previewed. Each of
//! these gets a *stand-in*: an address in the internet that hardly any rule names, and that represents the machines with this name.

use std::collections::{BTreeMap, BTreeSet};
use std::net::{IpAddr, Ipv4Addr};

use appliance_resources::address::Family;
use appliance_resources::is_link_local_v6;
use appliance_resources::rule::domain::{self, AddressNames};
use ipnet::IpNet;

use super::sides::stranger;
use crate::evaluator::AddressUnion;

/// The names and patterns in the rules of one host, in the canonical form.
#[derive(Default)]
pub(super) struct DnsNames {
    /// The addresses of each name.
    pub(super) addresses: BTreeMap<String, NameAddresses>,
    /// The names of each of these addresses.
    by_address: BTreeMap<IpAddr, Vec<String>>,
    /// The names that the host has not looked up.
    unresolved: Vec<String>,
}

/// The addresses that stand for one name.
pub(super) struct NameAddresses {
    pub(super) set: AddressUnion,
    /// Whether the host has reported them. Otherwise they are stand-ins.
    pub(super) are_real: bool,
}

impl DnsNames {
    /// `patterns` has the names and patterns of all rules. `followed` has the addresses that the host has reported for some of them.
    pub(super) fn new(
        patterns: BTreeSet<&String>,
        followed: &BTreeMap<String, BTreeSet<IpAddr>>,
    ) -> DnsNames {
        let mut names = DnsNames::default();
        for (pattern, offset) in patterns.into_iter().zip(1..) {
            let known = followed.get(pattern).filter(|addresses| !addresses.is_empty());
            let stand_ins = Family::ALL.map(|family| family.address(stranger(family) + offset)).into();
            let addresses = known.unwrap_or(&stand_ins);

            for address in addresses {
                names.by_address.entry(*address).or_default().push(pattern.clone());
            }
            let set = addresses.iter().copied().map(IpNet::from).collect();
            names.addresses.insert(pattern.clone(), NameAddresses { set, are_real: known.is_some() });

            if !followed.contains_key(pattern) {
                names.unresolved.push(pattern.clone());
            }
        }
        names
    }

    /// The addresses of each name that this name or pattern matches.
    pub(super) fn matching(&self, pattern: &str) -> Vec<&AddressUnion> {
        if !domain::is_wildcard(pattern) {
            return Vec::from_iter(self.addresses.get(pattern).map(|addresses| &addresses.set));
        }

        let matching = self.addresses.iter().filter(|(name, _)| domain::matches(pattern, name));
        matching.map(|(_, addresses)| &addresses.set).collect()
    }

    /// The lists of names that a real peer can have, each of which needs an evaluation.
    ///
    /// One list has the names whose reported addresses include the peer. If some names are not looked up, the peer may have those too, so a
    /// second list adds them. A multicast, broadcast, unspecified or link-local address gets no second list.
    pub(super) fn possible_for(&self, peer: IpAddr) -> Vec<Vec<String>> {
        let mut known = self.by_address.get(&peer).cloned().unwrap_or_default();
        known.retain(|name| self.addresses.get(name).is_some_and(|addresses| addresses.are_real));

        let is_group = peer.is_multicast() || peer == Ipv4Addr::BROADCAST;
        if self.unresolved.is_empty() || is_group || peer.is_unspecified() || is_link_local_v6(&peer) {
            return vec![known];
        }
        vec![[&known[..], &self.unresolved].concat(), known]
    }

    /// The names of the two addresses of a packet that the search has made up. Stand-ins count here.
    pub(super) fn of_packet(&self, source: IpAddr, destination: IpAddr) -> AddressNames {
        let names = |address| self.by_address.get(&address).cloned().unwrap_or_default();

        AddressNames { source: names(source), destination: names(destination) }
    }
}
