//! The rules of another firewall: tables, chains and rules, in one form for iptables and nftables.
//!
//! The import is only about the first packets of connections and about their responses. So a match that does not describe such packets by
//! their fields is reduced to the [`Phase`]s in which it holds: `--ctstate ESTABLISHED` holds for responses, and `--syn` for first packets.

use std::collections::{BTreeMap, BTreeSet};
use std::fmt;
use std::rc::Rc;

use appliance_resources::address::{Family, Ranges};
use appliance_resources::network::docker;
use appliance_resources::protection::short_hash;
use appliance_resources::rule::options::Limit;

use super::addresses;
use super::interfaces;
use super::packets::{Field, ICMP_V6, PING};

/// Upper limit for the characters of a rule that a message quotes.
const QUOTED_MAX: usize = 300;

/// The rules of all other firewalls of a host.
#[derive(Debug, Default)]
pub struct Firewall {
    pub(crate) tables: Vec<Table>,
    /// What the readers have assumed or left out.
    pub(crate) notes: BTreeSet<String>,
    /// Whether firewalld rejects invalid 6to4 addresses. The tables lack that rule.
    pub(crate) has_6to4_rule: bool,
    /// The services of firewalld in use, by a port such as `9090/tcp`.
    pub(crate) service_names: BTreeMap<String, String>,
}

/// A table for one IP version. An `inet` table of nftables appears once for each version.
#[derive(Debug)]
pub(crate) struct Table {
    pub(crate) backend: Backend,
    /// `filter`, or for nftables `inet filter`.
    pub(crate) name: String,
    pub(crate) family: Family,
    pub(crate) chains: BTreeMap<String, Chain>,
}

/// The program that manages a table.
#[derive(Debug, PartialEq)]
pub(crate) enum Backend {
    /// iptables, with the name of the program, such as `ip6tables-nft`.
    Iptables(String),
    /// nftables, with the text of the table as nft prints it.
    Nft(String),
    /// A table in the kernel that has rules of nft beside those of iptables or of another program, with its text as nft prints it. Such a
    /// table cannot be deleted or written back as a whole.
    Shared(String),
}

#[derive(Debug, Default)]
pub(crate) struct Chain {
    pub(crate) base: Option<Base>,
    pub(crate) rules: Vec<Rule>,
}

/// How packets enter a chain, and what happens at its end.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Base {
    pub(crate) hook: Hook,
    pub(crate) priority: i32,
    pub(crate) is_nat: bool,
    /// Whether the policy of the chain is to drop.
    pub(crate) drops: bool,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Hook {
    Prerouting,
    Input,
    Forward,
    Output,
    Postrouting,
}

#[derive(Clone, Debug, Default)]
pub(crate) struct Rule {
    pub(crate) conditions: Vec<Condition>,
    pub(crate) target: Target,
    pub(crate) origin: Rc<Origin>,
    pub(crate) comment: Option<Rc<str>>,
    /// The program that maintains the rule, such as Docker or fail2ban. It goes on doing so after the old firewall is switched off.
    pub(crate) owner: Option<&'static str>,
    /// The number by which nft finds the rule. `None` in a table that only iptables has listed.
    pub(crate) handle: Option<u64>,
    pub(crate) recent: Option<Recent>,
}

/// What a rule does with a list of `-m recent`.
#[derive(Clone, Debug)]
pub(crate) enum Recent {
    Records { list: String },
    Counts { list: String, hits: u32 },
}

/// A line of the input.
#[derive(Clone, Debug, Default, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) struct Origin {
    /// `FILE:LINE`, or the chain of a rule in the kernel.
    pub(crate) place: String,
    pub(crate) text: String,
}

/// One match of a rule.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum Condition {
    /// The field has one of these values.
    In(Field, Ranges),
    /// The field had one of these values before DNAT.
    Original(Field, Ranges),
    /// Holds for the packets in these phases.
    During(Vec<Phase>),
    /// The source or the destination has one of these types.
    Type(Field, Vec<AddressType>),
    /// A rate limit. With `is_over`, it holds for the packets beyond the limit, and otherwise for the others. With `is_shared`, all sources
    /// count together.
    Rate { limit: Limit, is_over: bool, is_shared: bool },
    /// A check of the reverse path, with its result for a packet whose source is not forged.
    ReversePath(bool),
    /// A match that the import does not understand.
    Unknown,
}

