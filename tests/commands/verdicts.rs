//! What the manual says that a host does with a connection.

use crate::model::{FORWARD, Fact, Facts, Model, OUTGOING, ROLE, Subject, labels, without_bans};
use crate::step::{
    DATABASE, HOSTS, Machine, OFFICE, PORTS, PUBLIC, ROUTERS, Rule, SSH, STRANGER, VPN, WEB, Way, Who, domain,
};

/// A TCP connection, as one host sees it.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) struct Probe {
    pub(crate) host: Machine,
    pub(crate) other: Machine,
    pub(crate) way: Way,
    /// The interface that leads to `other`.
    pub(crate) on: &'static str,
    pub(crate) port: u16,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Verdict {
    Open,
    Limited,
    Closed,
}

/// A verdict, and the words with which a warning would name its cause.
pub(crate) type Decision = (Verdict, &'static str);

/// The cause if no rule matches.
pub(crate) const NO_RULE: &str = "no rule";

/// The cause if a rule or a block with `--local` matches.
pub(crate) const LOCAL: &str = "local";

impl Model {
    /// All connections of the members.
    pub(crate) fn probes(&self) -> Vec<Probe> {
        let mut probes = Vec::new();
        let mut others: Vec<Machine> = self.members.keys().copied().chain([OFFICE, STRANGER]).collect();
        if !self.routers.is_empty() {
            others.extend(ROUTERS);
        }
        for host in self.members.keys().copied() {
            for other in others.iter().copied().filter(|other| *other != host) {
                for way in [Way::In, Way::Out, Way::Forwarded] {
                    for on in [PUBLIC, VPN] {
                        probes.extend(PORTS.map(|port| Probe { host, other, way, on, port }));
                    }
                }
            }
        }
        probes
    }

    /// The rules in force, each with its option.
    pub(crate) fn rules(&self, facts: &Facts) -> Vec<(Rule, u32)> {
        let rule = |fact: (&Subject, &Fact)| match fact {
            (Subject::Rule(rule), Fact::Hours(hours)) => Some((*rule, *hours.get(&self.hour)?)),
            _ => None,
        };
        facts.iter().filter_map(rule).collect()
    }

    pub(crate) fn decide(&self, facts: &Facts, probe: Probe) -> Decision {
        let Probe { host, other, way, on, port } = probe;
        let has = |subject| facts.contains_key(&subject);
        if way != Way::Out
            && (has(Subject::Block(other)) || has(Subject::Ban(other)) || has(Subject::List(other)))
        {
            return (Verdict::Closed, "blocked");
        }
        if way != Way::Out && host == HOSTS[0] && has(Subject::LocalBlock(other)) {
            return (Verdict::Closed, "blocked");
        }
        let labels = match facts.get(&Subject::Protection(host)) {
            Some(Fact::Protected { is_observed: true, .. }) => return (Verdict::Open, "observed"),
            Some(Fact::Protected { labels, .. }) => labels,
            _ => return (Verdict::Open, "not protected"),
        };
        let mut rules = self.rules(facts);
        let matches = |rule: &Rule| self.names(rule, probe, facts) && is_known(rule.other, facts);
        rules.retain(|(rule, _)| matches(rule));
        let has_local = |allows| {
            facts.keys().any(|subject| matches!(subject, Subject::LocalRule(rule) if rule.allows == allows && matches(rule)))
        };
        let is_limited = rules.iter().any(|(rule, limit)| rule.allows && *limit > 0);
        let open = if is_limited { Verdict::Limited } else { Verdict::Open };
        let may_log_in =
            (other == OFFICE || !has(Subject::SshFrom(host))) && (on == VPN || !has(Subject::SshOn(host)));
        if way == Way::In && port == SSH && may_log_in {
            (open, "SSH")
        } else if has_local(false) {
            (Verdict::Closed, LOCAL)
        } else if has_local(true) {
            (Verdict::Open, LOCAL)
        } else if rules.iter().any(|(rule, _)| !rule.allows) {
            (Verdict::Closed, "deny")
        } else if way == Way::In && (other, port) == (STRANGER, WEB) && has(Subject::GitWeb) {
            (Verdict::Closed, "git-web")
        } else if way == Way::In && (other, port) == (OFFICE, DATABASE) && has(Subject::GitDatabase) {
            (Verdict::Open, "git-database")
        } else if !rules.is_empty() {
            (open, "allow")
        } else if way == Way::Forwarded && !labels.contains_key(FORWARD) {
            (Verdict::Open, "forwarding")
        } else if way == Way::Out && !labels.contains_key(OUTGOING) {
            (Verdict::Open, "outgoing")
        } else {
            (Verdict::Closed, NO_RULE)
        }
    }

    /// Whether the stranger reaches no database.
    pub(crate) fn passes_test(&self, facts: &Facts) -> bool {
        let facts = &without_bans(facts);
        let mut databases = HOSTS.into_iter().filter(|host| self.is(Who::Role("db"), host, facts));
        databases.all(|host| {
            let probe = Probe { host, other: STRANGER, way: Way::In, on: PUBLIC, port: DATABASE };
            self.decide(facts, probe).0 == Verdict::Closed
        })
    }

    pub(crate) fn names(&self, rule: &Rule, probe: Probe, facts: &Facts) -> bool {
        rule.way == probe.way
            && rule.on.is_none_or(|pattern| probe.on.starts_with(pattern.trim_end_matches('*')))
            && rule.port.is_none_or(|port| port == probe.port)
            && self.is(rule.own, probe.host, facts)
            && self.is(rule.other, probe.other, facts)
    }

    fn is(&self, who: Who, machine: Machine, facts: &Facts) -> bool {
        match who {
            Who::Anybody => true,
            Who::One(named) => named == machine,
            Who::SiteOf(host) => {
                self.members.contains_key(host) && *self.routers.get(host).unwrap_or(&host) == machine
            }
            Who::Domain(pattern) => {
                domain(machine).is_some_and(|name| name.ends_with(pattern.trim_start_matches('*')))
            }
            Who::All => labels(facts, machine).is_some(),
            Who::Role(role) => labels(facts, machine).is_some_and(|labels| labels.get(ROLE) == Some(&role)),
        }
    }
}

/// The name of a host stands for its addresses only while it is protected.
pub(crate) fn is_known(who: Who, facts: &Facts) -> bool {
    match who {
        Who::One(machine) | Who::SiteOf(machine) if HOSTS.contains(&machine) => {
            labels(facts, machine).is_some()
        }
        _ => true,
    }
}
