//! `--instead-of`: removes one rule and adds another in the same change, so that no packet meets both or neither.
//!
//! For example, `allow 443/tcp --instead-of 'allow 80/tcp'` is planned as two commands, a removal and an addition, whose plans are then
//! joined.

use appliance_resources::Message;
use appliance_resources::command::{CommandSpec, NatSpec, ReplacedSpec, RuleSpec};

use crate::plan::ObjectPlan;
use crate::source::PlanError;

/// The command that removes the rule which `spec` replaces.
pub(crate) fn removal(spec: &CommandSpec, replaced: &ReplacedSpec) -> Result<CommandSpec, String> {
    let rules = [&spec.allow, &spec.deny].into_iter().flatten().map(|rule| rule.remove);
    let nat = [&spec.port_forward, &spec.masquerade].into_iter().flatten().map(|rule| rule.remove);
    if spec.local || rules.chain(nat).next() != Some(false) {
        return Err("--instead-of is only for a command that adds a rule to the cluster".to_owned());
    }

    let rule = |rule: &RuleSpec| RuleSpec {
        remove: true,
        for_seconds: None,
        limit: None,
        reject: None,
        past_docker: None,
        ..rule.clone()
    };
    let nat = |rule: &NatSpec| NatSpec { remove: true, for_seconds: None, ..rule.clone() };
    Ok(CommandSpec {
        allow: replaced.allow.as_ref().map(rule),
        deny: replaced.deny.as_ref().map(rule),
        port_forward: replaced.port_forward.as_ref().map(nat),
        masquerade: replaced.masquerade.as_ref().map(nat),
        ..CommandSpec::default()
    })
}

/// Joins the plans of the removal and of the addition, which were made from the same stored state. An object that both have stays as the
/// new rule needs it.
pub(crate) fn plan(mut removal: ObjectPlan, mut added: ObjectPlan) -> Result<ObjectPlan, PlanError> {
    if !removal.is_change() {
        let message = Message::from("nothing was changed, because the rule in --instead-of does not exist; ")
            .mention("status")
            .then(" lists the rules");
        return Err(message.into());
    }

    // If the new rule only rewrites the objects of the old one, nothing is reported about the removal.
    if removal.changes().any(|step| !added.decides(&step.key)) {
        added.results.splice(..0, removal.results.drain(..));
    } else {
        removal.warnings.clear();
    }

    // The addition was planned alone, so it may warn that the removed rule stays.
    for step in removal.changes() {
        let outdated = added.of_staying_rules.remove(&step.key);
        added.warnings.retain(|warning| Some(warning) != outdated.as_ref());
    }

    // The new rule can match the same connections, so the node must not warn that their verdict stays.
    removal.stated_rules.clear();
    added.append(removal);
    Ok(added)
}
