//! An nftables table as plain data: sets, verdict maps, chains and rules.

use std::collections::{BTreeMap, BTreeSet};
use std::ops::Deref;
use std::sync::Arc;

use crate::nft::packet_key::{PACKET_KEYS_MAX, PacketKey};
use crate::nft::rule_label::RuleLabel;

/// The name of our table, in the family `inet`.
pub const TABLE: &str = appliance_host::nf_tables::OWN_TABLE;

/// The bit in the status of a severed connection: `IPS_FIXED_TIMEOUT`.
pub(crate) const SEVERED: u32 = 0x400;

/// The bits that tell whether a connection is severed. The kernel itself sets `IPS_FIXED_TIMEOUT` together with `IPS_NAT_CLASH`,
/// when two UDP packets race through NAT.
pub(crate) const SEVERED_MASK: u32 = SEVERED | 0x1000;

/// The bit in the label of a connection that our NAT has translated or admitted.
pub(crate) const OF_NAT: u8 = 99;

/// The bit in the status of a connection that has had a packet in each direction: `IPS_SEEN_REPLY`.
pub(crate) const SEEN_REPLY: u32 = 0x2;

pub use appliance_resources::address::{ByFamily, Family};
pub use appliance_resources::packet::stage::HookPoint;

pub use crate::nft::elements::{Delta, Element, Elements};
pub use crate::nft::expr::{
    CtState, Expr, LogPrefix, Op, Per, PortRange, RateLimit, SetUpdate, Side, Verdict,
};

/// The addresses that one limit remembers in each family, with about 3 MB. Further addresses are not limited.
pub(crate) const SOURCES_MAX: usize = 16_384;

/// The NFLOG group of [`Expr::Sample`]. A group has only one reader, and other programs use small numbers.
pub(crate) const SAMPLE_GROUP: u16 = 24_944;

/// The number of the queue of [`Expr::Hold`], and of the NFLOG group of [`Expr::Copy`].
pub(crate) const DNS_QUEUE: u16 = 24_945;

/// The beginning of the names of the sets and chains for rules by DNS name. The stored policy and a trial share them.
pub(crate) const DNS: &str = "dns/";

/// The beginning of the names of the sets and chains that observe other tables.
pub(crate) const WATCH: &str = "watch/";

/// The size that the kernel gives to a set without one, as soon as a rule adds members to it.
pub(crate) const DEFAULT_DYNAMIC_SIZE: usize = 65_535;

/// The bytes of a sample: enough for the ports after an IPv6 header.
pub(crate) const SAMPLE_BYTES: u32 = 96;

/// A table.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Ruleset {
    /// The name of the `inet` table.
    pub table: String,
    /// Named sets by name.
    pub sets: BTreeMap<String, Set>,
    /// Verdict maps keyed by interface name, by name.
    pub maps: BTreeMap<String, VerdictMap>,
    /// Base and regular chains by name.
    pub chains: BTreeMap<String, Chain>,
    /// The sets whose members `filters` calculates from other sets, by name.
    pub unions: BTreeMap<String, Union>,
}

/// A set with at least the addresses of other sets.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Union {
    /// The family of all these sets.
    pub family: Family,
    /// Their names.
    pub sources: Arc<BTreeSet<String>>,
}

impl Ruleset {
    /// An empty table called `table`.
    pub fn new(table: impl Into<String>) -> Ruleset {
        Ruleset { table: table.into(), ..Ruleset::default() }
    }

    /// The same ruleset with `prefix` before the name of every set, map and chain, so that the table has room for two. The sets
    /// for DNS names keep their names, and so their members.
    pub fn with_prefix(mut self, prefix: &str) -> Ruleset {
        let prefixed = |name: String| if name.starts_with(DNS) { name } else { format!("{prefix}{name}") };
        let verdicts = self.maps.values_mut().flat_map(VerdictMap::values_mut);
        let exprs = self.chains.values_mut().flat_map(Chain::rules_mut).flat_map(Rule::exprs_mut);
        let used = verdicts.filter_map(Verdict::target_mut).chain(exprs.filter_map(Expr::used_name));
        for name in used {
            *name = prefixed(std::mem::take(name));
        }
        let union = |Union { family, sources }| Union {
            family,
            sources: Arc::new(sources.iter().cloned().map(prefixed).collect()),
        };
        Ruleset {
            table: self.table,
            unions: self.unions.into_iter().map(|(name, of)| (prefixed(name), union(of))).collect(),
            sets: self.sets.into_iter().map(|(name, set)| (prefixed(name), set)).collect(),
            maps: self.maps.into_iter().map(|(name, map)| (prefixed(name), map)).collect(),
            chains: self.chains.into_iter().map(|(name, chain)| (prefixed(name), chain)).collect(),
        }
    }
}

