//! Converts the bans of a host that joins with `--keep-rules` into ordinary blocks.
//!
//! A ban is a block that a program such as fail2ban owns. It always applies to all hosts, whereas `limit.rs` can limit an ordinary block to
//! the joining host.

use std::collections::BTreeMap;

use appliance_resources::blocks::LIST;
use appliance_resources::blocks::ban::Ban;
use appliance_resources::expiry::Time;
use appliance_resources::rule::cidr::net_text;
use appliance_resources::{AnyResource, GlobalNetworkSet, GlobalNetworkSetSpec, ObjectMeta};

use crate::list::{PART_ENTRIES, Purpose, part_key};

/// Up to this number of bans, each keeps an object of its own, so that its owner can end it. With more, all of them go into lists, because
/// so many objects would slow down every command.
const SINGLE_BANS_MAX: usize = 2_000;

/// Returns one block for each ban, or one list for each time at which bans end.
pub(super) fn as_blocks(bans: &[(String, Ban)]) -> Vec<AnyResource> {
    if bans.len() <= SINGLE_BANS_MAX {
        return bans.iter().map(|(name, ban)| block(name, vec![net_text(&ban.net)], ban.end)).collect();
    }

    let mut by_end = BTreeMap::<Option<Time>, Vec<String>>::new();
    for (_, ban) in bans {
        by_end.entry(ban.end).or_default().push(net_text(&ban.net));
    }

    let mut blocks = Vec::new();
    for (end, nets) in by_end {
        // The names of other lists have no capital letters.
        let list = end.map_or_else(|| "Bans".to_owned(), |end| format!("Bans-{}", end.0));
        for (index, nets) in nets.chunks(PART_ENTRIES).enumerate() {
            let mut part = block(&part_key(&list, index).name, nets.to_vec(), end);
            part.meta_mut().labels.insert(LIST.to_owned(), list.clone());
            blocks.push(part);
        }
    }
    blocks
}

fn block(name: &str, nets: Vec<String>, end: Option<Time>) -> AnyResource {
    let mut metadata = ObjectMeta::named(name);
    Purpose::Block { end }.mark(&mut metadata);

    GlobalNetworkSet { metadata, spec: GlobalNetworkSetSpec { nets } }.into()
}
