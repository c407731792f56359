//! Finds the rules that an application profile has left, so that `--remove` takes them back after its file has changed or gone.

use std::collections::BTreeSet;

use appliance_planner::ports::Ports;
use appliance_planner::rule::id::RuleId;
use appliance_resources::Kind;
use appliance_resources::command::{CommandSpec, ObjectName};
use appliance_resources::protection::COMMENT;

use super::send::Command;
use super::stored;
use crate::environment::Environment;
use crate::exit::CommandError;
use crate::services::key;

/// The ports of the stored rules that have one of the `names` as their comment, each with the key of that name.
///
/// `removal` returns the command for some ports. Only the rules with its action, clients and servers count.
pub(super) async fn find(
    env: &mut Environment,
    names: &[&str],
    removal: impl FnOnce(Vec<String>) -> CommandSpec,
) -> Result<Vec<(String, Ports)>, CommandError> {
    let mut commented = Vec::new();
    for policy in stored::list(&env.client()?, Kind::GlobalNetworkPolicy).await? {
        if let Some(comment) = policy.meta().annotations.get(COMMENT).map(|comment| key(comment))
            && names.iter().any(|name| key(name) == comment)
            && let Some(id) = RuleId::of_policy(&policy)
        {
            commented.push((policy.key(), comment, id.ports()));
        }
    }
    if commented.is_empty() {
        return Ok(Vec::new());
    }

    // Only the node knows the defaults of the command, so a dry run says which of these rules it means.
    let ports = BTreeSet::from_iter(commented.iter().map(|(_, _, ports)| ports.to_string()));
    let mut command = Command::new(env, removal(Vec::from_iter(ports)))?;
    let meant = Vec::from_iter(command.preview().await?.deleted.iter().filter_map(ObjectName::key));

    commented.retain(|(policy, ..)| meant.contains(policy));
    Ok(commented.into_iter().map(|(_, name, ports)| (name, ports)).collect())
}