/// The place of a packet in its connection.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum Phase {
    /// The first packet of a connection.
    New,
    /// The first packet of a connection after DNAT.
    Translated,
    Response,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum AddressType {
    Local,
    Remote,
    Broadcast,
    Multicast,
}

#[derive(Clone, Debug, Default, PartialEq)]
pub(crate) enum Target {
    #[default]
    Continue,
    Accept,
    Deny {
        rejects: bool,
    },
    Return,
    Jump(String),
    Goto(String),
    Translate(Translation),
    /// Masquerading without options, or with `Some` SNAT to one address.
    Masquerade(Option<u128>),
    /// Other SNAT, a mark or the like. It decides nothing, and must stay in force when the old firewall is switched off.
    Modify,
    Unknown,
}

/// The result of DNAT.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) struct Translation {
    /// `None` for this host.
    pub(crate) address: Option<u128>,
    /// `None` if the port stays.
    pub(crate) ports: Option<(u128, u128)>,
}

impl Firewall {
    /// Whether a rule or a policy denies packets, apart from those of programs such as Docker.
    pub fn denies(&self) -> bool {
        self.tables.iter().any(Table::denies)
    }

    pub(crate) fn rules(&self) -> impl Iterator<Item = &Rule> {
        self.tables.iter().flat_map(Table::rules)
    }

    pub(crate) fn has_chain(&self, name: &str) -> bool {
        self.tables.iter().any(|table| table.chains.contains_key(name))
    }
}

impl Table {
    pub(crate) fn denies(&self) -> bool {
        self.dropping_chains().next().is_some()
            || self.rules().any(|rule| rule.owner.is_none() && matches!(rule.target, Target::Deny { .. }))
    }

    /// The chains whose policy drops packets, unless that policy belongs to Docker.
    pub(crate) fn dropping_chains(&self) -> impl Iterator<Item = &String> {
        let names = self.chains.iter().filter(|(_, chain)| chain.drops()).map(|(name, _)| name);

        names.filter(|name| !(*name == docker::POLICY_CHAIN && self.has_policy_of_docker()))
    }

    /// Whether Docker relies on this table to drop the forwarded packets that no rule accepts.
    pub(crate) fn has_policy_of_docker(&self) -> bool {
        self.chains.contains_key(docker::MAIN_CHAIN)
            && self.chains.get(docker::POLICY_CHAIN).is_some_and(Chain::drops)
    }

    pub(crate) fn rules(&self) -> impl Iterator<Item = &Rule> {
        self.chains.values().flat_map(|chain| &chain.rules)
    }
}

impl Chain {
    fn drops(&self) -> bool {
        self.base.is_some_and(|base| base.drops)
    }
}

impl Rule {
    pub(crate) fn has_unknown_match(&self) -> bool {
        self.conditions.contains(&Condition::Unknown)
    }
}

impl Recent {
    pub(crate) fn list(&self) -> &str {
        match self {
            Recent::Records { list } | Recent::Counts { list, .. } => list,
        }
    }
}

impl Hook {
    pub(crate) fn parse(name: &str) -> Option<Hook> {
        match name {
            "PREROUTING" => Some(Hook::Prerouting),
            "INPUT" => Some(Hook::Input),
            "FORWARD" => Some(Hook::Forward),
            "OUTPUT" => Some(Hook::Output),
            "POSTROUTING" => Some(Hook::Postrouting),
            _ => None,
        }
    }
}

impl Origin {
    /// The value by which `--skip` names the rule: a hash of its text. A line number would change with each ban of fail2ban.
    pub(crate) fn id(&self) -> String {
        short_hash(&self.text)
    }

    pub(crate) fn error(&self, why: impl fmt::Display) -> String {
        format!("{self}\n  {why}")
    }
}

impl fmt::Display for Origin {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(formatter, "{}: {:.QUOTED_MAX$}", self.place, self.text)
    }
}

impl Condition {
    const PHASES: [Phase; 3] = [Phase::New, Phase::Translated, Phase::Response];

