//! Plans the content of a *list*: a named set of addresses that rules can use, or that is blocked as a whole. The content comes from a file
//! or from a download.
//!
//! An object has a limited size, so a list is stored as several GlobalNetworkSets, its *parts*. A hash of each entry chooses its part. So
//! an entry stays in its part when others change, and the node replicates only the difference.

use appliance_resources::blocks::{BLOCK, LIST, ONLY_ON, only_host};
use appliance_resources::command::{DownloadSpec, WarningReason};
use appliance_resources::command_result::{ResultAction, ResultLine};
use appliance_resources::expiry::{EXPIRES, Time};
use appliance_resources::rule::cidr::net_text;
use appliance_resources::validate::name;
use appliance_resources::{
    AnyResource, GlobalNetworkSet, GlobalNetworkSetSpec, Kind, Labels, ListSource, ListSourceSpec, Message,
    ObjectMeta, ResourceKey,
};
use ipnet::IpNet;

use crate::facts::Facts;
use crate::list_source::{self, Origin, how_to_accept, is_standalone, mark_standalone, part_prefix};
use crate::nets::{self, entries};
use crate::never_block::Omission;
use crate::plan::{ObjectPlan, Operation, lasts, metadata};
use crate::sharp_change;
use crate::source::{PlanError, Source, in_force, is_host};
use crate::text::command;

/// Upper limit for the average number of entries in a part. Even with the longest entries, such a part has only about half of the maximum
/// size of an object.
pub(crate) const PART_ENTRIES: usize = 40_000;

/// Entries that a message names.
const EXAMPLE_ENTRIES_MAX: usize = 3;

/// The new content of a list.
#[derive(Debug)]
pub struct List {
    /// Its name.
    pub name: String,
    pub(crate) origin: Origin,
    /// Whether the content is stored even if it differs sharply from the old one (`sharp_change.rs`), as with `--accept`.
    pub is_accepted: bool,
    /// Whether it comes from the command `list`.
    pub(crate) is_standalone: bool,
    /// Whether a file loses its private networks unless it is accepted, as a download does whose ListSource says so.
    pub(crate) is_public_only: bool,
}

