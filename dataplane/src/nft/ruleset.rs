//! An nftables table as plain data: sets, verdict maps, chains and rules.
//!
//! It has only the expressions that `rule_renderer` uses. A new variant of `Expr` also needs an arm in `statement`
//! and in `rule_text`, and a line in `tests/kernel/rulesets.rs`.
//!
//! An anonymous set with prefixes or port ranges is an interval set. The kernel fills it a moment after its rule is
//! active, so use a named set of kind [`SetKind::Nets`] instead. The family of the table is `inet`, so a rule that
//! matches addresses starts with [`Expr::NfProto`].

use std::collections::{BTreeMap, BTreeSet};
use std::ops::Deref;
use std::sync::Arc;

use appliance_resources::expiry::Time;
use appliance_resources::rule::options::Limit;
use ipnet::IpNet;

/// The name of our table, in the family `inet`.
pub const TABLE: &str = "appliance";

/// The bit in the status of a severed connection: `IPS_FIXED_TIMEOUT`.
pub(crate) const SEVERED: u32 = 0x400;

/// The bits that tell whether a connection is severed. The kernel itself sets `IPS_FIXED_TIMEOUT` together with `IPS_NAT_CLASH`,
/// when two UDP packets race through NAT.
pub(crate) const SEVERED_MASK: u32 = SEVERED | 0x1000;

pub use appliance_resources::stage::HookPoint;

pub use crate::nft::elements::{Delta, Element, Elements};
pub use crate::nft::family::{ByFamily, Family};

/// The addresses that one limit remembers in each family, with about 3 MB. Further addresses are not limited.
pub(crate) const SOURCES_MAX: usize = 16_384;

/// The NFLOG group of [`Expr::Sample`]. A group has only one reader, and other programs use small numbers.
pub(crate) const SAMPLE_GROUP: u16 = 24_944;

/// The bytes of a sample: enough for the ports after an IPv6 header.
pub(crate) const SAMPLE_BYTES: u32 = 96;

/// The kernel's limit for a log prefix, without the terminating zero.
const LOG_PREFIX_BYTES: usize = 127;
/// The kernel stores 128 bytes of comment. 17 of them are the fingerprint and a blank, one is the final zero.
pub(crate) const LABEL_BYTES: usize = 110;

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

    /// The same ruleset with `prefix` before the name of every set, map and chain, so that the table has room for two.
    pub fn with_prefix(mut self, prefix: &str) -> Ruleset {
        let prefixed = |name: String| format!("{prefix}{name}");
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
}

impl SetKind {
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
    /// What it has while a large table is loaded.
    pub interim: Interim,
}

/// What the interim ruleset (`crate::nft::interim`) keeps of a chain.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum Interim {
    /// Its first rules, if there is room. A drop replaces the others.
    #[default]
    Beginning,
    /// The same, but this number of rules needs no room. A large set still ends them.
    AtLeast(usize),
    /// All rules without a large set. A drop would close failsafe ports, or interfaces without an endpoint.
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

/// Where a base chain is called. Its type is always `filter`. Its policy is always accept, because interfaces without
/// an endpoint stay open.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct Hook {
    /// The hook.
    pub point: HookPoint,
    /// Lower runs earlier.
    pub priority: i32,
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
    /// Policy and rule number, for people. Private, because it must be printable and short.
    label: String,
}

impl Rule {
    /// A rule with a label for people. The label is cut to the maximum length, and characters that nft cannot print
    /// between quotes are replaced.
    pub fn new(label: &str, mut exprs: Vec<Expr>) -> Rule {
        exprs.shrink_to_fit();
        Rule(Arc::new(RuleContent { exprs, label: quotable(label, LABEL_BYTES) }))
    }

    /// The expressions, to change them in this clone only.
    pub fn exprs_mut(&mut self) -> &mut Vec<Expr> {
        &mut Arc::make_mut(&mut self.0).exprs
    }

    /// The label.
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

/// Source or destination.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub enum Side {
    /// The source address or port, or the incoming interface.
    Source,
    /// The destination address or port, or the outgoing interface.
    Destination,
}

/// The comparison of a match.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub enum Op {
    /// `==`: the value is equal, or one of several values, or a member of a set.
    Eq,
    /// `!=`: the opposite.
    NotEq,
}

/// A port or an inclusive range of ports.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct PortRange {
    /// The first port.
    pub min: u16,
    /// The last port.
    pub max: u16,
}

impl PortRange {
    /// Sorts the ranges, and joins each with the one before if it begins at most `distance` after that one's end.
    pub(crate) fn join(ranges: &mut Vec<PortRange>, distance: u16) {
        ranges.sort_unstable();
        ranges.dedup_by(|next, kept| {
            let joins = next.min <= kept.max.saturating_add(distance);
            if joins {
                kept.max = kept.max.max(next.max);
            }
            joins
        });
    }
}

