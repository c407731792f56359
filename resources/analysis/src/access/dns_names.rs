//! The addresses of the DNS names in the rules of a host.
//!
//! A host reports addresses only for the names of clients in the rules that it already has. Any other name or pattern gets
//! the address of a stranger as its stand-in.

use std::collections::{BTreeMap, BTreeSet};
use std::net::{IpAddr, Ipv4Addr};

use appliance_resources::address::Family;
use appliance_resources::is_link_local_v6;
use appliance_resources::rule::domain::{self, AddressNames};
use ipnet::IpNet;

use super::sides::stranger;
use crate::evaluator::AddressUnion;

/// The names and patterns, in the canonical form.
#[derive(Default)]
pub(super) struct DnsNames {
    /// The addresses of each name, and whether they are real.
    pub(super) addresses: BTreeMap<String, (AddressUnion, bool)>,
    by_address: BTreeMap<IpAddr, Vec<String>>,
    /// The names that the host has not looked up.
    unresolved: Vec<String>,
}

impl DnsNames {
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
            names.addresses.insert(pattern.clone(), (set, known.is_some()));

            if !followed.contains_key(pattern) {
                names.unresolved.push(pattern.clone());
            }
        }
        names
    }

    /// The addresses of each name that has this pattern.
    pub(super) fn matching(&self, pattern: &str) -> Vec<&AddressUnion> {
        if !domain::is_wildcard(pattern) {
            return Vec::from_iter(self.addresses.get(pattern).map(|(addresses, _)| addresses));
        }

        let matching = self.addresses.iter().filter(|(name, _)| domain::matches(pattern, name));
        matching.map(|(_, (addresses, _))| addresses).collect()
    }

    /// The lists of names that a real peer can have. It may have those that the host has not looked up, as in a preview.
    pub(super) fn possible_for(&self, peer: IpAddr) -> Vec<Vec<String>> {
        let mut known = self.by_address.get(&peer).cloned().unwrap_or_default();
        known.retain(|name| self.addresses.get(name).is_some_and(|(_, are_real)| *are_real));

        let is_group = peer.is_multicast() || peer == Ipv4Addr::BROADCAST;
        if self.unresolved.is_empty() || is_group || peer.is_unspecified() || is_link_local_v6(&peer) {
            return vec![known];
        }
        vec![[&known[..], &self.unresolved].concat(), known]
    }

    pub(super) fn of(&self, source: IpAddr, destination: IpAddr) -> AddressNames {
        let names = |address| self.by_address.get(&address).cloned().unwrap_or_default();

        AddressNames { source: names(source), destination: names(destination) }
    }
}
