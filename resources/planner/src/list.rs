//! A named list of addresses, for rules or as a block.
//!
//! An object has a limited size, so a list is divided into parts by a hash of each entry. An entry keeps its part, and the node
//! replicates only the difference of each.

use appliance_resources::block::{BLOCK, LIST};
use appliance_resources::command::WarningReason;
use appliance_resources::expiry::{EXPIRES, Time};
use appliance_resources::protection::short_hash;
use appliance_resources::rule::cidr::net_text;
use appliance_resources::validate::name;
use appliance_resources::{
    AnyResource, GlobalNetworkSet, GlobalNetworkSetSpec, Kind, ObjectMeta, ResourceKey,
};
use ipnet::IpNet;

use crate::nets::{self, entries};
use crate::plan::{Plan, lasts, metadata};
use crate::source::{PlanError, Source};
use crate::text::{command_line, slug, until};

/// The average number of entries in a part is at most this. With the longest entries, it has about half of the limit for objects.
const PART_ENTRIES: usize = 40_000;

/// Entries that a message names.
const NAMED_MAX: usize = 3;

/// The new content of a list.
#[derive(Debug)]
pub struct List {
    pub(crate) name: String,
    /// Sorted, and not empty.
    pub(crate) nets: Vec<IpNet>,
}

/// What a network set is for.
#[derive(Clone, Copy)]
pub(crate) enum Purpose {
    Rules,
    Block { end: Option<Time> },
}

/// The canonical form of the name of a list.
pub fn parse_name(text: &str) -> Result<String, String> {
    if text.is_empty() || name::label_value(text).is_err() {
        return Err("must be a word of at most 63 letters, digits, '-', '_' and '.'".to_owned());
    }
    Ok(text.to_lowercase())
}

impl List {
    pub(crate) fn parse(name: String, addresses: &[String]) -> Result<List, String> {
        Ok(List { name, nets: nets::parse_all(addresses)? })
    }

    /// Plans the changes from the stored parts to this content.
    pub(crate) fn replace(
        &self,
        source: &dyn Source,
        plan: &mut Plan,
        mut purpose: Purpose,
    ) -> Result<(), PlanError> {
        let (name, stored) = (&self.name, parts(source, &self.name, purpose)?);
        if let (Purpose::Block { end }, Some(first)) = (&mut purpose, stored.first()) {
            let earlier = Time::of(&first.meta().annotations);
            if earlier != *end && lasts(earlier, *end) {
                *end = earlier;
                plan.warn(
                    WarningReason::Kept,
                    format!(
                        "--for does not shorten the block of the list {name}; to do that, unblock it first"
                    ),
                );
            }
        }
        let count = self.nets.len().div_ceil(PART_ENTRIES).next_power_of_two();
        let mut contents = vec![Vec::new(); count];
        for net in &self.nets {
            contents[hash(net) % count].push(net_text(net));
        }
        let keys: Vec<ResourceKey> = (0..count).map(|index| part_key(name, index)).collect();
        // An older cluster needs several revisions, so an entry must be in its new part before it leaves the old one.
        for (key, nets) in keys.iter().zip(contents).rev() {
            let old = stored.iter().find(|old| old.key() == *key);
            if old.is_none() && source.get(key)?.is_some_and(|set| set.meta().labels.get(LIST) != Some(name))
            {
                return Err(
                    format!("{key} exists, and is no part of the list {name}; rename or delete it").into()
                );
            }
            let mut metadata = metadata(&key.name, old);
            metadata.labels.insert(LIST.to_owned(), name.clone());
            purpose.mark(&mut metadata);
            plan.put(GlobalNetworkSet { metadata, spec: GlobalNetworkSetSpec { nets } }.into(), old);
        }
        for unused in stored.iter().filter(|old| !keys.contains(&old.key())) {
            plan.delete(unused);
        }
        let mut before: Vec<IpNet> = stored.iter().flat_map(entries).collect();
        before.sort_unstable();
        if self.nets.len() * 2 < before.len() {
            let (before, after) = (before.len(), self.nets.len());
            let message =
                format!("the list {name} loses more than half of its entries: {after} instead of {before}");
            plan.warn(WarningReason::Replaced, message);
        }
        plan.say(self.describe(&before, purpose));
        Ok(())
    }