/// What a list or another network set is for: rules select it, or its addresses are blocked.
#[derive(Clone, Copy, Debug, PartialEq)]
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
    /// A list from a file.
    pub(crate) fn parse(name: String, addresses: &[String], is_accepted: bool) -> Result<List, String> {
        Ok(List { origin: Origin::File(nets::parse_all(addresses)?), is_accepted, ..List::to_refresh(name) })
    }

    /// A list that is downloaded. The URLs are validated here, because the download happens before the ListSource is written.
    pub(crate) fn with_urls(name: String, download: DownloadSpec, purpose: Purpose) -> Result<List, String> {
        let DownloadSpec { urls, every, public_only, skip_bad_lines, accept } = download;
        let spec = ListSourceSpec {
            urls,
            every,
            public_only,
            skip_bad_lines,
            block: matches!(purpose, Purpose::Block { .. }),
        };
        let source = ListSource { metadata: ObjectMeta::named(&name), spec: spec.clone() };
        AnyResource::from(source).validate().map_err(|errors| errors.to_string())?;
        Ok(List { origin: Origin::Urls(spec), is_accepted: accept, ..List::to_refresh(name) })
    }

    /// A list whose stored URLs are downloaded again.
    pub fn to_refresh(name: String) -> List {
        List {
            name,
            origin: Origin::Refresh,
            is_accepted: false,
            is_standalone: false,
            is_public_only: false,
        }
    }

    /// The URLs that the command sets. `None` for a file, and for a refresh, which uses the stored ones.
    pub fn new_source(&self) -> Option<&ListSourceSpec> {
        if let Origin::Urls(spec) = &self.origin { Some(spec) } else { None }
    }

    /// Whether the stored ListSource already has the URLs and options of the command. A stored `--public-only` is no difference: a command
    /// never removes it from the same URLs, because a Deny rule may rely on it.
    pub fn follows(&self, stored: &ListSourceSpec) -> bool {
        let Some(wanted) = self.new_source() else { return false };

        (&stored.urls, stored.period(), stored.block) == (&wanted.urls, wanted.period(), wanted.block)
            && stored.skip_bad_lines == wanted.skip_bad_lines
            && (stored.public_only || stored.block || !wanted.public_only)
    }

    /// The new entries. `None` if the facts lack the download.
    pub(crate) fn nets<'a>(&'a self, facts: &'a Facts) -> Option<&'a [IpNet]> {
        match &self.origin {
            Origin::File(nets) => Some(nets),
            Origin::Urls(_) | Origin::Refresh => Some(&facts.downloads.get(&self.name)?.nets),
        }
    }

    /// Plans `list`.
    pub(crate) fn store(&self, source: &dyn Source, facts: &Facts) -> Result<ObjectPlan, PlanError> {
        let mut plan = ObjectPlan::default();
        self.replace(source, facts, &mut plan, Purpose::Rules)?;
        Ok(plan)
    }

    /// Plans `refresh`.
    pub(crate) fn refresh(&self, source: &dyn Source, facts: &Facts) -> Result<ObjectPlan, PlanError> {
        let is_block = facts.downloads.get(&self.name).is_some_and(|download| download.spec.block);
        let mut plan = ObjectPlan::default();
        self.replace(
            source,
            facts,
            &mut plan,
            if is_block { Purpose::Block { end: None } } else { Purpose::Rules },
        )?;
        Ok(plan)
    }

    /// Plans the changes from the stored parts to this content.
    pub(crate) fn replace(
        &self,
        source: &dyn Source,
        facts: &Facts,
        plan: &mut ObjectPlan,
        mut purpose: Purpose,
    ) -> Result<(), PlanError> {
        let (name, stored) = (&self.name, parts(source, &self.name, purpose)?);
        if self.is_standalone && stored.is_empty() && is_host(source, name)? {
            return Err(
                format!("{name} is a host, so rules would not mean the list; choose another name").into()
            );
        }

        // A block keeps its stored end if that is later.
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

        let mut before: Vec<IpNet> = stored.iter().flat_map(entries).collect();
        before.sort_unstable();

        // Plan the ListSource first, and then the parts.
        let earlier_changes = plan.changes().count();
        let old_source = list_source::find(source, name)?;
        let download = self.origin.plan(
            name,
            self.is_standalone,
            old_source.as_ref(),
            facts.downloads.get(name),
            plan,
        )?;

        let wanted = self
            .nets(facts)
            .ok_or_else(|| PlanError::Unreadable(format!("the list {name} was not downloaded")))?;
        let nets = self.without_omissions(source, plan, purpose, download.as_ref(), &before, wanted)?;
        let has_same_origin = download.map(|new| new.urls) == old_source.map(|old| old.spec.urls);
        self.check_change(&before, &nets, has_same_origin, plan)?;
        self.write_parts(source, plan, purpose, &nets, &stored)?;

        let is_changed = plan.changes().count() > earlier_changes;
        plan.report(self.result(&before, &nets, purpose, is_changed));
        Ok(())
    }

    /// Removes the addresses that the list must not have, such as those of members in a block.
    fn without_omissions(
        &self,
        source: &dyn Source,
        plan: &mut ObjectPlan,
        purpose: Purpose,
        download: Option<&ListSourceSpec>,
        before: &[IpNet],
        wanted: &[IpNet],
    ) -> Result<Vec<IpNet>, PlanError> {
        let is_block = matches!(purpose, Purpose::Block { .. });
        let is_public_only = match download {
            Some(spec) => spec.block || spec.public_only,
            None => self.is_public_only && !self.is_accepted,
        };
        let mut omissions = Vec::new();
        if is_public_only {
            omissions.push((Omission::private(), download.is_none()));
        }
        if is_public_only && is_block {
            omissions.push((Omission::ssh_clients(source)?, download.is_none()));
        }
        if is_block {
            omissions.push((Omission::never_blocked(source)?, false));
            omissions.push((Omission::members(source, before)?, false));
        }

        let mut nets = wanted.to_vec();
        for (omission, keeps_addresses) in omissions {
            // A single address in a file is a machine that somebody has meant, unlike the private ranges in a published list.
            let is_kept = |net: &IpNet| keeps_addresses && net.prefix_len() == net.max_prefix_len();
            let (kept, others): (Vec<_>, Vec<_>) = nets.into_iter().partition(is_kept);
            nets = omission.apply(&self.name, others, plan);
            if !kept.is_empty() {
                nets.extend(kept);
                nets.sort_unstable();
                nets.dedup();
            }

            if nets.is_empty() {
                return Err(format!(
                    "the list {} would be empty, because it leaves out {}",
                    self.name, omission.what
                )
                .into());
            }
        }
        Ok(nets)
    }

    /// Refuses content that differs sharply from the stored list, or only warns if it is accepted. The sizes count only if both come from
    /// files, or from the same URLs.
    fn check_change(
        &self,
        before: &[IpNet],
        after: &[IpNet],
        has_same_origin: bool,
        plan: &mut ObjectPlan,
    ) -> Result<(), Message> {
        let name = &self.name;
        let very_wide = sharp_change::very_wide(before, after);
        let smaller = sharp_change::smaller(before, after);
        let mut objection = very_wide.clone();
        if has_same_origin && !before.is_empty() {
            objection = objection.or(smaller.clone()).or_else(|| sharp_change::wider(before, after));
        }

        if !self.is_accepted
            && let Some(why) = objection
        {
            let is_file = matches!(self.origin, Origin::File(_));
            let content = if is_file { "file" } else { "download" };
            let remedy = if has_same_origin && !is_file {
                how_to_accept(name)
            } else {
                "If that is right, add --accept".into()
            };
            return Err(Message::from(format!("with this {content}, the list {name} {why}. ")).then(remedy));
        }

        if let Some(why) = very_wide {
            plan.warn(WarningReason::Other, format!("the list {name} {why}"));
        }
        if let Some(why) = smaller {
            plan.warn(WarningReason::Replaced, format!("the list {name} {why}"));
        }
        Ok(())
    }

    /// Distributes the entries among the parts, and deletes the parts that are no longer needed.
    fn write_parts(
        &self,
        source: &dyn Source,
        plan: &mut ObjectPlan,
        purpose: Purpose,
        nets: &[IpNet],
        stored: &[AnyResource],
    ) -> Result<(), PlanError> {
        let name = &self.name;
        let count = nets.len().div_ceil(PART_ENTRIES).next_power_of_two();
        let mut contents = vec![Vec::new(); count];
        for net in nets {
            contents[hash(net) % count].push(net_text(net));
        }
        let keys: Vec<ResourceKey> = (0..count).map(|index| part_key(name, index)).collect();

        // A new part must not extend the block of one host to all hosts.
        let old_source = list_source::find(source, name)?;
        let earlier = stored.first().map(AnyResource::meta).or(old_source.as_ref().map(|one| &one.metadata));
        let host = earlier.and_then(only_host);
        let is_standalone = self.is_standalone || earlier.is_some_and(is_standalone);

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
            metadata.annotations.extend(host.map(|host| (ONLY_ON.to_owned(), host.clone())));
            purpose.mark(&mut metadata);
            if is_standalone {
                mark_standalone(&mut metadata);
            }
            plan.put(GlobalNetworkSet { metadata, spec: GlobalNetworkSetSpec { nets } }.into(), old);
        }
        for unused in stored.iter().filter(|old| !keys.contains(&old.key())) {
            plan.delete(unused);
        }
        Ok(())
    }

    fn result(&self, before: &[IpNet], after: &[IpNet], purpose: Purpose, is_changed: bool) -> ResultLine {
        let added = difference(after, before, "added");
        let removed = difference(before, after, "removed");
        let subject = format!("{} with {} entries: {added}, {removed}", self.name, after.len());

        match purpose {
            Purpose::Rules => ResultLine::new(ResultAction::StoreList, subject, is_changed),
            Purpose::Block { end } => {
                ResultLine::new(ResultAction::BlockList, format!("list {subject}"), is_changed).until(end)
            }
        }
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
pub(crate) fn unblock(source: &dyn Source, name: &str) -> Result<ObjectPlan, PlanError> {
    let (mut plan, parts) = (ObjectPlan::default(), parts(source, name, Purpose::Block { end: None })?);
    let old_source = list_source::find(source, name)?.filter(|one| one.spec.block).map(AnyResource::from);
    if let Some(old_source) = &old_source {
        plan.delete(old_source);
    }
    if parts.is_empty() {
        let first = part_key(name, 0);
        plan.depend_on(first.clone(), source.get(&first)?.as_ref());
    }
    parts.iter().for_each(|part| plan.delete(part));

    plan.report(ResultLine::new(ResultAction::Unblock, format!("list {name}"), plan.is_change()));
    Ok(plan)
}

/// The labels and the networks of the wanted sets that are in force after a plan, without the blocks.
pub(crate) fn sets_after(
    source: &dyn Source,
    plan: &ObjectPlan,
    is_wanted: &dyn Fn(&Labels) -> bool,
) -> Result<Vec<(Labels, Vec<IpNet>)>, PlanError> {
    let stored = in_force(source, Kind::GlobalNetworkSet, &format!("!{BLOCK}"))?;
    let unchanged = stored.iter().filter(|set| plan.changes().all(|step| step.key != set.key()));
    let written = plan.changes().filter_map(|step| match &step.operation {
        Operation::Put(set @ AnyResource::GlobalNetworkSet(_)) => Some(set),
        _ => None,
    });

    let sets = unchanged.chain(written).filter(|set| set.block().is_none() && is_wanted(&set.meta().labels));
    Ok(sets.map(|set| (set.meta().labels.clone(), entries(set).collect())).collect())
}

/// The stored parts of a list. Fails if it has another purpose.
fn parts(source: &dyn Source, name: &str, purpose: Purpose) -> Result<Vec<AnyResource>, PlanError> {
    let label = format!("{LIST}={name}");
    let parts = source.list(Kind::GlobalNetworkSet, &label)?;
    let is_stored_as_block = parts.first().map(|part| part.block().is_some());
    match (purpose, is_stored_as_block) {
        (Purpose::Rules, Some(true)) => {
            Err(format!("the list {name} is blocked; choose another name").into())
        }
        (Purpose::Block { .. }, Some(false)) => {
            let mut delete = command(["delete", "gns", "-l", &label, "--yes"]);
            if list_source::find(source, name)?.is_some() {
                delete = command(["delete", "listsource", name]).shell(" && ").then(delete);
            }
            Err(Message::from(format!("the list {name} is no block, but a list for rules. To delete it: "))
                .then(delete)
                .into())
        }
        _ => Ok(parts),
    }
}

pub(crate) fn part_key(list: &str, index: usize) -> ResourceKey {
    ResourceKey::global(Kind::GlobalNetworkSet, format!("{}{}", part_prefix(list), index + 1))
}

/// `2 added (192.0.2.1, 192.0.2.2)`, for the entries of `these` that the sorted `those` lacks.
fn difference(these: &[IpNet], those: &[IpNet], verb: &str) -> String {
    let missing = these.iter().filter(|net| those.binary_search(net).is_err());
    let names: Vec<String> = missing.clone().take(EXAMPLE_ENTRIES_MAX).map(net_text).collect();
    match missing.count() {
        0 => format!("0 {verb}"),
        count @ ..=EXAMPLE_ENTRIES_MAX => format!("{count} {verb} ({})", names.join(", ")),
        count => format!("{count} {verb} ({}, …)", names.join(", ")),
    }
}

/// The hash that chooses the part of an entry. It must be the same in every version, and it spreads networks evenly although their last
/// bits are all zero.
fn hash(net: &IpNet) -> usize {
    let bits = match net {
        IpNet::V4(net) => u128::from(net.addr().to_bits()),
        IpNet::V6(net) => net.addr().to_bits(),
    };
    let folded = ((bits >> 64) as u64).rotate_left(29) ^ bits as u64;
    (folded.wrapping_mul(0x9e37_79b9_7f4a_7c15) >> 56) as usize
}
