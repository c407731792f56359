//! The blocked addresses, which no host accepts a connection from.

use std::net::IpAddr;
use std::sync::Arc;

use appliance_resources::expiry::Time;
use appliance_resources::{AnyResource, Kind, ResourceKey};

use super::address_set::{AddressSet, Addresses};
use super::objects::Objects;

/// Smaller blocks are joined, so that a packet needs few lookups.
const LARGE: usize = 256;

/// The blocks that have not expired.
#[derive(Default, PartialEq, Eq)]
pub(super) struct Blocks {
    each: Vec<(ResourceKey, Arc<AddressSet>)>,
    pub(super) all: Addresses,
}

impl Blocks {
    pub(super) fn new(objects: &Objects, now: Option<Time>) -> Blocks {
        let in_force = |(key, object): (&ResourceKey, &AnyResource)| {
            let end = Time::of(&object.block()?.metadata.annotations);
            Some((key.clone(), Arc::clone(objects.addresses(key)?))).filter(|_| end.is_none() || now < end)
        };
        let each: Vec<_> = objects.of_kind(Kind::GlobalNetworkSet).filter_map(in_force).collect();
        let sets = || each.iter().map(|(_, set)| set);
        let small = Arc::new(AddressSet::union(sets().filter(|set| set.len() < LARGE).map(|set| &**set)));
        let all = Addresses(sets().filter(|set| set.len() >= LARGE).cloned().chain([small]).collect());
        Blocks { each, all }
    }

    pub(super) fn is_empty(&self) -> bool {
        self.each.is_empty()
    }

    /// The first block with this address.
    pub(super) fn find(&self, address: IpAddr) -> Option<&ResourceKey> {
        let candidates = if self.all.contains(address) { &self.each[..] } else { &[] };
        candidates.iter().find(|(_, set)| set.contains(address)).map(|(key, _)| key)
    }
}
