//! Finds the stored rules that came from an application profile of ufw or firewalld, as with `allow 'Nginx Full'`. `--remove` uses them, so
//! that it still removes the right ports after the profile's file has changed or has been deleted.

use std::collections::BTreeSet;

use appliance_planner::ports::Ports;
use appliance_planner::rule::id::RuleId;
use appliance_planner::rule::profiles::is_of_profile;
use appliance_resources::Kind;
use appliance_resources::command::{CommandSpec, ObjectName};

use super::send::PendingCommand;
use crate::commands::stored;
use crate::environment::Environment;
use crate::exit::CommandError;
use crate::services::key;

/// The ports of the stored rules that belong to the profiles with these `names`. Each comes with the normalised name of its profile.
///
/// `removal` returns the command for some ports. Only the rules with its action, clients and servers count.
pub(super) async fn find(
    env: &mut Environment,
    names: &[&str],
    removal: impl FnOnce(Vec<String>) -> CommandSpec,
) -> Result<Vec<(String, Ports)>, CommandError> {
    let mut rules = Vec::new();
    for policy in stored::list(&env.client()?, Kind::GlobalNetworkPolicy).await? {
        for name in names.iter().filter(|name| is_of_profile(&policy, name)) {
            rules.extend(RuleId::of_policy(&policy).map(|id| (policy.key(), key(name), id.ports())));
        }
    }
    if rules.is_empty() {
        return Ok(Vec::new());
    }

    // Only the node knows the defaults of the command, so a dry run says which of these rules it means.
    let ports = BTreeSet::from_iter(rules.iter().map(|(_, _, ports)| ports.to_string()));
    let mut command = PendingCommand::new(env, removal(Vec::from_iter(ports)))?;
    let meant = Vec::from_iter(command.preview().await?.deleted.iter().filter_map(ObjectName::key));

    rules.retain(|(policy, ..)| meant.contains(policy));
    Ok(rules.into_iter().map(|(_, name, ports)| (name, ports)).collect())
}
