//! Keeps the blocked addresses, in one set for each time at which blocks end. A block costs only its own addresses.
//!
//! Single addresses and networks are in separate sets, so that the first network does not turn a large hash set into an
//! interval set.

use std::collections::BTreeMap;

use appliance_resources::expiry::Time;
use appliance_resources::{GlobalNetworkSet, parse_net};
use ipnet::IpNet;

use crate::nft::{ByFamily, Family, Set, SetKind};
use crate::policy::desired::{Blocked, SetId};
use crate::policy::prefix_set::{PrefixSet, is_address, members_of};

/// The members of all sets, by their end and by whether they are single addresses. No set is empty.
#[derive(Clone, Debug, Default)]
pub(crate) struct Blocks(BTreeMap<(Blocked, bool), ByFamily<PrefixSet>>);

impl Blocks {
    /// Replaces one version of a block by another. `None` stands for an object that does not exist, or is no block.
    pub(crate) fn on_change(&mut self, before: Option<&GlobalNetworkSet>, now: Option<&GlobalNetworkSet>) {
        self.change(now, PrefixSet::add);
        self.change(before, PrefixSet::remove);
        self.0.retain(|_, members| {
            Family::ALL.iter().any(|family| !members.get(*family).elements().is_empty())
        });
    }

    fn change(&mut self, block: Option<&GlobalNetworkSet>, change: fn(&mut PrefixSet, IpNet)) {
        let Some(block) = block else { return };
        let sets = match Time::of(&block.metadata.annotations) {
            Some(end) => vec![Blocked::Timed, Blocked::Until(end)],
            None => vec![Blocked::Always],
        };
        for net in block.spec.nets.iter().filter_map(|net| parse_net(net)).flat_map(members_of) {
            for set in &sets {
                change(self.0.entry((*set, is_address(&net))).or_default().get_mut(Family::of(&net)), net);
            }
        }
    }

    /// What each set has.
    pub(crate) fn ends(&self) -> BTreeMap<SetId, Blocked> {
        self.0.keys().map(|(blocked, are_addresses)| (id(*blocked, *are_addresses), *blocked)).collect()
    }

    /// The kernel sets. Cheap, because clones share the members.
    pub(crate) fn kernel_sets(&self) -> impl Iterator<Item = (SetId, ByFamily<Set>)> {
        self.0.iter().map(|((blocked, are_addresses), members)| {
            let kind = if *are_addresses { SetKind::Addresses } else { SetKind::Nets };
            let sets =
                ByFamily::from_fn(|family| Set::new(kind(family), members.get(family).elements().clone()));
            (id(*blocked, *are_addresses), sets)
        })
    }
}

fn id(blocked: Blocked, are_addresses: bool) -> SetId {
    let end = match blocked {
        Blocked::Always => "always".to_owned(),
        Blocked::Timed => "timed".to_owned(),
        Blocked::Until(end) => format!("until_{}", end.0),
    };
    SetId(format!("b:{}_{end}", if are_addresses { "addresses" } else { "nets" }).into())
}
