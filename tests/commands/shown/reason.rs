//! Whether the rule or the setting that a table or a trace names is the one that decides in the model.

use appliance_analysis::access::{Cause, DecidingRule};

use crate::facts::{Facts, Subject, labels};
use crate::model::Model;
use crate::step::{Rule, Way, Who};
use crate::text;
use crate::verdicts::{NO_RULE, Probe, Verdict};

pub(super) fn fits(model: &Model, facts: &Facts, probe: Probe, cause: &Cause) -> bool {
    let (verdict, expected) = model.decide(facts, probe);
    match cause {
        Cause::Rule(DecidingRule { title: Some(title), .. }) => {
            is_matching_rule(model, facts, probe, title, verdict != Verdict::Closed)
        }
        Cause::Rule(rule) => expected == "outgoing" || rule.policy.name.contains(expected),
        Cause::Ssh => expected == "SSH",
        Cause::Unprotected => expected == "not protected",
        Cause::Observed => expected == "observed",
        Cause::OpenForwarding => {
            probe.way == Way::Forwarded && ["forwarding", "observed", "not protected"].contains(&expected)
        }
        Cause::NoRule | Cause::ClosedForwarding => expected == NO_RULE,
        _ => false,
    }
}

/// Whether `title` is the command of a rule in force that matches the probe, and has this verdict.
pub(super) fn is_matching_rule(
    model: &Model,
    facts: &Facts,
    probe: Probe,
    title: &str,
    allows: bool,
) -> bool {
    let matches = |rule: &Rule| {
        rule.allows == allows
            && model.names(rule, probe, facts)
            && model.knows_other(rule, probe.other, facts)
    };
    let options = [" --limit", " --reject", " --local"].into_iter().filter_map(|flag| title.find(flag));
    let command = title[..options.min().unwrap_or(title.len())].replace('\'', "");

    facts.iter().any(|(subject, fact)| match subject {
        Subject::Rule(rule) | Subject::LocalRule(rule) => matches(rule) && rule.to_string() == command,
        Subject::Nat { rule, .. } => matches(rule) && text::nat(rule, fact.option_at(model.hour)) == command,
        _ => false,
    })
}

/// The numbers of the targets of all NAT rules that match the probe.
pub(super) fn nat_targets(model: &Model, facts: &Facts, probe: Probe) -> Vec<u32> {
    // NAT needs no protection. An open host has the labels of its Node.
    let labels = labels(facts, probe.host).or(model.nodes.get(probe.host));
    let is_at = |who: &Who| match who {
        Who::Labels(wanted) => {
            wanted.iter().all(|(key, value)| labels.and_then(|all| all.get(key)) == Some(value))
        }
        who => [Who::All, Who::One(probe.host)].contains(who),
    };
    let matches =
        |rule: &Rule| rule.own.iter().any(is_at) && model.names(&Rule { own: &[], ..*rule }, probe, facts);

    let targets = facts.iter().filter_map(|(subject, fact)| match subject {
        Subject::Nat { rule, .. } if matches(rule) => fact.option_at(model.hour),
        _ => None,
    });
    targets.collect()
}
