//! Checks the DNS names in rules, and refuses them wherever a host could not enforce them.

use super::Checker;
use crate::PolicyType;
use crate::rule::{Action, EntityRule, Rule, domain};

/// Why a policy with `applyOnForward` has no names.
pub(crate) const FORWARDED: &str = "names apply only to the connections of the host itself, because it does not see the lookups \
     of the machines whose packets it forwards; move the rule to a policy without applyOnForward";

/// Why a policy with `doNotTrack` has none.
pub(crate) const UNTRACKED: &str = "names need connection tracking, which keeps a connection open when its name gets another address; remove doNotTrack";

/// Why the kinds for workloads have none.
pub(crate) const NOT_FOR_HOSTS: &str = "names apply only to the connections of the host itself, because it does not see the \
     lookups of workloads; move the rule to a GlobalNetworkPolicy";

/// Checks the rules of one direction. `obstacle` says why their object can have no names at all.
pub(crate) fn check_domains(
    checker: &mut Checker,
    direction: PolicyType,
    rules: &[Rule],
    obstacle: Option<&str>,
) {
    for (index, rule) in rules.iter().enumerate().filter(|(_, rule)| rule.has_domains()) {
        let path = |side: &str| format!("{}[{index}].{side}.domains", direction.rules_path());
        let (source, destination) = (("source", &rule.source), ("destination", &rule.destination));
        let ((own_side, own), (other_side, other)) = match direction {
            PolicyType::Ingress => (destination, source),
            PolicyType::Egress => (source, destination),
        };
        if !own.domains.is_empty() {
            let reason = "names stand for the other end: the destination of an egress rule, or the source of an ingress rule";
            checker.forbidden(&path(own_side), reason);
        }
        if other.domains.is_empty() {
            continue;
        }
        match obstacle.or_else(|| obstacle_in_rule(rule.action, other)) {
            Some(reason) => checker.forbidden(&path(other_side), reason),
            None => check_names(checker, &path(other_side), direction, &other.domains),
        }
    }
}

fn obstacle_in_rule(action: Action, other: &EntityRule) -> Option<&'static str> {
    if action != Action::Allow {
        Some(
            "names need the action Allow, because a program can reach an address without a lookup of its name; allow the wanted \
             names, and deny the rest",
        )
    } else if !other.nets.is_empty() || !other.selector.is_empty() {
        Some("an address would have to match the names and also nets or selector; use one rule for each")
    } else {
        None
    }
}

fn check_names(checker: &mut Checker, path: &str, direction: PolicyType, names: &[String]) {
    checker.at_most(
        path,
        names.len(),
        domain::PATTERNS_MAX,
        "use a pattern such as *.example.org, or a second rule",
    );
    checker.unique_texts(path, names, |name| {
        if direction == PolicyType::Ingress && domain::is_wildcard(name) {
            return Err("must be an exact name, because the host looks it up".to_owned());
        }
        domain::check(name)
    });
}
