//! The table in the kernel, as far as it is known.
//!
//! It comes from a listing (`listing`) and is kept up to date by replaying each committed transaction, so that a change
//! usually needs no listing. Objects that cannot be read are marked as such and are written again.
//!
//! A *fingerprint* is the hash of a rule that we write into its comment. A *union* is a set with the addresses of other sets, its
//! *sources*.

use std::collections::{BTreeMap, BTreeSet};

use crate::nft::fingerprint::Fingerprint;
use crate::nft::ruleset::{Hook, Rule, Ruleset, Set, Union, VerdictMap};
use crate::nft::transaction::Operation;

/// The table in the kernel.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Actual {
    /// Whether the table exists.
    pub table: bool,
    /// Named sets.
    pub sets: BTreeMap<String, ActualSet>,
    /// Verdict maps; `None` for a map of another type or one that cannot be read.
    pub maps: BTreeMap<String, Option<VerdictMap>>,
    /// Chains.
    pub chains: BTreeMap<String, ActualChain>,
    /// Kind and name of objects that this program never creates (`counter`, `quota`, …).
    pub foreign_objects: BTreeSet<(String, String)>,
    /// The sources of the unions. They are not known after a listing, and until a change is complete.
    pub unions: BTreeMap<String, Union>,
}

/// A set with more members is *long*. Reading it back from the kernel takes too much time for a regular listing.
pub const LONG_SET_MEMBERS: usize = 10_000;

/// A listing that lacks the members of long sets.
#[derive(Clone, Debug, Default)]
pub struct Outline {
    /// The table, in which each long set is [`ActualSet::Unreadable`].
    pub table: Actual,
    /// The names of the long sets.
    pub unread: Vec<String>,
}

/// A named set in the kernel.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum ActualSet {
    /// Kind and members are known.
    Known(Set),
    /// The set without its members, because not all of them can be read.
    Unreadable(Set),
    /// A kind that this program never creates.
    Unknown,
}

/// A chain in the kernel.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct ActualChain {
    /// Where it is hooked.
    pub hook: ActualHook,
    /// Its rules in order.
    pub rules: Vec<ActualRule>,
}

/// Where a chain in the kernel is hooked.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum ActualHook {
    /// Nowhere: a regular chain.
    #[default]
    None,
    /// At this hook, with policy accept.
    Known(Hook),
    /// At another hook or with another policy.
    Unknown,
}

impl From<Option<Hook>> for ActualHook {
    fn from(hook: Option<Hook>) -> ActualHook {
        hook.map_or(ActualHook::None, ActualHook::Known)
    }
}

/// A rule in the kernel.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum ActualRule {
    /// Committed by this process.
    Committed {
        /// The rule.
        rule: Rule,
        /// The handle from the kernel, once it is known.
        handle: Option<u64>,
    },
    /// From a listing, with a fingerprint in its comment.
    Listed {
        /// The fingerprint.
        fingerprint: Fingerprint,
        /// The kernel never reuses a handle, and netlink adds a hash of the rule. So the same handle means the same rule.
        handle: u64,
    },
    /// From a listing, without a fingerprint.
    Unknown,
}

impl ActualRule {
    /// Whether it is the rule `wanted`.
    pub fn is(&self, wanted: &Rule) -> bool {
        match self {
            ActualRule::Committed { rule, .. } => rule == wanted,
            ActualRule::Listed { fingerprint, .. } => *fingerprint == Fingerprint::of(wanted),
            ActualRule::Unknown => false,
        }
    }

    /// Whether it is the same object in memory as `wanted`.
    fn shares(&self, wanted: &Rule) -> bool {
        matches!(self, ActualRule::Committed { rule, .. } if std::ptr::eq(&**rule, &**wanted))
    }

    /// Its fingerprint, if it has one.
    pub(crate) fn fingerprint(&self) -> Option<Fingerprint> {
        match self {
            ActualRule::Committed { rule, .. } => Some(Fingerprint::of(rule)),
            ActualRule::Listed { fingerprint, .. } => Some(*fingerprint),
            ActualRule::Unknown => None,
        }
    }

    fn handle(&self) -> Option<u64> {
        match self {
            ActualRule::Committed { handle, .. } => *handle,
            ActualRule::Listed { handle, .. } => Some(*handle),
            ActualRule::Unknown => None,
        }
    }
}

impl From<&Rule> for ActualRule {
    fn from(rule: &Rule) -> ActualRule {
        ActualRule::Committed { rule: rule.clone(), handle: None }
    }
}