    /// A match of a field, without the values that no imported packet has.
    pub(crate) fn field(family: Family, field: Field, values: Ranges) -> Condition {
        let values = match field {
            // The model has one protocol `PING` for the ICMP of both IP versions.
            Field::Protocol if values.has(family.select(PING, ICMP_V6)) => {
                Ranges::union([&values, &Ranges::of([PING])])
            }
            Field::Protocol => values.without(&Ranges::of([PING])),
            Field::Arriving | Field::Leaving => interfaces::ignore_loopback(&values),
            Field::Source | Field::Destination if addresses::loopback(family).covers(&values) => {
                Ranges::default()
            }
            _ => values,
        };
        Condition::In(field, values)
    }

    /// A condition that holds for all packets or for none.
    pub(crate) fn fixed(holds: bool) -> Condition {
        Condition::during(|_| holds)
    }

    pub(crate) fn during(holds: impl Fn(Phase) -> bool) -> Condition {
        Condition::During(Condition::PHASES.into_iter().filter(|phase| holds(*phase)).collect())
    }

    /// A match of any of these states of connection tracking.
    pub(crate) fn state(names: &[&str], is_negated: bool) -> Option<Condition> {
        let mut phases = Vec::new();
        for name in names {
            match name.to_lowercase().as_str() {
                "new" | "original" => phases.extend([Phase::New, Phase::Translated]),
                "dnat" => phases.push(Phase::Translated),
                "established" | "reply" => phases.push(Phase::Response),
                "related" | "invalid" | "untracked" | "snat" => {}
                _ => return None,
            }
        }
        Some(Condition::during(|phase| phases.contains(&phase) != is_negated))
    }

    /// A match of TCP flags. `holds` is called with the only flag of a usual packet: `syn` for a first packet, and `ack` for a response.
    pub(crate) fn tcp_flag(holds: impl Fn(&str) -> bool) -> Condition {
        Condition::during(|phase| holds(if phase == Phase::Response { "ack" } else { "syn" }))
    }

    /// A match of any of these types of routes. `host` is the type of a packet that is not for a group.
    pub(crate) fn address_type(field: Field, names: &[&str], is_negated: bool) -> Option<Condition> {
        let mut named = Vec::new();
        for name in names {
            match name.to_lowercase().as_str() {
                "local" => named.push(AddressType::Local),
                "unicast" => named.push(AddressType::Remote),
                "host" => named.extend([AddressType::Local, AddressType::Remote]),
                "broadcast" => named.push(AddressType::Broadcast),
                "multicast" => named.push(AddressType::Multicast),
                "anycast" => {}
                _ => return None,
            }
        }

        let all = [AddressType::Local, AddressType::Remote, AddressType::Broadcast, AddressType::Multicast];
        Some(Condition::Type(
            field,
            all.into_iter().filter(|one| named.contains(one) != is_negated).collect(),
        ))
    }
}

/// The note about a named set. Another program can change such a set, and often fills it only after the firewall has started.
pub(crate) fn note_about_set(name: &str, is_empty: bool) -> String {
    if is_empty {
        format!(
            "The set {name} is empty, and its rules are imported as for an empty set. If a program fills it later, those addresses \
             are missing: give them to `allow --list` or `block`."
        )
    } else {
        format!(
            "The set {name} is imported with its present addresses, and later changes to it have no effect."
        )
    }
}

/// Our nearest limit for `rate` packets in a unit of time such as `min`, of which `burst` can come at once.
pub(crate) fn limit(rate: u32, unit: &str, burst: u32) -> Option<Limit> {
    let units = [("second", 1), ("minute", 60), ("hour", 3_600), ("day", 86_400)];
    let (_, unit_seconds): (_, u64) = units.into_iter().find(|(name, _)| name.starts_with(unit))?;
    let (rate, burst) = (u64::from(rate), u64::from(burst));

    // The window is the time in which the rate refills one burst: 6 a minute with a burst of 3 becomes `3/30s`.
    let seconds = (burst * unit_seconds).div_ceil(rate.max(1)).clamp(1, 86_400);
    format!("{}/{seconds}s", rate * seconds / unit_seconds).parse().ok()
}
