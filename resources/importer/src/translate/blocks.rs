//! Turns the public addresses that the other firewall denies completely, as with `ufw deny from 203.0.113.9`, into blocks. A `deny` would not
//! mean the same, because only a block also closes SSH for an address.

use appliance_planner::nets::NetSet;
use appliance_resources::address::{Family, Ranges};
use appliance_resources::command::BlockSpec;

use super::decision::{Decision, Decisions, Verdict, reached};
use super::host::Host;
use super::lists::{Addresses, Lists};
use crate::model::packets::{Field, Packets};

/// Takes the blocks out of the incoming decisions of both IP versions. A block applies to the whole cluster, so there are none if only some
/// hosts get the imported rules.
pub(super) fn extract(
    incoming: &mut [Vec<Decision>; 2],
    forwarded: &[Vec<Decision>; 2],
    host: &Host,
) -> Vec<BlockSpec> {
    if !host.is_whole_cluster {
        return Vec::new();
    }

    let (mut lists, mut addresses) = (Lists::new(format!("{}-blocked", host.to)), Vec::new());

    // Private networks and the networks of the host's links are never blocked.
    let spared: Vec<_> =
        NetSet::private().all().iter().copied().chain(host.network.links().map(|(_, net)| net)).collect();

    for family in Family::ALL {
        let (all, spared) =
            (Packets::all(family), Ranges::new(spared.iter().filter_map(|net| family.range(net))));
        let (forwarded, mut kept) =
            (Decisions::from_iter(forwarded[family as usize].iter().cloned()), Decisions::default());

        for decision in std::mem::take(&mut incoming[family as usize]) {
            let packets = &decision.packets;

            // A block comes before all rules and also stops forwarded packets, so no earlier or forwarded decision may allow the address.
            let is_block = decision.verdict == Verdict::DROP
                && decision.comment.is_none()
                && packets.covers_except(Field::Source, &all)
                && !packets[Field::Source].overlaps(&spared)
                && !kept.overlapping(packets).any(Decision::allows)
                && reached(forwarded.overlapping(packets), packets).into_iter().all(Decision::denies);
            if !is_block {
                kept.push(decision);
            } else if let Addresses::Nets(nets) = lists.describe(family, &packets[Field::Source]) {
                addresses.extend(nets);
            }
        }
        incoming[family as usize] = kept.into_vec();
    }

    let of_lists = lists.into_specs().into_iter().map(|list| BlockSpec {
        list: Some(list.name),
        addresses: list.addresses,
        ..BlockSpec::default()
    });
    let single = (!addresses.is_empty()).then(|| BlockSpec { addresses, ..BlockSpec::default() });
    single.into_iter().chain(of_lists).collect()
}
