//! The state of a cluster in the terms of the manual: a fact for each thing that a command can name.

use std::collections::BTreeMap;

use crate::names::{Machine, PRODUCTION, ROLE};
use crate::step::{List, Rule};

/// No sequence lasts longer.
pub(crate) const HOURS: usize = 16;

pub(crate) const OUTGOING: &str = "appliance/outgoing";
pub(crate) const FORWARD: &str = "appliance/forward";

/// The keys of all labels that commands set.
pub(crate) const LABEL_KEYS: [&str; 4] = [ROLE, PRODUCTION.0, OUTGOING, FORWARD];

pub(crate) type Labels = BTreeMap<&'static str, &'static str>;

/// The hours in which a rule or a block is in force, each with its option.
pub(crate) type Hours = BTreeMap<usize, u32>;

/// Something that a command can name. A rule has at most one port.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum Subject {
    Protection(Machine),
    Ssh(Machine),
    Rule(Rule),
    /// A rule with `--for` stands beside the permanent one, and so does one for the other IP version.
    /// The option of its hours is its target.
    Nat {
        rule: Rule,
        is_timed: bool,
    },
    Block(Machine),
    Ban(Machine),
    /// The blocked list, with its content.
    List(List<Machine>),
    /// The list that rules share.
    Partners,
    /// The clients of the cluster's ports besides the members. Without this fact, they are open to anyone.
    ClusterAccess,
    LocalRule(Rule),
    LocalBlock(Machine),
    GitWeb,
    GitDatabase,
}

#[derive(Clone, Debug, PartialEq)]
pub(crate) enum Fact {
    Exists,
    Protected { labels: Labels, guests: List<&'static str>, is_observed: bool },
    Ssh(Ssh),
    Hours(Hours),
    Machines(List<Machine>),
}

/// Where SSH is open. An empty list of clients or interfaces stands for all. `unprotect` removes only the ports.
#[derive(Clone, Copy, Debug, Default, PartialEq)]
pub(crate) struct Ssh {
    pub(crate) ports: List<u16>,
    pub(crate) from: List<Machine>,
    pub(crate) on: List<&'static str>,
}

pub(crate) type Facts = BTreeMap<Subject, Fact>;

/// What a command asks for. `None` removes a fact.
pub(crate) type Wanted = BTreeMap<Subject, Option<Fact>>;

impl Subject {
    /// The list is the same object with any content.
    pub(crate) fn is_same_object(&self, other: &Subject) -> bool {
        self == other || matches!((self, other), (Subject::List(_), Subject::List(_)))
    }
}

impl Fact {
    /// The option with which a rule or a block is in force in this hour.
    pub(crate) fn option_at(&self, hour: usize) -> Option<u32> {
        let Fact::Hours(hours) = self else { return None };
        hours.get(&hour).copied()
    }

    pub(crate) fn permanent_option(&self) -> Option<u32> {
        self.option_at(HOURS - 1)
    }
}

pub(crate) fn changed(facts: &Facts, changes: &Wanted) -> Facts {
    let mut facts = facts.clone();
    for (subject, fact) in changes {
        match fact {
            Some(fact) => facts.insert(*subject, fact.clone()),
            None => facts.remove(subject),
        };
    }
    facts
}

/// The facts that trials and PolicyTests guard.
pub(crate) fn without_bans(facts: &Facts) -> Facts {
    let mut facts = facts.clone();
    facts.retain(|subject, _| !matches!(subject, Subject::Ban(_)));
    facts
}

/// The facts that a table of access shows.
pub(crate) fn without_blocks(facts: &Facts) -> Facts {
    let mut facts = without_bans(facts);
    facts.retain(|subject, _| {
        !matches!(subject, Subject::Block(_) | Subject::List(_) | Subject::LocalBlock(_))
    });
    facts
}

/// The labels of a protected or observed host.
pub(crate) fn labels(facts: &Facts, host: Machine) -> Option<&Labels> {
    match facts.get(&Subject::Protection(host)) {
        Some(Fact::Protected { labels, .. }) => Some(labels),
        _ => None,
    }
}

pub(crate) fn guests(facts: &Facts, host: Machine) -> List<&'static str> {
    match facts.get(&Subject::Protection(host)) {
        Some(Fact::Protected { guests, .. }) => guests,
        _ => &[],
    }
}

pub(crate) fn ssh(facts: &Facts, host: Machine) -> Ssh {
    match facts.get(&Subject::Ssh(host)) {
        Some(Fact::Ssh(ssh)) => *ssh,
        _ => Ssh::default(),
    }
}

pub(crate) fn hours(facts: &Facts, subject: Subject) -> Hours {
    match facts.get(&subject) {
        Some(Fact::Hours(hours)) => hours.clone(),
        _ => Hours::new(),
    }
}

/// The content of the blocked list.
pub(crate) fn listed(facts: &Facts) -> List<Machine> {
    let content =
        |subject: &Subject| if let Subject::List(machines) = subject { Some(*machines) } else { None };
    facts.keys().find_map(content).unwrap_or_default()
}

/// The content of the list that rules share. It is empty only if there is no such list.
pub(crate) fn partners(facts: &Facts) -> List<Machine> {
    match facts.get(&Subject::Partners) {
        Some(Fact::Machines(machines)) => machines,
        _ => &[],
    }
}

pub(crate) fn exists(exists: bool) -> Option<Fact> {
    exists.then_some(Fact::Exists)
}
