//! The plan of `cluster resume`. A *held* host keeps its last rules because the cluster has lost changes, for example in a restore. Only
//! the host itself knows those rules, so each held host is asked how they differ from the store.

use std::collections::{BTreeMap, BTreeSet};

use appliance_agent::enforce::last_rules::{Difference, LastRulesQuestion, TIME_LIMIT};
use appliance_agent::questions::Question;
use appliance_agent::questions::ask_nodes::AskNodes;
use appliance_analysis::evaluator::Changes;
use appliance_analysis::replacement::Replacement;
use appliance_protocol::admin_plan::AdminPlan;
use appliance_protocol::queries::login_check::LoginCheck;
use appliance_registry::error::ApiError;
use appliance_registry::expanded_change::ExpandedChange;
use appliance_resources::command::{CommandWarning, WarningReason};
use appliance_resources::name_list::{NAMED_MAX, first_names};

use super::{Step, members_except};
use crate::admin::resume::held_hosts;
use crate::api::Api;
use crate::call::Call;

/// Upper limit for the different policies that are compared. Hosts that were held by the same accident share one.
const POLICIES_MAX: usize = 16;

pub(super) async fn plan(api: &Api, call: &Call<'_>) -> Result<AdminPlan, ApiError> {
    let held = held_hosts(api).await?;
    let names = BTreeSet::from_iter(held.iter().map(|(member, _)| member.name.clone()));

    // The command puts each lost protection back before a host follows. A host for which that fails keeps its rules.
    let mut restored = Changes::new();
    let mut following = names.clone();
    for (member, lost) in &held {
        match lost.protection.as_ref().map(|kept| api.registry.missing_protection(member, kept)) {
            Some(Ok(changes)) => restored.extend(changes),
            Some(Err(_)) => drop(following.remove(&member.name)),
            None => {}
        }
    }
    let shared = ExpandedChange { hosts: members_except(api, &names)?, ..api.registry.expand(restored)? };

    let mut unknown = following.clone();
    let mut separate = Vec::new();
    for (difference, hosts) in differences(api, following).await? {
        let Some(Replacement { before, mut after }) = difference.into_replacement() else { continue };
        after.extend(shared.changes.clone());

        unknown.retain(|host| !hosts.contains(host));
        separate.push(ExpandedChange {
            changes: after,
            undone: before,
            hosts: Some(hosts),
            ..shared.clone()
        });
    }

    let mut plan = Step { shared, separate }.plan(api, call).await?;
    if !unknown.is_empty() {
        let why = format!(
            "{} cannot compare the last rules with those of the cluster",
            first_names(&unknown, NAMED_MAX)
        );
        let warning = format!("it is not known what closes, because {why}");

        plan.is_complete = false;
        plan.warnings.push(CommandWarning::new(WarningReason::NotChecked, warning));
        if !call.ssh_connections().is_empty() {
            plan.logins.add(LoginCheck::unknown(why));
        }
    }
    Ok(plan)
}

/// Asks `nodes` how their last rules differ from the store, and groups the hosts that report the same difference.
async fn differences(
    api: &Api,
    nodes: BTreeSet<String>,
) -> Result<Vec<(Difference, BTreeSet<String>)>, ApiError> {
    let request = LastRulesQuestion { nodes: nodes.clone(), revision: api.registry.reader().revision().0 };
    let question = AskNodes { question: Question::LastRules(request), nodes, time_limit: TIME_LIMIT };
    let answers: BTreeMap<String, Option<Difference>> = question.send(api.cluster()).await?;

    let mut groups: Vec<(Difference, BTreeSet<String>)> = Vec::new();
    for (host, difference) in answers.into_iter().filter_map(|(host, answer)| Some((host, answer?))) {
        if let Some((_, hosts)) = groups.iter_mut().find(|(known, _)| *known == difference) {
            hosts.insert(host);
        } else if groups.len() < POLICIES_MAX {
            groups.push((difference, [host].into()));
        }
    }
    Ok(groups)
}
