//! Checks the DNS names in rules, and refuses them wherever a host could not enforce them.
//!
//! An egress rule can name `deb.example.org` in `destination.domains`. The host learns the addresses from the DNS responses that it
//! receives itself, so names work only for its own connections.

use crate::rule::{Action, EntityRule, Rule, domain};
use crate::validate::Checker;

const INGRESS: &str = "spec.ingress";

/// The error for DNS names in a policy with `applyOnForward`.
pub(crate) const FORWARDED: &str = "names apply only to the connections of the host itself, because it does not see the lookups \
     of the machines whose packets it forwards; move the rule to a policy without applyOnForward";

/// The error for DNS names in a policy with `doNotTrack`.
pub(crate) const UNTRACKED: &str = "names need connection tracking, which keeps a connection open when its name gets another address; remove doNotTrack";

/// The error for DNS names in a namespaced policy or a profile.
pub(crate) const NOT_FOR_HOSTS: &str = "names apply only to the connections of the host itself, because it does not see the \
     lookups of workloads; move the rule to a GlobalNetworkPolicy";

/// Checks the rules of a policy or a profile. If the object cannot have DNS names at all, `obstacle` is the error for each use of them.
pub(crate) fn check_domains(
    checker: &mut Checker,
    ingress: &[Rule],
    egress: &[Rule],
    obstacle: Option<&str>,
) {
    check_list(checker, INGRESS, ingress, obstacle);
    check_list(checker, "spec.egress", egress, obstacle);
}

fn check_list(checker: &mut Checker, list: &str, rules: &[Rule], obstacle: Option<&str>) {
    let is_ingress = list == INGRESS;
    // The own side of a rule is the endpoint to which the policy applies. The other side is its peer.
    let (own_side, other_side) =
        if is_ingress { ("destination", "source") } else { ("source", "destination") };

    for (index, rule) in rules.iter().enumerate().filter(|(_, rule)| rule.has_domains()) {
        let path = |side: &str| format!("{list}[{index}].{side}.domains");
        let (own, other) =
            if is_ingress { (&rule.destination, &rule.source) } else { (&rule.source, &rule.destination) };

        if !own.domains.is_empty() {
            let reason = "names stand for the other end: the destination of an egress rule, or the source of an ingress rule";
            checker.forbidden(&path(own_side), reason);
        }
        if other.domains.is_empty() {
            continue;
        }

        match obstacle.or_else(|| obstacle_in_rule(rule.action, other)) {
            Some(reason) => checker.forbidden(&path(other_side), reason),
            None => check_names(checker, &path(other_side), is_ingress, &other.domains),
        }
    }
}

/// Why this rule cannot have DNS names. `other` is its remote end.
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

fn check_names(checker: &mut Checker, path: &str, is_ingress: bool, names: &[String]) {
    checker.at_most(
        path,
        names.len(),
        domain::PATTERNS_MAX,
        "use a pattern such as *.example.org, or a second rule",
    );
    checker.unique_texts(path, names, |name| {
        if is_ingress && domain::is_wildcard(name) {
            return Err("must be an exact name, because the host looks it up".to_owned());
        }
        domain::check(name)
    });
}