    fn describe(&self, before: &[IpNet], purpose: Purpose) -> String {
        let state = match purpose {
            Purpose::Rules => "List".to_owned(),
            Purpose::Block { end } => format!("Blocked{}: list", until(end)),
        };
        let (added, removed) =
            (difference(&self.nets, before, "added"), difference(before, &self.nets, "removed"));
        format!("{state} {} with {} entries: {added}, {removed}", self.name, self.nets.len())
    }
}

impl Purpose {
    /// Sets the label and the end of a block.
    pub(crate) fn mark(self, metadata: &mut ObjectMeta) {
        let Purpose::Block { end } = self else { return };
        metadata.labels.insert(BLOCK.to_owned(), "true".to_owned());
        match end {
            Some(end) => metadata.annotations.insert(EXPIRES.to_owned(), end.to_string()),
            None => metadata.annotations.remove(EXPIRES),
        };
    }
}

/// Plans the deletion of a blocked list.
pub(crate) fn unblock(source: &dyn Source, name: &str) -> Result<Plan, PlanError> {
    let (mut plan, parts) = (Plan::default(), parts(source, name, Purpose::Block { end: None })?);
    if parts.is_empty() {
        let first = part_key(name, 0);
        plan.depend_on(first.clone(), source.get(&first)?.as_ref());
        plan.say(format!("Not blocked: list {name}"));
    } else {
        parts.iter().for_each(|part| plan.delete(part));
        plan.say(format!("Unblocked: list {name}"));
    }
    Ok(plan)
}

/// The stored parts of a list. Fails if it has another purpose.
fn parts(source: &dyn Source, name: &str, purpose: Purpose) -> Result<Vec<AnyResource>, PlanError> {
    let label = format!("{LIST}={name}");
    let parts = source.list(Kind::GlobalNetworkSet, &label)?;
    match (purpose, parts.first().map(|part| part.block().is_some())) {
        (Purpose::Rules, Some(true)) => {
            Err(format!("the list {name} is blocked; choose another name").into())
        }
        (Purpose::Block { .. }, Some(false)) => {
            let delete = command_line(["delete", "gns", "-l", &label, "--yes"]);
            Err(format!("the list {name} is no block, but a list for rules. To delete it: {delete}").into())
        }
        _ => Ok(parts),
    }
}

fn part_key(list: &str, index: usize) -> ResourceKey {
    let name =
        if slug(list) == list { list.to_owned() } else { format!("{}-{}", slug(list), short_hash(list)) };
    ResourceKey::global(Kind::GlobalNetworkSet, format!("list-{name}.{}", index + 1))
}

/// `2 added (192.0.2.1, 192.0.2.2)`, for the entries of `these` that the sorted `those` lacks.
fn difference(these: &[IpNet], those: &[IpNet], verb: &str) -> String {
    let missing = these.iter().filter(|net| those.binary_search(net).is_err());
    let names: Vec<String> = missing.clone().take(NAMED_MAX).map(net_text).collect();
    match missing.count() {
        0 => format!("0 {verb}"),
        count @ ..=NAMED_MAX => format!("{count} {verb} ({})", names.join(", ")),
        count => format!("{count} {verb} ({}, …)", names.join(", ")),
    }
}

/// The same in every version, and even for networks whose last bits are all zero.
fn hash(net: &IpNet) -> usize {
    let bits = match net {
        IpNet::V4(net) => u128::from(net.addr().to_bits()),
        IpNet::V6(net) => net.addr().to_bits(),
    };
    let folded = ((bits >> 64) as u64).rotate_left(29) ^ bits as u64;
    (folded.wrapping_mul(0x9e37_79b9_7f4a_7c15) >> 56) as usize
}