/// Connection tracking states.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub enum CtState {
    /// Not valid.
    Invalid,
    /// Part of a connection with packets in both directions.
    Established,
    /// Belongs to a known connection (ICMP errors, helpers).
    Related,
}

/// What happens to a packet.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub enum Verdict {
    /// Ends this base chain. Later base chains still see the packet.
    Accept,
    /// Drops the packet. No later chain sees it.
    Drop,
    /// Returns to the chain that jumped here.
    Return,
    /// Evaluates a chain and then the next rule.
    Jump(String),
    /// Evaluates a chain instead of the rest of this one.
    Goto(String),
}

impl Verdict {
    /// The chain of a jump or goto.
    pub fn target(&self) -> Option<&str> {
        match self {
            Verdict::Jump(chain) | Verdict::Goto(chain) => Some(chain),
            Verdict::Accept | Verdict::Drop | Verdict::Return => None,
        }
    }

    fn target_mut(&mut self) -> Option<&mut String> {
        match self {
            Verdict::Jump(chain) | Verdict::Goto(chain) => Some(chain),
            Verdict::Accept | Verdict::Drop | Verdict::Return => None,
        }
    }
}

/// A rate limit.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct RateLimit {
    /// Packets per `per`; at least 1.
    pub rate: u32,
    /// The unit of time.
    pub per: Per,
    /// Packets that may exceed the rate; at least 1.
    pub burst: u32,
}

/// The unit of time of a rate.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub enum Per {
    /// Per second.
    Second,
    /// Per minute.
    Minute,
    /// Per hour.
    Hour,
    /// Per day.
    Day,
}

/// A log prefix of at most 127 bytes, without characters that nft cannot print between quotes.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct LogPrefix(String);

impl LogPrefix {
    /// Replaces forbidden characters by `_` and cuts the text to the maximum length.
    pub fn new(text: &str) -> LogPrefix {
        // In a script, nft reads `$` as the start of a variable, also between quotes.
        LogPrefix(quotable(text, LOG_PREFIX_BYTES).replace('$', "_"))
    }

    /// The prefix.
    pub fn as_str(&self) -> &str {
        &self.0
    }
}

/// One expression of a rule.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub enum Expr {
    /// `iifname "eth0"` / `oifname "cali*"`. A `*` at the end is a wildcard.
    Interface {
        /// In or out.
        side: Side,
        /// The name or `prefix*`.
        name: String,
    },
    /// `iifname vmap @map`. If the interface is not in the map, the next rule is evaluated.
    Dispatch {
        /// In or out.
        side: Side,
        /// The verdict map's name.
        map: String,
    },
    /// `meta nfproto ipv4`.
    NfProto(Family),
    /// `meta nfproto @set`, of kind [`SetKind::Families`].
    NfProtoSet {
        /// The set's name.
        set: String,
    },
    /// `meta l4proto 6` / `meta l4proto != 6`.
    L4Proto {
        /// Equal or not.
        op: Op,
        /// The protocol number.
        protocol: u8,
    },
    /// `ip saddr 10.0.0.0/8` / `ip6 daddr != fd00::1`.
    Address {
        /// Source or destination.
        side: Side,
        /// In it or not.
        op: Op,
        /// The address or prefix.
        net: IpNet,
    },
    /// `ip saddr @set`, of kind [`SetKind::Addresses`] or [`SetKind::Nets`].
    AddressSet {
        /// Source or destination.
        side: Side,
        /// In it or not.
        op: Op,
        /// The family of the set.
        family: Family,
        /// The set's name.
        set: String,
    },
    /// `th dport { 80, 8000-8100 }`. Needs a match on the protocol before it. The ranges must not overlap.
    Port {
        /// Source or destination.
        side: Side,
        /// Among them or not.
        op: Op,
        /// At least one range.
        ports: Vec<PortRange>,
    },
    /// `ip daddr . meta l4proto . th dport @set`, of kind [`SetKind::AddressPorts`].
    AddressPortSet {
        /// Source or destination, for both address and port.
        side: Side,
        /// In it or not.
        op: Op,
        /// The family of the set.
        family: Family,
        /// The set's name.
        set: String,
    },
    /// `meta l4proto . th dport @set`, of kind [`SetKind::ProtocolPorts`].
    ProtocolPortSet {
        /// Source or destination port.
        side: Side,
        /// The set's name.
        set: String,
    },
    /// `icmp type { 3, 8 }` / `icmpv6 type != 135`. Matches only ICMP packets.
    IcmpType {
        /// ICMP or ICMPv6.
        family: Family,
        /// Among them or not.
        op: Op,
        /// At least one type.
        types: Vec<u8>,
    },
    /// `icmp type . icmp code { 3 . 1 }`. Type and code are negated together.
    IcmpTypeCode {
        /// ICMP or ICMPv6.
        family: Family,
        /// Equal or not.
        op: Op,
        /// The type.
        kind: u8,
        /// The code.
        code: u8,
    },
    /// `ct state established,related`: one of them. It cannot be negated, because `ct state !=` compares all bits.
    CtState(Vec<CtState>),
    /// `ct status & dnat != 0`: the destination was changed by NAT. `ct status dnat` would compare all bits.
    Dnat,
    /// `ct status & 0x1400 == 0x400`: an operator has ended the connection (`crate::connections`).
    Severed,
    /// `fib saddr type != local`: the source address does not belong to this host.
    ForeignSource,
    /// `fib daddr type local`: the destination address belongs to this host.
    OwnDestination,
    /// `ct direction reply`: the packet goes to the end that has opened the connection.
    Reply,
    /// `ct status & confirmed == 0`: no earlier packet of the connection has passed.
    FirstPacket,
    /// `meta time < 1800000000`, by the clock of this host.
    Before(Time),
    /// `meta time >= 1800000000`.
    NotBefore(Time),
    /// `update @set { ip saddr limit rate over … }`: counts the packet for its source, and matches if that exceeds the limit.
    OverLimit {
        /// The family of the set.
        family: Family,
        /// The name of a set of kind [`SetKind::Sources`].
        set: String,
        /// The limit for each address.
        limit: Limit,
    },
    /// `meta mark & mask == 0`: none of these bits is set.
    MarkClear(u32),
    /// `meta mark & mask != 0`: at least one of these bits is set.
    MarkSet(u32),
    /// `meta mark set meta mark & keep | set`.
    SetMark {
        /// Bits that do not change.
        keep: u32,
        /// Bits to set.
        set: u32,
    },
    /// `limit rate 10/second burst 5 packets`. Matches as long as the rate is not exceeded.
    Limit(RateLimit),
    /// `log prefix "…" level info`.
    Log(LogPrefix),
    /// `log prefix "…" group N snaplen 96`: sends the headers of the packet to the node (`crate::traffic`).
    Sample(LogPrefix),
    /// `counter`.
    Counter,
    /// `notrack`: connection tracking ignores the packet. Only before connection tracking.
    NoTrack,
    /// `tcp flags & (syn | ack) == syn`: the first packet of a TCP connection.
    TcpSyn,
    /// `meta nftrace set 1`: the kernel reports each rule that the packet matches.
    Trace,
    /// `reject with icmpx port-unreachable`, for both families.
    Reject,
    /// `accept`, `drop`, `return`, `jump`, `goto`.
    Verdict(Verdict),
}