impl Actual {
    /// The table after `ruleset` was committed.
    pub fn committed(ruleset: &Ruleset) -> Actual {
        let chain = |chain: &crate::nft::ruleset::Chain| ActualChain {
            hook: chain.hook.into(),
            rules: chain.rules.iter().map(ActualRule::from).collect(),
        };
        Actual {
            table: true,
            sets: ruleset
                .sets
                .iter()
                .map(|(name, set)| (name.clone(), ActualSet::Known(set.clone())))
                .collect(),
            maps: ruleset.maps.iter().map(|(name, map)| (name.clone(), Some(map.clone()))).collect(),
            chains: ruleset.chains.iter().map(|(name, wanted)| (name.clone(), chain(wanted))).collect(),
            foreign_objects: BTreeSet::new(),
            unions: ruleset.unions.clone(),
        }
    }

    /// Applies a committed transaction.
    pub fn replay(&mut self, transaction: &[Operation]) {
        self.unions.clear();
        transaction.iter().for_each(|operation| self.replay_one(operation));
    }

    fn replay_one(&mut self, operation: &Operation) {
        match operation {
            Operation::AddTable => self.table = true,
            Operation::DeleteTable => *self = Actual::default(),
            Operation::AddSet { name, set } | Operation::RefillSet { name, set } => {
                self.sets.insert(name.clone(), ActualSet::Known(set.clone()));
            }
            Operation::DeleteSet { name } => {
                self.sets.remove(name);
            }
            Operation::FillTimedSet { name, kind, members, .. } => {
                let set = Set { elements: members.clone(), ..Set::timed(*kind) };
                self.sets.insert(name.clone(), ActualSet::Known(set));
            }
            Operation::ChangeSet { name, delta, .. } => {
                if let Some(ActualSet::Known(set)) = self.sets.get_mut(name) {
                    delta.apply(&mut set.elements);
                }
            }
            Operation::AddMap { name } => {
                self.maps.entry(name.clone()).or_insert_with(|| Some(VerdictMap::new()));
            }
            Operation::DeleteMap { name } => {
                self.maps.remove(name);
            }
            Operation::AddMapElement { map, interface, verdict } => {
                if let Some(Some(elements)) = self.maps.get_mut(map) {
                    elements.insert(interface.clone(), verdict.clone());
                }
            }
            Operation::DeleteMapElement { map, interface } => {
                if let Some(Some(elements)) = self.maps.get_mut(map) {
                    elements.remove(interface);
                }
            }
            Operation::AddChain { name, hook } => {
                self.chains
                    .entry(name.clone())
                    .or_insert_with(|| ActualChain { hook: (*hook).into(), rules: Vec::new() });
            }
            Operation::FlushChain { name } => {
                if let Some(chain) = self.chains.get_mut(name) {
                    chain.rules.clear();
                }
            }
            Operation::DeleteChain { name } => {
                self.chains.remove(name);
            }
            Operation::AddRule { chain, rule } => {
                if let Some(chain) = self.chains.get_mut(chain) {
                    chain.rules.push(rule.into());
                }
            }
            Operation::DeleteForeignObject { kind, name } => {
                self.foreign_objects.remove(&(kind.clone(), name.clone()));
            }
        }
    }
}

impl Actual {
    /// Stores the handles of committed rules. A chain with another number of rules was changed by another process; it
    /// is skipped, and the next audit finds the difference.
    pub fn set_handles(&mut self, handles: &BTreeMap<String, Vec<u64>>) {
        for (rule, known) in self.rules_with(handles) {
            if let ActualRule::Committed { handle: handle @ None, .. } = rule {
                *handle = Some(known);
            }
        }
    }

    /// Replaces the handles of a listing by those of netlink.
    pub(crate) fn set_listed_handles(&mut self, handles: &BTreeMap<String, Vec<u64>>) {
        for (rule, known) in self.rules_with(handles) {
            if let ActualRule::Listed { handle, .. } = rule {
                *handle = known;
            }
        }
    }

    /// Pairs each rule with its handle. A chain with another number of rules is skipped.
    fn rules_with(
        &mut self,
        handles: &BTreeMap<String, Vec<u64>>,
    ) -> impl Iterator<Item = (&mut ActualRule, u64)> {
        self.chains.iter_mut().flat_map(|(name, chain)| {
            let known = handles.get(name).filter(|known| known.len() == chain.rules.len());
            chain.rules.iter_mut().zip(known.into_iter().flatten().copied())
        })
    }