/// The type of a set's members. It cannot change: another kind needs another name.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub enum SetKind {
    /// Single addresses in a hash set, which is the cheapest to change. Only [`Element::Net`] of full length.
    Addresses(Family),
    /// Prefixes in an interval set: [`Element::Net`]. Members may be adjacent, but must not overlap.
    Nets(Family),
    /// `address . protocol . port` in a hash set, for named ports: [`Element::AddressPort`].
    AddressPorts(Family),
    /// `protocol . port` in a hash set, for failsafe ports: [`Element::ProtocolPort`].
    ProtocolPorts,
    /// IPv4, IPv6 or both, in a hash set: [`Element::Family`].
    Families,
    /// The source addresses that [`Expr::OverLimit`] has seen. The kernel adds and removes them.
    Sources(Family),
    /// The address families that [`Expr::RecordFamily`] has seen. The kernel adds and removes them.
    RecordedFamilies,
    /// The addresses that [`Expr::UpdateSet`] adds and removes.
    Learned(Family),
    /// The fields of packets that [`Expr::PacketSet`] adds and removes.
    Packets(Family, PacketKey),
}

impl SetKind {
    /// All variants of [`SetKind::Packets`].
    pub(crate) fn of_packets() -> impl Iterator<Item = SetKind> {
        Family::ALL.into_iter().flat_map(|family| PacketKey::ALL.map(|key| SetKind::Packets(family, key)))
    }

    /// Whether packets fill the set. This program fills the others by transactions.
    pub(crate) fn is_dynamic(self) -> bool {
        self.dynamic_size().is_some()
    }

    /// The size of a set that packets fill, as the kernel lists it. `None` for the other sets.
    pub(crate) fn dynamic_size(self) -> Option<usize> {
        match self {
            SetKind::Sources(_) => Some(SOURCES_MAX),
            // An expired member keeps its place until the kernel collects it.
            SetKind::RecordedFamilies => Some(2 * Family::ALL.len()),
            SetKind::Packets(..) => Some(PACKET_KEYS_MAX),
            SetKind::Learned(_) => Some(DEFAULT_DYNAMIC_SIZE),
            SetKind::Addresses(_)
            | SetKind::Nets(_)
            | SetKind::AddressPorts(_)
            | SetKind::ProtocolPorts
            | SetKind::Families => None,
        }
    }

    /// The size in the declaration of the set. The kernel allocates buckets for it at once, which a thousand sets cannot afford.
    pub(crate) fn declared_size(self) -> Option<usize> {
        self.dynamic_size().filter(|size| *size != DEFAULT_DYNAMIC_SIZE)
    }

    /// Whether the kernel fills a new set of this kind a moment after the rules of the same transaction are active.
    /// Then the set needs a transaction before the one with its rule.
    pub fn is_interval(self) -> bool {
        matches!(self, SetKind::Nets(_))
    }
}

/// A named set.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Set {
    /// The type of its members.
    pub kind: SetKind,
    /// Its members.
    pub elements: Elements,
    /// Whether the kernel removes each member after a time of its own. Then the members are no part of the ruleset, and
    /// only [`Operation::FillTimedSet`](crate::nft::Operation::FillTimedSet) changes them.
    pub timed: bool,
}

impl Set {
    /// A set whose members stay.
    pub fn new(kind: SetKind, elements: Elements) -> Set {
        Set { kind, elements, timed: false }
    }

    /// An empty set whose members expire.
    pub fn timed(kind: SetKind) -> Set {
        Set { kind, elements: Elements::new(), timed: true }
    }

    /// Whether both have the same type in the kernel, where it cannot change.
    pub(crate) fn has_type_of(&self, other: &Set) -> bool {
        (self.kind, self.timed) == (other.kind, other.timed)
    }
}

/// A verdict map: the verdict by interface name, without wildcards. It is a hash map, so packets meet the old or the
/// new verdict when an element is replaced.
pub type VerdictMap = BTreeMap<String, Verdict>;

