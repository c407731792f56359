//! The content of the column RULE in `status`, in `report` and on the web page: why a port is open or closed, or why a rule has no effect.

use std::collections::BTreeSet;

use appliance_analysis::access::Ports;
use appliance_analysis::exposure::{Exposure, HostExposure, LastChange, RuleDrop, RuleExposure, RuleUsage};
use appliance_analysis::words::Author;
use appliance_resources::expiry::Time;
use appliance_resources::rule_text::RuleText;

pub(super) const STAYS_OPEN: &str = "no effect: this always stays open";

/// What decides about a port: a rule, something that is always open, or a default.
#[derive(Debug, Default, PartialEq)]
pub(crate) struct Reason {
    pub(crate) text: String,
    /// Whether the text is a command, which `--remove` takes back.
    pub(crate) is_command: bool,
    pub(crate) comment: Option<String>,
    /// When the rule expires.
    pub(crate) end: Option<Time>,
    /// Why the rule does less than it says, for example because its interface is absent.
    pub(crate) problem: Option<String>,
    /// The connections of the rule that another program drops.
    pub(crate) drops: Vec<RuleDrop>,
    /// The last change of the rule. This field and `usage` are known only in the response to `report`.
    pub(crate) change: Option<LastChange>,
    pub(crate) usage: Option<RuleUsage>,
}

impl Reason {
    pub(super) fn new(text: impl ToString) -> Reason {
        Reason { text: text.to_string(), ..Reason::default() }
    }

    pub(super) fn of_failsafe(host: &HostExposure, ports: &Ports, text: impl ToString) -> Reason {
        let failsafes =
            host.exposure.failsafes.iter().filter(|open| ports.contains(open.protocol, open.port));
        let absent = failsafes.clone().filter(|open| open.is_absent);
        let interfaces = BTreeSet::from_iter(absent.filter_map(|open| open.interface.clone()));

        Reason {
            problem: absence(&Vec::from_iter(interfaces)),
            drops: failsafes.flat_map(|open| open.drops.clone()).collect(),
            change: host.failsafe_change.clone(),
            ..Reason::new(text)
        }
    }

    /// The reason for a `group` from `groups`: one rule, or the rules that one command has written.
    pub(crate) fn of_rules(group: &[&RuleExposure]) -> Reason {
        let Some(first) = group.first() else { return Reason::default() };
        let is_command = first.command.is_some();

        let mut text = first.name();
        if !is_command && !is_default(first) {
            text += &format!(": {}", RuleText::of(&first.rule));
        }

        let problem = if group.iter().all(|listed| listed.is_hidden) {
            Some("no effect here: another rule decides first".to_owned())
        } else if group.iter().all(|listed| listed.is_bypassed) {
            Some(STAYS_OPEN.to_owned())
        } else {
            absence(&first.absent_interfaces)
        };

        let usages = group.iter().filter_map(|listed| listed.usage);
        Reason {
            text,
            is_command,
            comment: first.comment.clone(),
            // The text of a rule from YAML already has its expiry time.
            end: if is_command { first.rule.options().expires } else { None },
            problem,
            drops: first.drops.clone(),
            change: first.change.clone(),
            usage: usages.min_by_key(|usage| usage.last_seconds_ago.unwrap_or(u32::MAX)),
        }
    }

    /// Narrows the reason to the row of these ports: it keeps only the drops that concern them.
    pub(super) fn at(mut self, ports: &Ports) -> Reason {
        self.drops.retain(|drop| drop.service.is_none_or(|(protocol, port)| ports.contains(protocol, port)));
        self
    }
}

/// The remark for a rule whose connections another program drops.
pub(crate) fn dropped(drops: &[RuleDrop]) -> Option<String> {
    let texts = BTreeSet::from_iter(drops.iter().map(|drop| drop.text.as_str()));
    (!texts.is_empty()).then(|| format!("but {}", Vec::from_iter(texts).join("; ")))
}

fn absence(interfaces: &[String]) -> Option<String> {
    (!interfaces.is_empty()).then(|| format!("the interface {} is absent", interfaces.join(",")))
}

/// The rules for connections to the host itself, in their order.
pub(crate) fn incoming_rules(exposure: &Exposure) -> impl Iterator<Item = &RuleExposure> {
    exposure.endpoints.iter().flat_map(|endpoint| &endpoint.rules).filter(|listed| !is_forwarded(listed))
}

pub(crate) fn is_forwarded(listed: &RuleExposure) -> bool {
    !listed.rule.destination.interfaces.is_empty()
}

/// Whether `protect` itself has written this rule, so that all protected hosts have it.
pub(crate) fn is_default(listed: &RuleExposure) -> bool {
    Author::of(&listed.policy) == Author::Protect
}

/// Joins the rules that one command has written for TCP and UDP, or for IPv4 and IPv6.
pub(crate) fn groups<'a>(rules: impl Iterator<Item = &'a RuleExposure>) -> Vec<Vec<&'a RuleExposure>> {
    let identity = |listed: &'a RuleExposure| {
        (listed.command.as_ref(), listed.is_hidden, listed.is_bypassed, listed.rule.options())
    };

    // Each endpoint of the host lists the rules that select it, so a rule can appear several times.
    let mut seen = BTreeSet::new();
    let mut distinct = Vec::new();
    for listed in rules {
        if seen.insert((&listed.policy, listed.number, listed.is_hidden, listed.is_bypassed)) {
            distinct.push(listed);
        }
    }

    let chunks = distinct.chunk_by(|one, next| one.command.is_some() && identity(one) == identity(next));
    chunks.map(<[_]>::to_vec).collect()
}