    /// A hash of each chain. It combines the hashes of the rules, which are the upper 32 bits of their handles (`netlink::handles`).
    pub(crate) fn digests(&self) -> BTreeMap<String, u64> {
        let add = |digest: u64, rule: &ActualRule| {
            digest.wrapping_mul(31).wrapping_add(rule.handle().unwrap_or_default() >> 32)
        };
        self.chains.iter().map(|(name, chain)| (name.clone(), chain.rules.iter().fold(0, add))).collect()
    }

    /// The chains with a committed rule whose handle is not known.
    pub(crate) fn without_handles(&self) -> Vec<&str> {
        let lacks = |rule: &ActualRule| matches!(rule, ActualRule::Committed { handle: None, .. });
        self.chains
            .iter()
            .filter(|(_, chain)| chain.rules.iter().any(lacks))
            .map(|(name, _)| &name[..])
            .collect()
    }

    /// Shares the rules and set members of `wanted`, which are equal, so that the next comparison is fast.
    pub fn share(&mut self, wanted: &Ruleset) {
        self.unions.clone_from(&wanted.unions);
        for (name, chain) in &wanted.chains {
            let known = self.chains.get_mut(name).into_iter().flat_map(|chain| &mut chain.rules);
            for (known, rule) in known.zip(chain.rules.iter()) {
                if !known.shares(rule) {
                    *known = ActualRule::Committed { rule: rule.clone(), handle: known.handle() };
                }
            }
        }
        for (name, set) in &wanted.sets {
            if let Some(ActualSet::Known(committed)) = self.sets.get_mut(name)
                && !set.timed
            {
                committed.elements = set.elements.clone();
            }
        }
    }
}

/// One difference between the committed table and a listing, in words.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Difference(pub String);

impl Actual {
    /// Compares the committed table with a listing. Rules are compared by fingerprint, and by handle if both are known:
    /// a rule that was loaded again from an edited listing has the same comment, but another handle.
    pub fn differences(&self, listed: &Actual) -> Vec<Difference> {
        if self.table && !listed.table {
            return vec![Difference("the table was deleted".to_owned())];
        }
        let foreign =
            listed.foreign_objects.iter().map(|(kind, name)| Difference(format!("{kind} {name} was added")));
        [
            compare("set ", &self.sets, &listed.sets, ActualSet::same),
            compare("map ", &self.maps, &listed.maps, PartialEq::eq),
            compare("chain ", &self.chains, &listed.chains, ActualChain::same),
            foreign.collect(),
        ]
        .concat()
    }

    /// Replaces the state by a listing. All rules of a chain that differs become unknown, so that the chain is written
    /// again.
    pub fn adopt(&mut self, mut listed: Actual) {
        for (name, chain) in &mut listed.chains {
            if let Some(committed) = self.chains.get(name)
                && !committed.same(chain)
            {
                chain.rules.fill(ActualRule::Unknown);
            }
        }
        *self = listed;
    }
}

impl ActualSet {
    /// Members of a timed set expire, so their absence is no change by another process.
    fn same(&self, listed: &ActualSet) -> bool {
        match (self, listed) {
            (ActualSet::Known(set), ActualSet::Known(listed)) if set.timed => set.has_type_of(listed),
            _ => self == listed,
        }
    }
}

impl ActualChain {
    fn same(&self, listed: &ActualChain) -> bool {
        let handles_agree =
            |(committed, listed): (&ActualRule, &ActualRule)| match (committed.handle(), listed.handle()) {
                (Some(committed), Some(listed)) => committed == listed,
                _ => true,
            };
        let fingerprints_agree = |(committed, listed): (&ActualRule, &ActualRule)| {
            listed.fingerprint().is_some() && committed.fingerprint() == listed.fingerprint()
        };

        self.hook == listed.hook
            && self.rules.len() == listed.rules.len()
            && self.rules.iter().zip(&listed.rules).all(fingerprints_agree)
            && self.rules.iter().zip(&listed.rules).all(handles_agree)
    }
}

/// Compares two collections of objects. `prefix` is written before the name of an object.
pub(crate) fn compare<T>(
    prefix: &str,
    expected: &BTreeMap<String, T>,
    listed: &BTreeMap<String, T>,
    is_same: impl Fn(&T, &T) -> bool,
) -> Vec<Difference> {
    let difference = |name: &String, change: &str| Difference(format!("{prefix}{name} was {change}"));
    let changed = expected.iter().filter_map(|(name, expected)| match listed.get(name) {
        None => Some(difference(name, "deleted")),
        Some(listed) => (!is_same(expected, listed)).then(|| difference(name, "changed")),
    });
    let added = listed.keys().filter(|name| !expected.contains_key(*name));
    changed.chain(added.map(|name| difference(name, "added"))).collect()
}
