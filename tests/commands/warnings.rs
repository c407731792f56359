//! Checks that a command warns if its stated effect is not in force.

use appliance_cli::testing::Output;

use crate::coverage::{Coverage, Warning};
use crate::facts::{Facts, Subject, Wanted, changed};
use crate::model::Model;
use crate::names::{AT_HOST, HOSTS, OUTSIDERS};
use crate::refusals::has_impossible_domain;
use crate::step::{Action, Command, Rule, Who};
use crate::verdicts::{LOCAL, NO_RULE, Probe, Verdict};

/// Checks that the stated effect is in force, or that a warning names the cause.
pub(crate) fn check_effect(
    model: &Model,
    command: &Command,
    wanted: &Wanted,
    output: &Output,
    coverage: &mut Coverage,
) -> Result<(), String> {
    let facts = model.in_force();
    let warns_of =
        |cause: &str| output.err.lines().any(|line| line.starts_with("Warning") && line.contains(cause));
    if changed(&facts, wanted) != facts && !warns_of("trial") {
        return Err("the open trial overrides the command, without a warning".to_owned());
    }
    let (rule, is_removed) = match command.action {
        Action::Add { rule, .. } => (rule, false),
        Action::AddNat { rule, target, .. } => (rule.towards(target), false),
        Action::Remove(rule) => (rule, true),
        Action::LocalRule { rule, removes } => (rule, removes),
        _ => return Ok(()),
    };
    // Such a rule could never have been written, so its removal promises nothing.
    if has_impossible_domain(&rule) {
        return Ok(());
    }

    for probe in model.probes().into_iter().filter(|probe| model.names(&rule, *probe, &facts)) {
        let (verdict, cause) = model.decide(&facts, probe);
        let is_as_stated = (verdict != Verdict::Closed) == (rule.allows != is_removed);
        // The end of a deny promises no access, and a rule for everybody is not meant for blocked addresses.
        let is_obvious = (is_removed && [NO_RULE, "blocked"].contains(&cause))
            || (cause == "blocked" && rule.other.is_empty());
        // The simulated hosts send no reports, so only the first one knows its local rules.
        let is_unknown = command.user != AT_HOST
            && (cause == LOCAL
                || (probe.host == HOSTS[0] && facts.contains_key(&Subject::LocalBlock(probe.other))));
        let is_unknown = is_unknown || meets_address_by_name(model, &facts, &rule, probe, cause);
        let is_unknown = is_unknown || (has_site_on_trial(model) && !OUTSIDERS.contains(&probe.other));
        // A rule does not match a host that is not protected, so its removal states nothing about that host.
        let knows_other = model.knows_other(&rule, probe.other, &facts);
        let is_obvious = is_obvious || (is_removed && !knows_other);
        let cause = if knows_other { cause } else { "not protected" };
        if is_as_stated || is_obvious || is_unknown {
            continue;
        }

        // A rule for everybody does not widen SSH, so no rule admits the other clients.
        let is_limited_ssh = cause == NO_RULE && warns_of("SSH stays limited");
        if !warns_of(cause) && !is_limited_ssh {
            return Err(format!("{probe:?} is {verdict:?}, and no warning says {cause:?}"));
        }
        coverage.add_warning(if is_removed { Warning::Remains } else { Warning::Overridden }, probe);
    }
    Ok(())
}

/// Whether a command and the rule or block that decides have the same machine only once by its DNS name, and once by its address.
/// The node that plans does not know these addresses.
fn meets_address_by_name(model: &Model, facts: &Facts, rule: &Rule, probe: Probe, cause: &str) -> bool {
    let by_address = |rule: &Rule| rule.other.contains(&Who::One(probe.other)) || rule.has_list();
    let has_address = ["blocked", "git-web", "git-database", "SSH"].contains(&cause);
    let differs = |subject: &Subject| match subject {
        Subject::Rule(other) | Subject::LocalRule(other) => {
            model.names(other, probe, facts)
                && ((rule.has_domain() && by_address(other)) || (other.has_domain() && by_address(rule)))
        }
        _ => false,
    };
    (rule.has_domain() && has_address) || facts.keys().any(differs)
}

/// A site on trial keeps its first addresses, which the model does not remember.
pub(crate) fn has_site_on_trial(model: &Model) -> bool {
    let is_site = |who: &Who| matches!(who, Who::SiteOf(_));
    let mut tried = model.trial.iter().flat_map(|(_, changes)| changes.keys());

    tried.any(|subject| matches!(subject, Subject::Rule(rule) if rule.other.iter().any(is_site)))
}
