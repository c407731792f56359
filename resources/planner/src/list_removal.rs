//! `list NAME --remove`: deletes a list for rules, with its URLs.
//!
//! The *parts* of a list are the GlobalNetworkSets that store its addresses.

use appliance_resources::blocks::LIST;
use appliance_resources::command_result::{ResultAction, ResultLine};
use appliance_resources::{AnyResource, Kind, Message};

use crate::facts::Facts;
use crate::list_source;
use crate::plan::ObjectPlan;
use crate::rule::id::{RuleId, uses_list};
use crate::source::{PlanError, Source};
use crate::text::{NAMED_MAX, command, first_names};

/// Plans the deletion, unless the list is blocked or a rule may use it. A list that does not exist is no error, so that a script can be
/// repeated.
pub(crate) fn plan(source: &dyn Source, name: &str, facts: &Facts) -> Result<ObjectPlan, PlanError> {
    let parts = source.list(Kind::GlobalNetworkSet, &format!("{LIST}={name}"))?;
    let old_source = list_source::find(source, name)?;

    let is_blocked = parts.iter().any(|part| part.block().is_some());
    if is_blocked || old_source.as_ref().is_some_and(|one| one.spec.block) {
        let why = Message::from(format!("the list {name} is blocked. To end that, and delete it: "));
        return Err(why.then(command(["unblock", "--list", name])).into());
    }

    let mut plan = ObjectPlan::default();
    for object in old_source.map(AnyResource::from).iter().chain(&parts) {
        plan.delete(object);
    }
    if plan.is_change() {
        refuse_if_used(source, name)?;
        refuse_beside_local_rules(name, facts)?;
    }

    plan.report(ResultLine::new(ResultAction::RemoveList, name, plan.is_change()));
    Ok(plan)
}

/// Refuses while any host has rules with `--local`. Only that host knows whether they use the list.
fn refuse_beside_local_rules(name: &str, facts: &Facts) -> Result<(), PlanError> {
    if facts.with_local_rules.is_empty() {
        return Ok(());
    }

    let hosts = first_names(&facts.with_local_rules, NAMED_MAX);
    let why = Message::from(format!(
        "the local rules of {hosts} may use the list {name}; repeat the command after they end. "
    ));
    Err(why.mention("status HOST").then(" shows them").into())
}

/// Refuses if a rule uses the list. Without it, a `deny` would admit its clients, or deny its exceptions. An open trial can be kept or can
/// revert, so the rules of both states count.
fn refuse_if_used(source: &dyn Source, name: &str) -> Result<(), PlanError> {
    let mut users = Vec::from_iter(source.on_trial().values().flatten().cloned());
    for kind in [Kind::GlobalNetworkPolicy, Kind::NetworkPolicy, Kind::Profile] {
        users.extend(source.list(kind, "")?);
    }
    users.retain(|object| uses_list(object, name));
    let Some(first) = users.first() else { return Ok(()) };

    let title = |user: &AnyResource| {
        RuleId::of_policy(user).map_or_else(|| user.key().to_string(), |id| format!("`{}`", id.command()))
    };
    let titles = first_names(users.iter().map(title), NAMED_MAX);
    let mut why = Message::from(format!("the list {name} is still used by {titles}"));
    if let Some(id) = RuleId::of_policy(first) {
        let rule = if users.len() == 1 { "that rule" } else { "the first rule" };
        let removal = command(id.arguments().into_iter().chain(["--remove".to_owned()]));
        why = why.then(format!("; to remove {rule}: ")).then(removal);
    }
    Err(why.into())
}
