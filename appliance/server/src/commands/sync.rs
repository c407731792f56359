//! What the command `sync` needs besides the store: the members, their SSH ports, and whether its change narrows SSH.

use std::collections::BTreeSet;

use appliance_analysis::effects::Change;
use appliance_planner::plan::Plan;
use appliance_planner::protect::SshSearch;
use appliance_planner::rules_file::{RulesFile, at_line};
use appliance_registry::error::ApiError;
use appliance_resources::command::WarningReason;
use appliance_resources::name_list::first_names;
use appliance_resources::protection::endpoint_key;
use appliance_storage::Key;

use super::ssh_search;
use crate::api::Api;
use crate::call::Call;
use crate::queries::{self, exposure, ssh_access};

/// Hosts that the warning names.
const NARROWED_HOSTS_MAX: usize = 10;

/// Only the hosts that get their first protection are asked, so a host that is switched off does not stop the command.
pub(crate) async fn add_members(api: &Api, call: &Call<'_>, file: &mut RulesFile) -> Result<(), ApiError> {
    let mut new = BTreeSet::new();
    for member in exposure::members(api, &BTreeSet::new(), true)? {
        let is_protected = api.registry.reader().contains(&Key::from(endpoint_key(&member.name).path()));
        if !is_protected && file.protects(&member.name) {
            new.insert(member.name.clone());
        }
        file.members.insert(member.name, SshSearch::default());
    }
    if !new.is_empty() {
        file.members.extend(ssh_search::ask(api, call, new, true).await?);
    }
    ssh_search::add_session(api, call, &mut file.members);
    Ok(())
}

/// The same error, with the line that has caused it.
pub(crate) fn on_line(line: u64, error: &ApiError) -> ApiError {
    let mut status = error.status().clone();
    status.message = at_line(line, &status.message);
    status.into()
}

/// Compares the verdicts before and after a plan. A block closes SSH on purpose, so the planner decides about those.
pub(crate) async fn warn_of_ssh(api: &Api, file: &RulesFile, plan: &mut Plan) -> Result<(), ApiError> {
    let changes = Change::of_plan(plan).into_objects();
    if changes.is_empty() {
        return Ok(());
    }
    let members = file.members.clone();
    let stored = api.registry.policy().await?;
    let hosts = queries::calculate(move |may_continue| {
        let after = stored.tracer.with_changes(changes);
        ssh_access::narrowed_hosts(&stored.tracer, &after, members, may_continue)
    });
    let hosts = first_names(hosts.await?, NARROWED_HOSTS_MAX);
    if !hosts.is_empty() {
        plan.warn(
            WarningReason::NarrowsSsh,
            format!("fewer clients can reach SSH on {hosts} after this change"),
        );
    }
    Ok(())
}