/// A chain. With a hook it is a base chain.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Chain {
    /// The hook of a base chain.
    pub hook: Option<Hook>,
    /// Its rules in order. Clones share them.
    pub rules: Arc<Vec<Rule>>,
    /// What the interim ruleset keeps of this chain, while a large table is loaded.
    pub interim: Interim,
}

/// What the interim ruleset (`crate::nft::interim`) keeps of a chain.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum Interim {
    /// Its first rules, if there is room. A drop replaces the others.
    #[default]
    Beginning,
    /// The same, but this number of rules does not count against the limit. A rule with a large set still ends them.
    AtLeast(usize),
    /// All its rules, except those with a large set. No drop is added, because it would close failsafe ports, or interfaces without an
    /// endpoint.
    Whole,
    /// Only its last rule.
    Last,
    /// No rule, because it only counts or logs.
    Empty,
}

impl Chain {
    /// A regular chain.
    pub fn new(rules: Vec<Rule>) -> Chain {
        Chain { hook: None, rules: Arc::new(rules), interim: Interim::Beginning }
    }

    /// A base chain with policy accept.
    pub fn base(hook: Hook, rules: Vec<Rule>) -> Chain {
        Chain { hook: Some(hook), rules: Arc::new(rules), interim: Interim::Whole }
    }

    /// The same chain with another part in the interim ruleset.
    pub fn with_interim(self, interim: Interim) -> Chain {
        Chain { interim, ..self }
    }

    /// The rules, to change them in this clone only.
    pub fn rules_mut(&mut self) -> &mut Vec<Rule> {
        Arc::make_mut(&mut self.rules)
    }
}

/// Where a base chain is called. Its policy is always accept, because interfaces without
/// an endpoint stay open.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct Hook {
    /// The hook.
    pub point: HookPoint,
    /// Lower runs earlier.
    pub priority: i32,
    /// Whether its type is `nat`, so that it sees only the first packet of a connection. Otherwise the type is `filter`.
    pub is_nat: bool,
}

impl Hook {
    /// For a chain of the type `filter`.
    pub fn filter(point: HookPoint, priority: i32) -> Hook {
        Hook { point, priority, is_nat: false }
    }

    /// For a chain of the type `nat`.
    pub fn nat(point: HookPoint, priority: i32) -> Hook {
        Hook { point, priority, is_nat: true }
    }

    /// A hook in a listing. `None` for a type that this program never creates.
    pub(crate) fn of_type(kind: &str, point: HookPoint, priority: i32) -> Option<Hook> {
        [Hook::filter(point, priority), Hook::nat(point, priority)]
            .into_iter()
            .find(|hook| hook.kind() == kind)
    }

    /// The type as nft names it.
    pub(crate) fn kind(&self) -> &'static str {
        if self.is_nat { "nat" } else { "filter" }
    }
}

/// A rule. Its expressions are evaluated from left to right until one does not match. Clones share the content, which
/// makes their comparison fast.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub struct Rule(Arc<RuleContent>);

/// What a [`Rule`] has.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub struct RuleContent {
    /// Matches, then statements, then at most one verdict.
    pub exprs: Vec<Expr>,
    /// The result of [`RuleLabel::stored`].
    label: String,
}

impl Rule {
    /// A rule with this label. A plain text is enough as the label of a rule that no code must recognise.
    pub fn new(label: impl Into<RuleLabel>, mut exprs: Vec<Expr>) -> Rule {
        exprs.shrink_to_fit();
        Rule(Arc::new(RuleContent { exprs, label: label.into().stored() }))
    }

    /// The expressions, to change them in this clone only.
    pub fn exprs_mut(&mut self) -> &mut Vec<Expr> {
        &mut Arc::make_mut(&mut self.0).exprs
    }

    /// The text of the label, as the kernel has it.
    pub fn label(&self) -> &str {
        &self.label
    }
}

impl Deref for Rule {
    type Target = RuleContent;

    fn deref(&self) -> &RuleContent {
        &self.0
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn forbidden_characters_are_replaced() {
        assert_eq!(Rule::new("a \"b\"\n\\c", vec![]).label(), "a _b___c");
        assert_eq!(LogPrefix::new("$host: ").as_str(), "_host: ");
        let cut = LogPrefix::new(&"ä".repeat(100));
        assert_eq!(cut.as_str().len(), 126, "cut at a character, not inside one");
    }
}