impl Expr {
    /// `accept`.
    pub fn accept() -> Expr {
        Expr::Verdict(Verdict::Accept)
    }

    /// `drop`.
    pub fn drop() -> Expr {
        Expr::Verdict(Verdict::Drop)
    }

    /// `return`.
    pub fn ret() -> Expr {
        Expr::Verdict(Verdict::Return)
    }

    /// `jump chain`.
    pub fn jump(chain: impl Into<String>) -> Expr {
        Expr::Verdict(Verdict::Jump(chain.into()))
    }

    /// `goto chain`.
    pub fn goto(chain: impl Into<String>) -> Expr {
        Expr::Verdict(Verdict::Goto(chain.into()))
    }

    /// The name of the set, map or chain that it uses.
    pub(crate) fn used_name(&mut self) -> Option<&mut String> {
        match self {
            Expr::Dispatch { map: name, .. }
            | Expr::NfProtoSet { set: name }
            | Expr::AddressSet { set: name, .. }
            | Expr::AddressPortSet { set: name, .. }
            | Expr::OverLimit { set: name, .. }
            | Expr::ProtocolPortSet { set: name, .. } => Some(name),
            Expr::Verdict(verdict) => verdict.target_mut(),
            _ => None,
        }
    }

    /// The named set that it uses.
    pub fn set(&self) -> Option<&str> {
        match self {
            Expr::NfProtoSet { set }
            | Expr::AddressSet { set, .. }
            | Expr::AddressPortSet { set, .. }
            | Expr::OverLimit { set, .. }
            | Expr::ProtocolPortSet { set, .. } => Some(set),
            _ => None,
        }
    }
}

/// Replaces characters that nft cannot print between quotes, and cuts the text to `max` bytes.
fn quotable(text: &str, max: usize) -> String {
    if text.len() <= max
        && text.bytes().all(|byte| matches!(byte, b' '..=b'~') && !matches!(byte, b'"' | b'\\'))
    {
        return text.to_owned();
    }
    let mut kept = String::with_capacity(text.len().min(max));
    for character in text.chars() {
        let character =
            if character.is_control() || matches!(character, '"' | '\\') { '_' } else { character };
        if kept.len() + character.len_utf8() > max {
            break;
        }
        kept.push(character);
    }
    kept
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
