//! The blocked addresses, from which a host accepts no connection. A *block* is a GlobalNetworkSet that `block` has written, for all hosts or
//! for one.

use std::collections::BTreeMap;
use std::net::IpAddr;
use std::sync::Arc;

use appliance_resources::blocks::only_host;
use appliance_resources::expiry::Time;
use appliance_resources::{Kind, ResourceKey};

use super::address_set::{AddressSet, AddressUnion};
use super::objects::Objects;

/// Blocks with fewer ranges than this are joined into one set, so that a packet needs few lookups.
const LARGE: usize = 256;

/// The blocks of all hosts.
pub(super) struct ClusterBlocks {
    common: Arc<Blocks>,
    /// The blocks that are limited to one host, by its name.
    limited: BTreeMap<String, Vec<Block>>,
}

type Block = (ResourceKey, Arc<AddressSet>);

/// The blocks of one host that have not expired.
#[derive(Default, PartialEq, Eq)]
pub(super) struct Blocks {
    pub(super) each: Vec<Block>,
    /// The addresses of all of them.
    pub(super) all: AddressUnion,
}

impl ClusterBlocks {
    /// Collects the blocks that have not expired. Without a time, none has.
    pub(super) fn new(objects: &Objects, now: Option<Time>) -> ClusterBlocks {
        let mut common = Vec::new();
        let mut limited = BTreeMap::<String, Vec<Block>>::new();
        for (key, object) in objects.of_kind(Kind::GlobalNetworkSet) {
            let Some(block) = object.block() else { continue };
            let Some(addresses) = objects.addresses(key) else { continue };

            let end = Time::of(&block.metadata.annotations);
            if end.is_none() || now < end {
                let blocks = match only_host(&block.metadata) {
                    Some(host) => limited.entry(host.clone()).or_default(),
                    None => &mut common,
                };
                blocks.push((key.clone(), Arc::clone(addresses)));
            }
        }

        ClusterBlocks { common: Arc::new(Blocks::new(common)), limited }
    }

    pub(super) fn of_host(&self, node: &str) -> Arc<Blocks> {
        match self.limited.get(node) {
            Some(own) => Arc::new(Blocks::new([&self.common.each[..], own].concat())),
            None => Arc::clone(&self.common),
        }
    }
}

impl Blocks {
    fn new(each: Vec<Block>) -> Blocks {
        let sets = || each.iter().map(|(_, set)| set);
        let small = Arc::new(AddressSet::union(sets().filter(|set| set.len() < LARGE).map(|set| &**set)));
        let all = AddressUnion(sets().filter(|set| set.len() >= LARGE).cloned().chain([small]).collect());
        Blocks { each, all }
    }

    pub(super) fn is_empty(&self) -> bool {
        self.each.is_empty()
    }

    /// The first block with this address.
    pub(super) fn find(&self, address: IpAddr) -> Option<&ResourceKey> {
        self.with_address(address).next()
    }

    pub(super) fn with_address(&self, address: IpAddr) -> impl Iterator<Item = &ResourceKey> {
        let candidates = if self.all.contains(address) { &self.each[..] } else { &[] };
        candidates.iter().filter(move |(_, set)| set.contains(address)).map(|(key, _)| key)
    }
}
